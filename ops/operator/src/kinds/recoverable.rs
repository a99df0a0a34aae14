//! Which moments can be restored, as statuses show it.

use pitr_format::Ts;
use pitr_notation::time::utc_second;
use pitr_recovery_window::RecoveryWindow;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Stretches that a status lists, so that its size has a bound.
const MAX_STRETCHES: usize = 10;

/// A period in which every second can be restored, including both ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stretch {
    /// Start of the period (RFC 3339, UTC).
    pub from: String,
    /// End of the period (RFC 3339, UTC).
    pub to: String,
}

/// The points in time that can be restored from the archive alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recoverable {
    /// Start of the latest period without gaps (RFC 3339, UTC). Every second from here to `to` can be restored.
    pub from: String,
    /// The latest point in time that can be restored.
    pub to: String,
    /// Earlier periods, separated by gaps in the log. Only the most recent are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<Stretch>,
}

impl Recoverable {
    /// `None` if nothing can be restored without a full copy from elsewhere.
    pub fn of(window: &RecoveryWindow) -> Option<Self> {
        if window.restorable().is_empty() {
            return None;
        }
        Recoverable::of_stretches(&window.stretches())
    }

    fn of_stretches(stretches: &[(Ts, Ts)]) -> Option<Self> {
        let show = |(from, to): &(Ts, Ts)| Stretch {
            from: utc_second(seconds(from.physical_ms().div_ceil(1000))),
            to: utc_second(seconds(to.physical_ms() / 1000)),
        };
        let (newest, earlier) = stretches.split_last()?;
        let Stretch { from, to } = show(newest);
        let first_shown = earlier.len().saturating_sub(MAX_STRETCHES);
        Some(Recoverable {
            // A snapshot that stands alone may lie between two full seconds.
            from: from.min(to.clone()),
            to,
            earlier: earlier[first_shown..].iter().map(show).collect(),
        })
    }
}

fn seconds(since_1970: u64) -> i64 {
    i64::try_from(since_1970).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Ts {
        Ts::compose(ms, 0)
    }

    #[test]
    fn every_second_that_is_shown_can_be_restored() {
        let shown = Recoverable::of_stretches(&[(at(500), at(2_000)), (at(5_001), at(9_999))]);
        let shown = shown.unwrap();
        assert_eq!(shown.from, "1970-01-01T00:00:06Z");
        assert_eq!(shown.to, "1970-01-01T00:00:09Z");
        assert_eq!(shown.earlier[0].from, "1970-01-01T00:00:01Z");
        assert_eq!(shown.earlier[0].to, "1970-01-01T00:00:02Z");
    }

    #[test]
    fn a_single_moment_has_no_end_before_its_begin() {
        let shown = Recoverable::of_stretches(&[(at(5_500), at(5_500))]).unwrap();
        assert_eq!(shown.from, shown.to);
    }

    #[test]
    fn a_log_with_many_gaps_does_not_fill_the_status() {
        let stretches: Vec<_> = (0..50)
            .map(|i| (at(i * 10_000), at(i * 10_000 + 1_000)))
            .collect();
        let shown = Recoverable::of_stretches(&stretches).unwrap();
        assert_eq!(shown.earlier.len(), MAX_STRETCHES);
        assert_eq!(shown.earlier[9].from, "1970-01-01T00:08:00Z");
        assert_eq!(Recoverable::of_stretches(&[]), None);
    }
}
