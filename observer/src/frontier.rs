//! The frontier of a task, which its publisher raises from flushed generations only, and from which
//! subscriptions start. The map itself is [`pitr_format::frontier`].

use std::sync::Arc;

use parking_lot::RwLock;
use pitr_format::frontier::{FrontierMap, RangeProgress};
use pitr_format::{EncodedRange, Ts};

use crate::router::TaskRanges;

/// The frontier of one task: several parts read it, the publisher raises it. Keys outside of the
/// task's ranges count for nothing: a region that reaches beyond them is asked for its part inside.
#[derive(Clone, Debug)]
pub struct SharedFrontier {
    map: Arc<RwLock<FrontierMap>>,
    ranges: Arc<TaskRanges>,
}

impl SharedFrontier {
    /// Every key of `ranges` at `start`.
    pub fn new(ranges: TaskRanges, start: Ts) -> Self {
        SharedFrontier {
            map: Arc::new(RwLock::new(FrontierMap::new(start))),
            ranges: Arc::new(ranges),
        }
    }

    /// The ts from which a subscription of `range` must begin: the smallest value of its keys that
    /// belong to the task, or the task's checkpoint if none does.
    pub fn min_over(&self, range: &EncodedRange) -> Ts {
        let map = self.map.read();
        let inside = self.ranges.intersect(range).map(|part| map.min_over(&part));
        inside
            .min()
            .unwrap_or_else(|| map.global(self.ranges.as_slice()))
    }

    /// The checkpoint of the whole task.
    pub fn global(&self) -> Ts {
        self.map.read().global(self.ranges.as_slice())
    }

    /// The first part of the task's ranges that has got no further than the checkpoint; nothing for
    /// a task without ranges.
    pub fn lowest(&self) -> Option<(EncodedRange, Ts)> {
        self.map.read().lowest(self.ranges.as_slice())
    }

    /// The map as it is now; its steps outside of the task's ranges mean nothing.
    pub fn snapshot(&self) -> FrontierMap {
        self.map.read().clone()
    }

    /// Raises every key of the task to the global checkpoint that holds: a truth for all of them.
    pub(crate) fn raise_all(&self, global: Ts) {
        let mut map = self.map.write();
        for range in self.ranges.as_slice() {
            map.raise(range, global);
        }
    }

    /// Raises what `progress` proves inside the task's ranges; returns the parts that it skips
    /// because they lie below its base.
    pub(crate) fn apply(&self, progress: &RangeProgress) -> Vec<EncodedRange> {
        let mut map = self.map.write();
        let parts = self.ranges.intersect(&progress.range);
        parts
            .filter(|part| {
                !map.apply(&RangeProgress {
                    range: part.clone(),
                    ..progress.clone()
                })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u8, end: u8) -> EncodedRange {
        let bound = |b: u8| if b == 0 { vec![] } else { vec![b] };
        EncodedRange::new(bound(start), bound(end))
    }

    #[test]
    fn keys_outside_of_the_task_hold_nothing_back() {
        let shared = SharedFrontier::new(TaskRanges::new([range(3, 7)]), Ts::new(10));
        let report = RangeProgress {
            range: range(2, 5),
            base: Ts::new(10),
            ts: Ts::new(20),
        };
        assert!(shared.apply(&report).is_empty());
        assert_eq!(shared.min_over(&range(0, 5)), Ts::new(20));
        assert_eq!(shared.min_over(&range(0, 0)), Ts::new(10));
        assert_eq!(shared.min_over(&range(8, 9)), shared.global());
        let late = RangeProgress {
            range: EncodedRange::ALL,
            base: Ts::new(15),
            ts: Ts::new(30),
        };
        assert_eq!(shared.apply(&late), [range(3, 7)]);
        assert_eq!(shared.min_over(&range(4, 5)), Ts::new(30));
    }

    #[test]
    fn the_lowest_part_is_the_first_stretch_of_the_tasks_ranges_that_stands_at_the_checkpoint() {
        let shared = SharedFrontier::new(TaskRanges::new([range(1, 3), range(5, 9)]), Ts::new(10));
        assert_eq!(shared.lowest(), Some((range(1, 3), Ts::new(10))));
        let raise = |start, end, ts| {
            shared.map.write().raise(&range(start, end), Ts::new(ts));
        };
        raise(0, 6, 20);
        assert_eq!(shared.lowest(), Some((range(6, 9), Ts::new(10))));
        raise(7, 9, 30);
        assert_eq!(shared.lowest(), Some((range(6, 7), Ts::new(10))));
        raise(6, 7, 40);
        assert_eq!(shared.lowest(), Some((range(1, 3), Ts::new(20))));
        let nothing = SharedFrontier::new(TaskRanges::new([]), Ts::new(1));
        assert_eq!(nothing.lowest(), None);
    }
}
