//! Reports a `serve` whose settings for this archive have no effect. A cluster has one coordinator, which runs the jobs of all tasks, so
//! only one of two processes with `-s` for different archives can have its way.

use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_jobs::Job;

use super::host::TaskHost;
use crate::serve::ranks::Announcement;

/// Runs for a task whose archive is not the `storage.url` of the coordinator.
pub(super) struct Scheduling {
    pub pause: Duration,
}

impl Job<TaskHost> for Scheduling {
    const FAILURE: &'static str = "the jobs that another `serve` has for this archive do not run";
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        self.pause
    }

    async fn run(&mut self, host: &TaskHost) -> Result<(), Failure> {
        let all = Announcement::read_all(&host.runner.cluster).await?;
        let daemon = host.runner.reports.board.snapshot().daemon;
        let Some(other) = passed_over(&all, &daemon, &host.task.name) else {
            return Ok(());
        };

        let what = format!(
            "the `serve` on host {} has `-s` for this archive, but one with `-s` for another archive coordinates, so the snapshots, verifications, retention and copy of this one do not run",
            other.host
        );
        Err(Failure::new(Code::BadConfig, what).action(
            "use `-s` for only one archive of a cluster. For the other, schedule `tikv-pitr snapshot create` and `tikv-pitr log truncate` yourself",
        ))
    }
}

/// Returns a process that has the settings for a task, and to which the coordinator is not about to yield.
fn passed_over<'a>(
    all: &'a [Announcement],
    coordinator: &str,
    task: &str,
) -> Option<&'a Announcement> {
    let own = all.iter().find(|process| process.daemon == coordinator)?;
    all.iter()
        .find(|process| process.task.as_deref() == Some(task) && process.rank <= own.rank)
}
