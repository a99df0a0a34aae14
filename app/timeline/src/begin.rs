//! With what a restore of a log begins: a snapshot, or the log alone.

use pitr_archive::inventory::{checkpoint, gaps};
use pitr_archive::open::ArchiveInfo;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verdict::{Cause, Facts, Origin};
use pitr_archive::{Archive, Damage, PlanError};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::ranges::RawRange;
use pitr_foundation::time::{self, Point};
use pitr_restore_worker::base::Base;

use super::recovery_window::DamagedSnapshot;
use super::snapshot_folders::list_path;
use super::states::{self, State};
use super::{Begin, Timeline, When, doubts};
use crate::states::choice;

/// A point in time, and what a restore to it begins with.
pub(super) struct Start {
    pub restored: Ts,
    /// The log alone if `None`.
    pub base: Option<Base>,
    /// What the archive knows about `base`, if it has chosen that.
    pub snapshot: Option<Snapshot>,
    /// A newer snapshot that would have been chosen if it were not damaged.
    pub avoided: Option<DamagedSnapshot>,
    /// A newer snapshot to try if the log since `base` has a gap.
    pub fallback: Option<Ts>,
    pub facts: Facts,
    pub origin: Origin,
}

/// Resolves the time that a restore of these keys goes to, and opens the snapshot with which it begins.
pub(super) async fn choose(
    timeline: &Timeline,
    ranges: &[RawRange],
    when: &When,
    begin: &Begin,
) -> Result<Start, Failure> {
    let (archive, info) = (timeline.archive(), timeline.info());

    if info.backup_meta.is_none() {
        return Err(plan_failure(PlanError::NoBackupMeta {
            uri: info.uri.clone(),
        }));
    }
    let as_asked = |base, origin| as_asked(archive, ranges, when, base, origin);
    let preferred = match begin {
        Begin::Given(base) => {
            // It may be one of the archive's own snapshots, or an export of one.
            let mut origin = Origin::snapshot(base.ts, base.ts);
            if archive
                .catalog()
                .snapshots
                .iter()
                .any(|entry| entry.at == base.ts)
            {
                let known = timeline.inventory(Some(base.ts)).await?.snapshots;
                origin = known
                    .iter()
                    .find(|snapshot| snapshot.at == base.ts)
                    .map_or(origin, |snapshot| snapshot.origin(archive));
            }
            return as_asked(Some(Base::clone(base)), origin).await;
        }
        Begin::Tables(backup) => {
            let base = Box::pin(backup.open(ranges, timeline.tables.clone())).await?;
            let origin = Origin::snapshot(base.ts, base.ts);
            return as_asked(Some(base), origin).await;
        }
        Begin::LogOnly => return as_asked(None, Origin::state(info.log_min())).await,
        Begin::After(at) => return as_asked(None, Origin::state(*at)).await,
        Begin::Preferred(at) => Some(*at),
        Begin::LongTerm => {
            let state = Box::pin(choice::find(timeline, when)).await?;
            let expired = || Failure::new(Code::OutsideWindow, "the long-term state has expired");
            return Box::pin(of_state(timeline, ranges, &state.ok_or_else(expired)?)).await;
        }
        Begin::Newest => None,
    };
    if let Some(state) = choice::before_log(timeline, when).await? {
        return Box::pin(of_state(timeline, ranges, &state)).await;
    }
    // Which time is the latest depends on the snapshots.
    let query = timeline.query(ranges, preferred.or(when.fixed()).or(Some(Ts::MAX)));
    let inventory = timeline.load_inventory(&query).await?;
    let restored = resolve(archive, &inventory.facts, when)?;
    let facts = &inventory.facts;
    let newest = inventory.usable().next_back().map(|snapshot| snapshot.at);
    if facts
        .judge(restored)
        .gaps()
        .any(|gap| gap.cause == Cause::OutsideLog)
        && Some(restored) > facts.log_end
    {
        latest(archive, facts)?;
        if let Some(newest) = newest.filter(|newest| *newest > restored) {
            return Err(between_log_and_snapshot(info, restored, newest));
        }
    }
    let choice = inventory.choose(archive, restored, preferred);
    let earlier = inventory
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.at <= restored);
    let damaged = earlier.rev().find_map(DamagedSnapshot::of);
    let base = match (&choice.snapshot, &damaged, facts.origins().next()) {
        (Some(snapshot), ..) => Some(timeline.open_snapshot(snapshot).await?),
        _ if facts.starts_empty => None,
        (None, Some(damaged), _) => return Err(no_usable_snapshot(info, damaged)),
        (None, None, Some(first)) => return Err(before_first_snapshot(info, restored, first.at)),
        (None, None, None) => None,
    };
    let chosen = choice.snapshot.as_ref();
    Ok(Start {
        restored,
        base,
        snapshot: chosen.cloned(),
        avoided: damaged
            .filter(|damaged| Some(damaged.at.ts()) > chosen.map(|snapshot| snapshot.at)),
        fallback: choice.fallback,
        origin: chosen.map_or(Origin::state(facts.log_start), |snapshot| {
            snapshot.origin(archive)
        }),
        facts: inventory.facts,
    })
}

async fn of_state(timeline: &Timeline, keys: &[RawRange], state: &State) -> Result<Start, Failure> {
    let (archive, snapshot) = (timeline.archive(), Snapshot::of_state(state));
    let base = match timeline.open_snapshot(&snapshot).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            let damage = Damage::new(list_path(&state.folder), &failure.what);
            return Err(states::damage::explain(timeline, state, &damage, failure).await);
        }
        opened => opened?,
    };
    Ok(Start {
        restored: state.at,
        base: Some(base),
        origin: snapshot.origin(archive),
        snapshot: Some(snapshot),
        avoided: None,
        fallback: None,
        facts: gaps::of_state(archive, state).for_keys(EncodedRange::of_user_keys(keys)),
    })
}

/// A start for which the snapshots of the archive are not read.
async fn as_asked(
    archive: &Archive,
    ranges: &[RawRange],
    when: &When,
    base: Option<Base>,
    origin: Origin,
) -> Result<Start, Failure> {
    let mut facts = gaps::of_catalog(archive, EncodedRange::of_user_keys(ranges));
    checkpoint::examine(archive, &mut facts).await?;
    facts.snapshots.extend(origin.is_snapshot.then_some(origin));
    Ok(Start {
        restored: resolve(archive, &facts, when)?,
        base,
        snapshot: None,
        avoided: None,
        fallback: None,
        facts,
        origin,
    })
}

/// Returns [`Facts::latest`], or explains why there is no such time.
pub fn latest(archive: &Archive, facts: &Facts) -> Result<Ts, Failure> {
    let lost = match facts.latest() {
        Ok(latest) => return latest.ok_or_else(|| no_checkpoint(archive)),
        Err(lost) => lost,
    };
    let effect = match facts.latest_until(Ts::MAX) {
        Some(last) => format!(
            "the latest state is unknown; `{last}` is the last point in time that can be specified"
        ),
        None => "the latest state is unknown".to_owned(),
    };
    let code = if lost.cause.is_loss() {
        Code::ArchiveDamaged
    } else {
        Code::NoCheckpoint
    };
    Err(Failure::new(code, doubts::describe(&lost))
        .at(&archive.info.uri)
        .effect(effect)
        .action(doubts::remedy(&lost)))
}

/// Resolves a point in time; the default is the [`latest`] one.
pub fn resolve(archive: &Archive, facts: &Facts, when: &When) -> Result<Ts, Failure> {
    match (&when.point, facts.latest_until(Ts::MAX)) {
        (None | Some(Point::Latest), _) | (_, None) => latest(archive, facts),
        (Some(point), end) => Ok(point.resolve(when.now, end)?),
    }
}

/// Resolves a moment of the log; the default is its end. The archive need not have a head.
pub fn checkpoint_or(archive: &Archive, point: Option<&Point>, now: Ts) -> Result<Ts, Failure> {
    let end = archive.info.log_max.ok_or_else(|| no_checkpoint(archive))?;
    Ok(point.unwrap_or(&Point::Latest).resolve(now, Some(end))?)
}

fn no_checkpoint(archive: &Archive) -> Failure {
    plan_failure(PlanError::NoCheckpoint {
        uri: archive.info.uri.clone(),
    })
}

/// The changes between the end of the log and a later snapshot were never logged.
fn between_log_and_snapshot(info: &ArchiveInfo, restored: Ts, snapshot: Ts) -> Failure {
    let what = format!("{} is after the end of the log", time::line(restored));
    let end = info.log_max.map_or("nowhere".to_owned(), time::line);
    Failure::new(Code::OutsideWindow, what)
        .at(format!("{}, which ends at {end}", info.uri))
        .effect("nothing was written")
        .action(format!(
            "the snapshot of {} can be restored without the log: specify `{snapshot}` as the point in time",
            time::show(snapshot).local
        ))
}

/// The log began with data in the cluster, of which only a later snapshot knows.
fn before_first_snapshot(info: &ArchiveInfo, restored: Ts, first: Ts) -> Failure {
    let what = format!(
        "{} is before the first snapshot of the archive, and the log alone lacks older data",
        time::line(restored)
    );
    Failure::new(Code::NotProvenEmpty, what)
        .at(&info.uri)
        .effect("nothing was written")
        .action(format!(
            "the earliest restorable point in time is {}: specify `{first}` or later",
            // Printed times have no logical part, so this is the first one that can be pasted.
            time::show(Ts::compose(first.prev().physical_ms() + 1, 0)).local
        ))
}

fn no_usable_snapshot(info: &ArchiveInfo, damaged: &DamagedSnapshot) -> Failure {
    let DamagedSnapshot { at, what } = damaged;
    let what = format!(
        "the log holds changes only, and no snapshot before that point in time can be used: {what}"
    );
    Failure::new(Code::NotProvenEmpty, what)
        .at(format!("{}, the snapshot of {at}", info.uri))
        .effect("nothing was written")
        .action(
            advice!["recover the object with ", NextCommand::archive_repair(), " or from an older version of the bucket, or specify an external snapshot with `--snapshot URL`. If the cluster is \
                 still running, ", NextCommand::snapshot_create(), " takes a new one. With `--log-only` only the changes are restored, and older data is missing"],
        )
}
