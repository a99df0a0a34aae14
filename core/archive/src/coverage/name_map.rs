//! Collections with one entry per object of an archive, by the hash of its name. A `HashMap` takes up to three times the size of its
//! entries while it grows, and one `Vec` twice.

const BUCKETS: usize = 1024;

/// Without padding, an entry with a `u32` takes 12 bytes.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed(4))]
struct Entry<V: Copy> {
    name: u64,
    value: V,
}

/// Entries in no particular order. A name may occur more than once.
#[derive(Clone, Debug, Default)]
pub(super) struct NameList<V: Copy>(Vec<Vec<Entry<V>>>);

/// The last value that a [`NameList`] got for each name.
#[derive(Clone, Debug)]
pub(super) struct NameMap<V: Copy>(NameList<V>);

fn bucket_of(name: u64) -> usize {
    name as usize % BUCKETS
}

impl<V: Copy> NameList<V> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn push(&mut self, name: u64, value: V) {
        self.0.resize_with(BUCKETS, Vec::new);
        let bucket = &mut self.0[bucket_of(name)];
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(bucket.len() / 16 + 1);
        }
        bucket.push(Entry { name, value });
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, V)> {
        self.0
            .iter()
            .flatten()
            .map(|entry| (entry.name, entry.value))
    }

    pub fn into_map(mut self) -> NameMap<V> {
        for bucket in &mut self.0 {
            bucket.sort_by_key(|entry| entry.name);
        }
        NameMap(self)
    }
}

impl<V: Copy> NameMap<V> {
    pub fn get(&self, name: u64) -> Option<V> {
        let bucket = self.0.0.get(bucket_of(name))?;
        let end = bucket.partition_point(|entry| { entry.name } <= name);
        let entry = bucket[..end].last()?;
        ({ entry.name } == name).then_some(entry.value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn names_in_one_bucket_keep_their_last_values() {
        let (mut list, mut expected) = (NameList::default(), BTreeMap::new());
        assert_eq!(list.clone().into_map().get(0), None);
        for value in 0..300_u32 {
            let name = u64::from(value * 37 % 101 * BUCKETS as u32 + value % 2);
            expected.insert(name, value);
            list.push(name, value);
        }
        assert_eq!(list.iter().count(), 300);

        let map = list.into_map();
        for name in 0..102 * BUCKETS as u64 {
            assert_eq!(map.get(name), expected.get(&name).copied());
        }
    }
}
