//! Makes a new snapshot of the archive of each task, without reading the cluster, once the log has grown by a share of the last one. Only in
//! the process that coordinates the task.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_operations::failure::Failure;
use pitr_operations::snapshot::derived_snapshot;
use pitr_operations::snapshot::derived_snapshot::growth::Growth;
use pitr_operations::timeline::LogSource;

use super::runner::Job;
use super::{CHECK_INTERVAL, JobRunner};
use crate::admin::metrics::Upkeep;
use crate::config::{Config, Percent};

/// A check is worth its requests only after some flushes.
const FLUSHES_PER_CHECK: u32 = 4;

pub(super) struct DerivedSnapshots {
    share: Percent,
    check_interval: Duration,
}

impl DerivedSnapshots {
    pub fn new(config: &Config) -> Option<Self> {
        let flushes = config.log_backup.max_flush_interval.get() * FLUSHES_PER_CHECK;
        Some(DerivedSnapshots {
            share: config.base_make_after?,
            check_interval: CHECK_INTERVAL.min(flushes),
        })
    }
}

impl Job for DerivedSnapshots {
    const WORK: Option<Upkeep> = Some(Upkeep::Snapshots);
    const FAILURE: &'static str = "no snapshot was created from the archive";

    fn pause(&self) -> Duration {
        self.check_interval
    }

    async fn run(&mut self, runner: &JobRunner, task: &Task) -> Result<(), Failure> {
        let storage = (runner.open_storage)(&task.info)?;
        if !Growth::read(&storage).await?.exceeds(self.share.get()) {
            return Ok(());
        }
        let name = task.name.clone();
        let making = runner.memory.run_on_data(async move |workspace| {
            let source = LogSource::whole(workspace.timeline(storage).await?);
            let made = derived_snapshot::make(source, workspace.temp_dir, Arc::default()).await?;
            tracing::info!(
                task = name,
                at = %made.at,
                bytes = made.stored_bytes,
                referenced_bytes = made.referenced_bytes,
                "a snapshot was created from the archive"
            );
            Ok(())
        });
        making.await
    }
}
