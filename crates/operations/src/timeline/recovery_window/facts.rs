//! Reads what decides which moments of an archive can be restored.

use std::ops::Deref;
use std::time::Duration;

use pitr_archive::coverage::PastLog;
use pitr_archive::open::ArchiveInfo;
use pitr_format::Ts;
use pitr_format::ingested::Ingested;
use pitr_storage::ObjectVersion;

use super::{ArchiveState, DamagedSnapshot, RecoverableReport};
use crate::failure::Failure;
use crate::ranges::{self, RawRange};
use crate::time;
use crate::timeline::base::{self, Snapshot, SnapshotState};
use crate::timeline::derivation::Derivation;
use crate::timeline::last_proof::{self, LastCheck};
use crate::timeline::last_runs::{self, Kind, LastRun, Outcome};
use crate::timeline::{Timeline, archive_cost, past_log, snapshot_folders};

/// The state of an archive, and what only a restore has to know. Cheap to read: no `.meta`, no log file and no SST file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveFacts {
    /// What status documents contain.
    pub state: ArchiveState,
    /// The snapshots that lead into the log, ascending, whatever their state.
    pub examined: Vec<Snapshot>,
    /// The snapshots that were taken while a restore wrote past the log. They are right for other keys. One is still among `examined` as
    /// long as that restore has not ended.
    pub distorted: Vec<Ts>,
    /// When the records were committed in which `verify data` found damage.
    pub damaged_time: Option<(Ts, Ts)>,
    /// Size of the newest snapshot with which a restore can begin; 0 if there is none.
    pub newest_snapshot_bytes: u64,
    /// The newest snapshot is whole, but not of all keys of the log, or of another cluster.
    pub newest_is_unsuited: bool,
    /// The snapshots that `base make` made, damaged ones too, oldest first.
    pub made_snapshots: Vec<Derivation>,
}

impl ArchiveFacts {
    /// Reads the facts for a restore of all keys of the log, with the results of verifications and the cost.
    pub async fn read(timeline: &Timeline) -> Result<Self, Failure> {
        let storage = timeline.storage();
        let (facts, verifications, cost) = tokio::join!(
            async {
                let last_check = last_proof::read(timeline).await?;
                let listed = snapshot_folders::objects(storage).await?;
                Self::read_after(timeline, last_check, &listed).await
            },
            last_runs::read(storage),
            archive_cost::last(storage),
        );
        let mut facts = facts?;
        (facts.state.verifications, facts.state.cost) = (verifications?, cost?);
        facts.state.restore_seconds = restore_seconds(&facts.state, facts.newest_snapshot_bytes);
        Ok(facts)
    }

    /// Reads the facts that choose the snapshot of a restore to `moment`. Where two snapshots decide that, the newest one and the
    /// newest before the moment, the others are not read and not in the result: an archive may have hundreds.
    pub async fn read_for_restore(
        timeline: &Timeline,
        ranges: &[RawRange],
        moment: Ts,
    ) -> Result<Self, Failure> {
        let last_check = last_proof::read(timeline).await?;
        let listed = snapshot_folders::objects(timeline.storage()).await?;
        let expected = base::expected(timeline.archive(), &listed);
        let newest_up_to = |ts| expected.iter().map(|(at, _)| *at).rfind(|at| *at <= ts);
        if let (Some(begin), Some(newest)) = (newest_up_to(moment), newest_up_to(Ts::MAX)) {
            let is_wanted = |at| at == begin || at == newest;
            let facts =
                Self::read_some(timeline, ranges, last_check.clone(), &listed, is_wanted).await?;
            if facts
                .usable()
                .filter(|snapshot| is_wanted(snapshot.at))
                .count()
                == 1 + usize::from(begin != newest)
            {
                return Ok(facts);
            }
        }
        Self::read_some(timeline, ranges, last_check, &listed, |_| true).await
    }

    /// Reads what decides the window, but for the last check and the listing of the snapshots, which the caller has.
    pub async fn read_after(
        timeline: &Timeline,
        last_check: LastCheck,
        listed: &[ObjectVersion],
    ) -> Result<Self, Failure> {
        Self::read_some(timeline, timeline.ranges(), last_check, listed, |_| true).await
    }

    /// The snapshots with which a restore can begin, ascending.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        let examined = self.examined.iter();
        examined.filter(|snapshot| snapshot.state == SnapshotState::Usable)
    }

    /// Reads the facts as if the archive had only those snapshots that are wanted.
    async fn read_some(
        timeline: &Timeline,
        ranges: &[RawRange],
        last_check: LastCheck,
        listed: &[ObjectVersion],
        is_wanted: impl Fn(Ts) -> bool,
    ) -> Result<Self, Failure> {
        let (archive, info) = (timeline.archive(), timeline.info());
        // A log that was truncated past a snapshot does not lead on from it, and nothing after the end of a closed history is restored.
        let times = info.log_min()..=archive.closed_at().unwrap_or(Ts::MAX);
        let (examined, past_log) = tokio::join!(
            base::examine(timeline, ranges, listed, |at| times.contains(&at)
                && is_wanted(at)),
            PastLog::of(archive),
        );
        let (mut examined, past_log) = (examined?, past_log?);
        let mut distorted = Vec::new();
        examined.retain(|snapshot| {
            let entry = archive.catalog().snapshot(&snapshot.folder);
            let read_until = entry.map_or(Ts::ZERO, |entry| entry.read_until);
            let is_distorting = |note: &&Ingested| distorts(note, ranges, snapshot.at, read_until);
            let notes: Vec<_> = past_log.ingested.iter().filter(is_distorting).collect();
            distorted.extend(notes.first().map(|_| snapshot.at));
            // An import may run for days, and each new snapshot would be useless meanwhile.
            notes
                .iter()
                .all(|note| note.end.is_none() && note.begin < snapshot.at)
        });
        let mut facts = ArchiveFacts {
            distorted,
            damaged_time: last_check.damaged_time,
            newest_is_unsuited: examined
                .last()
                .is_some_and(|newest| matches!(newest.state, SnapshotState::Unsuited(_))),
            ..ArchiveFacts::default()
        };
        let mut usable = Vec::new();
        for snapshot in &mut examined {
            facts.made_snapshots.extend(snapshot.derivation.clone());
            if snapshot.state == SnapshotState::Usable
                && last_check.damaged_snapshots.contains(&snapshot.at)
            {
                let what = "`verify data` found a damaged file in it".to_owned();
                snapshot.state = SnapshotState::InDoubt(what);
            }
            // `log truncate` of older versions removes snapshots that an earlier one can replace.
            if snapshot.state == SnapshotState::Vanished
                && usable.is_empty()
                && !info.proven_empty()
            {
                let what = format!(
                    "{} is missing. If the snapshot was removed on purpose, truncate the log up to the next one",
                    snapshot_folders::list_path(&snapshot.folder)
                );
                snapshot.state = SnapshotState::Damaged(what);
            }
            match &snapshot.state {
                SnapshotState::Usable => {
                    usable.push(snapshot.at);
                    facts.newest_snapshot_bytes = snapshot.bytes;
                }
                SnapshotState::InDoubt(what) | SnapshotState::Damaged(what) => {
                    facts.state.damaged_snapshots.push(DamagedSnapshot {
                        at: time::show(snapshot.at),
                        what: what.clone(),
                    });
                }
                SnapshotState::Unsuited(_) | SnapshotState::Vanished => {}
            }
        }
        facts.examined = examined;
        facts.state.last_proof = last_check.proof;
        facts.state.bypasses = past_log::bypasses(&past_log, timeline);
        facts.state.recoverable = recoverable(info, &usable);
        facts.state.snapshots = usable.into_iter().map(time::show).collect();
        Ok(facts)
    }
}

/// Whether a snapshot of the time `at` may show what a restore did to these keys at another time. Ingests and range deletes bypass
/// transactions, so they also change what a reader of the past sees.
fn distorts(note: &Ingested, ranges: &[RawRange], at: Ts, read_until: Ts) -> bool {
    let began_during_read = at <= note.begin && note.begin < read_until;
    let surrounds = note.begin < at && note.end.is_none_or(|end| at < end);
    (began_during_read || surrounds)
        && note
            .ranges
            .iter()
            .any(|range| ranges::overlap(ranges, range))
}

impl Deref for ArchiveFacts {
    type Target = ArchiveState;

    fn deref(&self) -> &ArchiveState {
        &self.state
    }
}

/// How long a restore to the end of the log takes that begins with the newest snapshot.
fn restore_seconds(state: &ArchiveState, newest_bytes: u64) -> Option<u64> {
    let measured = |run: &&LastRun| run.kind == Kind::Restore && run.outcome == Outcome::Passed;
    let last = state.verifications.iter().find(measured)?;
    let window = state.recoverable.as_ref()?;
    let begin = state.snapshots.last().unwrap_or(&window.from).tso;
    let log_lasts = time::lag(window.to.ts(), Ts::new(begin));
    let took = Duration::from_millis(last.milliseconds);
    let takes = last.read?.extrapolate(took, newest_bytes, log_lasts)?;
    Some(takes.as_secs_f64().ceil() as u64)
}

/// From when to when the log and the snapshots reach.
fn recoverable(info: &ArchiveInfo, usable: &[Ts]) -> Option<RecoverableReport> {
    info.backup_meta.as_ref()?;
    let first = usable.first().copied();
    let log_is_everything = info.proven_empty() && info.log_max.is_some();
    let from = match first {
        Some(first) if !log_is_everything => first,
        _ => info.log_min(),
    };
    let to = info.log_max.or(first)?;
    Some(RecoverableReport {
        from: time::show(from),
        to: time::show(to.max(from)),
        needs_full_copy: !log_is_everything && first.is_none(),
    })
}
