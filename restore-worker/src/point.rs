//! Plans the restore of a point in time as the command line does: it chooses the snapshot, proves the log, and refuses gaps.

use std::path::Path;

use pitr_archive::inventory::{Inventory, Query, gaps, tail};
use pitr_archive::plan::{JudgedPlan, WorkFiles};
use pitr_archive::snapshots::folders::list_path;
use pitr_archive::snapshots::{ListError, Snapshot, SnapshotState};
use pitr_archive::verdict::{Facts, Grade, Origin, Verdict};
use pitr_archive::{Archive, Damage, Plan, PlanError, Window, states};
use pitr_format::Ts;

use crate::base::Base;
use crate::restore::RestoreSource;
use crate::sst::Tables;

/// What [`restore`](crate::restore()) reads for a point in time.
#[non_exhaustive]
pub struct PointPlan {
    /// The snapshot; `None` if the log has everything.
    pub base: Option<Base>,
    /// The log since then.
    pub plan: Plan,
    /// Exact, or unproven with the cause.
    pub verdict: Verdict,
}

impl<'a> From<&'a PointPlan> for RestoreSource<'a> {
    fn from(point: &'a PointPlan) -> Self {
        RestoreSource {
            base: point.base.as_ref(),
            plan: &point.plan,
        }
    }
}

/// Plans the restore of all keys of the log to `time`, or to the latest time. A long-term state of that time stands in for a log
/// that cannot restore it. Fails if the result would be inexact.
pub async fn plan_point(
    archive: &Archive,
    time: Option<Ts>,
    tables: &Tables,
    temp_dir: &Path,
) -> Result<PointPlan, PlanError> {
    let mut query = Query::all(archive);
    query.time = time.or(Some(Ts::MAX));
    let inventory = Inventory::load(archive, &query).await?;
    let planned = plan_log(archive, &inventory, time, tables, temp_dir).await;
    let is_refused =
        |at: &Ts| planned.is_err() || inventory.facts.judge(*at).grade == Grade::Refused;
    let Some(time) = time.filter(is_refused) else {
        return planned;
    };
    let index: states::Entries = states::read(archive.storage().as_ref()).await?;
    match states::choose(archive, &index.states, time) {
        Some(state) if planned.is_err() || state.damage.is_none() => {
            let (facts, snapshot) = (gaps::of_state(archive, state), Snapshot::of_state(state));
            plan_from(archive, &facts, Some(snapshot), time, tables, temp_dir).await
        }
        _ => planned,
    }
}

async fn plan_log(
    archive: &Archive,
    inventory: &Inventory,
    time: Option<Ts>,
    tables: &Tables,
    temp_dir: &Path,
) -> Result<PointPlan, PlanError> {
    let time = match time {
        Some(time) => time,
        None => latest(archive, &inventory.facts).await?,
    };
    let plan = |snapshot| plan_from(archive, &inventory.facts, snapshot, time, tables, temp_dir);
    let choice = inventory.choose(archive, time, None);
    match plan(choice.snapshot).await {
        Err(refusal @ (PlanError::Damage(_) | PlanError::Gap { .. }))
            if choice.fallback.is_some() =>
        {
            plan(inventory.choose(archive, time, choice.fallback).snapshot)
                .await
                .or(Err(refusal))
        }
        Err(refusal @ PlanError::NotProvenEmpty { .. }) => {
            Err(lost_snapshot(inventory, time).map_or(refusal, PlanError::Damage))
        }
        planned => planned,
    }
}

async fn latest(archive: &Archive, facts: &Facts) -> Result<Ts, PlanError> {
    let Ok(Some(end)) = facts.latest() else {
        return Err(PlanError::NoCheckpoint {
            uri: archive.info.uri.clone(),
        });
    };
    let proven = tail::proven_end(archive, facts, end).await?;
    if let Some(proven) = proven {
        tracing::warn!(archive = archive.info.uri, %proven, %end, "the unproven end of the log is left out");
    }
    Ok(proven.unwrap_or(end))
}

/// Describes the newest snapshot with which a restore to `time` could have begun.
fn lost_snapshot(inventory: &Inventory, time: Ts) -> Option<Damage> {
    let snapshots = inventory.snapshots.iter().rev();
    let mut earlier = snapshots.filter(|snapshot| snapshot.at <= time);
    earlier.find_map(|snapshot| match &snapshot.state {
        SnapshotState::Damaged(what) => Some(Damage::new(&snapshot.folder, what)),
        _ => None,
    })
}

async fn plan_from(
    archive: &Archive,
    facts: &Facts,
    snapshot: Option<Snapshot>,
    time: Ts,
    tables: &Tables,
    temp_dir: &Path,
) -> Result<PointPlan, PlanError> {
    // Without a record of its ranges, the log of an embedder may have any keys.
    let ranges = pitr_archive::coverage::ranges_of(&archive.info).unwrap_or_default();
    let (mut base, mut origin) = (None, Origin::state(facts.log_start));
    if let Some(snapshot) = snapshot {
        let opened = match Base::open(archive.storage(), &snapshot, tables.clone()).await {
            Err(ListError::Storage(error)) => return Err(error.into()),
            opened => opened.map_err(|error| Damage::new(list_path(&snapshot.folder), error))?,
        };
        base = Some(Base {
            ranges: facts.keys.clone(),
            ..opened
        });
        origin = snapshot.origin(archive);
    }
    let window = Window {
        start: base.as_ref().map(|base| base.ts),
        restored: time,
        ranges: ranges.clone(),
        log_only: base.is_some(),
    };
    let files = WorkFiles {
        temp_dir: Some(temp_dir),
        proof_cache: None,
    };
    let judged = JudgedPlan::new(
        archive,
        &window,
        facts.clone().for_keys(ranges),
        origin,
        files,
    )
    .await?
    .refuse_gaps()?;
    Ok(PointPlan {
        base,
        plan: judged.plan,
        verdict: judged.verdict,
    })
}
