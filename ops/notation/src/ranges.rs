//! Key ranges of a task: as flags give them, as PD stores them (raw keys), as the observer wants
//! them (encoded keys). Pure; used by `log start` and `serve`.

use bytes::Bytes;
use pitr_format::key::prefix_end;
use pitr_format::{EncodedKey, EncodedRange, VersionedKey};

use crate::plural::counted;

pub use pitr_format::RawRange;

pub use pitr_format::range::{EVERYTHING_END, is_everything, overlap};

/// Why ranges were refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// `--range` without a colon, or with something that is not hex.
    #[error("`{0}` is not a range: use START_HEX:END_HEX, where either side may be empty")]
    NotARange(String),
    /// Nothing lies inside.
    #[error("the range {0} is empty: its start is not below its end")]
    Empty(String),
    /// A key would be in two ranges.
    #[error("the ranges {0} and {1} overlap")]
    Overlap(String, String),
}

/// Reads `START_HEX:END_HEX`; an empty start is the smallest key, an empty end is
/// [`EVERYTHING_END`].
pub fn parse_range(text: &str) -> Result<RawRange, RangeError> {
    let not_a_range = || RangeError::NotARange(text.to_owned());
    let (start, end) = text.split_once(':').ok_or_else(not_a_range)?;
    let start = hex::decode(start).map_err(|_| not_a_range())?;
    let mut end = hex::decode(end).map_err(|_| not_a_range())?;
    if end.is_empty() {
        end = EVERYTHING_END.to_vec();
    }
    Ok((start.into(), end.into()))
}

/// All keys that begin with `prefix`.
pub fn prefix_range(prefix: &[u8]) -> RawRange {
    let end = prefix_end(prefix).unwrap_or_else(|| EVERYTHING_END.to_vec());
    (Bytes::copy_from_slice(prefix), end.into())
}

/// One key.
pub fn of_key(key: &[u8]) -> RawRange {
    (Bytes::copy_from_slice(key), [key, &[0]].concat().into())
}

/// The user key in a versioned one; `None` if that is malformed.
pub fn user_key(versioned: &[u8]) -> Option<Vec<u8>> {
    let key = VersionedKey::from_bytes(versioned.to_vec()).ok()?;
    Some(key.decode().ok()?.0)
}

/// The parts of ranges that older sidecars did not capture ([`pitr_format::r_keys`]).
pub fn unproven(ranges: &[RawRange]) -> Vec<RawRange> {
    within(
        ranges,
        &(pitr_format::r_keys::START, pitr_format::r_keys::END),
    )
}

/// The parts of `ranges` that lie in another range. Here an empty end is no bound.
pub fn within(ranges: &[RawRange], (start, end): &RawRange) -> Vec<RawRange> {
    // Raw keys have the same order as encoded ones.
    let bounds = EncodedRange::new(start.clone(), end.clone());
    let part =
        |(from, to): &RawRange| bounds.intersect(&EncodedRange::new(from.clone(), to.clone()));
    ranges
        .iter()
        .filter_map(part)
        .map(|part| (part.start, part.end))
        .collect()
}

/// Sorts the ranges of a task and checks that each holds something and that none overlap. No
/// range at all means everything.
pub fn task_ranges(mut ranges: Vec<RawRange>) -> Result<Vec<RawRange>, RangeError> {
    if ranges.is_empty() {
        return Ok(vec![everything()]);
    }
    ranges.sort();
    for range in &ranges {
        if range.0 >= range.1 {
            return Err(RangeError::Empty(show(range)));
        }
    }
    for pair in ranges.windows(2) {
        if let [left, right] = pair
            && right.0 < left.1
        {
            return Err(RangeError::Overlap(show(left), show(right)));
        }
    }
    Ok(ranges)
}

/// `[START_HEX, END_HEX)`; the words "first key" and "last key" where there is no bound.
pub fn show(range: &RawRange) -> String {
    let bound = |key: &Bytes, none: &str| match key.is_empty() {
        true => none.to_owned(),
        false => hex::encode_upper(key),
    };
    format!(
        "[{}, {})",
        bound(&range.0, "first key"),
        bound(&range.1, "last key")
    )
}

/// Ranges for people: a prefix as it was typed, other bounds as text where they can be printed, else hex.
pub fn show_all_as_text(ranges: &[RawRange]) -> String {
    // The gap of one store has a range for each of its regions.
    const MAX_SHOWN: usize = 50;

    let mut shown: Vec<_> = ranges.iter().take(MAX_SHOWN).map(show_as_text).collect();
    if ranges.len() > MAX_SHOWN {
        let more = counted(ranges.len() - MAX_SHOWN, "more range");
        shown.push(format!("and {more}"));
    }
    shown.join(" ")
}

/// All keys.
pub fn everything() -> RawRange {
    (Bytes::new(), Bytes::copy_from_slice(&EVERYTHING_END))
}

fn show_as_text(range: &RawRange) -> String {
    let (start, end) = range;
    let text = |key: &Bytes| {
        let text = str::from_utf8(key).ok()?;
        let printable = !text.is_empty() && !text.contains(char::is_control);
        printable.then(|| format!("{text:?}"))
    };
    if is_everything(range) {
        return "all keys".to_owned();
    }
    // Keys of a JuiceFS volume begin with its path and this byte.
    if let Some(path) = start.strip_suffix(&[0xFD])
        && prefix_range(start) == *range
        && let Ok(path) = str::from_utf8(path)
    {
        return format!("the JuiceFS volume {path:?}");
    }
    if let Some(last) = end.strip_suffix(&[0])
        && let (Some(first), Some(last)) = (text(start), text(&end.slice_ref(last)))
    {
        return if first == last {
            format!("the key {first}")
        } else {
            format!("[{first}, {last}]")
        };
    }
    match (text(start), text(end)) {
        (Some(prefix), _) if prefix_range(start) == *range => format!("prefix {prefix}"),
        (Some(start), Some(end)) => format!("[{start}, {end})"),
        _ => show(range),
    }
}

/// [`show`] of a range of encoded keys; bounds that are no encoded key are shown as they are.
pub fn show_encoded(range: &EncodedRange) -> String {
    let decode = |key: &Bytes| {
        let decoded = EncodedKey::from_encoded(key.clone()).decode();
        decoded.map_or_else(|_| key.clone(), Bytes::from)
    };
    show(&(decode(&range.start), decode(&range.end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raw(start: &[u8], end: &[u8]) -> RawRange {
        (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))
    }

    #[test]
    fn what_is_not_proven_is_what_begins_with_r() {
        let everything = task_ranges(Vec::new()).unwrap();
        assert_eq!(unproven(&everything), [raw(b"r", b"s")]);
        assert_eq!(unproven(&[raw(b"", b"")]), [raw(b"r", b"s")]);
        assert_eq!(
            unproven(&[raw(b"ra", b"rb"), raw(b"rz", b"t")]),
            [raw(b"ra", b"rb"), raw(b"rz", b"s")]
        );
        assert!(
            unproven(&[
                raw(b"m", b"n"),
                raw(b"t", b"u"),
                raw(b"", b"r"),
                raw(b"s", b"")
            ])
            .is_empty()
        );
    }

    #[test]
    fn a_range_is_two_hex_keys_with_a_colon() {
        assert_eq!(parse_range("6d:6e"), Ok(raw(b"m", b"n")));
        assert_eq!(parse_range(":"), Ok(raw(b"", &EVERYTHING_END)));
        for text in ["6d", "6:7", "zz:6e", "6d:6e:6f"] {
            assert_eq!(
                parse_range(text),
                Err(RangeError::NotARange(text.to_owned()))
            );
        }
    }

    #[test]
    fn a_prefix_ends_before_the_next_key_that_does_not_have_it() {
        assert_eq!(prefix_range(b"demo"), raw(b"demo", b"demp"));
        assert_eq!(prefix_range(b"a\xFF\xFF"), raw(b"a\xFF\xFF", b"b"));
        assert_eq!(prefix_range(b"\xFF"), raw(b"\xFF", &EVERYTHING_END));
        assert_eq!(prefix_range(b""), raw(b"", &EVERYTHING_END));
    }

    #[test]
    fn people_see_the_prefix_that_they_typed() {
        for (range, shown) in [
            (prefix_range(b"vol"), "prefix \"vol\""),
            (prefix_range("ä/b c".as_bytes()), "prefix \"ä/b c\""),
            (raw(b"a", b"c"), "[\"a\", \"c\")"),
            (prefix_range(b"vol\xFD"), "the JuiceFS volume \"vol\""),
            (raw(b"a", b""), "[61, last key)"),
            (raw(b"", &EVERYTHING_END), "all keys"),
            (raw(b"", b""), "all keys"),
        ] {
            assert_eq!(show_as_text(&range), shown);
        }
        let tables = [prefix_range(b"m"), prefix_range(b"t")];
        assert_eq!(show_all_as_text(&tables), "prefix \"m\" prefix \"t\"");
    }

    #[test]
    fn the_text_of_many_ranges_is_short() {
        let ranges = vec![prefix_range(b"m"); 10_000];

        let text = show_all_as_text(&ranges);
        assert_eq!(text.matches("prefix").count(), 50);
        assert!(text.ends_with(" and 9950 more ranges"), "{text}");
    }

    #[test]
    fn no_range_means_everything() {
        assert_eq!(task_ranges(Vec::new()), Ok(vec![raw(b"", &[0xFF; 32])]));
    }

    #[test]
    fn ranges_are_sorted_and_may_touch_but_not_overlap() {
        let ranges = vec![raw(b"t", b"u"), raw(b"m", b"n"), raw(b"n", b"o")];
        assert_eq!(
            task_ranges(ranges),
            Ok(vec![raw(b"m", b"n"), raw(b"n", b"o"), raw(b"t", b"u")])
        );
        assert!(matches!(
            task_ranges(vec![raw(b"a", b"c"), raw(b"b", b"d")]),
            Err(RangeError::Overlap(..))
        ));
        assert!(matches!(
            task_ranges(vec![raw(b"b", b"b")]),
            Err(RangeError::Empty(_))
        ));
    }

    #[test]
    fn encoding_keeps_what_lies_inside() {
        let encode = |range: RawRange| EncodedRange::of_user_keys(&[range]).remove(0);
        let range = encode(prefix_range(b"demo"));
        assert!(range.contains(EncodedKey::encode(b"demo").as_bytes()));
        assert!(range.contains(EncodedKey::encode(b"demo/long/key").as_bytes()));
        assert!(!range.contains(EncodedKey::encode(b"demp").as_bytes()));
        let all = encode(raw(b"", &EVERYTHING_END));
        assert!(all.start.is_empty());
        assert!(all.contains(EncodedKey::encode(b"\xFF\xFE").as_bytes()));
    }
}
