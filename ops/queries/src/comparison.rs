//! Keys at two points in time: from one log, or from two full states that have no log between them.

use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_reader::{LogSource, Purpose};
use pitr_restore_worker::restore::Versions;

use super::key_join::{KeyJoin, KeyPair};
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

    /// Whether both times are [exact](pitr_reader::Trust::is_exact).
    pub fn is_exact(self) -> bool {
        self.data
            .iter()
            .all(|data| data.plan().trust(Purpose::Keys).is_exact())
    }

    /// Applies [the rule for readers](pitr_reader::Trust::require) to both times.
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
        let pages = |side: usize| {
            let scan = self.data[side].scan_written(ranges.to_vec(), self.times[side]);
            scan.into_pages()
        };
        let join = KeyJoin::new(pages(0), pages(1));
        PairScan(Source::States(Box::new(join), self.times[1]))
    }
}

/// Reads keys in their order, with what they had at both times. Without a log, a deletion has the second time: the latest possible one.
pub struct PairScan<'a>(Source<'a>);

enum Source<'a> {
    Log(Scan<'a, 2>),
    States(Box<KeyJoin<'a, Found, Found>>, Ts),
}

impl PairScan<'_> {
    /// The next keys, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry<2>>>, Failure> {
        let (join, until) = match &mut self.0 {
            Source::Log(scan) => return scan.next().await,
            Source::States(join, until) => (join, *until),
        };
        let entry = |KeyPair { key, left, right }| {
            let deletion = Found {
                committed: until,
                value: None,
            };
            Entry {
                key: key.into(),
                found: [left, right.or(Some(deletion))],
            }
        };
        let entries: Vec<_> = join.next_page().await?.into_iter().map(entry).collect();
        Ok((!entries.is_empty()).then_some(entries))
    }
}
