//! Collects the keys in which a log differs from its cluster, as a few ranges.

use bytes::Bytes;
use pitr_format::{Ts, tidb_keys};
use pitr_foundation::ranges::{self, RawRange};

/// More ranges than this are joined.
const MAX_RANGES: usize = 8;
/// Longer keys are shortened in a recorded range.
const MAX_BOUND_BYTES: usize = 128;
/// A snapshot that is read while TiDB destroys a dropped table lacks whole regions of it, which have more keys than this.
const MIN_DESTROYED_KEYS: u64 = 1_000;
/// The length of `t<table>_r`, and of `t<table>_i<index>`.
const ROW_PREFIX_BYTES: usize = 11;
const INDEX_PREFIX_BYTES: usize = 19;

/// The result of comparing one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// Both have the same value.
    Equal,
    /// The values differ.
    OtherValue,
    /// Only the cluster has the key.
    OnlyInCluster,
    /// Only the archive has the key.
    OnlyInArchive,
}

/// Keys that differ. Equal keys may lie between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DifferingRange {
    /// The first one.
    pub first: Bytes,
    /// The last one.
    pub last: Bytes,
    /// Their number.
    pub keys: u64,
    /// Whether the cluster has none of them, as after a range delete.
    pub is_only_in_archive: bool,
    /// The earliest commit that is known to differ; [`Ts::MAX`] if none is known.
    pub first_commit: Ts,
}

impl DifferingRange {
    /// The range of one key. `committed` is the commit of its value, if that is known.
    pub fn of_key(key: &[u8], comparison: Comparison, committed: Option<Ts>) -> Self {
        let key = Bytes::copy_from_slice(key);
        DifferingRange {
            first: key.clone(),
            last: key,
            keys: 1,
            is_only_in_archive: comparison == Comparison::OnlyInArchive,
            first_commit: committed.unwrap_or(Ts::MAX),
        }
    }

    /// Returns a range of user keys that contains them.
    pub fn bounds(&self) -> RawRange {
        let start = self.first.slice(..self.first.len().min(MAX_BOUND_BYTES));
        let (_, end) = if self.last.len() > MAX_BOUND_BYTES {
            ranges::prefix_range(&self.last[..MAX_BOUND_BYTES])
        } else {
            ranges::of_key(&self.last)
        };
        (start, end)
    }

    fn join(&mut self, later: DifferingRange) {
        self.last = later.last.max(self.last.clone());
        self.keys += later.keys;
        self.is_only_in_archive &= later.is_only_in_archive;
        self.first_commit = self.first_commit.min(later.first_commit);
    }
}

/// At most [`MAX_RANGES`] ranges, in ascending order.
#[derive(Clone, Debug, Default)]
pub(super) struct DifferingKeys(Vec<DifferingRange>);

impl DifferingKeys {
    pub fn ranges(&self) -> &[DifferingRange] {
        &self.0
    }

    /// The number of keys.
    pub fn count(&self) -> u64 {
        self.0.iter().map(|range| range.keys).sum()
    }

    pub fn extend(&mut self, other: DifferingKeys) {
        other.0.into_iter().for_each(|range| self.add(range));
    }

    fn add(&mut self, range: DifferingRange) {
        let ranges = &mut self.0;
        let position = ranges.partition_point(|known| known.first <= range.first);
        ranges.insert(position, range);
        if ranges.len() <= MAX_RANGES {
            return;
        }

        // Keys with a long common prefix belong to the same table or volume.
        let common_prefix = |position: &usize| {
            let pairs = ranges[position - 1]
                .last
                .iter()
                .zip(&ranges[*position].first);
            pairs.take_while(|(a, b)| a == b).count()
        };
        if let Some(closest) = (1..ranges.len()).max_by_key(common_prefix) {
            let later = ranges.remove(closest);
            ranges[closest - 1].join(later);
        }
    }
}

/// Takes the comparisons of all keys in ascending order.
///
/// TiDB ingests new indexes, and its GC destroys the ranges of dropped tables and indexes. No log has either, so with TiDB they are no
/// differences.
#[derive(Default)]
pub(super) struct Collector {
    has_tidb: bool,
    found: DifferingKeys,
    /// The rows or the index of the last key, and whether the cluster has any key of them.
    prefix: Vec<u8>,
    is_in_cluster: bool,
    /// The consecutive keys up to the last one that only the archive has.
    run: DifferingKeys,
}

impl Collector {
    pub fn new(has_tidb: bool) -> Self {
        Collector {
            has_tidb,
            ..Collector::default()
        }
    }

    pub fn add(&mut self, key: &[u8], comparison: Comparison, committed: Option<Ts>) {
        let range = || DifferingRange::of_key(key, comparison, committed);
        let Some(prefix) = rows_or_index(key).filter(|_| self.has_tidb) else {
            if comparison != Comparison::Equal {
                self.found.add(range());
            }
            return;
        };

        if prefix != self.prefix {
            self.end_run();
            self.prefix = prefix.to_vec();
            self.is_in_cluster = false;
        }
        if comparison == Comparison::OnlyInArchive {
            return self.run.add(range());
        }

        self.is_in_cluster = true;
        self.end_run();
        let is_ingested =
            comparison == Comparison::OnlyInCluster && prefix.len() == INDEX_PREFIX_BYTES;
        if comparison != Comparison::Equal && !is_ingested {
            self.found.add(range());
        }
    }

    pub fn finish(mut self) -> DifferingKeys {
        self.end_run();
        self.found
    }

    fn end_run(&mut self) {
        let run = std::mem::take(&mut self.run);
        if self.is_in_cluster && run.count() < MIN_DESTROYED_KEYS {
            self.found.extend(run);
        }
    }
}

/// Returns the prefix that all rows of a table have, or all entries of an index.
fn rows_or_index(key: &[u8]) -> Option<&[u8]> {
    tidb_keys::table_of(key)?;
    match key.get(ROW_PREFIX_BYTES - 2..ROW_PREFIX_BYTES)? {
        b"_r" => key.get(..ROW_PREFIX_BYTES),
        b"_i" => key.get(..INDEX_PREFIX_BYTES),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Equal, OnlyInArchive, OnlyInCluster, OtherValue};
    use super::*;

    /// Returns the number of differences among runs of keys of a table, in its rows or in one index.
    fn differences(has_tidb: bool, part: &[u8], runs: &[(Comparison, u64)]) -> u64 {
        let mut collector = Collector::new(has_tidb);
        let keys = runs
            .iter()
            .flat_map(|(comparison, count)| (0..*count).map(|_| *comparison));
        for (comparison, number) in keys.zip(0_u64..) {
            let key = [&tidb_keys::table(7).0[..], part, &number.to_be_bytes()].concat();
            collector.add(&key, comparison, None);
        }
        // A key of the next table is no evidence for this one.
        collector.add(&[&tidb_keys::table(8).0[..], b"_r1"].concat(), Equal, None);
        collector.finish().count()
    }

    #[test]
    fn only_what_tidb_does_past_every_log_is_ignored() {
        let (rows, index) = (&b"_r"[..], &b"_i\x80\0\0\0\0\0\0\x01"[..]);
        type Case<'a> = (&'a [u8], &'a [(Comparison, u64)], u64, u64);
        let cases: [Case<'_>; 8] = [
            (rows, &[(OnlyInArchive, 5)], 0, 5),
            (index, &[(OnlyInArchive, 5)], 0, 5),
            (rows, &[(Equal, 5), (OnlyInArchive, 2_000)], 0, 2_000),
            (index, &[(OnlyInCluster, 5), (Equal, 1)], 0, 5),
            (rows, &[(OnlyInCluster, 5)], 5, 5),
            (rows, &[(OnlyInArchive, 2), (Equal, 1)], 2, 2),
            (rows, &[(Equal, 1), (OnlyInArchive, 2)], 2, 2),
            (index, &[(OtherValue, 3)], 3, 3),
        ];
        for (part, runs, with_tidb, without) in cases {
            assert_eq!(differences(true, part, runs), with_tidb, "{runs:?}");
            assert_eq!(differences(false, part, runs), without, "{runs:?}");
        }
    }

    #[test]
    fn many_keys_are_joined_within_their_prefixes() {
        let mut collector = Collector::new(false);
        let keys =
            |prefix: &'static str| (100..200).map(move |number| format!("{prefix}/{number}"));
        for key in keys("a").chain(keys("c")) {
            collector.add(key.as_bytes(), OtherValue, None);
        }

        let found = collector.finish();
        let bounds: Vec<_> = found.ranges().iter().map(DifferingRange::bounds).collect();
        let contains = |key: &str| ranges::overlap(&bounds, &ranges::of_key(key.as_bytes()));
        assert_eq!((bounds.len(), found.count()), (MAX_RANGES, 200));
        assert!(keys("a").chain(keys("c")).all(|key| contains(&key)));
        assert!(!contains("b"));
    }
}
