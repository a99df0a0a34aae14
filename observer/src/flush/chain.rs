//! The chain of the metas of one writer: numbers them, and tells in each which ranges his log covers from
//! when to when. Form and reasons: [`pitr_format::chain`].
//!
//! What a subscription claims stands in [`REPEATED`] notes in a row, also after its end. So its line begins
//! where it claimed to be that many flushes ago. All lines begin at the lowest such claim: neighbours then
//! agree and become one line.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use pitr_format::chain::{
    ChainLink, ChainNote, CoveredRange, EarlierMetas, InheritedNote, REPEATED,
};
use pitr_format::frontier::RangeProgress;
use pitr_format::{EncodedRange, Ts};

use crate::flush::meta::MetaObject;
use crate::router::TaskRanges;

/// Range and base of a subscription: one that begins anew at the same base claims the same and more.
type Subscription = (Bytes, Bytes, Ts);

/// What is told of a subscription.
struct Claimed {
    /// Since the meta with this number each one told it, up to the lowest claim of its flush at least.
    first: u64,
    /// Number of the last meta before which it still ran.
    last: u64,
    from: Ts,
    to: Ts,
}

/// The metas of one writer.
pub(super) struct Chain {
    writer: u64,
    number: u64,
    /// The claim on the archive under which the writer writes.
    pub(super) claim: u64,
    /// The keys of the task: a region may reach over them.
    pub(super) ranges: TaskRanges,
    claimed: BTreeMap<Subscription, Claimed>,
    /// The lowest claims of the last [`REPEATED`] flushes, oldest first.
    lowest: VecDeque<Ts>,
    /// Newest first.
    earlier: Vec<EarlierMetas>,
    /// What the writers before this one told, for the first metas.
    pub(super) inherited: Vec<InheritedNote>,
}

impl Chain {
    /// `writer` is a number that nobody else draws, `inherited` what the last meta of the store told.
    pub(super) fn new(writer: u64, inherited: Vec<InheritedNote>) -> Self {
        Chain {
            writer,
            number: 0,
            claim: 0,
            ranges: TaskRanges::new([EncodedRange::ALL]),
            claimed: BTreeMap::new(),
            lowest: VecDeque::new(),
            earlier: Vec::new(),
            inherited,
        }
    }

    /// Makes `meta` the next one. `newest_log` is its log object with the newest record, `progress` is what its flush proves, `lowest` the smallest claim of the
    /// subscriptions that run.
    pub(super) fn add(
        &mut self,
        meta: &mut MetaObject,
        newest_log: &str,
        written: EarlierMetas,
        progress: &[RangeProgress],
        lowest: Option<Ts>,
    ) {
        self.number += 1;
        self.inherited.retain(|note| note.age < REPEATED as u32);
        let lowest = lowest.unwrap_or(Ts::ZERO);
        self.note_progress(progress, lowest);
        let link = ChainLink {
            writer: self.writer,
            number: self.number,
        };
        let note = ChainNote {
            earlier: self.earlier.clone(),
            covered: self.covered(),
            inherited: self.inherited.clone(),
            claim: self.claim,
        };
        self.inherited.iter_mut().for_each(|note| note.age += 1);
        meta.path = link.add_to(&meta.path);
        meta.bytes = note.append_to(&meta.bytes, newest_log);
        EarlierMetas::push(&mut self.earlier, written);
        self.lowest.push_back(lowest);
        if self.lowest.len() > REPEATED {
            self.lowest.pop_front();
        }
    }

    fn note_progress(&mut self, progress: &[RangeProgress], lowest: Ts) {
        let number = self.number;
        let repeated = REPEATED as u64;
        // What the subscriptions of that flush had claimed at least.
        let floor = match self.lowest.len() {
            REPEATED => self.lowest.front().copied().unwrap_or(Ts::ZERO),
            _ => Ts::ZERO,
        };
        let parts = progress.iter().flat_map(|progress| {
            let parts = self.ranges.intersect(&progress.range);
            parts.map(move |part| (part, &progress.base, &progress.ts))
        });
        for (range, base, ts) in parts {
            let subscription = (range.start, range.end, *base);
            let claimed = self.claimed.entry(subscription).or_insert(Claimed {
                first: number,
                last: number,
                from: *base,
                to: *ts,
            });
            let was_away = claimed.last + 1 < number;
            claimed.last = number;
            claimed.to = claimed.to.max(*ts);
            if claimed.to < lowest {
                // It does not run, or it would be the lowest.
                (claimed.first, claimed.from) = (number + 1, *base);
            } else if was_away || claimed.to == *base {
                (claimed.first, claimed.from) = (number, *base);
            }
            if claimed.first + repeated <= number {
                claimed.from = floor.max(*base);
            }
        }
        self.claimed
            .retain(|_, claimed| claimed.last + repeated > number);
    }

    /// The lines of the next note; neighbours that agree are one.
    fn covered(&self) -> Vec<CoveredRange> {
        let mut lines: Vec<CoveredRange> = Vec::new();
        for ((start, end, _), Claimed { from, to, .. }) in &self.claimed {
            if from >= to {
                continue;
            }
            let agrees = |line: &&mut CoveredRange| {
                line.range.end == *start
                    && !start.is_empty()
                    && (line.from, line.to) == (*from, *to)
            };
            match lines.last_mut().filter(agrees) {
                Some(line) => line.range.end = end.clone(),
                None => lines.push(CoveredRange {
                    range: EncodedRange::new(start.clone(), end.clone()),
                    from: *from,
                    to: *to,
                }),
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(start: &'static str, end: &'static str, base: u64, ts: u64) -> RangeProgress {
        RangeProgress {
            range: EncodedRange::new(start, end),
            base: Ts::new(base),
            ts: Ts::new(ts),
        }
    }

    /// Flushes once; the note as lines `start-end from..to`.
    fn flush(chain: &mut Chain, flush_ts: u64, progress: &[RangeProgress]) -> Vec<String> {
        // A scan without progress is one that has just been given up.
        let running = progress
            .iter()
            .filter(|progress| progress.ts > progress.base);
        let lowest = running.map(|progress| progress.ts).min();
        flush_with(chain, flush_ts, progress, lowest)
    }

    /// [`flush`] where the subscriptions that run claim `lowest` at least.
    fn flush_with(
        chain: &mut Chain,
        flush_ts: u64,
        progress: &[RangeProgress],
        lowest: Option<Ts>,
    ) -> Vec<String> {
        let mut meta = MetaObject {
            path: "v1/backupmeta/x-.meta".to_owned(),
            bytes: Bytes::new(),
        };
        let written = EarlierMetas::one(Ts::new(flush_ts), Ts::ZERO);
        chain.add(&mut meta, "", written, progress, lowest);
        let note = ChainNote::find(&meta.bytes).unwrap().unwrap();
        let show = |line: &CoveredRange| {
            let EncodedRange { start, end } = &line.range;
            let text = |key: &Bytes| String::from_utf8(key.to_vec()).unwrap();
            format!("{}-{} {}..{}", text(start), text(end), line.from, line.to)
        };
        note.covered.iter().map(show).collect()
    }

    #[test]
    fn neighbours_that_agree_are_one_line_and_a_scan_covers_nothing_yet() {
        let mut chain = Chain::new(1, Vec::new());
        let all = [
            progress("", "c", 10, 50),
            progress("c", "f", 10, 50),
            progress("f", "k", 10, 40),
            progress("k", "", 10, 10),
        ];
        assert_eq!(flush(&mut chain, 60, &all), ["-f 10..50", "f-k 10..40"]);
    }

    #[test]
    fn a_line_begins_where_it_was_some_flushes_ago_and_never_before_its_own_base() {
        let mut chain = Chain::new(1, Vec::new());
        let mut last = Vec::new();
        for round in 1..=10 {
            let mut all = vec![
                progress("", "c", 10, round * 100),
                progress("c", "f", 30, round * 100 + 5),
            ];
            if round >= 9 {
                all.push(progress("f", "", 777, round * 100));
            }
            last = flush(&mut chain, round * 100 + 50, &all);
        }
        assert_eq!(last, ["-c 400..1000", "c-f 400..1005", "f- 777..1000"]);
    }

    #[test]
    fn a_scan_that_took_many_flushes_begins_at_its_base() {
        let mut chain = Chain::new(1, Vec::new());
        for round in 1..=8 {
            let all = [
                progress("", "c", 10, round * 100),
                progress("c", "", 10, 10),
            ];
            flush(&mut chain, round * 100 + 50, &all);
        }
        let all = [progress("", "c", 10, 900), progress("c", "", 10, 890)];
        assert_eq!(flush(&mut chain, 950, &all), ["-c 300..900", "c- 10..890"]);
    }

    #[test]
    fn a_subscription_that_begins_anew_at_an_old_base_covers_what_lies_between() {
        let mut chain = Chain::new(1, Vec::new());
        let others = |ts| progress("m", "", 10, ts);
        for round in 1..=8 {
            // It ends before each flush and never gets further.
            let progress = [progress("", "m", 10, 50), others(round * 100)];
            let lowest = Some(Ts::new(round * 100));
            flush_with(&mut chain, round * 100 + 50, &progress, lowest);
        }
        let back = flush(&mut chain, 950, &[progress("", "m", 10, 900), others(900)]);
        assert_eq!(back, ["-m 10..900", "m- 300..900"]);
    }

    #[test]
    fn the_last_claim_of_a_range_that_went_elsewhere_is_repeated_for_some_flushes() {
        let mut chain = Chain::new(1, Vec::new());
        flush(&mut chain, 60, &[progress("a", "b", 10, 50)]);
        for round in 2..=REPEATED as u64 {
            assert_eq!(flush(&mut chain, round * 60, &[]), ["a-b 10..50"]);
        }
        assert!(flush(&mut chain, 999, &[]).is_empty());
    }
}
