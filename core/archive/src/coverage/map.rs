//! Time × keys: what the metas cover, what is left, and what only writers without a chain may have covered.

use bytes::Bytes;
use pitr_format::frontier::FrontierMap;
use pitr_format::{EncodedRange, Ts};

use super::times_in_use::TimesInUse;

/// Keys of a range, for the time after `from` and up to `to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The keys, encoded.
    pub range: EncodedRange,
    /// The time before the first moment.
    pub from: Ts,
    /// The last moment.
    pub to: Ts,
}

/// Stretches that are taken out again piece by piece.
#[derive(Clone, Debug, Default)]
pub(super) struct Stretches(Vec<Stretch>);

/// Stretches that are looked through for one that a new one continues.
const LOOK_BACK: usize = 16;

impl Stretches {
    pub fn push(&mut self, new: Stretch) {
        let recent = self.0.iter_mut().rev().take(LOOK_BACK);
        for old in recent {
            let touches_in_time = old.to == new.from && old.range == new.range;
            let touches_in_keys = old.range.end == new.range.start
                && !new.range.start.is_empty()
                && (old.from, old.to) == (new.from, new.to);
            if touches_in_time {
                old.to = new.to;
                return;
            }
            if touches_in_keys {
                old.range.end = new.range.end;
                return;
            }
        }
        self.0.push(new);
    }

    /// Takes out what lies in `cut`, and returns it.
    pub fn take(&mut self, cut: &Stretch) -> Vec<Stretch> {
        let in_time = |old: &Stretch| old.from < cut.to && cut.from < old.to;
        if !self.0.iter().any(in_time) {
            return Vec::new();
        }
        let mut taken = Vec::new();
        for old in std::mem::take(&mut self.0) {
            let shared = old.range.intersect(&cut.range).filter(|_| in_time(&old));
            let Some(shared) = shared else {
                self.0.push(old);
                continue;
            };
            let (from, to) = (old.from.max(cut.from), old.to.min(cut.to));
            let keys = [
                EncodedRange::new(old.range.start.clone(), shared.start.clone()),
                EncodedRange::new(shared.end.clone(), old.range.end.clone()),
            ];
            let [before, behind] = keys;
            let has_before = before.start < before.end;
            let has_behind = !behind.start.is_empty() && !behind.is_empty();
            let rest = [
                has_before.then_some((before, old.from, old.to)),
                has_behind.then_some((behind, old.from, old.to)),
                (old.from < from).then_some((shared.clone(), old.from, from)),
                (to < old.to).then_some((shared.clone(), to, old.to)),
            ];
            let rest = rest.into_iter().flatten();
            self.0
                .extend(rest.map(|(range, from, to)| Stretch { range, from, to }));
            taken.push(Stretch {
                range: shared,
                from,
                to,
            });
        }
        taken
    }

    fn into_sorted(self) -> Vec<Stretch> {
        let mut stretches = self.0;
        stretches
            .sort_by(|a, b| (a.from, &a.range.start, a.to).cmp(&(b.from, &b.range.start, b.to)));
        stretches
    }
}

/// Metas are put in as they were written. One that comes late still fills what it covers.
#[derive(Clone)]
pub(super) struct CoverageMap {
    /// What has to be covered.
    ranges: Vec<EncodedRange>,
    /// Whether that is known, or guessed.
    is_known: bool,
    /// Above zero where something has to be covered.
    needed: FrontierMap,
    /// Up to where somebody covers each key, holes or not.
    reached: FrontierMap,
    /// The values of `reached` within `ranges`.
    times: TimesInUse,
    holes: Stretches,
    unproven: Stretches,
}

impl CoverageMap {
    /// Nothing of `ranges` is covered after `start`. Where the ranges are not known they are taken for TiDB's, the only
    /// ones that `br log start` registers; and what a proof ever speaks of has to be proven always.
    pub fn new(ranges: Option<Vec<EncodedRange>>, start: Ts) -> Self {
        let is_known = ranges.is_some();
        let of_tidb = || {
            let range = |start, end| (Bytes::from_static(start), Bytes::from_static(end));
            EncodedRange::of_user_keys(&[range(b"m", b"n"), range(b"t", b"u")])
        };
        let ranges = ranges.unwrap_or_else(of_tidb);
        let mut needed = FrontierMap::new(Ts::ZERO);
        for range in &ranges {
            needed.raise(range, Ts::MAX);
        }
        let mut times = TimesInUse::default();
        for (range, value) in needed.steps_in(&EncodedRange::ALL) {
            if !value.is_zero() {
                times.add(&range, start);
            }
        }
        CoverageMap {
            ranges,
            is_known,
            needed,
            reached: FrontierMap::new(start),
            times,
            holes: Stretches::default(),
            unproven: Stretches::default(),
        }
    }

    /// The smallest ts that a key has reached.
    pub fn lowest(&self) -> Ts {
        self.times.lowest()
    }

    /// Somebody covers the stretch: for sure, or as far as anybody can tell.
    pub fn cover(&mut self, stretch: &Stretch, is_proven: bool) {
        if !self.is_known {
            if is_proven {
                self.needed.raise(&stretch.range, Ts::MAX);
            }
            return self.cover_part(stretch.clone(), is_proven);
        }
        let parts = self.ranges.iter();
        let parts: Vec<_> = parts
            .filter_map(|range| range.intersect(&stretch.range))
            .collect();
        for range in parts {
            let (from, to) = (stretch.from, stretch.to);
            self.cover_part(Stretch { range, from, to }, is_proven);
        }
    }

    fn cover_part(&mut self, stretch: Stretch, is_proven: bool) {
        let found = self.holes.take(&stretch);
        if is_proven {
            self.unproven.take(&stretch);
        } else {
            found.into_iter().for_each(|part| self.unproven.push(part));
        }
        let Stretch { range, from, to } = stretch;
        for (range, reached) in self.reached.steps_in(&range) {
            if reached >= to {
                continue;
            }
            if self.is_known {
                self.times.change(&range, reached, to);
            } else {
                for part in self.ranges.iter().filter_map(|it| it.intersect(&range)) {
                    self.times.change(&part, reached, to);
                }
            }
            if reached < from {
                self.holes.push(Stretch {
                    range: range.clone(),
                    from: reached,
                    to: from,
                });
            }
            if !is_proven {
                let from = from.max(reached);
                self.unproven.push(Stretch { range, from, to });
            }
        }
        self.reached.raise(&range, to);
    }

    /// Seals prove the metas of a time. What is known to be missing there stays so.
    pub fn prove(&mut self, from: Ts, to: Ts) {
        let known = std::mem::take(&mut self.holes);
        for range in self.ranges.clone() {
            self.cover(&Stretch { range, from, to }, true);
        }
        self.holes.0.extend(known.0);
    }

    /// Records of the stretch are missing, whoever covers it.
    pub fn lose(&mut self, stretch: &Stretch) {
        self.holes.push(stretch.clone());
    }

    /// Whether everything up to `until` is covered for sure.
    pub fn is_proven(&self, until: Ts) -> bool {
        let (holes, unproven) = self.clone().finish(until);
        holes.is_empty() && unproven.is_empty()
    }

    /// Holes and unproven stretches up to `until`.
    pub fn finish(mut self, until: Ts) -> (Vec<Stretch>, Vec<Stretch>) {
        let steps = self.needed.steps_in(&EncodedRange::ALL).into_iter();
        let needed: Vec<_> = steps.filter(|(_, value)| !value.is_zero()).collect();
        for (range, _) in &needed {
            for (range, reached) in self.reached.steps_in(range) {
                if reached < until {
                    self.holes.push(Stretch {
                        range,
                        from: reached,
                        to: until,
                    });
                }
            }
        }
        let later = Stretch {
            range: EncodedRange::ALL,
            from: until,
            to: Ts::MAX,
        };
        let [holes, unproven] = [self.holes, self.unproven].map(|mut stretches| {
            stretches.take(&later);
            let within = stretches.into_sorted().into_iter().flat_map(|stretch| {
                let parts = needed.iter();
                let parts = parts.filter_map(|(range, _)| range.intersect(&stretch.range));
                let (from, to) = (stretch.from, stretch.to);
                let parts = parts.map(|range| Stretch { range, from, to });
                parts.collect::<Vec<_>>()
            });
            within.collect()
        });
        (holes, unproven)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stretch(start: u8, end: u8, from: u64, to: u64) -> Stretch {
        let bound = |b: u8| if b == 0 { vec![] } else { vec![b] };
        Stretch {
            range: EncodedRange::new(bound(start), bound(end)),
            from: Ts::new(from),
            to: Ts::new(to),
        }
    }

    #[test]
    fn what_nobody_covers_is_a_hole_and_what_comes_late_fills_it() {
        let mut map = CoverageMap::new(Some(vec![EncodedRange::ALL]), Ts::new(10));
        map.cover(&stretch(0, 5, 10, 50), true);
        map.cover(&stretch(5, 0, 30, 50), true);
        map.cover(&stretch(0, 0, 50, 90), false);
        map.cover(&stretch(5, 7, 10, 35), true);
        let (holes, unproven) = map.finish(Ts::new(80));
        assert_eq!(holes, [stretch(7, 0, 10, 30)]);
        assert_eq!(unproven, [stretch(0, 0, 50, 80)]);
    }

    #[test]
    fn without_known_ranges_those_of_tidb_count_and_whatever_a_proof_speaks_of() {
        let until = Ts::new(50);
        let nothing = CoverageMap::new(None, Ts::new(10));
        let (holes, _) = nothing.finish(until);
        assert_eq!(holes.len(), 2, "{holes:?}");
        let mut map = CoverageMap::new(None, Ts::new(10));
        map.cover(&stretch(0, 0, 10, 50), false);
        assert_eq!(map.finish(until).0, []);
        let mut map = CoverageMap::new(None, Ts::new(10));
        map.cover(&stretch(0, 0, 10, 30), false);
        map.cover(&stretch(1, 2, 30, 40), true);
        let (holes, _) = map.finish(until);
        assert!(holes.contains(&stretch(1, 2, 40, 50)), "{holes:?}");
    }

    #[test]
    fn neighbours_and_successors_are_one_stretch() {
        let mut map = CoverageMap::new(Some(vec![EncodedRange::ALL]), Ts::new(10));
        for to in 1..50 {
            map.cover(&stretch(0, 0, to * 10, to * 10 + 10), false);
        }
        let (holes, unproven) = map.finish(Ts::new(500));
        assert_eq!((holes, unproven), (vec![], vec![stretch(0, 0, 10, 500)]));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn the_lowest_time_equals_that_of_a_pass_over_all_ranges(
            ranges in prop::option::of(prop::collection::vec((0u8..12, 0u8..12), 0..3)),
            covered in prop::collection::vec((0u8..12, 0u8..12, 5u64..30), 0..30),
        ) {
            // Some of these bounds divide the keys of TiDB.
            let key = |bound: u8| if bound == 0 { 0 } else { b'j' + bound };
            let keys = |start, end, to| stretch(key(start), key(end), 0, to);
            let ranges = ranges.map(|it| it.iter().map(|&(start, end)| keys(start, end, 0).range).collect());
            let mut map = CoverageMap::new(ranges, Ts::new(8));
            for (start, end, to) in covered {
                map.cover(&keys(start, end, to), true);
                prop_assert_eq!(map.lowest(), map.reached.global(&map.ranges));
            }
        }

        /// Twelve keys, thirty moments: the same as a table that is filled in cell by cell.
        #[test]
        fn the_map_equals_a_table_of_keys_and_moments(
            covered in prop::collection::vec(
                (1u8..12, 1u8..12, 5u64..30, 1u64..10, any::<bool>()), 0..20),
        ) {
            let mut map = CoverageMap::new(Some(vec![stretch(2, 10, 0, 1).range]), Ts::new(8));
            let mut table = [[0u8; 40]; 12];
            for (start, width, from, length, proven) in covered {
                let end = start.saturating_add(width).min(12);
                map.cover(&stretch(start, end, from, from + length), proven);
                for row in &mut table[start as usize..end as usize] {
                    for cell in &mut row[from as usize + 1..=(from + length) as usize] {
                        *cell = (*cell).max(if proven { 2 } else { 1 });
                    }
                }
            }
            let (holes, unproven) = map.finish(Ts::new(25));
            for key in 2..10u8 {
                for moment in 9..=25u64 {
                    let of = |stretches: &[Stretch]| stretches.iter().any(|s| {
                        s.range.contains(&[key]) && s.from < Ts::new(moment) && Ts::new(moment) <= s.to
                    });
                    let expected = table[key as usize][moment as usize];
                    prop_assert_eq!(of(&holes), expected == 0, "hole {} {}", key, moment);
                    prop_assert_eq!(of(&unproven), expected == 1, "unproven {} {}", key, moment);
                }
            }
            prop_assert!(holes.iter().chain(&unproven).all(|s| s.from < s.to));
        }
    }
}
