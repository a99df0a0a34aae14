//! How the bytes of a restore are spread over its keys, in little memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use pitr_format::EncodedRange;

/// About how many keys stay when neighbors are joined.
const KEPT_KEYS: usize = 1 << 15;
/// Neighbors are joined when there are more keys.
const MAX_KEYS: usize = 4 * KEPT_KEYS;
/// What reaches over the end of a piece is read for the next one too. It must be less than a quarter of the piece.
const CROSSINGS_PER_PIECE: i128 = 4;

/// Ranges of keys and their bytes.
#[derive(Default)]
pub(super) struct KeyHistogram {
    weights: BTreeMap<Bytes, Weight>,
}

/// What begins and ends at a key.
#[derive(Clone, Copy, Debug, Default)]
struct Weight {
    begins: u64,
    ends: u64,
}

/// Neighboring keys that are restored together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The first encoded key, in the archive; empty = the smallest. The keys of the next partition begin where these end.
    pub start: Bytes,
    /// About how many bytes of records there are.
    pub bytes: u64,
}

impl Partition {
    /// The encoded keys of one of all partitions: from its start to that of the next one.
    pub fn keys(all: &[Partition], number: usize) -> EncodedRange {
        let start = |number: usize| {
            all.get(number)
                .map_or_else(Bytes::new, |it| it.start.clone())
        };
        EncodedRange::new(start(number), start(number + 1))
    }
}

impl KeyHistogram {
    /// Adds `bytes` bytes between two encoded keys; an empty `end` is no bound.
    pub fn add(&mut self, start: Bytes, end: Bytes, bytes: u64) {
        let begins = &mut self.weights.entry(start).or_default().begins;
        *begins = begins.saturating_add(bytes);
        if !end.is_empty() {
            let ends = &mut self.weights.entry(end).or_default().ends;
            *ends = ends.saturating_add(bytes);
        }
        if self.weights.len() > MAX_KEYS {
            self.join_neighbors();
        }
    }

    /// Bytes of all ranges.
    pub fn total(&self) -> u64 {
        let begins = self.weights.values().map(|weight| weight.begins);
        begins.fold(0, u64::saturating_add)
    }

    /// Leaves at most half of [`MAX_KEYS`], because two neighbors that stay have more than an even share together.
    fn join_neighbors(&mut self) {
        let share = 2 * (self.total() / KEPT_KEYS as u64);
        let mut joined: Vec<(Bytes, Weight)> = Vec::new();
        for (key, weight) in std::mem::take(&mut self.weights) {
            match joined.last_mut() {
                Some((_, last)) if last.sum() + weight.sum() <= u128::from(share) => {
                    last.begins += weight.begins;
                    last.ends += weight.ends;
                }
                _ => joined.push((key, weight)),
            }
        }
        self.weights = joined.into_iter().collect();
    }

    /// Cuts all keys into partitions of at most `most` bytes. They are larger where that would divide many ranges.
    pub fn cut(&self, most: u64) -> Vec<Partition> {
        let mut pieces = vec![Partition {
            start: Bytes::new(),
            bytes: 0,
        }];
        // Bytes of the ranges that begin before the key and end behind it. Where neighbors were joined it is not exact.
        let mut crossing: i128 = 0;
        for (key, weight) in &self.weights {
            crossing -= i128::from(weight.ends);
            match pieces.last_mut() {
                Some(last)
                    if last.has_room(weight.begins, most)
                        || CROSSINGS_PER_PIECE * crossing > i128::from(last.bytes) =>
                {
                    last.bytes = last.bytes.saturating_add(weight.begins);
                }
                _ => pieces.push(Partition {
                    start: key.clone(),
                    bytes: weight.begins,
                }),
            }
            crossing += i128::from(weight.begins);
        }
        pieces
    }
}

impl Weight {
    fn sum(self) -> u128 {
        u128::from(self.begins) + u128::from(self.ends)
    }
}

impl Partition {
    fn has_room(&self, bytes: u64, most: u64) -> bool {
        bytes == 0 || self.bytes == 0 || self.bytes.saturating_add(bytes) <= most
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Bytes {
        format!("{number:08}").into()
    }

    fn add(histogram: &mut KeyHistogram, start: usize, end: usize, bytes: u64) {
        histogram.add(key(start), key(end), bytes);
    }

    fn sizes(pieces: &[Partition]) -> Vec<u64> {
        pieces.iter().map(|piece| piece.bytes).collect()
    }

    #[test]
    fn pieces_cover_all_keys_and_hold_as_much_as_asked_for() {
        let mut histogram = KeyHistogram::default();
        for number in (0..100).map(|number| number * 7919 % 100) {
            add(&mut histogram, number, number + 1, 10);
        }
        let pieces = histogram.cut(100);
        assert_eq!(sizes(&pieces), [100; 10]);
        assert!(pieces[0].start.is_empty());
        assert_eq!(pieces[1].start, key(10));
        assert_eq!(KeyHistogram::default().cut(100).len(), 1);
    }

    #[test]
    fn ranges_that_overlap_stay_together_so_that_they_are_read_once() {
        let mut histogram = KeyHistogram::default();
        // Two regions, each with changes all over it in every flush.
        for flush in 0..100 {
            add(&mut histogram, flush, 1_000 - flush, 10);
            add(&mut histogram, 2_000 + flush, 3_000 - flush, 10);
        }
        let pieces = histogram.cut(100);
        assert_eq!(sizes(&pieces), [1_000, 1_000]);
        assert_eq!(pieces[1].start, key(2_000));
    }

    #[test]
    fn a_cluster_that_grew_out_of_one_region_is_cut_into_larger_pieces() {
        let mut histogram = KeyHistogram::default();
        // Each region is written to until it has 10 bytes more, and divided then.
        for level in 0..10 {
            let width = 1024 >> level;
            for region in 0..1 << level {
                add(&mut histogram, region * width, (region + 1) * width, 10);
            }
        }
        let pieces = histogram.cut(20);
        assert!((20..=100).contains(&pieces.len()), "{}", pieces.len());
        let largest = pieces.iter().map(|piece| piece.bytes).max();
        assert!(largest < Some(1_000), "{largest:?}");
    }

    #[test]
    fn many_keys_take_little_memory_and_no_byte_is_forgotten() {
        let mut histogram = KeyHistogram::default();
        let ranges = 3 * MAX_KEYS;
        for number in 0..ranges {
            add(&mut histogram, number, number + 1, 5);
            assert!(histogram.weights.len() <= MAX_KEYS);
        }
        let total = 5 * ranges as u64;
        let pieces = histogram.cut(total / 10);
        assert!((10..=11).contains(&pieces.len()), "{}", pieces.len());
        assert_eq!(sizes(&pieces).iter().sum::<u64>(), total);
    }
}
