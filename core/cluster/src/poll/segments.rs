//! Divides a polled range into segments, so that a change causes a scan of its segment instead of the whole region.
//!
//! The bounds are learned while scanning. They affect only the cost: the segments always cover the range exactly.

use pitr_format::{EncodedKey, EncodedRange};

use super::reader::PAGE_RECORDS;

/// Each segment costs the store an iterator for every poll, and a bound in memory here.
const MAX_SEGMENTS: usize = 128;
/// Longer keys are shortened to this length when they become a bound.
const MAX_BOUND_BYTES: usize = 128;

/// A part of a polled range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub range: EncodedRange,
    /// The approximate number of write records.
    pub records: usize,
}

impl Segment {
    /// Removes and returns the part before a user key, with the records counted so far. `None` if a part would be empty.
    pub fn split_before(&mut self, key: &[u8]) -> Option<Segment> {
        let bound = EncodedKey::encode(&key[..key.len().min(MAX_BOUND_BYTES)]).into_bytes();
        if bound == self.range.start || !self.range.contains(&bound) {
            return None;
        }
        let start = std::mem::replace(&mut self.range.start, bound.clone());
        Some(Segment {
            range: EncodedRange::new(start, bound),
            records: std::mem::take(&mut self.records),
        })
    }
}

/// Merges the smallest neighbors while they fit into one page, or while there are too many segments.
pub(super) fn merge(segments: &mut Vec<Segment>) {
    loop {
        let smallest = segments
            .windows(2)
            .enumerate()
            .filter(|(_, pair)| pair[0].range.end == pair[1].range.start)
            .map(|(index, pair)| (pair[0].records + pair[1].records, index))
            .min();
        match smallest {
            Some((records, index)) if records < PAGE_RECORDS || segments.len() > MAX_SEGMENTS => {
                segments[index].range.end = segments.remove(index + 1).range.end;
                segments[index].records = records;
            }
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::r_keys;

    use super::*;

    fn segment(start: &'static str, end: &'static str, records: usize) -> Segment {
        let range = EncodedRange::of_user_keys(&[(start.into(), end.into())]).remove(0);
        Segment { range, records }
    }

    #[test]
    fn segments_cover_their_range_and_their_number_is_limited() {
        let (mut rest, mut segments) = (segment("r", "s", 0), Vec::new());
        for page in 0..1000 {
            rest.records += PAGE_RECORDS;
            segments.extend(rest.split_before(format!("r{:04}", page / 2).as_bytes()));
        }
        segments.push(rest);
        merge(&mut segments);
        assert_eq!(segments.len(), MAX_SEGMENTS);
        let mut reached = r_keys::range().start;
        for segment in segments {
            assert_eq!(segment.range.start, reached);
            assert!(!segment.range.is_empty() && segment.records <= 20 * PAGE_RECORDS);
            reached = segment.range.end;
        }
        assert_eq!(reached, r_keys::range().end);
    }

    #[test]
    fn an_empty_segment_is_never_created() {
        for key in ["ra", "rb", "rd", "re"] {
            assert_eq!(
                segment("rb", "rd", 0).split_before(key.as_bytes()),
                None,
                "{key}"
            );
        }
    }

    #[test]
    fn only_adjacent_segments_are_merged() {
        let mut segments = vec![
            segment("ra", "rb", 1),
            segment("rb", "rc", 2),
            segment("rd", "re", 0),
        ];
        merge(&mut segments);
        assert_eq!(segments, [segment("ra", "rc", 3), segment("rd", "re", 0)]);
    }
}
