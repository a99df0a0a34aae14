//! The settings and the faults of a year.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::generate::pick;
use crate::steps::Setup;
use crate::storage::ReadFault;

/// What is deployed, and what happens to it.
#[derive(Clone, Debug)]
pub struct Year {
    /// Decides what clients write, and which times are restored.
    pub seed: u64,
    /// How the archive begins. With a target cluster, a worker restores into that after some faults, and at the end.
    pub setup: Setup,
    /// The least duration.
    pub days: u16,
    /// The retention period of the archive and of its copy.
    pub retention_days: u8,
    /// A standby follows, and pins its position.
    pub has_standby: bool,
    /// There is a second copy.
    pub has_copy: bool,
    /// Snapshots follow the need, as in a new archive. Otherwise they are daily.
    pub snapshots_by_need: bool,
    /// Snapshots are also derived from the archive.
    pub derives_snapshots: bool,
    /// Each with its day, ascending. Those of one day strike in consecutive rounds.
    pub faults: Vec<(u16, Fault)>,
}

/// Something that goes wrong, and ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `serve` is down for so many hours.
    Outage(u8),
    /// The same, and GC passes the checkpoint meanwhile.
    GcDuringOutage(u8),
    /// The change stream omits a commit. The number selects its key, and whether that is deleted.
    HiddenCommit(u8),
    /// The log file of the last flush is lost.
    LostLogFile,
    /// The newest snapshot of the cluster loses a file.
    LostSnapshotFile,
    /// A bit changes in a retained file. The number selects the file, counting from the newest.
    FlippedBit(DataFile, u8),
    /// A retained file can no longer be read. The number selects it likewise.
    Unreadable(DataFile, u8, ReadFault),
    /// A user tries to restore the latest state, with write access to the archive.
    UserRestores,
    /// A client deletes a range of keys, which the coordinator notices.
    RangeDelete,
    /// A spare with a shorter retention period starts in place of `serve`, which returns after so many days.
    SpareAlone(u8),
    /// The checks hang for so many days, while all other jobs run.
    StoppedChecks(u8),
    /// An object is cut short.
    Cut(SmallObject),
    /// An object is lost.
    Lost(SmallObject),
    /// `serve` is killed after so many changes of the next retention.
    KilledRetention(u8),
    /// The storage denies deletions for so many days.
    DeniedDeletions(u8),
    /// The follower of the standby is down for so many days.
    StandbyOutage(u8),
}

/// An object that only the cluster can replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataFile {
    /// The records of a flush.
    Log,
    /// The meta of a flush.
    Meta,
    /// The meta of a flush without records, which only sidecars write.
    EmptyMeta,
    /// A file of a snapshot of the cluster.
    Snapshot,
}

/// An object that can be written again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SmallObject {
    /// The newest version of the claim.
    Claim,
    /// `backupmeta` of the log.
    Head,
    /// The checkpoint of the store.
    Checkpoint,
    /// One of the two copies of the catalog.
    Catalog,
    /// The object that reveals a lost catalog.
    Marker,
    /// The record of the start of the log.
    StartProbe,
    /// The truncate safepoint.
    Safepoint,
}

impl Year {
    /// The same seed gives the same year. Eight consecutive seeds have all combinations of writer, standby and copy, and every third
    /// seed has daily snapshots.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut year = Year {
            seed,
            setup: Setup {
                has_older_data: rng.random(),
                is_begun_by_released: false,
                is_written_by_tikv: seed % 2 == 1,
                has_target_cluster: true,
                is_encrypted: rng.random_bool(0.2),
            },
            days: 365,
            retention_days: pick(rng, [2, 3, 7]),
            has_standby: seed % 4 < 2,
            has_copy: seed % 8 < 4,
            snapshots_by_need: !seed.is_multiple_of(3),
            derives_snapshots: rng.random_bool(0.25),
            faults: Vec::new(),
        };

        let mut day = rng.random_range(3..10);
        while day < year.days {
            let faults = burst(rng);
            let lasts = faults.iter().map(|fault| fault.days()).max();
            year.faults.extend(faults.iter().map(|fault| (day, *fault)));
            day += lasts.unwrap_or_default() + rng.random_range(5..14);
        }
        year
    }
}

impl Fault {
    fn days(self) -> u16 {
        match self {
            Fault::Outage(hours) | Fault::GcDuringOutage(hours) => u16::from(hours).div_ceil(24),
            Fault::DeniedDeletions(days)
            | Fault::StandbyOutage(days)
            | Fault::SpareAlone(days)
            | Fault::StoppedChecks(days) => days.into(),
            // Otherwise the next burst would usually strike before these are found, and a year would never settle.
            Fault::HiddenCommit(_) | Fault::FlippedBit(..) | Fault::Unreadable(..) => 8,
            _ => 0,
        }
    }
}

/// Faults that follow each other at once, so that their losses overlap.
fn burst(rng: &mut StdRng) -> Vec<Fault> {
    if rng.random_bool(0.05) {
        return vec![Fault::StoppedChecks(rng.random_range(2..13))];
    }
    let fault = |rng: &mut StdRng| match rng.random_range(0..26) {
        0..3 => Fault::GcDuringOutage(rng.random_range(1..30)),
        3..5 => Fault::LostLogFile,
        5..7 => Fault::LostSnapshotFile,
        7 => Fault::Cut(SmallObject::Claim),
        8..10 => Fault::Cut(small_object(rng)),
        10 => Fault::Lost(small_object(rng)),
        11 => Fault::Outage(rng.random_range(1..30)),
        12 => Fault::Lost(SmallObject::Marker),
        13 => Fault::KilledRetention(rng.random_range(1..14)),
        14 => Fault::DeniedDeletions(rng.random_range(1..5)),
        15 => Fault::StandbyOutage(rng.random_range(1..10)),
        16..19 => Fault::HiddenCommit(rng.random()),
        19..21 => Fault::FlippedBit(data_file(rng), rng.random()),
        21..23 => {
            let fault = pick(rng, [ReadFault::BadSector, ReadFault::ColdTier]);
            Fault::Unreadable(data_file(rng), rng.random(), fault)
        }
        23 => Fault::UserRestores,
        24 => Fault::RangeDelete,
        _ => Fault::SpareAlone(rng.random_range(1..5)),
    };
    (0..rng.random_range(1..5)).map(|_| fault(rng)).collect()
}

fn data_file(rng: &mut StdRng) -> DataFile {
    pick(
        rng,
        [
            DataFile::Log,
            DataFile::Meta,
            DataFile::EmptyMeta,
            DataFile::Snapshot,
        ],
    )
}

fn small_object(rng: &mut StdRng) -> SmallObject {
    pick(
        rng,
        [
            SmallObject::Claim,
            SmallObject::Head,
            SmallObject::Checkpoint,
            SmallObject::Catalog,
            SmallObject::Marker,
            SmallObject::StartProbe,
            SmallObject::Safepoint,
        ],
    )
}
