//! A map for one entry per object of an archive. A `HashMap` takes up to three times the size of its entries while it grows.

use std::collections::BTreeMap;

/// With millions of entries, an insertion still moves only a few kilobytes.
const BUCKETS: u64 = 4096;

/// Values by the hash of a name, in sorted buckets.
#[derive(Clone, Debug, Default)]
pub(super) struct NameMap<V>(BTreeMap<u64, Vec<(u64, V)>>);

impl<V: Copy> NameMap<V> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, name: u64) -> Option<V> {
        let bucket = self.0.get(&(name % BUCKETS))?;
        let at = bucket.binary_search_by_key(&name, |entry| entry.0).ok()?;
        Some(bucket[at].1)
    }

    pub fn insert(&mut self, name: u64, value: V) {
        let bucket = self.0.entry(name % BUCKETS).or_default();
        match bucket.binary_search_by_key(&name, |entry| entry.0) {
            Ok(at) => bucket[at].1 = value,
            Err(at) => {
                if bucket.len() == bucket.capacity() {
                    bucket.reserve_exact(bucket.len() / 16 + 1);
                }
                bucket.insert(at, (name, value));
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, V)> {
        self.0.values().flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_one_bucket_keep_their_last_values() {
        let (mut map, mut expected) = (NameMap::default(), BTreeMap::new());
        for value in 0..300 {
            let name = value * 37 % 101 * BUCKETS + value % 2;
            assert_eq!(map.get(name), expected.insert(name, value));
            map.insert(name, value);
        }
        assert_eq!(map.iter().count(), expected.len());
        assert_eq!(map.iter().collect::<BTreeMap<_, _>>(), expected);
    }
}
