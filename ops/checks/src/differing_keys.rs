//! Collects the keys in which a log differs from its cluster, as a few ranges.

use std::sync::Arc;

use bytes::Bytes;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::TsNumber;
use pitr_notation::ranges::{self, RawRange};
use pitr_queries::key_join::{KeyJoin, KeyPair, Pages};
use pitr_queries::scan::Found;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::tidb_schema::{Owner, Schema};

/// More ranges than this are joined.
const MAX_RANGES: usize = 8;
/// Longer keys are shortened in a recorded range.
const MAX_BOUND_BYTES: usize = 128;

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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferingRange {
    /// The first one.
    #[serde(serialize_with = "write_key", deserialize_with = "read_key")]
    pub first: Bytes,
    /// The last one.
    #[serde(serialize_with = "write_key", deserialize_with = "read_key")]
    pub last: Bytes,
    /// Their number.
    pub keys: u64,
    /// Whether the cluster has none of them, as after a range delete.
    pub is_only_in_archive: bool,
    /// The earliest commit that is known to differ; [`Ts::MAX`] if none is known.
    #[serde(with = "TsNumber")]
    pub first_commit: Ts,
}

/// Writes as much of a key as [`DifferingRange::bounds`] depends on.
fn write_key<S: Serializer>(key: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&hex::encode(&key[..key.len().min(MAX_BOUND_BYTES + 1)]))
}

fn read_key<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    hex::decode(String::deserialize(from)?)
        .map(Bytes::from)
        .map_err(serde::de::Error::custom)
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
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DifferingKeys(Vec<DifferingRange>);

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

/// The schemas of TiDB at both ends of the compared log.
#[derive(Default)]
pub(crate) struct Schemas {
    pub before: Schema,
    pub current: Schema,
}

/// The keys that differ, apart from those of dropped tables and indexes, which TiDB's GC destroys.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Differences {
    /// The cluster has these keys, and nothing in the schema accounts for them.
    pub changed: DifferingKeys,
    /// The same for keys that only the archive has. They are kept apart, because a range delete explains no other key.
    pub deleted: DifferingKeys,
    /// How the deleted keys lie between those that a range delete would have removed too.
    pub runs: Runs,
    /// Only the cluster has these entries, of indexes that were not yet built where the log begins.
    pub new_index_entries: DifferingKeys,
    /// These cannot be judged without the schema.
    pub undecided: DifferingKeys,
}

impl Differences {
    fn add_deleted(&mut self, range: DifferingRange) {
        self.deleted.add(range);
        self.runs.extend(Runs::of_key(true));
    }

    /// Adds those of the keys that follow.
    pub fn extend(&mut self, later: Differences) {
        self.changed.extend(later.changed);
        self.deleted.extend(later.deleted);
        self.runs.extend(later.runs);
        self.new_index_entries.extend(later.new_index_entries);
        self.undecided.extend(later.undecided);
    }
}

/// Counts the runs of consecutive deleted keys. One range delete leaves at most one.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Runs {
    pub count: u64,
    /// Whether the first key and the last key are deleted; `None` without a key.
    ends: Option<(bool, bool)>,
}

impl Runs {
    pub fn of_key(is_deleted: bool) -> Self {
        Runs {
            count: u64::from(is_deleted),
            ends: Some((is_deleted, is_deleted)),
        }
    }

    pub fn extend(&mut self, later: Runs) {
        self.count += later.count;
        self.ends = match (self.ends, later.ends) {
            (Some((first, last)), Some((next, end))) => {
                self.count -= u64::from(last && next);
                Some((first, end))
            }
            (earlier, later) => earlier.or(later),
        };
    }
}

/// Takes the comparisons of all keys in ascending order.
pub(crate) struct Collector {
    schemas: Arc<Schemas>,
    /// A key that was committed later may lie in a deleted range.
    pub range_deletes_after: Ts,
    found: Differences,
}

impl Collector {
    /// Compares the keys of the archive with those of the cluster. A commit time of zero in the cluster means that it is unknown.
    pub async fn compare(
        mut self,
        archive: Pages<'_, Found>,
        cluster: Pages<'_, Found>,
    ) -> Result<Differences, Failure> {
        let mut join = KeyJoin::new(archive, cluster);
        while let Some(KeyPair { key, left, right }) = join.next().await? {
            let Some(real) = right else {
                self.add(&key, Comparison::OnlyInArchive, None);
                continue;
            };
            let committed = (!real.committed.is_zero()).then_some(real.committed);
            if real.committed <= self.range_deletes_after {
                self.found.runs.extend(Runs::of_key(false));
            }
            match left {
                None => self.add(&key, Comparison::OnlyInCluster, committed),
                Some(logged) if logged.value == real.value => {
                    self.add(&key, Comparison::Equal, None)
                }
                Some(logged) => {
                    let newest = committed.map(|time| time.max(logged.committed));
                    self.add(&key, Comparison::OtherValue, newest);
                }
            }
        }
        Ok(self.finish())
    }

    pub fn new(schemas: Arc<Schemas>) -> Self {
        Collector {
            schemas,
            range_deletes_after: Ts::MAX,
            found: Differences::default(),
        }
    }

    pub fn add(&mut self, key: &[u8], comparison: Comparison, committed: Option<Ts>) {
        if comparison == Comparison::Equal {
            return;
        }

        let Schemas { before, current } = &*self.schemas;
        let owner = Owner::of(key).filter(|_| !matches!(current, Schema::Absent));
        let range = DifferingRange::of_key(key, comparison, committed);
        let found = &mut self.found;
        match (owner, comparison) {
            (Some(owner), Comparison::OnlyInArchive) => match current.is_dropped(owner) {
                Some(true) => {}
                Some(false) => found.add_deleted(range),
                None => found.undecided.add(range),
            },
            (Some(owner), Comparison::OnlyInCluster) if owner.is_index() => {
                match before.is_built(owner) {
                    Some(true) => found.changed.add(range),
                    Some(false) => found.new_index_entries.add(range),
                    None => found.undecided.add(range),
                }
            }
            (_, Comparison::OnlyInArchive) => found.add_deleted(range),
            _ => found.changed.add(range),
        }
    }

    pub fn finish(self) -> Differences {
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::Comparison::OtherValue;
    use super::*;

    #[test]
    fn many_keys_are_joined_within_their_prefixes() {
        let mut collector = Collector::new(Arc::default());
        let keys =
            |prefix: &'static str| (100..200).map(move |number| format!("{prefix}/{number}"));
        for key in keys("a").chain(keys("c")) {
            collector.add(key.as_bytes(), OtherValue, None);
        }

        let found = collector.finish().changed;
        let bounds: Vec<_> = found.ranges().iter().map(DifferingRange::bounds).collect();
        let contains = |key: &str| ranges::overlap(&bounds, &ranges::of_key(key.as_bytes()));
        assert_eq!((bounds.len(), found.count()), (MAX_RANGES, 200));
        assert!(keys("a").chain(keys("c")).all(|key| contains(&key)));
        assert!(!contains("b"));
    }
}
