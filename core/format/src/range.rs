//! A half-open range of encoded keys, as regions and tasks have it.

use std::fmt;

use bytes::Bytes;

use crate::EncodedKey;
use crate::key::first_user_key;

/// User keys from the first, inclusive, to the second, exclusive. An empty end is unbounded.
pub type RawRange = (Bytes, Bytes);

/// The end of "everything": above every key that a client may reasonably write.
pub const EVERYTHING_END: [u8; 32] = [0xFF; 32];

/// Whether all keys lie in the range.
pub fn is_everything((start, end): &RawRange) -> bool {
    start.is_empty() && (end.is_empty() || end[..] == EVERYTHING_END)
}

/// Whether a key lies in one of `ranges` and in `range`. Here an empty end is no bound.
pub fn overlap(ranges: &[RawRange], range: &RawRange) -> bool {
    let ends_before = |end: &Bytes, start: &Bytes| !end.is_empty() && end <= start;
    ranges
        .iter()
        .any(|(start, end)| !ends_before(end, &range.0) && !ends_before(&range.1, start))
}

/// `[start, end)` over encoded keys without ts; an empty start is the smallest key, an empty end
/// is unbounded.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct EncodedRange {
    /// First key inside.
    pub start: Bytes,
    /// First key behind; empty = no bound.
    pub end: Bytes,
}

impl EncodedRange {
    /// The whole key space.
    pub const ALL: EncodedRange = EncodedRange {
        start: Bytes::new(),
        end: Bytes::new(),
    };

    /// A range from its bounds.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        EncodedRange {
            start: start.into(),
            end: end.into(),
        }
    }

    /// Ranges of user keys as regions have them, ascending; those that hold no key are left out.
    pub fn of_user_keys(ranges: &[(Bytes, Bytes)]) -> Vec<EncodedRange> {
        let encode = |raw: &Bytes| match raw.is_empty() {
            true => Bytes::new(),
            false => EncodedKey::encode(raw).into_bytes(),
        };
        let ranges = ranges.iter();
        let encoded = ranges.map(|(start, end)| EncodedRange::new(encode(start), encode(end)));
        let mut encoded: Vec<_> = encoded.filter(|range| !range.is_empty()).collect();
        encoded.sort_by(|a, b| a.start.cmp(&b.start));
        encoded
    }

    /// Whether `key` (encoded, with or without ts) lies inside.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.begins_by(key) && (self.end.is_empty() || key < &self.end[..])
    }

    /// Whether the range begins at `key` or before it.
    #[inline]
    pub fn begins_by(&self, key: &[u8]) -> bool {
        // The first test is no shortcut: where `memcmp` loads with AVX-512 masks, comparing with
        // an empty buffer's dangling pointer costs hundreds of cycles, and this is done per record.
        self.start.is_empty() || &self.start[..] <= key
    }

    /// Whether no key can lie inside.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// The user keys whose encodings lie inside, `[start, end)` with an empty end for no bound; `None`
    /// if there can be none. Bounds may be any bytes, see [`first_user_key`].
    pub fn user_keys(&self) -> Option<(Bytes, Bytes)> {
        let start = first_user_key(&self.start);
        let end = first_user_key(&self.end);
        let holds = self.end.is_empty() || start < end;
        holds.then(|| (start.into(), end.into()))
    }

    /// The part both ranges share, if any.
    pub fn intersect(&self, other: &EncodedRange) -> Option<EncodedRange> {
        let start = self.start.clone().max(other.start.clone());
        let end = match (self.end.is_empty(), other.end.is_empty()) {
            (true, _) => other.end.clone(),
            (_, true) => self.end.clone(),
            _ => self.end.clone().min(other.end.clone()),
        };
        let out = EncodedRange { start, end };
        (!out.is_empty()).then_some(out)
    }
}

impl fmt::Debug for EncodedRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, ", hex::encode_upper(&self.start))?;
        if self.end.is_empty() {
            f.write_str("+inf)")
        } else {
            write!(f, "{})", hex::encode_upper(&self.end))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(start: &'static str, end: &'static str) -> EncodedRange {
        EncodedRange::new(start, end)
    }

    #[test]
    fn the_start_is_inside_the_end_is_not_and_an_empty_end_is_no_bound() {
        let r = range("b", "d");
        let inside = |key: &str| r.contains(key.as_bytes());
        assert!(inside("b") && inside("c") && inside("czzz"));
        assert!(!inside("a") && !inside("d"));
        assert!(range("b", "").contains(b"zzz") && EncodedRange::ALL.contains(b""));
        assert!(range("b", "b").is_empty() && range("c", "b").is_empty());
        assert!(!range("b", "").is_empty() && !EncodedRange::ALL.is_empty());
    }

    #[test]
    fn touching_ranges_share_nothing() {
        assert_eq!(range("a", "b").intersect(&range("b", "c")), None);
        assert_eq!(
            range("a", "c").intersect(&range("b", "")),
            Some(range("b", "c"))
        );
        assert_eq!(
            EncodedRange::ALL.intersect(&range("a", "b")),
            Some(range("a", "b"))
        );
    }

    #[test]
    fn ranges_between_raw_keys_have_the_user_keys_whose_encodings_lie_there() {
        let keys = |start, end| range(start, end).user_keys();
        let pair = |start: &'static str, end: &'static str| Some((start.into(), end.into()));
        assert_eq!(keys("", ""), pair("", ""));
        assert_eq!(keys("k1", "k2"), pair("k1", "k2"));
        assert_eq!(keys("k1", ""), pair("k1", ""));
        // No encoding is that short.
        assert_eq!(keys("k1", "k1\0"), None);
        assert_eq!(keys("", "\0"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn a_key_is_in_the_intersection_exactly_if_it_is_in_both(
            bounds in proptest::array::uniform4(proptest::collection::vec(0..4u8, 0..3)),
            key in proptest::collection::vec(0..4u8, 0..4),
        ) {
            let [a, b, c, d] = bounds;
            let (left, right) = (EncodedRange::new(a, b), EncodedRange::new(c, d));
            let both = left.contains(&key) && right.contains(&key);
            let shared = left.intersect(&right);
            prop_assert_eq!(shared.clone().is_some_and(|r| r.contains(&key)), both);
            prop_assert_eq!(shared, right.intersect(&left));
        }
    }
}
