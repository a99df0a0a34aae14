//! About how long a restore to the present takes, by what the last verification of the archive measured.

use std::time::Duration;

use pitr_notation::time;
use pitr_reader::CheckedState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a restore to some moment reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadAmounts {
    /// Bytes of the snapshot that it begins with.
    pub snapshot_bytes: u64,
    /// Bytes of the log since then.
    pub log_bytes: u64,
    /// The time that this log covers.
    pub log_milliseconds: u64,
}

impl ReadAmounts {
    /// Those of a plan.
    pub fn of(plan: &CheckedState) -> Self {
        let base = plan.base.as_ref();
        let (write, default) = (&plan.slices.write, &plan.slices.default);
        let begin = match (base, &plan.log) {
            (Some(base), _) => base.ts,
            (None, Some(log)) => log.timeline.info().log_min(),
            (None, None) => plan.restored,
        };
        ReadAmounts {
            snapshot_bytes: base.map_or(0, |base| base.bytes()),
            log_bytes: write.stored_bytes + default.stored_bytes,
            log_milliseconds: time::lag(plan.restored, begin).as_millis() as u64,
        }
    }

    /// The time for a newer snapshot and a longer log, given that this took `took`. The log is expected to grow as fast as it did.
    pub fn extrapolate(
        &self,
        took: Duration,
        snapshot_bytes: u64,
        log_lasts: Duration,
    ) -> Option<Duration> {
        let read = self.snapshot_bytes + self.log_bytes;
        if read == 0 {
            // An empty cluster stays one, as far as is known.
            return (snapshot_bytes == 0).then_some(took);
        }
        if self.log_milliseconds == 0 && !log_lasts.is_zero() {
            return None;
        }
        let growth = self.log_bytes as f64 / self.log_milliseconds.max(1) as f64;
        let log_bytes = growth * log_lasts.as_millis() as f64;
        let factor = (snapshot_bytes as f64 + log_bytes) / read as f64;
        Duration::try_from_secs_f64(took.as_secs_f64() * factor).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEASURED: ReadAmounts = ReadAmounts {
        snapshot_bytes: 1_000,
        log_bytes: 500,
        log_milliseconds: 3_600_000,
    };

    fn seconds(amounts: ReadAmounts, snapshot_bytes: u64, hours: u64) -> Option<u64> {
        let log_lasts = Duration::from_secs(hours * 3600);
        let took = amounts.extrapolate(Duration::from_secs(30), snapshot_bytes, log_lasts);
        took.map(|took| took.as_secs())
    }

    #[test]
    fn a_longer_log_and_a_larger_snapshot_take_longer() {
        assert_eq!(seconds(MEASURED, 1_000, 1), Some(30));
        assert_eq!(seconds(MEASURED, 1_000, 4), Some(60));
        assert_eq!(seconds(MEASURED, 3_000, 0), Some(60));
    }

    #[test]
    fn nothing_is_said_without_a_measurement() {
        let snapshot_alone = ReadAmounts {
            log_bytes: 0,
            log_milliseconds: 0,
            ..MEASURED
        };
        assert_eq!(seconds(snapshot_alone, 2_000, 0), Some(60));
        assert_eq!(seconds(snapshot_alone, 2_000, 1), None);
        let nothing = ReadAmounts {
            snapshot_bytes: 0,
            log_bytes: 0,
            ..MEASURED
        };
        assert_eq!(seconds(nothing, 2_000, 1), None);
        assert_eq!(seconds(nothing, 0, 1), Some(30));
    }
}
