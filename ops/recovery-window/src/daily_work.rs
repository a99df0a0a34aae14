//! Predicts an average day of the snapshots and checks, for `estimate` and `check`. No I/O.

use pitr_format::catalog::upkeep::Cadence;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::check_ages::{REREAD_AGE, ROTATION_DAYS, SCAN_RATE};

/// If snapshots follow the need, one is due when the log has reached this share of the last one.
pub const GROWTH_PERCENT: u32 = 20;
const DAY_SECONDS: u64 = 24 * 3600;
/// The slowest case of `make bench-cluster`: one pass over short rows, on a processor without SHA instructions.
const CPU_SECONDS_PER_BYTE: f64 = 20e-9;
/// The work comes in bursts after each snapshot, and waits for the storage.
const PROCESSOR_RESERVE: f64 = 2.0;
const BYTES_PER_REQUEST: f64 = (8 << 20) as f64;

/// The intervals of `serve --retention 7d` in a new archive.
pub const DEFAULT_CADENCE: Cadence = Cadence {
    snapshot_seconds: DAY_SECONDS,
    max_snapshot_seconds: Some(7 * DAY_SECONDS),
    retention_seconds: Some(7 * DAY_SECONDS),
    test_restore_seconds: 0,
    rotates: true,
    reads_back: true,
    flush_seconds: 5,
};

/// The time between two routine snapshots. If its bounds differ, the growth of the log decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotInterval {
    /// The shortest one.
    pub min_seconds: u64,
    /// The longest one.
    pub max_seconds: u64,
}

impl SnapshotInterval {
    pub(crate) fn of(cadence: Cadence) -> Option<Self> {
        let min_seconds = cadence.snapshot_seconds;
        (min_seconds > 0).then(|| SnapshotInterval {
            min_seconds,
            max_seconds: cadence.max_snapshot_seconds.unwrap_or(min_seconds),
        })
    }
}

/// The amounts on which the work depends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Amounts {
    /// The keys and values, uncompressed.
    pub data_bytes: u64,
    /// The size of one snapshot.
    pub snapshot_bytes: u64,
    /// The number of its files.
    pub snapshot_files: u64,
    /// The size of a day's log.
    pub log_bytes: u64,
    /// The number of its objects.
    pub log_objects: u64,
    /// The current size of the log and the snapshots.
    pub stored_bytes: u64,
}

/// An average day, once the retention period is filled. Long-term states and a second copy are not included.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct DailyWork {
    /// The time between two snapshots; null without a schedule.
    pub snapshot_interval_seconds: Option<u64>,
    /// The size of the log and the snapshots. Without retention, this is the current size, which keeps growing.
    pub stored_bytes: u64,
    /// Bytes that are written to the storage.
    pub written_bytes: u64,
    /// Bytes that the checks read from it.
    pub read_bytes: u64,
    /// Requests that write or read those bytes. The polling of an idle `serve` is not included.
    pub requests: u64,
    /// Uncompressed bytes that the stores scan for snapshots and comparisons.
    pub scanned_bytes: u64,
    /// The CPU time of the checks with short rows on a slow processor. It is usually less.
    pub cpu_seconds: f64,
    /// The processors that all `serve` processes together should offer to the jobs.
    pub processors: u64,
}

impl DailyWork {
    /// Assumes that the data keeps its size and its rate of change.
    pub fn predict(cadence: &Cadence, amounts: &Amounts) -> Self {
        let (snapshot, log) = (
            amounts.snapshot_bytes.max(1) as f64,
            amounts.log_bytes as f64,
        );
        let interval = match cadence.max_snapshot_seconds {
            Some(max) => {
                let until_grown = snapshot * f64::from(GROWTH_PERCENT) / 100.0 / log;
                until_grown
                    .max(days(cadence.snapshot_seconds))
                    .min(days(max))
            }
            None => days(cadence.snapshot_seconds),
        };
        let snapshots = per_day(interval);
        let period = cadence
            .retention_seconds
            .map(days)
            .filter(|_| snapshots > 0.0);
        // A log with requested flushes is also stored in sorted form.
        let log_copies = if cadence.flush_seconds > 0 { 2.0 } else { 1.0 };
        let stored = period.map_or(amounts.stored_bytes as f64, |period| {
            snapshot * (period * snapshots + 1.0) + log * log_copies * (period + interval / 2.0)
        });

        let rotations = if cadence.rotates {
            per_day(ROTATION_DAYS.into())
        } else {
            0.0
        };
        let restores = rotations + per_day(days(cadence.test_restore_seconds));
        let is_proven_by_audit = cadence.rotates && period == Some(interval);
        let proofs = if period.is_some() && !is_proven_by_audit {
            snapshots
        } else {
            0.0
        };
        // Each snapshot is read for its summary, and for the audit of the next one.
        let mut snapshot_reads = 2.0 * snapshots + proofs + restores;
        let mut log_reads = log_copies + restores * interval / 2.0;
        if cadence.reads_back {
            let reread = days(REREAD_AGE.as_secs());
            snapshot_reads += match period {
                Some(period) => ((period - 7.0) / reread).ceil().max(0.0) * snapshots,
                None => (stored / snapshot - 1.0).max(0.0) / reread,
            };
            log_reads += 1.0 + period.map_or(0.0, |period| (period + interval / 2.0) / reread);
        }

        let data = amounts.data_bytes as f64;
        let read = snapshot * snapshot_reads + log * log_reads;
        let compared = data * rotations * (1.0 - snapshots).max(0.0);
        let cpu_seconds = read / snapshot * data * CPU_SECONDS_PER_BYTE;
        let busy_seconds = cpu_seconds + compared / SCAN_RATE as f64;
        let requests = (amounts.snapshot_files as f64 + snapshot / BYTES_PER_REQUEST)
            * (snapshots + snapshot_reads)
            + amounts.log_objects as f64 * (1.0 + log_reads);
        DailyWork {
            snapshot_interval_seconds: (snapshots > 0.0)
                .then_some((interval * DAY_SECONDS as f64).round() as u64),
            stored_bytes: stored as u64,
            written_bytes: (snapshot * snapshots + log * log_copies) as u64,
            read_bytes: read as u64,
            requests: requests as u64,
            scanned_bytes: (data * snapshots + compared) as u64,
            cpu_seconds,
            processors: (PROCESSOR_RESERVE * busy_seconds / DAY_SECONDS as f64)
                .ceil()
                .max(1.0) as u64,
        }
    }
}

fn days(seconds: u64) -> f64 {
    seconds as f64 / DAY_SECONDS as f64
}

/// A zero interval means never.
fn per_day(interval_days: f64) -> f64 {
    if interval_days > 0.0 {
        1.0 / interval_days
    } else {
        0.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TB: u64 = 1_000_000_000_000;

    fn predict(cadence: &Cadence, bytes: u64, changed_percent: u64) -> DailyWork {
        let amounts = Amounts {
            data_bytes: bytes,
            snapshot_bytes: bytes,
            log_bytes: bytes / 100 * changed_percent,
            ..Amounts::default()
        };
        DailyWork::predict(cadence, &amounts)
    }

    #[test]
    fn the_interval_follows_the_changes_within_its_limits() {
        for (percent, expected_days) in [(0, 7), (1, 7), (5, 4), (50, 1)] {
            let interval = predict(&DEFAULT_CADENCE, TB, percent).snapshot_interval_seconds;
            assert_eq!(interval, Some(expected_days * DAY_SECONDS));
        }
    }

    #[test]
    fn daily_snapshots_are_stored_eight_times_and_read_four_times() {
        let daily = Cadence {
            max_snapshot_seconds: None,
            test_restore_seconds: DAY_SECONDS,
            rotates: false,
            ..DEFAULT_CADENCE
        };
        let work = predict(&daily, TB, 1);
        assert_eq!(
            [work.stored_bytes, work.written_bytes, work.read_bytes].map(|bytes| bytes / TB),
            [8, 1, 4]
        );
    }

    #[test]
    fn the_processors_are_those_of_the_sizing_page() {
        let processors =
            [0, 1, 10, 100].map(|size| predict(&DEFAULT_CADENCE, size * TB, 1).processors);
        assert_eq!(processors, [1, 1, 4, 34]);
    }
}
