//! Shortens the bounds of encrypted snapshot files, because the file list is also stored in plaintext.
//!
//! A new file is bounded by its first and last key. Readers only need bounds that cover its keys and overlap those of no other file.

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_format::slice::public_prefix;
use pitr_proto::backup::File;

/// Widens the bounds of `files` to the shortest ones that keep them apart, without crossing any of `limits`.
pub fn shorten(files: &mut [File], limits: impl IntoIterator<Item = Bytes>) {
    let limits: BTreeSet<Bytes> = limits.into_iter().collect();
    files.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    // The files of both column families have the same bounds.
    let mut groups: Vec<_> = files
        .chunk_by_mut(|a, b| a.start_key == b.start_key)
        .collect();

    let mut previous_end = Bytes::new();
    for group in &mut groups {
        let first = group[0].start_key.clone();
        let limit = limits.range(..=first.clone()).next_back();
        let lowest = limit.map_or(&previous_end, |limit| limit.max(&previous_end));
        let start = short_start(&first, lowest);
        previous_end = group[0].end_key.clone();
        for file in group.iter_mut() {
            file.start_key = start.clone();
        }
    }

    let mut next_start = None;
    for group in groups.iter_mut().rev() {
        let exact = group[0].end_key.clone();
        let limit = limits.range(exact.clone()..).next();
        let end = short_end(&exact, limit.into_iter().chain(&next_start).min());
        next_start = Some(group[0].start_key.clone());
        for file in group.iter_mut() {
            file.end_key = end.clone();
        }
    }
}

/// Returns the shortest prefix of `first` that is not below `lowest`.
fn short_start(first: &Bytes, lowest: &Bytes) -> Bytes {
    (public_prefix(first).len()..first.len())
        .map(|length| first.slice(..length))
        .find(|start| start >= lowest)
        .unwrap_or_else(|| first.clone())
}

/// Returns the shortest key that is above `end` and not above `highest`, or else `end`.
fn short_end(end: &Bytes, highest: Option<&Bytes>) -> Bytes {
    (public_prefix(end).len().saturating_sub(1)..end.len())
        .filter_map(|position| Some([&end[..position], &[end[position].checked_add(1)?]].concat()))
        .map(Bytes::from)
        .find(|short| highest.is_none_or(|highest| short <= highest))
        .unwrap_or_else(|| end.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the new bounds of files with these first and last keys.
    fn shortened(keys: &[[&[u8]; 2]], limits: &[&[u8]]) -> Vec<[Bytes; 2]> {
        let file = |[first, last]: &[&[u8]; 2]| File {
            start_key: Bytes::copy_from_slice(first),
            end_key: [*last, &b"\0"[..]].concat().into(),
            ..File::default()
        };
        let mut files: Vec<_> = keys.iter().map(file).collect();
        shorten(
            &mut files,
            limits.iter().map(|limit| Bytes::copy_from_slice(limit)),
        );
        let bounds = |file: File| [file.start_key, file.end_key];
        files.into_iter().map(bounds).collect()
    }

    #[test]
    fn bounds_show_only_what_distinguishes_two_files() {
        let first: [&[u8]; 2] = [b"user/ann@example.com", b"user/bob@example.com"];
        let second: [&[u8]; 2] = [b"user/tom@example.com", b"user/zoe@example.com"];
        assert_eq!(
            shortened(&[second, first, first], &[]),
            [["u", "user/c"], ["u", "user/c"], ["user/t", "v"]]
        );
        assert_eq!(
            shortened(&[second], &[b"", b"user/", b"user0"]),
            [["user/", "user0"]]
        );
    }

    #[test]
    fn bounds_cover_the_keys_and_cross_no_neighbor() {
        let bytes = [0x00, 0x01, 0xFE, 0xFF];
        let mut keys = BTreeSet::new();
        for first in bytes {
            keys.insert(vec![first]);
            for second in bytes {
                keys.extend([vec![first, second], vec![first, second, second]]);
            }
        }
        let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();

        for (position, low) in keys.iter().copied().enumerate() {
            for high in keys[position + 1..].iter().copied() {
                let both = shortened(&[[low, low], [high, high]], &[]);
                assert!(both[0][0] <= *low && both[0][1] > *low, "{both:?}");
                assert!(both[1][0] <= *high && both[1][1] > *high, "{both:?}");
                assert!(both[0][1] <= both[1][0], "{both:?}");
                assert!(shortened(&[[low, low]], &[high])[0][1] <= *high);
                assert!(shortened(&[[high, high]], &[low])[0][0] >= *low);
            }
        }
    }
}
