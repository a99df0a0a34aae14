//! Keeps the archives quick to read: copies new metas into [their index](pitr_archive::meta_index), adopts into the catalog what other
//! versions and tools have added, and measures once a day what an archive costs. Only in the process that coordinates the task, but two at a time do no harm.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pitr_archive::{Env, meta_index};
use pitr_cluster::tasks::Task;
use pitr_coordinator::leadership::Beside;
use pitr_operations::failure::Failure;
use pitr_operations::timeline::archive_cost::measure_daily;
use pitr_operations::timeline::catalog;
use pitr_storage::SharedStorage;
use tokio::time::sleep;

use crate::admin::metrics;
use crate::config::StorageConfig;
use crate::serve::OpenStorage;
use crate::serve::own_thread::on_own_thread;
use crate::serve::reporting::Reports;
use crate::storage;

/// Metas that are newer than the index are read one by one, so it follows them closely. With nothing to do this takes two requests.
const INTERVAL: Duration = Duration::from_secs(30);
/// Steps that are done without a pause: the first index of an archive takes one for 4,096 metas. A server that does not list what was
/// written would want them for ever.
const ROUNDS: usize = 64;
/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(600);

/// How often it is asked whether an archive was measured. After that, another process may have done it.
const ASKED: Duration = Duration::from_secs(3600);

/// `beside`, and the upkeep of the archive.
pub(super) fn with_upkeep(config: &StorageConfig, reports: &Reports, beside: Beside) -> Beside {
    let upkeep = Upkeep {
        open_storage: storage::opener(config),
        reports: reports.clone(),
    };
    Arc::new(move |coordinated| {
        let (upkeep, task) = (upkeep.clone(), coordinated.task.clone());
        let others = beside(coordinated);
        Box::pin(async move {
            tokio::join!(upkeep.keep(task), others);
        })
    })
}

#[derive(Clone)]
struct Upkeep {
    open_storage: OpenStorage,
    reports: Reports,
}

impl Upkeep {
    async fn keep(self, task: Task) {
        let metrics = &self.reports.metrics;
        let failures = metrics.count_upkeep_failures(&task.name, metrics::Upkeep::Index);
        let (mut interval, mut measured) = (INTERVAL, None::<Instant>);
        loop {
            // Not at once, so that a log that has just begun has its archive.
            sleep(interval).await;
            let asks_for_cost = measured.is_none_or(|at| at.elapsed() >= ASKED);
            let worked = self.work(&task, asks_for_cost).await;
            failures.count(&worked);
            interval = if worked.is_ok() { INTERVAL } else { PAUSE };
            if let Err(failure) = worked {
                let reason = failure.one_line();
                tracing::warn!(
                    task = task.name,
                    reason,
                    "the index of the archive's metas or its catalog is not up to date, so restores may take longer to begin"
                );
            } else if asks_for_cost {
                measured = Some(Instant::now());
            }
        }
    }

    async fn work(&self, task: &Task, asks_for_cost: bool) -> Result<(), Failure> {
        let storage = (self.open_storage)(&task.info)?;
        let indexed = storage.clone();
        on_own_thread(move || index_metas(indexed)).await?;
        if asks_for_cost {
            let task = task.clone();
            on_own_thread(async move || {
                catalog::maintain(&storage, &task.name, &task.ranges).await?;
                measure_daily(&storage).await
            })
            .await?;
        }
        Ok(())
    }
}

async fn index_metas(storage: SharedStorage) -> Result<(), Failure> {
    let env = Env::default();
    for _ in 0..ROUNDS {
        if meta_index::extend(&storage, &env).await?.is_done {
            break;
        }
    }
    Ok(())
}
