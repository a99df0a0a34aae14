//! The files of a snapshot that refers to files of others: a [`SnapshotMeta`] in which the names of those begin with `/`.
//!
//! ```text
//! "tikv-pitr snapshot 1\n"  brpb.BackupMeta  SHA-256 of all before
//! ```
//!
//! BR would look for the files in the wrong place, so the object is none that it reads. `snapshot export` writes a copy for BR.

use bytes::Bytes;

use crate::cipher::DataKey;
use crate::sealed::{self, SealError};
use crate::snapshot_meta::{self, SnapshotMeta, SnapshotMetaError};

const HEAD: &[u8] = b"tikv-pitr snapshot 1\n";

/// The bytes of the object.
pub fn encode(meta: &SnapshotMeta, written_by: &str) -> Bytes {
    sealed::seal(HEAD, &snapshot_meta::encode(meta, written_by))
}

/// The same for a snapshot whose files are encrypted.
pub fn encode_encrypted(meta: &SnapshotMeta, written_by: &str, key: &DataKey) -> Bytes {
    sealed::seal(
        HEAD,
        &snapshot_meta::encode_with_plain_copy(meta, written_by, key),
    )
}

/// See [`snapshot_meta::key_id`].
pub fn key_id(bytes: &[u8]) -> Option<String> {
    snapshot_meta::key_id(sealed::open(HEAD, bytes).ok()?)
}

/// Reads the object.
pub fn decode(bytes: &[u8]) -> Result<SnapshotMeta, SnapshotMetaError> {
    let opened = sealed::open(HEAD, bytes);
    let content =
        opened.map_err(|error: SealError| SnapshotMetaError::Damaged(error.to_string()))?;
    snapshot_meta::decode(content)
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::File;

    use super::*;
    use crate::Ts;

    #[test]
    fn a_list_is_read_back_and_every_changed_byte_is_noticed() {
        let meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.6".to_owned(),
            ts: Ts::new(9),
            files: vec![File {
                name: "/bases/5/1/2_write.sst".to_owned(),
                ..File::default()
            }],
        };
        let bytes = encode(&meta, "x").to_vec();
        assert_eq!(decode(&bytes), Ok(meta));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged).is_err(), "{at}");
            assert!(decode(&bytes[..at]).is_err(), "{at}");
        }
        assert!(snapshot_meta::decode(&bytes).is_err());
    }
}
