//! Compares all keys with the cluster when the log has been unconfirmed for too long, and fails if that does not confirm it either.

use std::time::Duration;

use pitr_catalog::{Timeline, doubts};
use pitr_checks::audit::newest_pending;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::catalog::evidence::Evidence;
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::time;
use pitr_recovery_window::check_ages::{self, MAX_UNCONFIRMED};
use pitr_recovery_window::last_runs::{Kind, LastRun};

use super::Context;
use super::key_parts::{self, Division};
use crate::host::{on_timeline, read_catalog};
use crate::{Host, Load, Part};

/// A snapshot that is damaged stays pending, and must not postpone the comparison for ever.
const MAX_PENDING: Duration = Duration::from_secs(3 * 24 * 3600);

pub(super) async fn run(context: &Context<'_, impl Host>) -> Result<bool, Failure> {
    let host = context.host;
    let may_read_cluster = host.cluster().is_some() && context.routine.cadence().reads_back;
    let checkpoint = host.checkpoint().await?.filter(|_| may_read_cluster);
    let mut confirmation = Confirmation::of(&context.catalog, checkpoint);
    let is_due = confirmation.is_live_due();
    if let Some(checkpoint) = checkpoint.filter(|_| is_due) {
        compare_all_keys(host, checkpoint).await?;
        confirmation = Confirmation::of(&read_catalog(host).await?, Some(checkpoint));
    }

    if confirmation.is_overdue() {
        let reporting = async move |timeline| Err(confirmation.failure(&timeline).await?);
        return on_timeline(host, Load::Metadata, reporting).await;
    }
    Ok(is_due)
}

/// Returns whether the step has done its work, and has failed only to report that the log is not confirmed.
pub(super) fn is_report(failure: &Failure) -> bool {
    failure.code == Code::LogNotProven
}

/// Records its result as that of a `verify live`. With a known defect, the log remains unconfirmed.
async fn compare_all_keys(host: &impl Host, checkpoint: Ts) -> Result<(), Failure> {
    let Some(Division { parts, read }) = key_parts::divide(host, checkpoint).await? else {
        return Ok(());
    };
    let work = parts.into_iter().map(Part::Compare).collect();
    let Some(checked) = key_parts::join(&key_parts::run(host, "comparison", work).await?) else {
        return Ok(());
    };

    let at = checked.check.restored;
    let is_its_finding = |found: &Finding| found.kind == FindingKind::Difference && found.to >= at;
    if checked.difference.is_some()
        && !read_catalog(host)
            .await?
            .findings()
            .iter()
            .any(is_its_finding)
    {
        // A recorded change explains it. The snapshot that follows is audited.
        return Ok(());
    }

    let difference = checked
        .difference
        .map(|what| Failure::new(Code::ClusterDiffers, what));
    let keys = difference.as_ref().map_or(Ok(checked.keys), Err);
    let run = LastRun::new(Kind::Live, at, read, checked.took, keys);
    let confirm = move |evidence: &mut Evidence| {
        evidence.put_comparison("", "", Ts::new(checked.based_on), checked.check.compared);
    };
    key_parts::record(host, run, confirm).await
}

/// How far the cluster has confirmed the log.
#[derive(Clone, Copy, Debug, Default)]
struct Confirmation {
    /// The last confirmed point in time, or the start of the log.
    confirmed: Ts,
    /// The newest snapshot that the audit has examined, with any result.
    examined: Ts,
    is_snapshot_pending: bool,
    /// The point in time of the last `verify live`, with any result.
    compared_live: Ts,
    checkpoint: Option<Ts>,
}

impl Confirmation {
    /// `checkpoint` is `None` if the audit may not read the cluster. It is not the current time, because a log that has stopped has nothing
    /// new to confirm.
    fn of(catalog: &Catalog, checkpoint: Option<Ts>) -> Self {
        if catalog.start.is_none() {
            return Confirmation::default();
        }

        let live = catalog.evidence.live.as_ref();
        Confirmation {
            confirmed: check_ages::last_compared(catalog),
            examined: catalog.evidence.examined,
            is_snapshot_pending: newest_pending(catalog, Ts::MAX)
                .is_some_and(|at| time::lag(checkpoint.unwrap_or(at), at) < MAX_PENDING),
            compared_live: live.map_or(Ts::ZERO, |run| run.moment),
            checkpoint,
        }
    }

    /// While the log waits for a snapshot to confirm it, only the snapshots that have not done so count.
    fn is_overdue(&self) -> bool {
        let until = match self.checkpoint {
            Some(checkpoint) if !self.is_snapshot_pending => checkpoint,
            _ => self.examined,
        };
        time::lag(until, self.confirmed) >= MAX_UNCONFIRMED
    }

    /// A `verify live` that has found a difference is not repeated at once.
    fn is_live_due(&self) -> bool {
        let is_last_run_old =
            |checkpoint| time::lag(checkpoint, self.compared_live) >= MAX_UNCONFIRMED;
        self.is_overdue() && self.checkpoint.is_some_and(is_last_run_old)
    }

    /// Returns the failure that reports an overdue confirmation, with the newest gap as its cause.
    async fn failure(&self, timeline: &Timeline) -> Result<Failure, Failure> {
        let facts = timeline.inventory(None).await?.facts;
        let gaps = facts.gaps().iter().filter(|gap| gap.up_to > self.confirmed);
        let cause = match gaps.max_by_key(|gap| gap.after) {
            Some(gap) => doubts::describe(gap),
            None => {
                "no two snapshots could be compared, and no `verify live` has passed".to_owned()
            }
        };

        let what = format!(
            "the cluster has not confirmed the log since {}, because {cause}",
            time::show(self.confirmed).to_second()
        );
        Ok(Failure::new(Code::LogNotProven, what)
            .effect("changes that the log lacks would go unnoticed")
            .action(advice![
                "run ",
                command!["verify live", Cluster, Archive],
                ", or take snapshots more often, so that no gap or import lies between two of them"
            ]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: u64) -> Ts {
        Ts::compose(number * 86_400_000, 0)
    }

    #[test]
    fn the_cluster_is_read_when_the_log_is_overdue_unless_that_is_forbidden_or_was_just_done() {
        // The log was confirmed on day 10. The last two columns: overdue, and `verify live` is due.
        let cases = [
            (10, false, 0, Some(17), (false, false)),
            (10, false, 0, Some(18), (true, true)),
            // The pending snapshot may confirm it, but frequent snapshots do not postpone the reading forever.
            (10, true, 0, Some(30), (false, false)),
            (18, true, 0, Some(18), (true, true)),
            // `verify live` has found a difference.
            (10, false, 18, Some(19), (true, false)),
            (10, false, 18, Some(26), (true, true)),
            // The audit may not read the cluster.
            (17, false, 0, None, (false, false)),
            (18, false, 0, None, (true, false)),
        ];

        for (examined, is_snapshot_pending, compared_live, checkpoint, expected) in cases {
            let state = Confirmation {
                confirmed: day(10),
                examined: day(examined),
                is_snapshot_pending,
                compared_live: day(compared_live),
                checkpoint: checkpoint.map(day),
            };
            assert_eq!(
                (state.is_overdue(), state.is_live_due()),
                expected,
                "{state:?}"
            );
        }
    }
}
