//! The span map of one task: what the stores told to be durable, merged. Pure.
//!
//! Every report is true for ever, so reports merge by maximum per key, in any order, from any
//! store, over splits, merges and moves of leaders. The checkpoint of the task is the minimum over
//! its ranges: one part that nobody spoke for holds all of it. Used by [`crate::task_coordinator`], and by the
//! simulation.
//!
//! A report of TiKV's own log is the exception, because it may pass a commit that only a later flush stores. So the map also retains
//! the report that the newest one has exceeded: see [`SpanMap::confirmed`].

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::TaskRanges;

/// What is durable of a task. It may have a step for each of a million regions, which are reported again after every flush. Unlike a
/// `FrontierMap`, it therefore retains the bounds of a report even between equal values, so that the next report takes one search.
#[derive(Clone, Debug)]
pub struct SpanMap {
    /// The value from each key up to the next one. The first key is empty. Keys outside the task are at [`Ts::MAX`], so that they
    /// never lag.
    steps: BTreeMap<Box<[u8]>, Step>,
    counts: StepCounts,
    /// The checkpoint that PD holds. It overrides lower reports, but confirms none, because another advancer may have raised it.
    floor: Ts,
    ranges: TaskRanges,
}

impl SpanMap {
    /// Begins at the checkpoint that PD holds, which is a truth for every range; at nothing for a
    /// task that has none yet, as a stock advancer does.
    pub fn new(ranges: TaskRanges, stored: Option<Ts>) -> Self {
        let mut steps: BTreeMap<Box<[u8]>, Step> = BTreeMap::new();
        steps.insert(Box::default(), Step::OUTSIDE);
        for range in ranges.as_slice() {
            steps.insert(Box::from(&range.start[..]), Step::UNREPORTED);
            if !range.end.is_empty() {
                steps.insert(Box::from(&range.end[..]), Step::OUTSIDE);
            }
        }

        let mut counts = StepCounts::default();
        steps.values().for_each(|value| counts.add(*value));
        SpanMap {
            steps,
            counts,
            floor: stored.unwrap_or(Ts::ZERO),
            ranges,
        }
    }

    /// Somebody told that everything of `range` up to `ts` is durable.
    pub fn told(&mut self, range: &EncodedRange, ts: Ts) {
        if ts <= self.counts.confirmed.lowest() || range.is_empty() {
            return;
        }

        let (start, end) = (&range.start[..], &range.end[..]);
        if !self.raise_single_step(start, end, ts) {
            self.split_if_below(start, ts);
            self.split_if_below(end, ts);
            self.raise_steps(start, end, ts);
        }
    }

    /// Records the checkpoint that PD holds.
    pub fn raise_floor(&mut self, checkpoint: Ts) {
        self.floor = self.floor.max(checkpoint);
    }

    /// Returns false unless exactly one step has these bounds.
    fn raise_single_step(&mut self, start: &[u8], end: &[u8], ts: Ts) -> bool {
        let mut steps = self
            .steps
            .range_mut::<[u8], _>((Included(start), Unbounded));
        let Some((key, value)) = steps.next() else {
            return false;
        };

        let step_end = steps.next().map(|(next, _)| &next[..]).unwrap_or_default();
        let is_exact = key[..] == *start && step_end == end;
        if is_exact {
            self.counts.raise(value, ts);
        }
        is_exact
    }

    fn split_if_below(&mut self, key: &[u8], ts: Ts) {
        let mut before = self.steps.range::<[u8], _>((Unbounded, Included(key)));
        let Some((start, &value)) = before.next_back() else {
            return;
        };

        if start[..] != *key && value.with_report(ts) != value {
            self.steps.insert(Box::from(key), value);
            self.counts.add(value);
        }
    }

    /// Raises the steps that start in the range, and joins the equal ones, so that the bounds of merged regions do not accumulate.
    fn raise_steps(&mut self, start: &[u8], end: &[u8], ts: Ts) {
        let end = if end.is_empty() {
            Unbounded
        } else {
            Excluded(end)
        };
        let mut previous = None;
        let mut redundant = Vec::new();
        for (key, value) in self.steps.range_mut::<[u8], _>((Included(start), end)) {
            self.counts.raise(value, ts);
            if previous.replace(*value) == Some(*value) {
                self.counts.remove(*value);
                redundant.push(key.clone());
            }
        }

        for key in redundant {
            self.steps.remove(&key);
        }
    }

    /// Forgets every report above the checkpoint that PD holds.
    pub fn reset(&mut self, stored: Option<Ts>) {
        *self = SpanMap::new(self.ranges.clone(), stored);
    }

    /// The checkpoint of the whole task; zero while some part was never told, and for a task
    /// without ranges.
    pub fn global(&self) -> Ts {
        if self.ranges.as_slice().is_empty() {
            return Ts::ZERO;
        }
        self.floor.max(self.counts.reported.lowest())
    }

    /// The highest time that every key has reported and then strictly exceeded; zero if there is none.
    ///
    /// A flush of TiKV resolves its regions without waiting for the prewrites in its queue, so its report may pass the commit of a lock
    /// that it has not seen (tikv/tikv issue 16832). The next flush knows that lock, and repeats the report until the commit is logged.
    /// Therefore only a higher report for the same key proves the earlier one. A rise of [`SpanMap::global`] does not, because
    /// another region may have caused it.
    pub fn confirmed(&self) -> Ts {
        if self.ranges.as_slice().is_empty() {
            return Ts::ZERO;
        }
        self.counts.confirmed.lowest()
    }

    /// The first part that has got no further than the checkpoint. This may take a pass over all steps.
    pub fn lowest(&self) -> Option<(EncodedRange, Ts)> {
        let global = self.global();
        let part = self.parts(move |value| value <= global).next()?;
        Some((part, global))
    }

    /// The parts that have not reached `ts`, joined where they touch, in key order. If there are any, this takes a pass over all steps.
    pub fn below(&self, ts: Ts) -> Vec<EncodedRange> {
        if ts <= self.global() {
            return Vec::new();
        }

        self.parts(move |value| value < ts).collect()
    }

    /// The longest ranges whose steps all match.
    fn parts(&self, matches: impl Fn(Ts) -> bool) -> impl Iterator<Item = EncodedRange> {
        let mut steps = self.steps.iter();
        std::iter::from_fn(move || {
            let (start, _) = steps.find(|(_, value)| matches(value.reported))?;
            let after = steps.find(|(_, value)| !matches(value.reported));
            let end = after.map_or_else(Bytes::new, |(key, _)| Bytes::copy_from_slice(key));
            Some(EncodedRange::new(Bytes::copy_from_slice(start), end))
        })
    }

    /// Number of steps of the map: what it costs.
    pub fn steps(&self) -> usize {
        self.steps.len()
    }
}

/// The reports for the keys between two bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    /// The highest report.
    reported: Ts,
    /// The second-highest report, which the highest one confirms.
    confirmed: Ts,
}

impl Step {
    const UNREPORTED: Step = Step {
        reported: Ts::ZERO,
        confirmed: Ts::ZERO,
    };
    const OUTSIDE: Step = Step {
        reported: Ts::MAX,
        confirmed: Ts::MAX,
    };

    /// The order does not matter: a lower report that comes later is an outdated answer, or that of a leader which has scanned since.
    fn with_report(self, ts: Ts) -> Step {
        if ts == self.reported {
            return self;
        }
        Step {
            reported: self.reported.max(ts),
            confirmed: self.confirmed.max(self.reported.min(ts)),
        }
    }
}

/// How many steps have each value, so that the minima need no pass over them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StepCounts {
    reported: TimeCounts,
    confirmed: TimeCounts,
}

impl StepCounts {
    fn add(&mut self, step: Step) {
        self.reported.add(step.reported);
        self.confirmed.add(step.confirmed);
    }

    fn remove(&mut self, step: Step) {
        self.reported.remove(step.reported);
        self.confirmed.remove(step.confirmed);
    }

    fn raise(&mut self, step: &mut Step, ts: Ts) {
        let raised = step.with_report(ts);
        if raised != *step {
            self.remove(*step);
            self.add(raised);
            *step = raised;
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TimeCounts(BTreeMap<Ts, usize>);

impl TimeCounts {
    fn add(&mut self, value: Ts) {
        *self.0.entry(value).or_default() += 1;
    }

    fn remove(&mut self, value: Ts) {
        match self.0.get_mut(&value) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.0.remove(&value);
            }
        }
    }

    fn lowest(&self) -> Ts {
        self.0.first_key_value().map_or(Ts::ZERO, |(time, _)| *time)
    }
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
            assert_eq!(spans.global(), Ts::new(1));

            let ts = Ts::new(u64::from(2 + region % 100));
            spans.told(&EncodedRange::new(key(region), key(region + 1)), ts);
            spans.raise_floor(spans.global());
        }
        assert_eq!(spans.global(), Ts::new(2));
    }

    #[test]
    fn the_bounds_of_regions_stay_until_they_are_merged() {
        let mut spans = spans([EncodedRange::ALL], None);
        for ts in [10, 20] {
            spans.told(&range(1, 2), Ts::new(ts));
            spans.told(&range(2, 3), Ts::new(ts));
            assert_eq!(spans.steps(), 4);
        }

        spans.told(&range(1, 3), Ts::new(30));
        assert_eq!(spans.steps(), 3);
    }

    #[test]
    fn a_report_is_confirmed_only_by_a_higher_one_for_the_same_keys() {
        let mut spans = spans([EncodedRange::ALL], Some(5));
        spans.told(&range(0, 4), Ts::new(10));
        spans.told(&range(4, 0), Ts::new(20));
        assert_eq!(spans.confirmed(), Ts::ZERO);

        // The second region has found a lock that its first report missed.
        spans.told(&range(0, 4), Ts::new(30));
        spans.told(&range(4, 0), Ts::new(20));
        assert_eq!(spans.global(), Ts::new(20));
        assert_eq!(spans.confirmed(), Ts::ZERO);

        spans.told(&range(4, 6), Ts::new(40));
        assert_eq!(spans.confirmed(), Ts::ZERO, "the other half of a split");
        spans.told(&range(6, 0), Ts::new(40));
        assert_eq!(spans.confirmed(), Ts::new(10));
    }

    #[test]
    fn the_checkpoint_of_another_advancer_neither_confirms_nor_hides_a_report() {
        let mut spans = spans([EncodedRange::ALL], None);
        spans.told(&EncodedRange::ALL, Ts::new(10));
        spans.raise_floor(Ts::new(20));
        assert_eq!(spans.confirmed(), Ts::ZERO);

        spans.told(&EncodedRange::ALL, Ts::new(20));
        assert_eq!(spans.confirmed(), Ts::new(10));
    }

    /// Determines the value of every key, whatever the steps are.
    fn content(spans: &SpanMap) -> Vec<Vec<EncodedRange>> {
        (0..=60).map(|ts| spans.below(Ts::new(ts))).collect()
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
                let mut counts = StepCounts::default();
                spans.steps.values().for_each(|value| counts.add(*value));
                prop_assert_eq!(&spans.counts, &counts);
            }
            let keys = naive(&reports);
            // Key 0 stands for everything below the byte 1; the last one for all above.
            let inside = |key: usize| key >= usize::from(task.0) && (task.1 == 0 || key < usize::from(task.1));
            let expect = (0..13).filter(|key| inside(*key)).map(|key| keys[key]).min();
            prop_assert_eq!(spans.global().get(), expect.unwrap_or(0));
        }

        #[test]
        fn the_confirmed_time_is_the_minimum_of_the_second_highest_report_of_each_key(reports in reports()) {
            let mut spans = spans([EncodedRange::ALL], None);
            for (start, end, ts) in &reports {
                spans.told(&range(*start, *end), Ts::new(*ts));
            }

            let highest = naive(&reports);
            let second_highest = |key: usize| {
                let history = reports.iter().map(|report| naive(&[*report])[key]);
                history.filter(|ts| *ts < highest[key]).max().unwrap_or(0)
            };
            prop_assert_eq!(Some(spans.confirmed().get()), (0..13).map(second_highest).min());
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
            prop_assert_eq!(content(&told(&reports)), content(&told(&mixed)));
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
            prop_assert_eq!(content(&whole), content(&parts));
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
