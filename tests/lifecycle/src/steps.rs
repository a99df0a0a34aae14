//! The steps of a sequence. Their numbers are resolved against the world when they run, so any step can be left out.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// How the archive begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// The cluster has data before the log, so a restore needs a snapshot.
    pub has_older_data: bool,
    /// A released version begins the archive, without a catalog.
    pub is_begun_by_released: bool,
    /// The metas are those of TiKV's own log backup, which do not prove that none is missing.
    pub is_written_by_tikv: bool,
}

/// One of the times at which something has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// The end of the log.
    End,
    /// So many steps back among those times, beginning again at the newest one after the oldest.
    Back(u8),
}

/// A command that changes the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `base make`.
    MakeBase(Time),
    /// `log compact`.
    Compact,
    /// `log truncate --until`.
    TruncateUntil(Time),
    /// `log truncate --keep-daily`.
    KeepDaily(u8),
    /// `keep`, with the number of the name.
    Keep(u8, Time),
    /// `release`.
    Release(u8),
    /// `verify data`.
    VerifyData,
    /// What the coordinator does in the background: it updates the catalog and the index of the metas.
    Upkeep,
}

/// A way to read the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A restore into a map.
    Restore,
    /// The same of some keys only.
    RestorePart,
    /// `verify restore`.
    Verify,
    /// `scan`, with the caches of earlier ones.
    Scan,
    /// `restore point --to rocksdb:`, into the directory of an interrupted one if there is one.
    Directory,
}

/// What happens to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// It is gone.
    Lost,
    /// It ends early.
    Cut,
    /// One bit differs.
    Changed,
    /// Its older version is back, if it had one.
    Outdated,
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A transaction puts or deletes a key.
    Write(u8),
    /// A transaction writes a long value, and commits after the next flush.
    BeginLongTransaction(u8),
    /// The log becomes durable up to now.
    Flush,
    /// The log is stopped, and continues from its end.
    Restart,
    /// A snapshot of the cluster into the archive.
    Snapshot,
    /// The same while a volume is restored or removed beside the live one, which the stores see at the snapshot's older time too.
    SnapshotDuringBypass,
    /// A snapshot into a storage of its own.
    SnapshotElsewhere,
    /// A volume is restored beside the live one, or removed by a range delete. No log has that.
    Bypass,
    /// So many days pass.
    Days(u8),
    /// A command runs to its end.
    Run(Command),
    /// The process of a command is killed at one of its changes of the archive.
    Interrupt(Command, u8),
    /// A command runs while listings lack the objects of the last steps.
    RunWithLag(Command),
    /// `keep` of a released version, which writes only an object.
    ReleasedKeep(u8, Time),
    /// `gaps` and `status`, and a restore of the edges of what they call restorable.
    Gaps,
    /// A reader.
    Read(Reader, Time),
    /// A restore while listings lack the objects of the last steps.
    ReadWithLag(Time),
    /// A restore into a directory is killed at one of its requests.
    InterruptRestore(Time, u8),
    /// An object is harmed: the number of its kind among those that there are, of the object, and of the place in it.
    Damage(Harm, u8, u8, u16),
    /// A bit changes in a cache on this machine.
    DamageCache(u16),
    /// Every harmed object comes back from a copy.
    Repair,
}

/// A setup and its steps.
#[derive(Clone, Debug)]
pub struct Sequence {
    /// The beginning.
    pub setup: Setup,
    /// What happens then.
    pub steps: Vec<Step>,
}

impl Sequence {
    /// The same seed gives the same sequence.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let setup = Setup {
            has_older_data: rng.random_bool(0.6),
            is_begun_by_released: rng.random_bool(0.25),
            is_written_by_tikv: seed % 8 >= 6,
        };
        let mut steps = Vec::new();
        if setup.has_older_data && rng.random_bool(0.8) {
            steps.push(Step::Snapshot);
        }
        // First a history, and then mostly trouble: commands and faults mean little in an empty archive.
        for _ in 0..rng.random_range(2..6) {
            steps.extend([Step::Write(rng.random()), grow(rng), Step::Flush]);
        }
        for _ in 0..rng.random_range(4..12) {
            let step = any(rng);
            steps.push(step);
            // What the damage does to the next truncation or reader is what matters most.
            if matches!(step, Step::Damage(..)) {
                let next = [
                    Step::Run(truncation(rng)),
                    Step::Read(Reader::Restore, time(rng)),
                    Step::Gaps,
                ];
                steps.push(next[rng.random_range(0..next.len())]);
            }
        }
        Sequence { setup, steps }
    }
}

fn grow(rng: &mut StdRng) -> Step {
    match rng.random_range(0..20) {
        0..5 => Step::Snapshot,
        5..7 => Step::Run(Command::MakeBase(Time::End)),
        7..9 => Step::Bypass,
        9 => Step::SnapshotDuringBypass,
        10 => Step::SnapshotElsewhere,
        11..13 => Step::Days(rng.random_range(1..4)),
        13..15 => Step::BeginLongTransaction(rng.random()),
        15 => Step::Restart,
        16 => Step::Run(Command::Keep(rng.random_range(0..2), time(rng))),
        _ => Step::Write(rng.random()),
    }
}

fn any(rng: &mut StdRng) -> Step {
    match rng.random_range(0..100) {
        0..12 => grow(rng),
        12..20 => Step::Flush,
        20..44 => Step::Run(command(rng)),
        44..52 => Step::Interrupt(command(rng), rng.random_range(0..16)),
        52..55 => Step::RunWithLag(command(rng)),
        55..57 => Step::ReleasedKeep(rng.random_range(0..2), time(rng)),
        57..61 => Step::Gaps,
        61..66 => Step::Read(Reader::Restore, time(rng)),
        66..68 => Step::Read(Reader::RestorePart, time(rng)),
        68 => Step::Read(Reader::Verify, time(rng)),
        69..72 => Step::Read(Reader::Scan, Time::End),
        72 => Step::Read(Reader::Directory, time(rng)),
        73 => Step::InterruptRestore(time(rng), rng.random_range(0..4)),
        74..76 => Step::ReadWithLag(time(rng)),
        76..78 => Step::DamageCache(rng.random()),
        78..80 => Step::Repair,
        _ => {
            let harms = [
                Harm::Lost,
                Harm::Lost,
                Harm::Cut,
                Harm::Changed,
                Harm::Changed,
                Harm::Outdated,
            ];
            Step::Damage(
                harms[rng.random_range(0..harms.len())],
                rng.random(),
                rng.random(),
                rng.random(),
            )
        }
    }
}

fn command(rng: &mut StdRng) -> Command {
    match rng.random_range(0..16) {
        0..3 => Command::MakeBase(time(rng)),
        3 => Command::Compact,
        4..10 => truncation(rng),
        10..12 => Command::Keep(rng.random_range(0..2), time(rng)),
        12 => Command::Release(rng.random_range(0..2)),
        13..15 => Command::VerifyData,
        _ => Command::Upkeep,
    }
}

fn truncation(rng: &mut StdRng) -> Command {
    if rng.random() {
        Command::TruncateUntil(time(rng))
    } else {
        Command::KeepDaily([1, 1, 2, 7][rng.random_range(0..4)])
    }
}

fn time(rng: &mut StdRng) -> Time {
    if rng.random_bool(0.4) {
        Time::End
    } else {
        Time::Back(rng.random())
    }
}
