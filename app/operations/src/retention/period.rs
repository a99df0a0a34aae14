//! Unattended retention: for `serve`, and for the copy of an archive.

use std::time::Duration;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::time::{self, start_of_period};
use pitr_timeline::{Timeline, base};

use super::long_term::{self, StateAction};
use super::{Keep, Retention, pinned};
use crate::verification::audit_pin;

/// The shortest period. `7m` is more likely a mistake for months or days than a wish.
pub const MIN_PERIOD: Duration = Duration::from_secs(3600);

/// Deletes what no point in time within `period` needs. Returns the snapshot before which nothing is left, if that is known: with that as
/// `deleted_before`, the next call plans nothing until a newer snapshot is old enough. `known_checkpoint` is that of PD: the one in the
/// archive has no checksum.
pub async fn delete_expired(
    timeline: Timeline,
    period: Duration,
    known_checkpoint: Option<Ts>,
    deleted_before: Option<Ts>,
) -> Result<Option<Ts>, Failure> {
    let Some(checkpoint) = timeline.info().log_max else {
        return Ok(None);
    };
    // The timeline still has the pin, so the next call deletes what it has retained.
    audit_pin::release_older(timeline.archive(), audit_pin::LIFETIME).await;

    let checkpoint = known_checkpoint.map_or(checkpoint, |known| known.min(checkpoint));
    let start = start_of_period(checkpoint, time::local_now(), period);
    let snapshots = base::list(timeline.storage()).await?;
    let needed = snapshots.iter().map(|(at, _)| *at).rfind(|at| *at <= start);
    if needed.is_none() && !timeline.archive().catalog().holds.is_empty() {
        // The period may have been extended.
        pinned::record(timeline.storage(), None).await;
    }
    if needed.is_none() || needed == deleted_before {
        Box::pin(long_term::expire_without_cut(timeline.archive())).await?;
        return Ok(needed);
    }
    let report = Retention::plan(timeline, Keep::Period(start))
        .await?
        .carry_out(|| ())
        .await?;
    if report.log_files > 0 || !report.snapshots_removed.is_empty() {
        tracing::info!(
            archive = report.archive,
            snapshots = report.snapshots_removed.len(),
            log_bytes = report.log_bytes,
            restorable_from = report.restorable_from.as_ref().map(|from| &from.local),
            "data outside the retention period was deleted"
        );
    }
    if let Some(plan) = &report.long_term {
        for state in &plan.states {
            let (at, kept_by) = (&state.at.local, state.kept_by.join(", "));
            let notes = state.notes.join("; ");
            match state.action {
                StateAction::Create => {
                    tracing::info!(at, kept_by, notes, "a long-term state was created");
                }
                StateAction::Delete => tracing::info!(at, "a long-term state has expired"),
                StateAction::Retain => {}
            }
        }
        for note in &plan.notes {
            tracing::info!(archive = report.archive, "{note}");
        }
    }
    if let Some(reason) = &report.note {
        tracing::info!(
            archive = report.archive,
            reason,
            "data outside the retention period is retained"
        );
    }
    // A pin may be released, or a damaged snapshot repaired.
    let oldest = report.snapshots_kept.first().map(|at| at.ts());
    Ok(needed.filter(|_| oldest == needed && report.note.is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_stalled_log_nor_a_clock_that_jumped_ahead_shortens_the_history() {
        let day = |number: u64| Ts::compose(number * 86_400_000, 0);
        let week = Duration::from_secs(7 * 86_400);
        assert_eq!(start_of_period(day(20), day(400), week), day(13));
        assert_eq!(start_of_period(day(400), day(20), week), day(13));
        assert_eq!(start_of_period(day(3), day(3), week), Ts::ZERO);
        assert_eq!(start_of_period(day(3), day(3), Duration::MAX), Ts::ZERO);
    }
}
