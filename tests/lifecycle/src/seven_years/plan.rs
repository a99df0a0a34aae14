//! What happens in seven years.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::Setup;
use crate::generate::pick;

/// From November 2016 to February 2024: eight years end, so one yearly state expires.
pub const MONTHS: u16 = 88;

/// Something that happens in a month. The variants from [`Event::KilledRetention`] on wait for the next run of retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The clock of the cluster skips to so many days after the month has ended.
    ClockJump(u16),
    /// `serve` is down from the second half of the month until so many days after its end.
    Outage(u8),
    /// A range is deleted so many hours before the month ends. No time is exact from then until the next snapshot.
    RangeDelete(u8),
    /// `serve` restarts with other flags.
    Restart(Flags),
    /// The process is killed at one of the changes that retention makes.
    KilledRetention(u8),
    /// Of the writes and deletions of the states, one in so many fails, before or after its effect.
    StorageErrors(u8),
    /// One of the two objects of the index is damaged.
    DamagedIndex,
    /// After a run of retention without faults, all generations of the index are lost.
    LostIndex,
    /// The file that most states need is lost, found by the scheduled verification, and repaired from the second copy. Nothing happens
    /// without a copy.
    LostFile,
    /// `keep --only`, with an expiry after so many days.
    Keep(Option<u8>),
    /// `release` of the oldest name.
    Release,
    /// `log truncate --keep-monthly N --shorten-policy --yes`, after which `serve` runs without flags.
    Shorten(u8),
}

/// The flags of `serve` besides `--retention 7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flags {
    /// `--keep-monthly 12 --keep-yearly 7 --keep-timezone Europe/Berlin`, and `--keep-weekly` with [`SevenYears::weekly`].
    Full,
    /// `--keep-monthly 2 --keep-yearly 1`.
    Shorter,
    /// None.
    Omitted,
}

/// One run.
#[derive(Clone, Debug)]
pub struct SevenYears {
    /// How the archive begins.
    pub setup: Setup,
    /// The days between two snapshots. Retention runs after each.
    pub snapshot_days: u8,
    /// The number of weekly states. Each makes the run slower.
    pub weekly: u32,
    /// Whether there is a second copy with its own retention.
    pub has_copy: bool,
    /// Each with the number of its month, below [`MONTHS`].
    pub events: Vec<(u16, Event)>,
}

impl SevenYears {
    /// The same seed gives the same years.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut events = Vec::new();
        // The last months are calm, so that everything that a fault has left must be gone at the end.
        for month in 1..MONTHS - 4 {
            for _ in 0..rng.random_range(0..3) {
                events.push((month, event(rng, month)));
            }
        }

        SevenYears {
            setup: Setup {
                has_older_data: true,
                is_written_by_tikv: seed % 2 == 1,
                is_encrypted: seed.is_multiple_of(3),
                ..Setup::default()
            },
            snapshot_days: pick(rng, [1, 3, 10, 25]),
            has_copy: rng.random(),
            weekly: pick(rng, [0, 0, 1, 3]),
            events,
        }
    }
}

fn event(rng: &mut StdRng, month: u16) -> Event {
    match rng.random_range(0..40) {
        0 if month < MONTHS - 20 => Event::ClockJump(rng.random_range(0..440)),
        0..5 => Event::Outage(rng.random_range(0..70)),
        5..11 => Event::RangeDelete(rng.random_range(1..250)),
        11..15 => Event::Restart(pick(rng, [Flags::Full, Flags::Shorter, Flags::Omitted])),
        15..25 => Event::KilledRetention(rng.random_range(0..80)),
        25..30 => Event::StorageErrors(rng.random_range(1..20)),
        30 => Event::DamagedIndex,
        31 => Event::LostIndex,
        32..34 => Event::LostFile,
        34..37 => Event::Keep(pick(rng, [None, Some(20), Some(200)])),
        37..39 => Event::Release,
        _ => Event::Shorten(rng.random_range(0..12)),
    }
}
