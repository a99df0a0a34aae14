//! Verifies at intervals that a random point in time of the archive of each task can be restored. Only in one process.
//! The result is in the archive, where every other process finds it.

use std::sync::Arc;
use std::time::Duration;

use pitr_catalog::{Timeline, When};
use pitr_checks::lost_meta;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::LogSource;
use pitr_recovery_window::last_runs::{self, Kind, LastRun};
use pitr_storage::SharedStorage;

use crate::{CHECK_INTERVAL, Host, Job, Load, Routine, Workspace};

/// Runs test restores.
pub struct Verifications {
    routine: Routine,
    interval: Duration,
}

impl Verifications {
    /// `interval` is the time between two test restores.
    pub fn new(interval: Duration) -> Self {
        Verifications {
            routine: Routine::default(),
            interval,
        }
    }

    /// Leaves the default test restores to the [rotation](crate::Rotation), where that runs.
    #[must_use]
    pub fn with_routine(self, routine: Routine) -> Self {
        Verifications { routine, ..self }
    }
}

impl<H: Host> Job<H> for Verifications {
    const FAILURE: &'static str = "the archive was not verified";

    fn pause(&self) -> Duration {
        CHECK_INTERVAL.min(self.interval / 4)
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        // A verification that found damage is recorded, and is not due again before its interval has passed.
        Job::<H>::pause(self)
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        if self.routine.is_verify_default && self.routine.by_need {
            return Ok(());
        }
        let storage = host.open_archive()?;
        let runs = last_runs::read(&storage).await?;
        let last = runs.iter().find(|run| run.kind == Kind::Restore);
        if let Some(last) = last
            && is_recent(last.at.ts(), time::local_now(), self.interval)
            && !Box::pin(is_superseded(&storage, last)).await?
        {
            return Ok(());
        }
        let archive = storage.clone();
        let verified = host
            .execute(Load::Data, move |workspace| verify(archive, workspace))
            .await;
        let reported = last_runs::read(&storage)
            .await
            .map(|runs| host.report_verifications(runs));
        match verified {
            // `status` reports a missing snapshot.
            Err(failure) if failure.code != Code::NotProvenEmpty => Err(failure),
            _ => Ok(reported?),
        }
    }
}

/// A time far in the future comes from a wrong clock or from damage, and must not postpone the job until then.
fn is_recent(last: Ts, now: Ts, interval: Duration) -> bool {
    time::lag(now, last).max(time::lag(last, now)) < interval
}

/// The alert for a lost meta ends with the next snapshot, not only after the interval.
async fn is_superseded(storage: &SharedStorage, last: &LastRun) -> Result<bool, Failure> {
    if !last.is_lost_meta() {
        return Ok(false);
    }
    let timeline = Timeline::open(storage.clone(), Default::default()).await?;
    let later = lost_meta::later_snapshot(&timeline, last.moment.ts()).await?;
    Ok(later.is_some())
}

async fn verify(storage: SharedStorage, workspace: Workspace) -> Result<(), Failure> {
    let mut timeline = workspace.timeline(storage).await?;
    // BR and restores to other times need the log files.
    timeline.ignore_sorted_parts();
    let drawn = pitr_checks::random_moment(&timeline).await?;
    let at = Box::pin(lost_meta::time_to_verify(&timeline, drawn)).await?;
    let source = LogSource::at(timeline, When::at(at));
    pitr_checks::run(source, workspace.temp_dir, None, Arc::default()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verification_that_is_dated_far_ahead_does_not_postpone_the_next() {
        let hour = |number: u64| Ts::compose(number * 3_600_000, 0);
        let day = Duration::from_secs(24 * 3600);
        let recent = [70, 90, 101, 9000].map(|last| is_recent(hour(last), hour(100), day));
        assert_eq!(recent, [false, true, true, false]);
    }
}
