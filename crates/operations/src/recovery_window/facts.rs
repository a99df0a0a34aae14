//! Reads what decides which moments of an archive can be restored.

use std::ops::Deref;
use std::time::Duration;

use pitr_archive::open::{ArchiveInfo, StandingClaim};
use pitr_format::Ts;
use pitr_storage::{ObjectVersion, SharedStorage};

use super::{ArchiveState, DamagedSnapshot, RecoverableReport};
use crate::base::{self, LogKeys, SnapshotState};
use crate::derived_snapshot::derivation::Derivation;
use crate::failure::Failure;
use crate::last_proof::{self, LastCheck};
use crate::ranges::RawRange;
use crate::verification::last_runs::{self, Kind, LastRun, Outcome};
use crate::{archive, archive_cost, past_log, snapshot_folders, time};

/// The state of an archive, and what only a restore has to know. Cheap to read: no `.meta`, no log file and no SST file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveFacts {
    /// What status documents contain.
    pub state: ArchiveState,
    /// Damaged snapshots that have all their files. They may have been repaired since `verify data` read them.
    pub doubtful_snapshots: Vec<Ts>,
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
    /// Reads the facts for a restore of all keys of the log.
    pub async fn read(archive: &SharedStorage, info: &ArchiveInfo) -> Result<Self, Failure> {
        let ranges = archive::ranges_of(info).unwrap_or_default();
        ArchiveFacts::read_of(archive, info, &ranges).await
    }

    /// Reads the facts for a restore of some keys.
    pub async fn read_of(
        archive: &SharedStorage,
        info: &ArchiveInfo,
        ranges: &[RawRange],
    ) -> Result<Self, Failure> {
        let last_check = last_proof::read(archive).await?;
        ArchiveFacts::read_after(archive, info, ranges, last_check).await
    }

    /// Reads the facts that choose the snapshot of a restore to `moment`. Where two snapshots decide that, the newest one and the
    /// newest before the moment, the others are not read and not in the result: an archive may have hundreds.
    pub async fn read_for_restore(
        archive: &SharedStorage,
        info: &ArchiveInfo,
        ranges: &[RawRange],
        moment: Ts,
    ) -> Result<Self, Failure> {
        let last_check = last_proof::read(archive).await?;
        let listed = snapshot_folders::objects(archive).await?;
        let finished = snapshot_folders::finished(&listed);
        let newest_up_to = |ts| finished.iter().map(|(at, _)| *at).rfind(|at| *at <= ts);
        if let (Some(begin), Some(newest)) = (newest_up_to(moment), newest_up_to(Ts::MAX)) {
            let is_wanted = |at| at == begin || at == newest;
            let facts = Self::read_some(
                archive,
                info,
                ranges,
                last_check.clone(),
                &listed,
                is_wanted,
            )
            .await?;
            let window = facts.window();
            if window.snapshot_for(moment) == Some(begin)
                && window.newest_snapshot() == Some(newest)
            {
                return Ok(facts);
            }
        }
        Self::read_some(archive, info, ranges, last_check, &listed, |_| true).await
    }

    /// Reads the facts but for the last check, which the caller knows.
    pub async fn read_after(
        archive: &SharedStorage,
        info: &ArchiveInfo,
        ranges: &[RawRange],
        last_check: LastCheck,
    ) -> Result<Self, Failure> {
        let listed = snapshot_folders::objects(archive).await?;
        Self::read_some(archive, info, ranges, last_check, &listed, |_| true).await
    }

    /// Reads the facts as if the archive had only those of the `listed` snapshots that are wanted.
    async fn read_some(
        archive: &SharedStorage,
        info: &ArchiveInfo,
        ranges: &[RawRange],
        last_check: LastCheck,
        listed: &[ObjectVersion],
        is_wanted: impl Fn(Ts) -> bool,
    ) -> Result<Self, Failure> {
        let log = LogKeys {
            cluster_id: info.backup_meta.as_ref().map(|meta| meta.cluster_id),
            ranges,
        };
        let (found, bypasses, verifications, cost) = tokio::join!(
            base::examine(archive, &log, listed, is_wanted),
            past_log::bypasses(archive, info),
            last_runs::read(archive),
            archive_cost::last(archive),
        );
        let mut facts = ArchiveFacts {
            state: ArchiveState {
                last_proof: last_check.proof,
                verifications: verifications?,
                bypasses: bypasses?,
                cost: cost?,
                ..ArchiveState::default()
            },
            damaged_time: last_check.damaged_time,
            ..ArchiveFacts::default()
        };
        let mut found = found?;
        // A log that was truncated past a snapshot does not lead on from it.
        found.retain(|snapshot| snapshot.at >= info.log_min());
        if found
            .last()
            .is_some_and(|newest| Some(newest.at) > info.log_max)
            && let Some(end) = end_of_closed_history(archive).await?
        {
            found.retain(|snapshot| snapshot.at <= end);
        }
        let newest = found.last().map(|snapshot| &snapshot.state);
        facts.newest_is_unsuited = matches!(newest, Some(SnapshotState::Unsuited(_)));
        let mut usable = Vec::new();
        for snapshot in found {
            facts.made_snapshots.extend(snapshot.derivation);
            let is_damaged_inside = last_check.damaged_snapshots.contains(&snapshot.at);
            let what = match snapshot.state {
                SnapshotState::Usable if is_damaged_inside => {
                    facts.doubtful_snapshots.push(snapshot.at);
                    "`verify data` found a damaged file in it".to_owned()
                }
                SnapshotState::Usable => {
                    usable.push(snapshot.at);
                    facts.newest_snapshot_bytes = snapshot.bytes;
                    continue;
                }
                SnapshotState::Unsuited(_) => continue,
                SnapshotState::Damaged(what) => what,
            };
            facts.state.damaged_snapshots.push(DamagedSnapshot {
                at: time::show(snapshot.at),
                what,
            });
        }
        facts.state.recoverable = recoverable(info, &usable);
        facts.state.restore_seconds =
            restore_seconds(&facts.state, &usable, facts.newest_snapshot_bytes);
        facts.state.snapshots = usable.into_iter().map(time::show).collect();
        Ok(facts)
    }
}

impl Deref for ArchiveFacts {
    type Target = ArchiveState;

    fn deref(&self) -> &ArchiveState {
        &self.state
    }
}

/// How long a restore to the end of the log takes that begins with the newest snapshot.
fn restore_seconds(state: &ArchiveState, usable: &[Ts], newest_bytes: u64) -> Option<u64> {
    let measured = |run: &&LastRun| run.kind == Kind::Restore && run.outcome == Outcome::Passed;
    let last = state.verifications.iter().find(measured)?;
    let window = state.recoverable.as_ref()?;
    let begin = usable.last().map_or(window.from.tso, |newest| newest.get());
    let log_lasts = time::lag(Ts::new(window.to.tso), Ts::new(begin));
    let took = Duration::from_millis(last.milliseconds);
    let takes = last.read?.extrapolate(took, newest_bytes, log_lasts)?;
    Some(takes.as_secs_f64().ceil() as u64)
}

/// The last moment of an archive whose history was given up: nothing that was written later is to be restored.
async fn end_of_closed_history(archive: &SharedStorage) -> Result<Option<Ts>, Failure> {
    let standing = StandingClaim::read(archive.as_ref()).await?;
    let closed = standing.filter(|standing| standing.claim.closed);
    Ok(closed.map(|standing| standing.claim.checkpoint))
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
