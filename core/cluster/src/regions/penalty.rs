//! How long a failing range waits. Kept per range, so that a split does not start over, and
//! forgotten after five quiet minutes; a success does not reset it, because a range that fails
//! right after each scan would otherwise be scanned in a tight loop.
//!
//! Source: pingcap/ticdc `logservice/logpuller/region_failure_handler.go`.

use std::time::Duration;

use pitr_format::EncodedRange;
use tokio::time::Instant;

use super::index::RangeIndex;
use crate::backoff::Backoff;
use crate::cdc::{EndKind, EndReason};

const FORGET: Duration = Duration::from_secs(300);
/// How often quiet ranges are removed. That visits all entries, and all regions of a store may fail at once.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Penalty {
    /// For errors of the region.
    region: Backoff,
    /// For a store or a client that has too much to do.
    load: Backoff,
    until: Instant,
    touched: Instant,
}

pub(super) struct Penalties {
    /// The last failure of each key.
    entries: RangeIndex<Penalty>,
    swept: Option<Instant>,
}

impl Default for Penalties {
    fn default() -> Self {
        Penalties {
            entries: RangeIndex::new(),
            swept: None,
        }
    }
}

impl Penalties {
    /// Notes a failure; returns when to try again and how often the range failed before.
    pub fn note(
        &mut self,
        range: &EncodedRange,
        reason: &EndReason,
        seed: u64,
        now: Instant,
    ) -> (Instant, u32) {
        self.sweep(now);

        let worst = self
            .cut_out(range)
            .into_iter()
            .max_by_key(|entry| entry.region.attempts() + entry.load.attempts());
        let (mut region, mut load) = match worst {
            Some(entry) => (entry.region, entry.load),
            None => (
                Backoff::for_regions(seed),
                Backoff::new(Duration::from_secs(1), Duration::from_secs(30), seed),
            ),
        };
        let before = region.attempts() + load.attempts();
        let delay = match reason.kind {
            EndKind::Congested | EndKind::Overrun | EndKind::LargeTransaction => load.next_delay(),
            _ => region.next_delay(),
        };
        let until = now + delay.max(reason.retry_after.unwrap_or_default());

        let penalty = Penalty {
            region,
            load,
            until,
            touched: now,
        };
        self.entries.insert(range.clone(), penalty);
        (until, before)
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept.is_none_or(|at| now >= at + SWEEP_INTERVAL) {
            self.swept = Some(now);
            self.entries.retain(|entry| now < entry.touched + FORGET);
        }
    }

    /// Removes and returns the penalties of a range. A wider entry stays for its other parts.
    fn cut_out(&mut self, range: &EncodedRange) -> Vec<Penalty> {
        let overlapping: Vec<_> = self.entries.overlapping(range).cloned().collect();
        for (other, penalty) in &overlapping {
            self.entries.remove(other);
            if other.start < range.start {
                let before = EncodedRange::new(other.start.clone(), range.start.clone());
                self.entries.insert(before, penalty.clone());
            }
            if !range.end.is_empty() && other.contains(&range.end) {
                let after = EncodedRange::new(range.end.clone(), other.end.clone());
                self.entries.insert(after, penalty.clone());
            }
        }

        overlapping.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Forgets the failures of what lies inside of a range.
    pub fn forgive(&mut self, range: &EncodedRange) {
        let inside: Vec<_> = self
            .entries
            .overlapping(range)
            .map(|(other, _)| other.clone())
            .filter(|other| other.intersect(range).as_ref() == Some(other))
            .collect();
        for other in inside {
            self.entries.remove(&other);
        }
    }

    /// Whether a part of the range has to wait.
    pub fn blocks(&self, range: &EncodedRange, now: Instant) -> bool {
        let mut entries = self.entries.overlapping(range);
        entries.any(|(_, entry)| now < entry.until)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> EncodedRange {
        EncodedRange::new(start, end)
    }

    fn reason(kind: EndKind) -> EndReason {
        EndReason::new(kind, "")
    }

    #[test]
    fn a_split_does_not_start_the_backoff_over_and_quiet_minutes_do() {
        let mut penalties = Penalties::default();
        let start = Instant::now();
        let mut now = start;
        let wrong = reason(EndKind::RegionNotFound);
        for before in 0..5 {
            let (until, attempts) = penalties.note(&range("a", "z"), &wrong, 1, now);
            assert_eq!(attempts, before);
            assert!(penalties.blocks(&range("m", "n"), now));
            assert!(!penalties.blocks(&range("m", "n"), until));
            now = until;
        }
        let (until, attempts) = penalties.note(&range("a", "m"), &wrong, 1, now);
        assert_eq!(attempts, 5, "the half remembers");
        assert!(until - now >= Duration::from_millis(800));
        let later = now + FORGET + Duration::from_secs(3);
        let (until, attempts) = penalties.note(&range("a", "m"), &wrong, 1, later);
        assert_eq!(attempts, 0);
        assert!(until - later <= Duration::from_millis(50));
        assert_eq!(penalties.len(), 1);
    }

    #[test]
    fn a_failure_inside_a_range_leaves_the_penalty_of_both_sides() {
        let mut penalties = Penalties::default();
        let now = Instant::now();
        let congested = reason(EndKind::Congested);
        penalties.note(&EncodedRange::ALL, &congested, 1, now);
        penalties.note(&range("f", "m"), &congested, 1, now);
        assert_eq!(penalties.len(), 3);

        penalties.forgive(&range("a", "z"));
        assert!(penalties.blocks(&range("", "f"), now));
        assert!(!penalties.blocks(&range("f", "m"), now));
        assert!(penalties.blocks(&range("m", ""), now));
    }

    #[test]
    fn a_busy_store_is_left_alone_for_as_long_as_it_asks_and_congestion_for_a_second_at_least() {
        let mut penalties = Penalties::default();
        let now = Instant::now();
        let busy = EndReason {
            retry_after: Some(Duration::from_secs(7)),
            ..reason(EndKind::ServerIsBusy)
        };
        let (until, _) = penalties.note(&range("a", "b"), &busy, 1, now);
        assert!(until - now >= Duration::from_secs(7));
        let (until, _) = penalties.note(&range("c", "d"), &reason(EndKind::Congested), 1, now);
        assert!(until - now >= Duration::from_millis(500));
        assert!(!penalties.blocks(&range("b", "c"), now));
    }
}

#[cfg(test)]
mod wait_tests;
