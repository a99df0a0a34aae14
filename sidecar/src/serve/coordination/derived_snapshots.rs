//! Makes a new snapshot of the archive of each task, without reading the cluster, once the log has grown by a share of the last one. Only in
//! the process that coordinates the task.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pitr_archive::Env;
use pitr_budget::MemoryBudget;
use pitr_cluster::tasks::Task;
use pitr_coordinator::leadership::Beside;
use pitr_operations::failure::Failure;
use pitr_operations::snapshot::derived_snapshot::growth::Growth;
use pitr_operations::snapshot::derived_snapshot::{self, MadeSnapshot};
use pitr_operations::timeline::LogSource;
use pitr_operations::timeline::Timeline;
use pitr_storage::SharedStorage;
use tokio::time::sleep;

use crate::admin::metrics::Upkeep;
use crate::config::{Config, Percent};
use crate::serve::OpenStorage;
use crate::serve::own_thread::on_own_thread;
use crate::serve::reporting::Reports;
use crate::storage;

/// How often it is checked how much the log has grown, at most.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// A check is worth its requests only after some flushes.
const FLUSHES_PER_CHECK: u32 = 4;
/// Each failure doubles the time until the next attempt, up to this. What a snapshot refuses mostly stays so for long.
const MAX_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);
/// Little enough that one partition is sorted at a time, on one processor.
const MEMORY: u64 = 64 << 20;

/// `beside`, and new snapshots as configured.
pub(super) fn with_derived_snapshots(config: &Config, reports: &Reports, beside: Beside) -> Beside {
    let Some(share) = config.base_make_after else {
        return beside;
    };
    let flushes = config.log_backup.max_flush_interval.get() * FLUSHES_PER_CHECK;
    let snapshots = DerivedSnapshots {
        open_storage: storage::opener(&config.storage),
        share,
        check_interval: CHECK_INTERVAL.min(flushes),
        temp_dir: config.temp_path.clone().unwrap_or_else(std::env::temp_dir),
        reports: reports.clone(),
    };
    Arc::new(move |coordinated| {
        let (snapshots, task) = (snapshots.clone(), coordinated.task.clone());
        let others = beside(coordinated);
        Box::pin(async move {
            tokio::join!(snapshots.keep(task), others);
        })
    })
}

#[derive(Clone)]
struct DerivedSnapshots {
    open_storage: OpenStorage,
    share: Percent,
    check_interval: Duration,
    temp_dir: PathBuf,
    reports: Reports,
}

impl DerivedSnapshots {
    async fn keep(self, task: Task) {
        let metrics = &self.reports.metrics;
        let failures = metrics.count_upkeep_failures(&task.name, Upkeep::Snapshots);
        let mut pause = self.check_interval;
        loop {
            sleep(pause).await;
            let made = self.make_if_due(&task).await;
            failures.count(&made);
            pause = match made {
                Ok(()) => self.check_interval,
                Err(failure) => {
                    let (reason, next) = (failure.one_line(), MAX_PAUSE.min(pause * 2));
                    tracing::warn!(
                        task = task.name,
                        reason,
                        again_in = %humantime::format_duration(next),
                        "no snapshot was made of the archive"
                    );
                    next
                }
            };
        }
    }

    async fn make_if_due(&self, task: &Task) -> Result<(), Failure> {
        let storage = (self.open_storage)(&task.info)?;
        if !Growth::read(&storage).await?.exceeds(self.share.get()) {
            return Ok(());
        }
        let (name, temp_dir) = (task.name.clone(), self.temp_dir.clone());
        on_own_thread(async move || {
            let made = make(storage, temp_dir).await?;
            tracing::info!(
                task = name,
                at = %made.at,
                bytes = made.stored_bytes,
                referenced_bytes = made.referenced_bytes,
                "a snapshot was made of the archive"
            );
            Ok(())
        })
        .await
    }
}

async fn make(storage: SharedStorage, temp_dir: PathBuf) -> Result<MadeSnapshot, Failure> {
    let mut timeline = Timeline::open(storage, Env::system(MemoryBudget::new(MEMORY))).await?;
    timeline.temp_dir = Some(temp_dir.clone());
    let source = LogSource::whole(timeline);
    derived_snapshot::make(source, temp_dir, Arc::default()).await
}
