//! Sorts the log that needs it although `log-sorting.enable` is not set: that of JuiceFS volumes, and one whose flushes are requested.
//! Unsorted, each partition of a restore reads from every flush, so a shorter interval would lengthen the restore.

use std::time::Duration;

use pitr_archive::sorted::pace::Limits;
use pitr_failure::Failure;
use pitr_jobs::{Flushes, Host, Job, LogSorting, VolumeSorting};
use pitr_tasks::log::compact::LEAST_PACED_BYTES;

use super::host::TaskHost;

/// A job waits ever longer while there is little to sort, but a burst of changes must not leave a day of flushes unsorted.
const MAX_PACED_PAUSE: Duration = Duration::from_secs(3 * 3600);

/// Both run in one job, so that they never sort the same flushes.
pub(super) struct DefaultSorting {
    volumes: Option<Scheduled<VolumeSorting>>,
    paced: Option<Scheduled<LogSorting>>,
}

struct Scheduled<J> {
    job: J,
    due_in: Duration,
}

impl<J: Job<TaskHost>> Scheduled<J> {
    fn new(job: J) -> Self {
        Scheduled {
            due_in: job.pause(),
            job,
        }
    }

    /// The job remains due after a failure.
    async fn advance(
        &mut self,
        host: &TaskHost,
        elapsed: Duration,
        is_wanted: bool,
    ) -> Result<(), Failure> {
        self.due_in = self.due_in.saturating_sub(elapsed);
        if self.due_in.is_zero() {
            if is_wanted {
                self.job.run(host).await?;
            }
            self.due_in = self.job.pause();
        }
        Ok(())
    }
}

impl DefaultSorting {
    /// Returns `None` if the settings allow neither.
    pub fn new(volumes: Option<VolumeSorting>, paced: Option<Limits>) -> Option<Self> {
        let paced = paced
            .map(|limits| LogSorting::new(Flushes::of_all_stores(), limits, LEAST_PACED_BYTES));
        (volumes.is_some() || paced.is_some()).then(|| DefaultSorting {
            volumes: volumes.map(Scheduled::new),
            paced: paced.map(Scheduled::new),
        })
    }
}

impl Job<TaskHost> for DefaultSorting {
    const FAILURE: &'static str =
        "the log was not sorted, so restores and searches for JuiceFS files may take longer";

    fn pause(&self) -> Duration {
        let waits = [
            self.volumes.as_ref().map(|it| it.due_in),
            self.paced.as_ref().map(|it| it.due_in),
        ];
        waits
            .into_iter()
            .flatten()
            .min()
            .unwrap_or_default()
            .max(Duration::from_secs(60))
    }

    async fn run(&mut self, host: &TaskHost) -> Result<(), Failure> {
        let elapsed = self.pause();
        let mut of_volumes = Ok(());
        if let Some(volumes) = &mut self.volumes {
            of_volumes = volumes.advance(host, elapsed, true).await;
        }
        if let Some(paced) = &mut self.paced {
            let is_paced = host.requested_flush_seconds().is_some();
            let can_read = !host.task.is_encrypted() || host.open_archive()?.keys().is_some();
            paced.advance(host, elapsed, is_paced && can_read).await?;
            paced.due_in = paced.due_in.min(MAX_PACED_PAUSE);
        }
        of_volumes
    }
}
