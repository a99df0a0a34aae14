//! The keys by which a JuiceFS volume is recognized.
//!
//! Keys of a volume are the path of its metadata URL, `0xFD`, and a record; without a path `0xFD` is the first byte. The name of the volume
//! is in none of them.

use std::time::Duration;

use bytes::Bytes;
use pitr_format::key::prefix_end;

pub use pitr_format::RawRange;

/// Between the path of a volume and a record of it.
pub const SEPARATOR: u8 = 0xFD;
/// The record that every volume has, as a key of its own.
pub const SETTING: &[u8] = b"setting";
/// The counter of the names in the bucket.
const NEXT_CHUNK: &[u8] = b"CnextChunk";

/// The keys of the volume at this path.
pub fn range_of(volume: &str) -> RawRange {
    with_prefix(&[volume.as_bytes(), &[SEPARATOR]].concat())
}

/// The keys of all files and folders of a volume.
pub fn inode_range(volume: &str) -> RawRange {
    with_prefix(&key_of(volume, b"A"))
}

pub(crate) fn with_prefix(prefix: &[u8]) -> RawRange {
    let end = prefix_end(prefix).unwrap_or_default();
    (Bytes::copy_from_slice(prefix), end.into())
}

/// A key that every volume has, and nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// Its settings.
    Setting,
    /// The counter from which it names its next files in the bucket.
    NextChunk,
}

impl Mark {
    /// The last letters of these keys.
    pub const LAST_LETTERS: [u8; 2] = *b"gk";

    /// This key of the volume at a path.
    pub fn key_of(self, volume: &str) -> Bytes {
        match self {
            Mark::Setting => setting_key(volume),
            Mark::NextChunk => next_chunk_key(volume),
        }
    }
}

/// The path of the volume that has this key, if only volumes have it.
pub fn mark_of(key: &[u8]) -> Option<(&str, Mark)> {
    // A restore asks this for every key.
    if !key.ends_with(SETTING) && !key.ends_with(NEXT_CHUNK) {
        return None;
    }
    let volume = volume_of(key)?;
    match key[volume.len()..].strip_prefix(&[SEPARATOR])? {
        SETTING => Some((volume, Mark::Setting)),
        NEXT_CHUNK => Some((volume, Mark::NextChunk)),
        _ => None,
    }
}

/// The key of the settings of a volume.
pub fn setting_key(volume: &str) -> Bytes {
    key_of(volume, SETTING)
}

/// The key of the counter from which a volume names its next files in the bucket.
pub fn next_chunk_key(volume: &str) -> Bytes {
    key_of(volume, NEXT_CHUNK)
}

/// The keys of the counters of a volume.
pub fn counter_range(volume: &str) -> RawRange {
    with_prefix(&key_of(volume, b"C"))
}

/// The keys of the sessions of a volume: one for each client that has mounted it for writing.
pub fn session_range(volume: &str) -> RawRange {
    with_prefix(&key_of(volume, b"SE"))
}

/// The keys of the slices that compactions have replaced, and that JuiceFS retains for as long as its trash.
pub fn delayed_slice_range(volume: &str) -> RawRange {
    with_prefix(&key_of(volume, b"L"))
}

/// When a session ends unless its client renews it, from its value: the time since 1970.
pub fn session_end(value: &[u8]) -> Option<Duration> {
    let seconds = i64::from_be_bytes(value.try_into().ok()?);
    Some(Duration::from_secs(seconds.try_into().ok()?))
}

pub(crate) fn key_of(volume: &str, record: &[u8]) -> Bytes {
    [volume.as_bytes(), &[SEPARATOR], record].concat().into()
}

/// The path of the volume whose key this probably is.
pub fn volume_of(key: &[u8]) -> Option<&str> {
    if key == SETTING {
        return Some("");
    }
    let at = key.iter().position(|byte| *byte == SEPARATOR)?;
    let path = str::from_utf8(&key[..at]).ok()?;
    (!path.contains(char::is_control)).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_behind_a_printable_path_is_one_of_a_volume() {
        assert_eq!(volume_of(b"jfs-1\xFDA\0\0\0\0\0\0\0\x01I"), Some("jfs-1"));
        assert_eq!(volume_of(b"a/b c\xFDsetting"), Some("a/b c"));
        assert_eq!(volume_of(b"\xC3\xBC\xFDC"), Some("ü"));
        assert_eq!(volume_of(b"\xFDCnextInode"), Some(""));
        assert_eq!(volume_of(b"setting"), Some(""));
        // The first one separates, whatever the record holds.
        assert_eq!(volume_of(b"v\xFDL\xFD\xFD"), Some("v"));
    }

    #[test]
    fn keys_of_other_users_are_not_of_a_volume() {
        let table = b"t\x80\0\0\0\0\0\0\x2D_r\x80\0\0\0\0\0\0\xFD";
        for key in [
            &b""[..],
            b"demo/001",
            b"settings",
            b"my-setting",
            b"a\0\xFD",
            b"a\xFF\xFD",
            table,
        ] {
            assert_eq!(volume_of(key), None, "{key:?}");
        }
    }

    #[test]
    fn a_volume_is_known_by_its_settings_and_its_counter_of_names() {
        for (key, path) in [(&b"a/b c\xFDsetting"[..], "a/b c"), (b"\xFDsetting", "")] {
            assert_eq!(mark_of(key), Some((path, Mark::Setting)));
        }
        assert_eq!(
            mark_of(&next_chunk_key("vol")),
            Some(("vol", Mark::NextChunk))
        );
        for key in [
            &b"v\xFDA1"[..],
            b"v\xFDD\xFDsetting",
            b"vsetting",
            b"setting",
            b"v\xFDmy-setting",
            b"",
        ] {
            assert_eq!(mark_of(key), None, "{key:?}");
        }
    }
}
