//! Keys at two points in time: from one log, or from two full states that have no log between them.

use std::cmp::Ordering;
use std::collections::VecDeque;

use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::ranges::RawRange;
use pitr_restore_worker::restore::Versions;
use pitr_timeline::{LogSource, Purpose};

use super::scan::{Entry, Found, Scan};
use super::{Options, PastData};

/// Opens two points in time that are read together. They share the limits of the memory and the cache.
pub async fn open_states(
    [first, second]: [LogSource; 2],
    mut options: Options,
) -> Result<[PastData; 2], Failure> {
    options.cache_bytes /= 2;
    let mut states = [
        Box::pin(PastData::open(first, Versions::Newest, options.clone())).await?,
        Box::pin(PastData::open(second, Versions::Newest, options)).await?,
    ];
    for state in &mut states {
        state.selection.worker.sort_memory /= 2;
    }
    Ok(states)
}

/// Two points in time, and where each is read.
#[derive(Clone, Copy)]
pub struct Comparison<'a> {
    /// The same twice if it has the log between the times.
    pub data: [&'a PastData; 2],
    /// The earlier one first.
    pub times: [Ts; 2],
}

impl<'a> Comparison<'a> {
    /// Whether the changes between the two times are known, and not only their result.
    pub fn has_log(self) -> bool {
        std::ptr::eq(self.data[0], self.data[1])
    }

    /// Whether both times are [exact](pitr_timeline::Trust::is_exact).
    pub fn is_exact(self) -> bool {
        self.data
            .iter()
            .all(|data| data.plan().trust(Purpose::Keys).is_exact())
    }

    /// Applies [the rule for readers](pitr_timeline::Trust::require) to both times.
    pub fn require_trust(self) -> Result<(), Failure> {
        self.data
            .iter()
            .try_for_each(|data| data.plan().trust(Purpose::Keys).require())
    }

    /// Reads at least the keys whose values differ. The ranges must be sorted, and must not overlap.
    pub fn changes(self, ranges: Vec<EncodedRange>) -> PairScan<'a> {
        if self.has_log() {
            return PairScan(Source::Log(self.data[0].changes(ranges, self.times)));
        }
        self.merged(&ranges)
    }

    /// Reads at least the keys that had a value at the first time. Different ranges must not overlap.
    pub fn scan(self, ranges: &[RawRange]) -> PairScan<'a> {
        if self.has_log() {
            let scan = self.data[0].scan_with_later(ranges, self.times);
            return PairScan(Source::Log(scan));
        }
        let mut ranges = EncodedRange::of_user_keys(ranges);
        ranges.dedup();
        self.merged(&ranges)
    }

    fn merged(self, ranges: &[EncodedRange]) -> PairScan<'a> {
        let sides = [0, 1].map(|side| Side {
            scan: Some(self.data[side].scan_written(ranges.to_vec(), self.times[side])),
            page: VecDeque::new(),
        });
        PairScan(Source::States(Box::new(sides), self.times[1]))
    }
}

/// Reads keys in their order, with what they had at both times. Without a log, a deletion has the second time: the latest possible one.
pub struct PairScan<'a>(Source<'a>);

enum Source<'a> {
    Log(Scan<'a, 2>),
    States(Box<[Side<'a>; 2]>, Ts),
}

/// One state, of which one page is in memory.
struct Side<'a> {
    /// `None` at the end.
    scan: Option<Scan<'a, 1>>,
    /// Keys that have a value.
    page: VecDeque<Entry<1>>,
}

impl PairScan<'_> {
    /// The next keys, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry<2>>>, Failure> {
        let (sides, until) = match &mut self.0 {
            Source::Log(scan) => return scan.next().await,
            Source::States(sides, until) => (sides, *until),
        };
        let [first, second] = &mut **sides;
        first.fill().await?;
        second.fill().await?;
        let entries = merge(&mut first.page, &mut second.page, until);
        Ok((!entries.is_empty()).then_some(entries))
    }
}

impl Side<'_> {
    /// Leaves the page empty only at the end of the state.
    async fn fill(&mut self) -> Result<(), Failure> {
        while self.page.is_empty()
            && let Some(scan) = &mut self.scan
        {
            match scan.next().await? {
                Some(entries) => self.page.extend(entries.into_iter().filter(has_value)),
                None => self.scan = None,
            }
        }
        Ok(())
    }
}

fn has_value(entry: &Entry<1>) -> bool {
    matches!(&entry.found, [Some(found)] if found.value.is_some())
}

/// Joins two pages until one of them runs out, because its next page may have the keys that remain in the other. A page that is empty
/// from the start is the end of its state.
fn merge(
    first: &mut VecDeque<Entry<1>>,
    second: &mut VecDeque<Entry<1>>,
    until: Ts,
) -> Vec<Entry<2>> {
    let has_ended = [first.is_empty(), second.is_empty()];
    let mut entries = Vec::new();
    loop {
        let order = match (first.front(), second.front()) {
            (Some(before), Some(after)) => before.key.cmp(&after.key),
            (Some(_), None) if has_ended[1] => Ordering::Less,
            (None, Some(_)) if has_ended[0] => Ordering::Greater,
            _ => return entries,
        };
        let deletion = Found {
            committed: until,
            value: None,
        };
        let mut entry = Entry {
            key: Vec::new(),
            found: [None, Some(deletion)],
        };
        let taken = [
            first.pop_front_if(|_| order.is_le()),
            second.pop_front_if(|_| order.is_ge()),
        ];
        for (slot, taken) in entry.found.iter_mut().zip(taken) {
            if let Some(Entry { key, found }) = taken {
                entry.key = key;
                [*slot] = found;
            }
        }
        entries.push(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &str, committed: u64) -> VecDeque<Entry<1>> {
        let entry = |key| Entry {
            key: vec![key],
            found: [Some(Found {
                committed: Ts::new(committed),
                value: Some(vec![key]),
            })],
        };
        keys.bytes().map(entry).collect()
    }

    #[test]
    fn a_key_is_missing_from_a_state_only_once_that_state_is_read_past_it() {
        let mut first_pages = ["ab", "cf", "gh"].into_iter();
        let mut second_pages = ["bcd", "e", "f"].into_iter();
        let (mut first, mut second, mut seen) = (VecDeque::new(), VecDeque::new(), Vec::new());
        loop {
            if first.is_empty() {
                first = page(first_pages.next().unwrap_or_default(), 1);
            }
            if second.is_empty() {
                second = page(second_pages.next().unwrap_or_default(), 5);
            }
            let entries = merge(&mut first, &mut second, Ts::new(9));
            if entries.is_empty() {
                break;
            }
            for Entry { key, found } in entries {
                let [before, after] = found;
                let after = after.unwrap();
                let exists = [before.is_some(), after.value.is_some()];
                seen.push((char::from(key[0]), exists, after.committed));
            }
        }

        let deleted = |key| (key, [true, false], Ts::new(9));
        let added = |key| (key, [false, true], Ts::new(5));
        let both = |key| (key, [true, true], Ts::new(5));
        let expected = [
            deleted('a'),
            both('b'),
            both('c'),
            added('d'),
            added('e'),
            both('f'),
            deleted('g'),
            deleted('h'),
        ];
        assert_eq!(seen, expected);
    }
}
