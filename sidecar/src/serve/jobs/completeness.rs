//! Checks twice a day that the archive in `storage.url` has no gaps, like `gaps`. The result is stored in the archive, where `status` and
//! the alerts find it. A test restore covers only one point in time.

use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_operations::failure::Failure;
use pitr_operations::timeline::{When, completeness};

use super::runner::Job;
use super::{CHECK_INTERVAL, JobRunner};
use crate::admin::metrics::Upkeep;
use crate::config::Config;

/// Half of the age at which the last check raises an alert.
const INTERVAL: Duration = Duration::from_secs(12 * 3600);

pub(super) struct Completeness {
    pause: Duration,
}

impl Completeness {
    pub fn new(config: &Config, task: &Task) -> Option<Self> {
        let is_wanted = config.protects(task) && !config.verify_restore_interval.get().is_zero();
        is_wanted.then_some(Completeness {
            pause: CHECK_INTERVAL,
        })
    }
}

impl Job for Completeness {
    const WORK: Option<Upkeep> = None;
    const FAILURE: &'static str = "the archive was not checked for gaps";

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, runner: &JobRunner, task: &Task) -> Result<(), Failure> {
        let (storage, name) = ((runner.open_storage)(&task.info)?, task.name.clone());
        let checking = runner.memory.run_on_data(async move |workspace| {
            let timeline = workspace.timeline(storage).await?;
            let report = completeness::find_gaps(&timeline, &When::default()).await?;
            if let Err(gaps) = report.judge() {
                tracing::warn!(
                    task = name,
                    reason = gaps.one_line(),
                    "the archive has gaps"
                );
            }
            Ok(())
        });
        checking.await?;
        self.pause = INTERVAL;
        Ok(())
    }
}
