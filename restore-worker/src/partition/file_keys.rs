//! The key range and the size of a file of a snapshot.

use bytes::Bytes;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::backup::File;

/// The keys that a file of a snapshot says it has.
pub(crate) fn keys_of(file: &File) -> EncodedRange {
    let encode = |key: &Bytes| {
        if key.is_empty() {
            Bytes::new()
        } else {
            EncodedKey::encode(key).into_bytes()
        }
    };
    EncodedRange::new(encode(&file.start_key), encode(&file.end_key))
}

/// Bytes of keys and values in a file, as far as its metadata says.
pub(crate) fn file_bytes(file: &File) -> u64 {
    file.size.max(file.total_bytes)
}
