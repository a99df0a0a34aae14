//! Stands in for retention while the process with that setting is gone, and one without it runs the jobs. It always fails, so that retention
//! becomes overdue. It reads and writes nothing, so the life-cycle model has no step for it.

use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_jobs::Job;
use pitr_operations::log::job_reports::JobSettings;

use super::host::TaskHost;

pub(super) struct MissingRetention {
    failure: Failure,
    pause: Duration,
}

impl MissingRetention {
    /// Returns `None` if the `previous` settings had no retention period.
    pub fn new(previous: &JobSettings, pause: Duration) -> Option<Self> {
        let what = format!(
            "the `serve` with `--retention {}` on host {} no longer runs the jobs, and its successor has no `-s` for this archive",
            previous.retention()?,
            previous.host
        );
        let failure = Failure::new(Code::BadConfig, what)
            .effect("its snapshots, verifications and retention do not run")
            .action("restart that process with the same settings. To stop deleting data, start it without `--retention`");
        Some(MissingRetention { failure, pause })
    }
}

impl Job<TaskHost> for MissingRetention {
    const FAILURE: &'static str = "data outside the retention period was not deleted";
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        self.pause
    }

    async fn run(&mut self, _: &TaskHost) -> Result<(), Failure> {
        Err(self.failure.clone())
    }
}
