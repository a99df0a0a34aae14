//! Test-restores all keys at a random point in time, once in each `verify-restore-interval`.

use std::sync::Arc;
use std::time::Duration;

use pitr_catalog::{Timeline, When};
use pitr_checks::lost_meta;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::LogSource;
use pitr_recovery_window::last_runs::LastRun;

use super::{Context, key_parts};
use crate::host::on_timeline;
use crate::{Host, Load};

/// How soon the latest state is tested again after it has failed, unless a snapshot follows earlier.
const RETEST_INTERVAL: Duration = Duration::from_secs(6 * 3600);

pub(super) async fn run(context: &Context<'_, impl Host>) -> Result<bool, Failure> {
    let Context { host, now, .. } = *context;
    let evidence = &context.catalog.evidence;
    let has_failed = evidence.failed_restore().is_some();
    let mut interval = context.routine.verify_interval;
    if has_failed {
        interval = interval.min(RETEST_INTERVAL);
    }
    let is_recent = evidence
        .restore
        .as_ref()
        .is_some_and(|run| is_recent(run.at, now, interval));
    let checkpoint = host.checkpoint().await?.unwrap_or_default();
    if is_recent && !key_parts::is_retest_due(&context.catalog, checkpoint) {
        return Ok(false);
    }

    let is_of_latest = has_failed || context.failures > 0;
    let verified = on_timeline(host, Load::Data, move |timeline| {
        verify(timeline, is_of_latest)
    })
    .await;
    key_parts::show_runs(host).await?;
    match verified {
        // `status` reports a missing snapshot.
        Err(failure) if failure.code != Code::NotProvenEmpty => {
            // The restore has recorded a defect itself.
            if is_of_latest && !LastRun::is_result(&failure) {
                key_parts::record_failure(context, &failure, None).await?;
            }
            Err(failure)
        }
        _ => Ok(true),
    }
}

/// A time far in the future comes from a wrong clock, and must not postpone the job until then.
fn is_recent(last: Ts, now: Ts, interval: Duration) -> bool {
    time::lag(now, last).max(time::lag(last, now)) < interval
}

async fn verify(mut timeline: Timeline, is_of_latest: bool) -> Result<(), Failure> {
    // BR and restores to other times need the log files.
    timeline.ignore_sorted_parts();
    let drawn = if is_of_latest {
        pitr_checks::last_moment(&timeline).await?
    } else {
        pitr_checks::random_moment(&timeline).await?
    };
    let when = When::at(Box::pin(lost_meta::time_to_verify(&timeline, drawn)).await?);
    let temp_dir = timeline.temp_dir.clone().unwrap_or_default();
    pitr_checks::run(
        LogSource::at(timeline, when),
        temp_dir,
        None,
        Arc::default(),
    )
    .await?;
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
