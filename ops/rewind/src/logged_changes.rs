//! Reads the changes of a period from the log alone, at a cost that does not depend on the size of the data.

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use pitr_cluster::kv::complement;
use pitr_failure::Failure;
use pitr_format::{RawRange, Ts};
use pitr_notation::ranges;
use pitr_queries::scan::{VersionSpan, VersionVisitor};
use pitr_queries::{Options, PastData};
use pitr_reader::{Begin, Purpose};
use pitr_restore_worker::restore::Versions;

use crate::differences::{Difference, Differences};
use crate::plan::Period;

/// Limits the memory for the search for split transactions.
const MAX_TRANSACTIONS: usize = 1_000_000;
/// Planning the reads of the old values takes time for each range.
const MAX_RANGES: usize = 2048;

/// The keys that were written in a period.
pub(crate) struct LoggedChanges {
    /// They lack their `wanted` values.
    pub keys: Differences,
    pub cover: Cover,
    pub transactions: Transactions,
    /// Why the log may lack changes.
    pub doubt: Option<Failure>,
}

/// Few ranges that contain many ascending keys.
pub(crate) struct Cover {
    pub ranges: Vec<RawRange>,
    keys_per_range: u64,
    keys: u64,
}

/// The transactions of a period that have written the selected keys.
#[derive(Default)]
pub(crate) struct Transactions {
    /// The start and the commit of each.
    known: HashSet<(Ts, Ts)>,
    has_more: bool,
}

/// A transaction of the period that has written keys both inside and outside the selected ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitTransaction {
    /// Its start timestamp.
    pub started: Ts,
    /// Its commit timestamp.
    pub committed: Ts,
    /// The first of the keys that keep its changes.
    pub outside_key: Bytes,
}

/// The result of the search for such transactions.
#[derive(Debug, Default)]
pub struct SplitTransactions {
    /// In the order of their commits.
    pub found: Vec<SplitTransaction>,
    /// Why there may be more.
    pub doubt: Option<String>,
}

impl LoggedChanges {
    /// Reads the keys that were written from `start` to `end`, and their later writes up to `now`.
    pub async fn read(period: &Period, [start, end]: [Ts; 2], now: Ts) -> Result<Self, Failure> {
        let data = open_log(period, &period.keys, [start, now]).await?;
        let visitor = KeyVisitor {
            start,
            end,
            newer: None,
            failure: None,
            changes: LoggedChanges {
                keys: Differences::create(&period.options.temp_dir)?,
                cover: Cover::new(),
                transactions: Transactions::default(),
                doubt: None,
            },
        };
        let visiting = data.visit_versions(&period.keys, [start, now], visitor);
        let visitor = data.while_read(visiting).await?;
        let changes = LoggedChanges {
            doubt: data.plan().trust(Purpose::Keys).require().err(),
            ..visitor.changes
        };
        visitor.failure.map_or(Ok(changes), Err)
    }
}

async fn open_log(
    period: &Period,
    keys: &[RawRange],
    [after, until]: [Ts; 2],
) -> Result<PastData, Failure> {
    let source = period.source(keys, until).with_begin(Begin::After(after));
    let options = Options {
        index_dir: None,
        ..period.options.clone()
    };
    Box::pin(PastData::open(source, Versions::All, options)).await
}

struct KeyVisitor {
    start: Ts,
    end: Ts,
    /// The key and the commit of the previous version.
    newer: Option<(Bytes, Ts)>,
    failure: Option<Failure>,
    changes: LoggedChanges,
}

impl VersionVisitor for KeyVisitor {
    fn visit(&mut self, version: &VersionSpan<'_>) -> ControlFlow<()> {
        let newer = self.newer.take().filter(|(key, _)| key == version.key);
        let (key, newer) = newer.unzip();
        let key = key.unwrap_or_else(|| Bytes::copy_from_slice(version.key));
        self.newer = Some((key.clone(), version.committed));
        if version.committed <= self.start || self.end < version.committed {
            return ControlFlow::Continue(());
        }

        let changes = &mut self.changes;
        changes.transactions.add(version);
        if newer.is_none_or(|newer| self.end < newer) {
            changes.cover.add(&key);
            let change = Difference {
                key,
                wanted: None,
                undone: version.value.map(Bytes::copy_from_slice),
                is_written_again: newer.is_some(),
            };
            if let Err(failure) = changes.keys.push(change) {
                self.failure = Some(failure);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }
}

impl Cover {
    fn new() -> Self {
        Cover {
            ranges: Vec::new(),
            keys_per_range: 1,
            keys: 0,
        }
    }

    /// Whether the ranges have no other keys.
    pub fn is_exact(&self) -> bool {
        self.keys_per_range == 1
    }

    fn add(&mut self, key: &[u8]) {
        if self.keys == MAX_RANGES as u64 * self.keys_per_range {
            let join = |[(start, _), (_, end)]: &[RawRange; 2]| (start.clone(), end.clone());
            self.ranges = self.ranges.as_chunks().0.iter().map(join).collect();
            self.keys_per_range *= 2;
        }
        let (start, end) = ranges::of_key(key);
        let is_full = self.keys.is_multiple_of(self.keys_per_range);
        match self.ranges.last_mut().filter(|_| !is_full) {
            Some(last) => last.1 = end,
            None => self.ranges.push((start, end)),
        }
        self.keys += 1;
    }
}

impl Transactions {
    fn add(&mut self, version: &VersionSpan<'_>) {
        let transaction = (version.started, version.committed);
        if self.known.len() < MAX_TRANSACTIONS {
            self.known.insert(transaction);
        } else {
            self.has_more |= !self.known.contains(&transaction);
        }
    }

    /// Searches the log of the other keys. A failure only makes the result incomplete.
    pub async fn find_split(self, period: &Period) -> SplitTransactions {
        let has_more = self.has_more;
        let mut split = self
            .search(period)
            .await
            .unwrap_or_else(SplitTransactions::unknown);
        if has_more {
            split.doubt = Some(format!(
                "only {MAX_TRANSACTIONS} transactions were examined"
            ));
        }
        split
    }

    async fn search(self, period: &Period) -> Result<SplitTransactions, Failure> {
        let logged = period.timeline.ranges();
        let others = complement(period.keys.clone());
        let others = others
            .iter()
            .flat_map(|other| ranges::within(logged, other));
        let others: Vec<_> = others.collect();
        let commits = || self.known.iter().map(|(_, committed)| *committed);
        let mut split = SplitTransactions::default();
        if let Some((first, last)) = commits().min().zip(commits().max())
            && !others.is_empty()
        {
            let times = [first.prev(), last];
            let data = open_log(period, &others, times).await?;
            let visitor = SplitVisitor {
                inside: self.known,
                found: BTreeMap::new(),
            };
            let visiting = data.visit_versions(&others, times, visitor);
            let visitor = data.while_read(visiting).await?;
            split.found = visitor.found.into_values().collect();
            let trust = data.plan().trust(Purpose::Keys);
            split.doubt = trust.require().err().map(|doubt| doubt.what);
        }
        if !logged.iter().any(ranges::is_everything) {
            split.doubt = Some("the log does not cover all keys".to_owned());
        }
        Ok(split)
    }
}

impl SplitTransactions {
    pub(crate) fn unknown(reason: Failure) -> Self {
        SplitTransactions {
            found: Vec::new(),
            doubt: Some(reason.what),
        }
    }
}

struct SplitVisitor {
    inside: HashSet<(Ts, Ts)>,
    /// By commit and start.
    found: BTreeMap<(Ts, Ts), SplitTransaction>,
}

impl VersionVisitor for SplitVisitor {
    fn visit(&mut self, version: &VersionSpan<'_>) -> ControlFlow<()> {
        let &VersionSpan {
            started, committed, ..
        } = version;
        if self.inside.remove(&(started, committed)) {
            let transaction = SplitTransaction {
                started,
                committed,
                outside_key: Bytes::copy_from_slice(version.key),
            };
            self.found.insert((committed, started), transaction);
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cover_has_every_key_in_a_bounded_number_of_ranges() {
        for count in [1, MAX_RANGES, MAX_RANGES + 1, 9 * MAX_RANGES + 3] {
            let keys: Vec<_> = (0..count).map(usize::to_be_bytes).collect();
            let mut cover = Cover::new();
            keys.iter().for_each(|key| cover.add(key));

            assert_eq!(cover.is_exact(), count <= MAX_RANGES);
            assert!(cover.ranges.len() <= MAX_RANGES);
            assert!(cover.ranges.windows(2).all(|pair| pair[0].1 <= pair[1].0));
            for key in &keys {
                let position = cover.ranges.partition_point(|(_, end)| end[..] <= key[..]);
                assert!(cover.ranges[position].0[..] <= key[..]);
            }
        }
    }
}
