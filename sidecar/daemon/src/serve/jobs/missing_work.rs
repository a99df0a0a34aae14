//! Stands in for a job that another process was configured for, and that this one cannot run. It always fails, so that the job becomes
//! overdue. It reads and writes nothing, so the life-cycle model has no step for it.

use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_jobs::Job;
use pitr_tasks::log::job_reports::{ConfiguredWork, JobStatus};

use super::host::TaskHost;

/// Returns whether a result is that of this stand-in, which the real job must not inherit.
pub(super) fn has_reported(job: &JobStatus) -> bool {
    job.current_failure()
        .is_some_and(|failure| failure.has_code(Code::JobNotRun))
}

pub(super) struct MissingWork {
    pub work: ConfiguredWork,
    pub pause: Duration,
}

impl Job<TaskHost> for MissingWork {
    const FAILURE: &'static str = "configured work is not done";
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        self.pause
    }

    async fn run(&mut self, _: &TaskHost) -> Result<(), Failure> {
        let ConfiguredWork { setting, host, .. } = &self.work;
        let what = format!(
            "the `serve` with `{setting}` on host {host} does not run the jobs, and the one that does lacks this setting"
        );
        let action = "restart that process, with all settings of the others too. To end this work, restart it with `-s` and with that setting turned off";
        Err(Failure::new(Code::JobNotRun, what).action(action))
    }
}
