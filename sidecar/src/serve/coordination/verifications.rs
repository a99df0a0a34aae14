//! Verifies at intervals that a random moment of the archive of each task can be restored. Only in the process that coordinates the
//! task. The result is in the archive, where every other process finds it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pitr_archive::Env;
use pitr_budget::MemoryBudget;
use pitr_cluster::tasks::Task;
use pitr_coordinator::leadership::Beside;
use pitr_format::Ts;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use pitr_operations::timeline::LogSource;
use pitr_operations::timeline::last_runs::{self, Kind};
use pitr_operations::timeline::{Timeline, When};
use pitr_operations::verification;
use pitr_storage::SharedStorage;
use tokio::time::sleep;

use crate::config::Config;
use crate::serve::OpenStorage;
use crate::serve::own_thread::on_own_thread;
use crate::serve::reporting::Reports;
use crate::storage;

/// How often to check whether a verification is due, at least.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Little enough that one partition is sorted at a time, on one processor.
const MEMORY: u64 = 64 << 20;

/// `beside`, and verifications as configured.
pub(super) fn with_verifications(config: &Config, reports: &Reports, beside: Beside) -> Beside {
    let interval = config.verify_restore_interval.get();
    if interval.is_zero() {
        return beside;
    }
    let verifications = Verifications {
        open_storage: storage::opener(&config.storage),
        interval,
        temp_dir: config.temp_path.clone().unwrap_or_else(std::env::temp_dir),
        reports: reports.clone(),
    };
    Arc::new(move |coordinated| {
        let (verifications, task) = (verifications.clone(), coordinated.task.clone());
        let others = beside(coordinated);
        Box::pin(async move {
            tokio::join!(verifications.keep(task), others);
        })
    })
}

#[derive(Clone)]
struct Verifications {
    open_storage: OpenStorage,
    interval: Duration,
    temp_dir: PathBuf,
    reports: Reports,
}

impl Verifications {
    async fn keep(self, task: Task) {
        loop {
            // Not at once, so that a log that has just begun has something to restore.
            sleep(CHECK_INTERVAL.min(self.interval / 4)).await;
            if let Err(failure) = self.verify_if_due(&task).await {
                let reason = failure.one_line();
                tracing::warn!(
                    task = task.name,
                    reason,
                    "a moment of the archive was not verified"
                );
            }
        }
    }

    async fn verify_if_due(&self, task: &Task) -> Result<(), Failure> {
        let storage = (self.open_storage)(&task.info)?;
        let runs = last_runs::read(&storage).await?;
        let last = runs.iter().find(|run| run.kind == Kind::Restore);
        let now = time::local_now();
        if last.is_some_and(|last| time::lag(now, Ts::new(last.at.tso)) < self.interval) {
            return Ok(());
        }
        let (task_storage, temp_dir) = (storage.clone(), self.temp_dir.clone());
        let verified = on_own_thread(move || verify(task_storage, temp_dir)).await;
        let runs = last_runs::read(&storage).await?;
        self.reports.metrics.show_verifications(&task.name, &runs);
        self.reports
            .board
            .task(&task.name, |status| status.archive.verifications = runs);
        verified
    }
}

async fn verify(storage: SharedStorage, temp_dir: PathBuf) -> Result<(), Failure> {
    let mut timeline = Timeline::open(storage, Env::system(MemoryBudget::new(MEMORY))).await?;
    timeline.temp_dir = Some(temp_dir.clone());
    let moment = verification::random_moment(&timeline).await?;
    let source = LogSource::at(timeline, When::at(moment));
    verification::run(source, temp_dir, None, Arc::default()).await?;
    Ok(())
}
