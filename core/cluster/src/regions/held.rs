//! Up to where the changes of a range were handed over, although they are not durable yet.
//!
//! A region that splits, or whose leader comes back, is registered anew. Without this it would be read again from the last
//! flush, and the archive would hold everything since then twice. What an ended subscription had resolved was handed over
//! to the same user in the same order, so the next one may go on there.

use pitr_format::frontier::FrontierMap;
use pitr_format::{EncodedRange, Ts};

use super::FrontierFn;

/// Steps from which on those are looked for that have become durable.
const MANY: usize = 1024;

pub(super) struct HeldRanges {
    resolved: FrontierMap,
    /// Number of steps at which the durable ones are dropped.
    prune_at: usize,
}

impl HeldRanges {
    pub fn new() -> Self {
        HeldRanges {
            resolved: FrontierMap::new(Ts::ZERO),
            prune_at: MANY,
        }
    }

    /// Notes that every change of `range` up to `resolved` was handed over.
    pub fn note(&mut self, range: &EncodedRange, resolved: Ts, durable: &FrontierFn) {
        self.resolved.raise(range, resolved);
        if self.resolved.len() >= self.prune_at {
            self.prune(durable);
            self.prune_at = MANY.max(self.resolved.len() * 2);
        }
    }

    /// Returns where a subscription of `range` can begin: behind what is held or durable of each of its keys.
    pub fn begin_of(&self, range: &EncodedRange, durable: &FrontierFn) -> Ts {
        let steps = self.resolved.steps_in(range).into_iter();
        let begins = steps.map(|(part, held)| held.max(durable(&part)));
        begins.min().unwrap_or_else(|| durable(range))
    }

    fn prune(&mut self, durable: &FrontierFn) {
        let mut kept = FrontierMap::new(Ts::ZERO);
        for (part, held) in self.resolved.steps_in(&EncodedRange::ALL) {
            if held > durable(&part) {
                kept.raise(&part, held);
            }
        }
        self.resolved = kept;
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.resolved.len()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn range(start: &str, end: &str) -> EncodedRange {
        EncodedRange::new(start.to_owned(), end.to_owned())
    }

    #[test]
    fn a_range_begins_at_the_least_of_what_is_held_or_durable_of_its_parts() {
        let durable: FrontierFn = Arc::new(|_| Ts::new(100));
        let mut held = HeldRanges::new();
        held.note(&range("", "m"), Ts::new(150), &durable);
        held.note(&range("m", ""), Ts::new(90), &durable);
        assert_eq!(held.begin_of(&range("a", "f"), &durable), Ts::new(150));
        assert_eq!(held.begin_of(&range("a", "z"), &durable), Ts::new(100));
    }

    #[test]
    fn what_has_become_durable_is_forgotten() {
        let published = Arc::new(AtomicU64::new(0));
        let seen = published.clone();
        let durable: FrontierFn = Arc::new(move |_| Ts::new(seen.load(Ordering::Relaxed)));
        let mut held = HeldRanges::new();
        for round in 1..=20u64 {
            for region in 0..500u64 {
                let keys = range(&format!("{region:04}"), &format!("{:04}", region + 1));
                held.note(&keys, Ts::new(round * 1000 + region), &durable);
            }
            published.store(round * 1000 + 500, Ordering::Relaxed);
        }
        assert!(held.len() <= MANY, "{}", held.len());
        assert_eq!(
            held.begin_of(&range("0007", "0008"), &durable),
            Ts::new(20_500)
        );
    }
}
