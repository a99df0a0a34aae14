//! Makes a difference between an archive and its running cluster known to all readers, and requests the snapshot that ends it.

use pitr_archive::verdict::{Cause, Facts, Gap, Origin};
use pitr_catalog::{Timeline, findings, lineage};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::ranges::RawRange;
use pitr_reader::tidb::index_builds;
use pitr_reader::{CheckedState, Purpose};
use pitr_recovery_window::last_runs;
use pitr_snapshots::request::require_snapshot;

use super::Live;
use super::differing_keys::DifferingRange;

const DETAIL: &str = "`verify live` found that the archive differs from the cluster";

/// Reports that `state` differs from the `live` cluster. Returns false if a known change explains that, and fails if the archive has another
/// history than that cluster.
pub(super) async fn report(
    live: Live<'_>,
    state: &CheckedState,
    differing: &[DifferingRange],
) -> Result<bool, Failure> {
    let cluster = live.cluster();
    lineage::check_cluster(cluster, &state.storage).await?;
    let now = cluster.now().await?;
    // The indexes account for the ingests, and their entries were ignored.
    let may_explain =
        |gap: &Gap| !(matches!(live, Live::AfterIndexBuilds(_)) && index_builds::may_cause(gap));
    let recorded = record(state, now, differing, may_explain).await;
    // The snapshot is also needed if this process cannot write to the archive.
    if recorded != Ok(false) {
        require_snapshot(cluster, &state.slices.uri, now, DETAIL.to_owned()).await?;
    }
    recorded
}

/// Records in the catalog that `state` differed from what the cluster showed of it at `now`. Returns false, and records nothing, if
/// known changes explain that.
pub async fn record(
    state: &CheckedState,
    now: Ts,
    differing: &[DifferingRange],
    may_explain: impl Fn(&Gap) -> bool,
) -> Result<bool, Failure> {
    let Some(origin) = state.trust(Purpose::Keys).origin() else {
        return Ok(false);
    };
    let compared = state.restored;
    let timeline = Timeline::open(state.storage.clone(), state.env.clone()).await?;
    let facts = timeline.inventory(Some(compared)).await?.facts;

    let catalog = timeline.archive().catalog();
    let mut found = Vec::new();
    for range in differing {
        let equal_at = [
            last_compared(catalog, &range.bounds()),
            last_runs::last_confirmed(catalog),
        ]
        .into_iter()
        .filter(|at| *at <= compared)
        .fold(origin.based_on, Ts::max);

        // A range delete also removes the keys from earlier times, so the archive may be right until the comparison. The second
        // interval does the same for an ingest, so that no snapshot from before it ends the difference.
        let intervals = if range.is_only_in_archive {
            vec![(equal_at, now)]
        } else {
            vec![(equal_at, compared), (compared, now)]
        };
        for times in intervals.into_iter().filter(|(from, to)| from < to) {
            let finding =
                Finding::new(FindingKind::Difference, times, DETAIL).of_keys(range.bounds());
            let known = explanations(
                &facts,
                origin,
                (&finding, range.is_only_in_archive),
                (compared, now),
            );
            if !known.iter().any(&may_explain) {
                found.push(finding);
            }
        }
    }
    if found.is_empty() {
        return Ok(false);
    }

    findings::record(timeline.archive(), &found).await?;
    Ok(true)
}

/// Returns the time up to which the cluster has confirmed the log of a range.
pub(super) fn last_compared(catalog: &Catalog, (start, end): &RawRange) -> Ts {
    let keys = &catalog.evidence.keys;
    keys.oldest(&hex::encode(start), &hex::encode(end)).compared
}

/// Returns the recorded changes that can account for a difference at the time `compared`, in data that was read until `read_until`.
/// `is_deletion`: the cluster has none of the keys of the finding.
pub(super) fn explanations(
    facts: &Facts,
    origin: Origin,
    (finding, is_deletion): (&Finding, bool),
    (compared, read_until): (Ts, Ts),
) -> Vec<Gap> {
    let keys = finding.keys();
    let is_explanation = |gap: &&Gap| match gap.cause {
        // Range deletes and ingests also change what the cluster shows of earlier times.
        Cause::Unlogged(change) if change.kind == UnloggedKind::RangeDelete => is_deletion,
        Cause::Unlogged(_) | Cause::Imported => true,
        Cause::Diverged(_) => {
            gap.up_to <= compared && gap.keys.intersect(&keys).as_ref() == Some(&keys)
        }
        _ => false,
    };
    let facts = facts.clone().for_keys(vec![keys.clone()]);
    let verdict = facts.judge_from(origin, read_until);
    verdict.gaps().filter(is_explanation).cloned().collect()
}
