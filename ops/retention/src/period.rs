//! Unattended retention: for `serve`, and for the copy of an archive.

use std::time::{Duration, Instant};

use pitr_catalog::states::PolicyChange;
use pitr_catalog::{Timeline, base};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time::{self, start_of_period};

use super::long_term::{self, StateAction};
use super::{Keep, Retention, RetentionReport, Safeguards, pinned};

/// The shortest period. `7m` is more likely a mistake for months or days than a wish.
pub const MIN_PERIOD: Duration = Duration::from_secs(3600);

/// How long after its end a read of a snapshot replaces that of the truncation. The job runs at least hourly.
const PROOF_LIFETIME: Duration = Duration::from_secs(2 * 3600);

/// One run of the retention period.
#[derive(Clone, Debug, Default)]
pub struct Expiry {
    /// Every point in time within it is retained.
    pub period: Duration,
    /// The checkpoint in PD. The one in the archive has no checksum.
    pub known_checkpoint: Option<Ts>,
    /// The result of the last run. Nothing is planned until a newer snapshot is old enough.
    pub deleted_before: Option<Ts>,
    /// What is retained besides.
    pub safeguards: Safeguards,
    /// If the caller reads snapshots: the folders that it has found intact, and how long ago.
    pub intact: Option<Vec<(String, Duration)>>,
    /// Nothing after this time is deleted, even if it has expired.
    pub until: Option<Ts>,
}

/// The result of an [`Expiry`].
#[derive(Debug, Default)]
pub struct Expired {
    /// The snapshot before which nothing is left, if that is known.
    pub deleted_before: Option<Ts>,
    /// The time and the folder of a snapshot that the caller has to read before anything is deleted.
    pub unread: Option<(Ts, String)>,
    /// The snapshot whose pending audit reads that one anyway.
    pub read_by_audit_of: Option<Ts>,
}

impl Expiry {
    /// Deletes what no retained point in time needs.
    pub async fn run(&self, timeline: Timeline) -> Result<Expired, Failure> {
        let began = Instant::now();
        let Some(checkpoint) = timeline.info().log_max else {
            return Ok(Expired::default());
        };
        let checkpoint = self
            .known_checkpoint
            .map_or(checkpoint, |known| known.min(checkpoint));
        let start = start_of_period(checkpoint, time::local_now(), self.period);
        let start = start.min(self.until.unwrap_or(Ts::MAX));
        let snapshots = base::list(timeline.storage()).await?;
        let needed = snapshots.iter().map(|(at, _)| *at).rfind(|at| *at <= start);
        if needed.is_none() && !timeline.archive().catalog().holds.is_empty() {
            // The period may have been extended.
            pinned::record(timeline.storage(), None).await;
        }
        if needed.is_none() || needed == self.deleted_before {
            Box::pin(long_term::expire_without_cut(timeline.archive())).await?;
            return Ok(Expired {
                deleted_before: needed,
                ..Expired::default()
            });
        }

        let (keep, change) = (Keep::Period(start), PolicyChange::default());
        let planned = Box::pin(Retention::plan_guarded(
            timeline,
            keep,
            self.safeguards,
            change,
        ))
        .await?;
        let plan = Box::pin(planned.prepare()).await?;
        log_states(
            &plan.report,
            StateAction::Create,
            "a long-term state was created",
        );
        if let (Some(intact), Some((at, folder))) = (&self.intact, plan.relied_on())
            && !intact
                .iter()
                .any(|(read, age)| read == folder && *age + began.elapsed() < PROOF_LIFETIME)
        {
            let next_audit = self
                .safeguards
                .next_audit(plan.timeline.archive(), &plan.history.facts);
            return Ok(Expired {
                deleted_before: None,
                unread: Some((*at, folder.clone())),
                read_by_audit_of: next_audit
                    .filter(|(previous, _)| previous == at)
                    .map(|(_, next)| next),
            });
        }
        let report = Box::pin(plan.finish(self.intact.is_some(), || ())).await?;
        log_result(&report);

        // A pin may be released, or a damaged snapshot repaired.
        let oldest = report.snapshots_kept.first().map(|at| at.ts());
        Ok(Expired {
            deleted_before: needed.filter(|_| oldest == needed && report.note.is_none()),
            ..Expired::default()
        })
    }
}

fn log_states(report: &RetentionReport, action: StateAction, message: &str) {
    let states = report.long_term.iter().flat_map(|plan| &plan.states);
    for state in states.filter(|state| state.action == action) {
        let (at, kept_by, notes) = (
            &state.at.local,
            state.kept_by.join(", "),
            state.notes.join("; "),
        );
        tracing::info!(at, kept_by, notes, "{message}");
    }
}

fn log_result(report: &RetentionReport) {
    if report.log_files > 0 || !report.snapshots_removed.is_empty() {
        tracing::info!(
            archive = report.archive,
            snapshots = report.snapshots_removed.len(),
            log_bytes = report.log_bytes,
            restorable_from = report.restorable_from.as_ref().map(|from| &from.local),
            "data outside the retention period was deleted"
        );
    }
    log_states(report, StateAction::Delete, "a long-term state has expired");
    for note in report.long_term.iter().flat_map(|plan| &plan.notes) {
        tracing::info!(archive = report.archive, "{note}");
    }
    if let Some(reason) = &report.note {
        tracing::info!(
            archive = report.archive,
            reason,
            "data outside the retention period is retained"
        );
    }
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
