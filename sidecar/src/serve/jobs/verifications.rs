//! Verifies at intervals that a random point in time of the archive of each task can be restored. Only in the process that coordinates the
//! task. The result is in the archive, where every other process finds it.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_operations::failure::Failure;
use pitr_operations::timeline::last_runs::{self, Kind};
use pitr_operations::timeline::{LogSource, When};
use pitr_operations::{time, verification};
use pitr_storage::SharedStorage;

use super::memory::Workspace;
use super::runner::Job;
use super::{CHECK_INTERVAL, JobRunner};
use crate::admin::metrics::Upkeep;
use crate::config::Config;

pub(super) struct Verifications {
    interval: Duration,
}

impl Verifications {
    pub fn new(config: &Config, task: &Task) -> Option<Self> {
        let interval = config.verify_restore_interval_of(task);
        (!interval.is_zero()).then_some(Verifications { interval })
    }
}

impl Job for Verifications {
    const WORK: Option<Upkeep> = Some(Upkeep::Verification);
    const FAILURE: &'static str = "the archive was not verified";

    fn pause(&self) -> Duration {
        CHECK_INTERVAL.min(self.interval / 4)
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        // A verification that found damage is recorded, and is not due again before its interval has passed.
        self.pause()
    }

    async fn run(&mut self, runner: &JobRunner, task: &Task) -> Result<(), Failure> {
        let storage = (runner.open_storage)(&task.info)?;
        let runs = last_runs::read(&storage).await?;
        let last = runs.iter().find(|run| run.kind == Kind::Restore);
        let now = time::local_now();
        if last.is_some_and(|last| time::lag(now, Ts::new(last.at.tso)) < self.interval) {
            return Ok(());
        }
        let archive = storage.clone();
        let verified = runner
            .memory
            .run_on_data(move |workspace| verify(archive, workspace))
            .await;
        let runs = last_runs::read(&storage).await?;
        let reports = &runner.reports;
        reports.metrics.show_verifications(&task.name, &runs);
        reports
            .board
            .task(&task.name, |status| status.archive.verifications = runs);
        verified
    }
}

async fn verify(storage: SharedStorage, workspace: Workspace) -> Result<(), Failure> {
    let timeline = workspace.timeline(storage).await?;
    let at = verification::random_moment(&timeline).await?;
    let source = LogSource::at(timeline, When::at(at));
    verification::run(source, workspace.temp_dir, None, Arc::default()).await?;
    Ok(())
}
