//! With what a restore of a log begins: a snapshot, or the log alone.

use pitr_archive::open::ArchiveInfo;
use pitr_archive::{Archive, PlanError};
use pitr_format::Ts;
use pitr_restore_worker::base::Base;

use super::base::{Snapshot, SnapshotState};
use super::recovery_window::{ArchiveFacts, DamagedSnapshot};
use super::{Begin, Timeline, When};
use crate::codes::Code;
use crate::failure::Failure;
use crate::foundation::failures::plan_failure;
use crate::ranges::RawRange;
use crate::time::{self, Point};

/// A point in time, and what a restore to it begins with.
pub(super) struct Start {
    pub restored: Ts,
    /// The log alone if `None`.
    pub base: Option<Base>,
    /// `base` was found to be damaged before.
    pub is_in_doubt: bool,
    /// A newer snapshot that would have been chosen if it were not damaged.
    pub avoided: Option<DamagedSnapshot>,
    /// The newest such snapshot that has all of its files, unless one was asked for.
    pub repairable: Option<Ts>,
}

/// Resolves the time that a restore of these keys goes to, and opens the snapshot with which it begins.
pub(super) async fn choose(
    timeline: &Timeline,
    ranges: &[RawRange],
    when: &When,
    begin: &Begin,
) -> Result<Start, Failure> {
    let (archive, info) = (timeline.archive(), timeline.info());
    let (point, now) = (when.point.as_ref(), when.now);
    let as_asked = |base: Option<Base>| {
        Ok(Start {
            restored: restored_ts(archive, base.as_ref().map(|base| base.ts), point, now)?,
            base,
            is_in_doubt: false,
            avoided: None,
            repairable: None,
        })
    };
    let preferred = match begin {
        Begin::Given(base) => return as_asked(Some(Base::clone(base))),
        Begin::LogOnly | Begin::After(_) => return as_asked(None),
        Begin::Preferred(at) => Some(*at),
        Begin::Newest => None,
    };
    // Which moment is the latest depends on the snapshots.
    let moment = point.and_then(|point| point.resolve(now, None).ok());
    let moment = preferred.or(moment).unwrap_or(Ts::MAX);
    let facts = ArchiveFacts::read_for_restore(timeline, ranges, moment).await?;
    let newest = facts.usable().next_back().map(|snapshot| snapshot.at);
    let restored = restored_ts(archive, newest, point, now)?;
    let is_reached =
        info.log_max >= Some(restored) || facts.usable().any(|snapshot| snapshot.at == restored);
    if let Some(newest) = newest.filter(|newest| *newest > restored && !is_reached) {
        return Err(between_log_and_snapshot(info, restored, newest));
    }
    let is_in_doubt = |snapshot: &Snapshot| matches!(snapshot.state, SnapshotState::InDoubt(_));
    let earlier = || {
        facts
            .examined
            .iter()
            .rev()
            .filter(|snapshot| snapshot.at <= restored)
    };
    let is_usable = |snapshot: &Snapshot| snapshot.state == SnapshotState::Usable;
    let chosen = earlier()
        .find(|snapshot| {
            Some(snapshot.at) == preferred && (is_usable(snapshot) || is_in_doubt(snapshot))
        })
        .or_else(|| earlier().find(|snapshot| is_usable(snapshot)))
        // It may have been repaired, and nothing else is left.
        .or_else(|| earlier().find(|snapshot| is_in_doubt(snapshot) && !info.proven_empty()));
    let damaged = facts
        .damaged_snapshots
        .iter()
        .rfind(|snapshot| snapshot.at.tso <= restored.get());
    let base = match (chosen, damaged) {
        (Some(snapshot), _) => Some(timeline.open_snapshot(&snapshot.folder).await?),
        _ if info.proven_empty() => None,
        (None, Some(damaged)) => return Err(no_usable_snapshot(info, damaged)),
        (None, None) if newest.is_some() => {
            let first = facts.window().stretches().first().map(|(first, _)| *first);
            return Err(before_first_snapshot(
                info,
                restored,
                first.unwrap_or(restored),
            ));
        }
        (None, None) => None,
    };
    let is_newer = |damaged: &&DamagedSnapshot| {
        Some(damaged.at.tso) > chosen.map(|snapshot| snapshot.at.get())
    };
    Ok(Start {
        restored,
        base,
        is_in_doubt: chosen.is_some_and(is_in_doubt),
        avoided: damaged.filter(is_newer).cloned(),
        repairable: earlier()
            .take_while(|snapshot| preferred.is_none() && Some(*snapshot) != chosen)
            .find(|snapshot| is_in_doubt(snapshot))
            .map(|snapshot| snapshot.at),
    })
}

/// Resolves `--restored-ts`; the default is the newest moment that can be restored: the end of the log, or a `snapshot` that is
/// newer. An archive without a head or without any such moment is refused here, before its missing bounds confuse the message.
fn restored_ts(
    archive: &Archive,
    snapshot: Option<Ts>,
    point: Option<&Point>,
    now: Ts,
) -> Result<Ts, Failure> {
    if archive.info.backup_meta.is_none() {
        let uri = archive.info.uri.clone();
        return Err(plan_failure(PlanError::NoBackupMeta { uri }));
    }
    resolve(archive, archive.info.log_max.max(snapshot), point, now)
}

/// Resolves a moment of the log; the default is its end. The archive need not have a head.
pub fn checkpoint_or(archive: &Archive, point: Option<&Point>, now: Ts) -> Result<Ts, Failure> {
    resolve(archive, archive.info.log_max, point, now)
}

fn resolve(
    archive: &Archive,
    latest: Option<Ts>,
    point: Option<&Point>,
    now: Ts,
) -> Result<Ts, Failure> {
    let Some(latest) = latest else {
        let uri = archive.info.uri.clone();
        return Err(plan_failure(PlanError::NoCheckpoint { uri }));
    };
    let point = point.unwrap_or(&Point::Latest);
    Ok(point.resolve(now, Some(latest))?)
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
            "recover the object with `tikv-pitr archive repair -s URL --from COPY` or from an older version of the bucket, or specify an external snapshot with \
             `--base URL`. If the cluster is still running, `tikv-pitr snapshot create -u PD:2379` takes a new one. \
             With `--log-only` only the changes are restored, and older data is missing",
        )
}
