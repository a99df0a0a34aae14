//! The span map of one task: what the stores told to be durable, merged. Pure.
//!
//! Every report is true for ever, so reports merge by maximum per key, in any order, from any
//! store, over splits, merges and moves of leaders. The checkpoint of the task is the minimum over
//! its ranges: one part that nobody spoke for holds all of it. Used by [`crate::task_coordinator`], and by the
//! simulation.

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::{FrontierMap, TaskRanges};

/// What is durable of a task. It may have a step for each of a million regions and is queried after each report, so an index
/// spares the queries a pass over all steps.
#[derive(Clone, Debug)]
pub struct SpanMap {
    /// Keys outside the task are at [`Ts::MAX`], so that they never lag.
    map: FrontierMap,
    /// The value and the start of each step of the map.
    by_ts: BTreeSet<(Ts, Bytes)>,
    ranges: TaskRanges,
}

impl SpanMap {
    /// Begins at the checkpoint that PD holds, which is a truth for every range; at nothing for a
    /// task that has none yet, as a stock advancer does.
    pub fn new(ranges: TaskRanges, stored: Option<Ts>) -> Self {
        let mut map = FrontierMap::new(stored.unwrap_or(Ts::ZERO));
        let mut outside_from = Some(Bytes::new());
        for range in ranges.as_slice() {
            if let Some(start) = outside_from.filter(|start| *start < range.start) {
                map.raise(&EncodedRange::new(start, range.start.clone()), Ts::MAX);
            }
            outside_from = Some(range.end.clone()).filter(|end| !end.is_empty());
        }
        if let Some(start) = outside_from {
            map.raise(&EncodedRange::new(start, Bytes::new()), Ts::MAX);
        }

        let by_ts = index_entries(&map, &EncodedRange::ALL).collect();
        SpanMap { map, by_ts, ranges }
    }

    /// Somebody told that everything of `range` up to `ts` is durable.
    pub fn told(&mut self, range: &EncodedRange, ts: Ts) {
        if ts <= self.global() {
            return;
        }

        // The bounds of a report share the buffer of its whole message, which the map must not retain.
        let copy = Bytes::copy_from_slice;
        let range = EncodedRange::new(copy(&range.start), copy(&range.end));
        for entry in index_entries(&self.map, &range) {
            self.by_ts.remove(&entry);
        }
        self.map.raise(&range, ts);
        self.by_ts.extend(index_entries(&self.map, &range));
    }

    /// Forgets every report above the checkpoint that PD holds.
    pub fn reset(&mut self, stored: Option<Ts>) {
        *self = SpanMap::new(self.ranges.clone(), stored);
    }

    /// The checkpoint of the whole task; zero while some part was never told, and for a task
    /// without ranges.
    pub fn global(&self) -> Ts {
        self.lowest_step().map_or(Ts::ZERO, |(ts, _)| *ts)
    }

    /// The first part that has got no further than the checkpoint.
    pub fn lowest(&self) -> Option<(EncodedRange, Ts)> {
        let (ts, start) = self.lowest_step()?;
        Some((self.step_at(start), *ts))
    }

    /// The parts that have not reached `ts`, joined where they touch, in key order.
    pub fn below(&self, ts: Ts) -> Vec<EncodedRange> {
        let lagging = self.by_ts.iter().take_while(|(value, _)| *value < ts);
        let mut starts: Vec<&Bytes> = lagging.map(|(_, start)| start).collect();
        starts.sort_unstable();

        let mut parts: Vec<EncodedRange> = Vec::new();
        for start in starts {
            let step = self.step_at(start);
            match parts.last_mut() {
                Some(last) if last.end == step.start => last.end = step.end,
                _ => parts.push(step),
            }
        }
        parts
    }

    fn lowest_step(&self) -> Option<&(Ts, Bytes)> {
        let has_ranges = !self.ranges.as_slice().is_empty();
        self.by_ts.first().filter(|_| has_ranges)
    }

    fn step_at(&self, start: &Bytes) -> EncodedRange {
        let next = self.map.steps_from(start).nth(1);
        let end = next.map(|(key, _)| key.clone()).unwrap_or_default();
        EncodedRange::new(start.clone(), end)
    }

    /// Number of steps of the map: what it costs.
    pub fn steps(&self) -> usize {
        self.map.len()
    }
}

/// The entries of the steps that raising `range` can change: those that start in it or at its end.
fn index_entries<'a>(
    map: &'a FrontierMap,
    range: &'a EncodedRange,
) -> impl Iterator<Item = (Ts, Bytes)> + 'a {
    map.steps_from(&range.start)
        .take_while(move |(key, _)| range.end.is_empty() || key[..] <= range.end[..])
        .map(|(key, ts)| (ts, key.clone()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(start: u8, end: u8) -> EncodedRange {
        let bound = |b: u8| if b == 0 { vec![] } else { vec![b] };
        EncodedRange::new(bound(start), bound(end))
    }

    fn spans(ranges: impl IntoIterator<Item = EncodedRange>, stored: Option<u64>) -> SpanMap {
        SpanMap::new(TaskRanges::new(ranges), stored.map(Ts::new))
    }

    #[test]
    fn a_new_task_moves_only_when_every_part_was_spoken_for() {
        let mut spans = spans([range(3, 9)], None);
        spans.told(&range(0, 6), Ts::new(50));
        assert_eq!(spans.global(), Ts::ZERO);
        assert_eq!(spans.lowest(), Some((range(6, 9), Ts::ZERO)));
        spans.told(&range(7, 0), Ts::new(40));
        assert_eq!(spans.global(), Ts::ZERO, "a hole of one key holds all");
        spans.told(&range(6, 7), Ts::new(30));
        assert_eq!(spans.global(), Ts::new(30));
    }

    #[test]
    fn a_task_with_a_stored_checkpoint_begins_there_and_never_below() {
        let mut spans = spans([range(3, 9)], Some(70));
        assert_eq!(spans.global(), Ts::new(70));
        spans.told(&range(3, 9), Ts::new(60));
        assert_eq!(spans.global(), Ts::new(70));
    }

    #[test]
    fn a_task_without_ranges_never_has_a_checkpoint() {
        let mut spans = spans([], Some(70));
        spans.told(&EncodedRange::ALL, Ts::new(90));
        assert_eq!((spans.global(), spans.lowest()), (Ts::ZERO, None));
        assert!(spans.below(Ts::MAX).is_empty());
    }

    #[test]
    fn a_region_that_reaches_over_the_task_counts_for_its_part_inside_only() {
        let mut spans = spans([range(3, 5), range(7, 9)], None);
        spans.told(&EncodedRange::ALL, Ts::new(20));
        assert_eq!(spans.global(), Ts::new(20));
        assert_eq!(spans.steps(), 5, "nothing is kept for keys outside");
    }

    #[test]
    fn what_lags_is_told_in_pieces_that_do_not_touch() {
        let mut spans = spans([range(1, 5), range(7, 0)], Some(10));
        spans.told(&range(2, 3), Ts::new(30));
        spans.told(&range(3, 4), Ts::new(15));
        spans.told(&range(7, 8), Ts::new(30));
        let below = |ts| spans.below(Ts::new(ts));
        assert_eq!(below(10), []);
        assert_eq!(below(30), [range(1, 2), range(3, 5), range(8, 0)]);
        assert_eq!(below(15), [range(1, 2), range(4, 5), range(8, 0)]);
        assert_eq!(below(31), [range(1, 5), range(7, 0)]);
    }

    #[test]
    fn a_report_does_not_retain_the_buffer_of_its_message() {
        let message = Bytes::from(vec![3, 9]);
        let mut spans = spans([EncodedRange::ALL], None);
        let reported = EncodedRange::new(message.slice(..1), message.slice(1..));
        spans.told(&reported, Ts::new(20));
        drop(reported);
        assert!(message.is_unique());
    }

    /// A pass over all steps after each report would take billions of steps.
    #[test]
    fn the_checkpoint_of_many_regions_can_be_queried_after_each_report() {
        const REGIONS: u32 = 30_000;
        let key = |region: u32| region.to_be_bytes().to_vec();
        let mut spans = spans([EncodedRange::new(key(0), key(REGIONS))], Some(1));
        for region in 0..REGIONS {
            assert_eq!(spans.lowest().unwrap().0.start, key(region));
            assert_eq!(spans.below(Ts::new(2)).len(), 1);

            let ts = Ts::new(u64::from(2 + region % 100));
            spans.told(&EncodedRange::new(key(region), key(region + 1)), ts);
            spans.told(&EncodedRange::ALL, spans.global());
        }
        assert_eq!(spans.global(), Ts::new(2));
    }

    /// Reports over twelve keys; each with the ts that is told.
    fn reports() -> impl Strategy<Value = Vec<(u8, u8, u64)>> {
        prop::collection::vec((0u8..12, 0u8..12, 1u64..40), 0..30)
    }

    /// The largest ts told for each key.
    fn naive(reports: &[(u8, u8, u64)]) -> [u64; 13] {
        let mut keys = [0; 13];
        for (start, end, ts) in reports {
            for (key, value) in keys.iter_mut().enumerate() {
                if key >= usize::from(*start) && (*end == 0 || key < usize::from(*end)) {
                    *value = (*ts).max(*value);
                }
            }
        }
        keys
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn the_checkpoint_is_the_minimum_of_the_largest_that_was_told_of_each_key(
            reports in reports(),
            task in (0u8..12, 0u8..12),
        ) {
            let task_range = range(task.0, task.1);
            prop_assume!(!task_range.is_empty());
            let mut spans = spans([task_range.clone()], None);
            let mut before = Ts::ZERO;
            for (start, end, ts) in &reports {
                spans.told(&range(*start, *end), Ts::new(*ts));
                prop_assert!(spans.global() >= before, "it never falls");
                before = spans.global();
                let entries: BTreeSet<_> = index_entries(&spans.map, &EncodedRange::ALL).collect();
                prop_assert_eq!(&spans.by_ts, &entries);
            }
            let keys = naive(&reports);
            // Key 0 stands for everything below the byte 1; the last one for all above.
            let inside = |key: usize| key >= usize::from(task.0) && (task.1 == 0 || key < usize::from(task.1));
            let expect = (0..13).filter(|key| inside(*key)).map(|key| keys[key]).min();
            prop_assert_eq!(spans.global().get(), expect.unwrap_or(0));
        }

        #[test]
        fn the_order_of_reports_does_not_matter(reports in reports(), seed in any::<u64>()) {
            let told = |reports: &[(u8, u8, u64)]| {
                let mut spans = spans([EncodedRange::ALL], Some(5));
                for (start, end, ts) in reports {
                    spans.told(&range(*start, *end), Ts::new(*ts));
                }
                spans
            };
            let mut mixed = reports.clone();
            let mut state = seed | 1;
            for at in (1..mixed.len()).rev() {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                mixed.swap(at, (state >> 33) as usize % (at + 1));
            }
            prop_assert_eq!(told(&reports).map, told(&mixed).map);
        }

        #[test]
        fn a_split_or_merged_region_proves_the_same_as_its_parts(
            reports in reports(),
            cut in 1u8..12,
            ts in 1u64..60,
        ) {
            let mut whole = spans([EncodedRange::ALL], None);
            for (start, end, ts) in &reports {
                whole.told(&range(*start, *end), Ts::new(*ts));
            }
            let mut parts = whole.clone();
            whole.told(&EncodedRange::ALL, Ts::new(ts));
            parts.told(&range(0, cut), Ts::new(ts));
            parts.told(&range(cut, 0), Ts::new(ts));
            prop_assert_eq!(whole.map, parts.map);
        }

        #[test]
        fn what_lags_is_exactly_what_has_not_reached_the_ts(reports in reports(), ts in 1u64..41) {
            let mut spans = spans([range(2, 11)], None);
            for (start, end, told) in &reports {
                spans.told(&range(*start, *end), Ts::new(*told));
            }
            let keys = naive(&reports);
            let lagging = spans.below(Ts::new(ts));
            for key in 2u8..11 {
                let listed = lagging.iter().any(|range| range.contains(&[key]));
                prop_assert_eq!(listed, keys[usize::from(key)] < ts);
            }
            prop_assert!(lagging.windows(2).all(|pair| pair[0].end < pair[1].start));
        }
    }
}
