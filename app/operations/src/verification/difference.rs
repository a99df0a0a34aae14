//! Makes a difference between an archive and its cluster known to all readers, and requests the snapshot that ends it.

use pitr_archive::verdict::{Cause, Gap};
use pitr_failure::Failure;
use pitr_format::{Ts, difference};
use pitr_foundation::cluster::Cluster;
use pitr_timeline::last_runs::{self, Kind, Outcome};
use pitr_timeline::{CheckedState, Timeline, catalog, lineage};

use crate::snapshot::request::require_snapshot;

/// Reports that `state` differs from `cluster`. Fails if the archive has another history than that cluster.
pub(super) async fn report(cluster: &Cluster, state: &CheckedState) -> Result<(), Failure> {
    lineage::check_cluster(cluster, &state.storage).await?;
    let now = cluster.now().await?;
    let recorded = record(state, now).await;
    // The snapshot is also needed if this process cannot write to the archive.
    if recorded != Ok(false) {
        let reason = "`verify live` found that the archive differs from the cluster".to_owned();
        require_snapshot(cluster, &state.slices.uri, now, reason).await?;
    }
    recorded.map(drop)
}

/// Records in the catalog that `state` differed from what the cluster showed of it at `now`. Returns false, and records nothing, if a
/// known change explains that.
pub async fn record(state: &CheckedState, now: Ts) -> Result<bool, Failure> {
    let Some(origin) = state.verdict().and_then(|verdict| verdict.origin) else {
        return Ok(false);
    };
    let timeline = Timeline::open(state.storage.clone(), state.env.clone()).await?;
    let facts = timeline
        .inventory(Some(state.restored))
        .await?
        .facts
        .for_keys(state.slices.ranges.clone());
    // Range deletes and ingests also change what the cluster shows of earlier times.
    let is_explanation = |gap: &Gap| match gap.cause {
        Cause::Unlogged(_) | Cause::Imported => true,
        Cause::Diverged(_) => gap.up_to <= state.restored,
        _ => false,
    };
    if facts.from_origin(origin, now).gaps().any(is_explanation) {
        return Ok(false);
    }
    let runs = last_runs::read(&state.storage).await?;
    let passed = runs
        .iter()
        .filter(|run| run.kind == Kind::Live && run.outcome == Outcome::Passed);
    let equal_at = passed
        .map(|run| run.moment.ts())
        .filter(|at| *at <= state.restored)
        .fold(origin.based_on, Ts::max);
    // The second entry covers an unnoticed range delete or ingest after the compared time.
    let entries = [
        difference::entry(equal_at, state.restored),
        difference::entry(state.restored, now),
    ];
    catalog::record(timeline.archive(), |catalog| {
        entries
            .iter()
            .flatten()
            .for_each(|entry| catalog.put_unlogged(*entry))
    })
    .await?;
    Ok(true)
}
