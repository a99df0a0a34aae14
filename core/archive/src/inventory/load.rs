//! Reads the snapshots and the records of an archive, and chooses the snapshot of a restore.

use pitr_format::Ts;
use pitr_format::catalog::DamagedObject;
use pitr_storage::{ObjectVersion, StorageError};

use super::{checkpoint, gaps};
use crate::damage::Damage;
use crate::open::{Archive, ArchiveError};
use crate::snapshots::head::RawRange;
use crate::snapshots::{self, Snapshot, SnapshotState, folders};
use crate::verdict::{Facts, Grade, Origin};

/// What to load.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Query {
    /// The keys.
    pub keys: Vec<RawRange>,
    /// The objects that are known to be damaged.
    pub damage: Vec<DamagedObject>,
    /// If set, only this time and the latest one are judged. That usually takes two snapshots, of which an archive may have hundreds.
    pub time: Option<Ts>,
}

impl Query {
    /// All keys of the log, at all times.
    pub fn all(archive: &Archive) -> Self {
        Query {
            keys: archive.info.logged_ranges().unwrap_or_default(),
            damage: archive.catalog().damage.clone(),
            time: None,
        }
    }
}

/// The facts of an archive, with the objects that they come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inventory {
    /// The input of the verdict.
    pub facts: Facts,
    /// The snapshots that lead into the log, in ascending order, whatever their state.
    pub snapshots: Vec<Snapshot>,
}

/// With what a restore begins.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Choice {
    /// The snapshot; `None` for the log alone.
    pub snapshot: Option<Snapshot>,
    /// A newer snapshot to try if the log since `snapshot` turns out to have a gap.
    pub fallback: Option<Ts>,
}

impl Inventory {
    /// Loads the facts.
    pub async fn load(archive: &Archive, query: &Query) -> Result<Self, ArchiveError> {
        let listed = folders::objects(archive.storage()).await?;
        Self::load_with(archive, query, &listed).await
    }

    /// Like [`Inventory::load`], for a caller that has the listing of the snapshots.
    pub async fn load_with(
        archive: &Archive,
        query: &Query,
        listed: &[ObjectVersion],
    ) -> Result<Self, ArchiveError> {
        let check = archive.catalog().evidence.listing.clone();
        let check = check.unwrap_or_default();
        let expected = snapshots::expected(archive, listed);
        let newest_until = |time| expected.iter().map(|(at, _)| *at).rfind(|at| *at <= time);
        let likely = query
            .time
            .and_then(|time| Some([newest_until(time)?, newest_until(Ts::MAX)?]));
        let (facts, snapshots) = tokio::join!(
            gaps::of_records(archive, &query.keys),
            examine(archive, query, listed, likely)
        );
        let mut facts = facts?;
        checkpoint::examine(archive, &mut facts).await?;
        facts.gaps.extend(gaps::of_damage(&query.damage));
        facts.gaps.extend(gaps::of_seals(archive, &check));
        gaps::add_recorded(&mut facts, check.missing());

        let mut snapshots = snapshots?;
        let origins = |snapshots: &[Snapshot]| -> Vec<Origin> {
            let usable = snapshots
                .iter()
                .filter(|snapshot| snapshot.state == SnapshotState::Usable);
            usable.map(|snapshot| snapshot.origin(archive)).collect()
        };
        facts.snapshots = origins(&snapshots);
        let is_decisive = |at: &Ts| {
            facts
                .snapshots
                .iter()
                .any(|origin| origin.at == *at && facts.is_clean(*origin))
        };
        if likely.is_some_and(|likely| !likely.iter().all(is_decisive)) {
            snapshots = examine(archive, query, listed, None).await?;
            facts.snapshots = origins(&snapshots);
        }
        facts.lost_snapshot = snapshots.iter().rev().find_map(|snapshot| {
            let is_missing = snapshot.state == SnapshotState::Vanished;
            let what = snapshot
                .damage()
                .or(is_missing.then_some("the snapshot is missing"))?;
            Some((snapshot.at, Damage::new(&snapshot.folder, what)))
        });
        Ok(Inventory { facts, snapshots })
    }

    /// Returns the snapshots with which a restore can begin, in ascending order.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.facts
            .origins()
            .filter_map(|origin| self.snapshot_of(origin))
    }

    /// Chooses the snapshot for a restore to `time`: the `preferred` one if it has all of its files, or else that of the verdict.
    pub fn choose(&self, archive: &Archive, time: Ts, preferred: Option<Ts>) -> Choice {
        // One that was found to be damaged may have been repaired since.
        let is_worth_trying = |snapshot: &&Snapshot| {
            snapshot.at <= time
                && matches!(
                    snapshot.state,
                    SnapshotState::Usable | SnapshotState::InDoubt(_)
                )
                && self
                    .facts
                    .judge_from(snapshot.origin(archive), snapshot.at)
                    .grade
                    < Grade::Refused
        };
        let candidates = self.snapshots.iter().rev().filter(is_worth_trying);
        let newest = candidates.clone().next();
        // The restore proves its log itself, and a recorded hole may be outdated or concern other keys.
        let mut facts = self.facts.clone();
        facts.supersede_proofs(Ts::MAX);
        let best = facts
            .judge(time)
            .origin()
            .map_or(newest, |origin| self.snapshot_of(origin));
        let snapshot = candidates
            .clone()
            .find(|snapshot| Some(snapshot.at) == preferred)
            .or(best);
        Choice {
            snapshot: snapshot.cloned(),
            fallback: newest
                .filter(|newest| preferred.is_none() && Some(*newest) != snapshot)
                .map(|newest| newest.at),
        }
    }

    fn snapshot_of(&self, origin: Origin) -> Option<&Snapshot> {
        self.snapshots
            .iter()
            .find(|snapshot| origin.is_snapshot && snapshot.at == origin.at)
    }
}

/// Examines the snapshots of `only` these times, or all.
async fn examine(
    archive: &Archive,
    query: &Query,
    listed: &[ObjectVersion],
    only: Option<[Ts; 2]>,
) -> Result<Vec<Snapshot>, StorageError> {
    // A truncated log does not continue an older snapshot, and nothing after the end of a closed history is restored.
    let times = archive.info.log_min()..=archive.closed_at().unwrap_or(Ts::MAX);
    let is_wanted = |at| times.contains(&at) && only.is_none_or(|only| only.contains(&at));
    let mut found =
        snapshots::examine(archive, &query.damage, &query.keys, listed, is_wanted).await?;
    let mut is_replaceable = archive.info.proven_empty();
    for snapshot in &mut found {
        match snapshot.state {
            SnapshotState::Usable => is_replaceable = true,
            // `log truncate` of older versions removes snapshots that an earlier one can replace.
            SnapshotState::Vanished if !is_replaceable => {
                snapshot.state = SnapshotState::Damaged(format!(
                    "{} is missing. If the snapshot was removed on purpose, truncate the log up to the next one",
                    folders::list_path(&snapshot.folder)
                ));
            }
            _ => {}
        }
    }
    Ok(found)
}
