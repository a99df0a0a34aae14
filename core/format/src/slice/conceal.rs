//! Removes the keys of records from the metadata of an encrypted slice, which is stored in plaintext.
//!
//! Readers only need bounds that cover the records. BR also needs both bounds to be valid keys of the slice's table.

use bytes::Bytes;
use pitr_proto::backup::DataFileInfo;

use super::TABLE_PREFIX_LEN;
use crate::key::decode_prefix;
use crate::{EncodedKey, Ts};

/// Returns the start of a user key that reveals no data: the table and the kind of a TiDB key, and otherwise the first byte.
pub fn public_prefix(key: &[u8]) -> &[u8] {
    if !is_of_table(key) {
        return &key[..key.len().min(1)];
    }
    match key.get(TABLE_PREFIX_LEN..TABLE_PREFIX_LEN + 2) {
        Some(b"_r" | b"_i") => &key[..TABLE_PREFIX_LEN + 2],
        _ => &key[..TABLE_PREFIX_LEN],
    }
}

/// TiDB's table IDs are positive and small. In any other key that begins with `t`, the next eight bytes are data.
fn is_of_table(key: &[u8]) -> bool {
    key.len() >= TABLE_PREFIX_LEN && key.starts_with(b"t\x80\x00")
}

/// Widens the bounds of a slice to their [`public_prefix`].
///
/// They stay inside the slice's region, whose bounds the metadata has anyway, so that a restore can still skip the slices of other regions.
pub fn conceal_keys(info: &mut DataFileInfo) {
    let (Some(first), Some(last)) = (user_key(&info.start_key), user_key(&info.end_key)) else {
        return;
    };
    if !is_of_table(&first) {
        info.table_id = 0;
    }

    let region_start = user_key(&info.region_start_key).filter(|start| *start <= first);
    let start = region_start
        .unwrap_or_default()
        .max(public_prefix(&first).to_vec());

    let mut end = key_after(public_prefix(&last), &last);
    if let Some(region_end) = user_key(&info.region_end_key).filter(|end| *end > last) {
        end = end.min(key_between(&last, region_end));
    }

    info.start_key = versioned(&start, Ts::MAX);
    info.end_key = versioned(&end, Ts::ZERO);
}

/// Returns `prefix` with just enough `0xFF` bytes to follow `key`.
fn key_after(prefix: &[u8], key: &[u8]) -> Vec<u8> {
    let rest = key.strip_prefix(prefix).unwrap_or_default();
    let count = rest.iter().take_while(|byte| **byte == 0xFF).count();
    [prefix, &vec![0xFF; count + 1]].concat()
}

/// Returns a key in `last..end` that is derived from `end`.
fn key_between(last: &[u8], mut end: Vec<u8>) -> Vec<u8> {
    match end.pop() {
        Some(byte @ 1..) => {
            end.push(byte - 1);
            key_after(&end, last)
        }
        _ => end,
    }
}

fn user_key(encoded: &[u8]) -> Option<Vec<u8>> {
    decode_prefix(encoded).ok().map(|(key, _)| key)
}

fn versioned(key: &[u8], ts: Ts) -> Bytes {
    EncodedKey::encode(key).at(ts).into_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::slice::classify;

    const TABLE: &[u8] = b"t\x80\0\0\0\0\0\0\x64";

    fn slice(first: &[u8], last: &[u8]) -> DataFileInfo {
        DataFileInfo {
            start_key: versioned(first, Ts::new(7)),
            end_key: versioned(last, Ts::new(7)),
            table_id: classify(first).0,
            ..DataFileInfo::default()
        }
    }

    fn concealed(key: &[u8]) -> (Vec<u8>, Vec<u8>, i64) {
        let mut info = slice(key, key);
        conceal_keys(&mut info);
        let [start, end] = [&info.start_key, &info.end_key].map(|key| user_key(key).unwrap());
        (start, end, info.table_id)
    }

    #[test]
    fn an_index_entry_shows_only_its_table() {
        let (start, end, table) = concealed(&[TABLE, b"_i\x80ann@example.com"].concat());
        assert_eq!(start, [TABLE, b"_i"].concat());
        assert_eq!(end, [TABLE, b"_i\xff"].concat());
        assert_eq!(table, 100);
    }

    #[test]
    fn another_key_shows_only_its_first_byte() {
        assert_eq!(
            concealed(b"tom@example.com"),
            (b"t".to_vec(), b"t\xff".to_vec(), 0)
        );
    }

    proptest! {
        #[test]
        fn the_bounds_cover_the_records_and_stay_in_a_region_that_has_them(
            keys in prop::array::uniform4(prop::collection::vec(prop::sample::select(vec![0, 1, 2, 0xFE, 0xFF_u8]), 0..5)),
        ) {
            let [a, b, start, end] = keys;
            let (first, last) = (a.clone().min(b.clone()), a.max(b));
            let exact = DataFileInfo {
                region_start_key: EncodedKey::encode(&start).into_bytes(),
                region_end_key: EncodedKey::encode(&end).into_bytes(),
                ..slice(&first, &last)
            };
            let mut info = exact.clone();
            conceal_keys(&mut info);

            prop_assert!(info.start_key <= exact.start_key && exact.end_key <= info.end_key);
            prop_assert!(start > first || info.start_key >= info.region_start_key);
            prop_assert!(end <= last || info.end_key < info.region_end_key);
        }
    }
}
