//! `backupmeta` of a snapshot of transactional data: which SST files hold the newest version of every key at one
//! moment. A `brpb.BackupMeta` as `br backup txn` writes it (pingcap/tidb `br/pkg/task/backup_txn.go`), and as
//! `br restore txn` reads it, which refuses fields that it does not know.
//!
//! Written by `backup txn`, read by every restore that begins with a snapshot.
//!
//! BR encrypts the whole object. In an archive, copies and retention have to read it without the key, so a plaintext copy follows. BR
//! decrypts that to noise, which ends up in a field that it does not use:
//!
//! ```text
//! IV │ AES-CTR(message, header of the field `backup_result`) │ "tikv-pitr file list 1\n"  key ID  message  SHA-256 │ length: u64 │ "PITRENC1"
//! ```

use bytes::Bytes;
use pitr_proto::backup::{BackupMeta, File};
use prost::Message;

use crate::cipher::{DataKey, IV_LEN, derive_iv};
use crate::{Class, Ts, sealed};

/// BR of 8.5 needs it to parse the message as JSON.
const NO_DDLS: &[u8] = b"[]";
const PLAIN_COPY_HEADER: &[u8] = b"tikv-pitr file list 1\n";
const PLAIN_COPY_MAGIC: &[u8; 8] = b"PITRENC1";
const KEY_ID_LEN: usize = 16;
const FIELD_BACKUP_RESULT: u32 = 17;

/// Why an object is not the `backupmeta` of such a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotMetaError {
    /// The message says that something else lies here.
    #[error("the storage holds {0}, not a snapshot of transactional data (`backup txn`)")]
    Other(&'static str),
    /// Not the protobuf message; or it is encrypted.
    #[error("backupmeta cannot be read, it is damaged or encrypted: {0}")]
    Damaged(String),
}

impl SnapshotMetaError {
    /// The storage has to be another one.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// A snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotMeta {
    /// The cluster.
    pub cluster_id: u64,
    /// Version text of the cluster as PD gives it.
    pub cluster_version: String,
    /// Everything that was committed up to here is in the files.
    pub ts: Ts,
    /// The files.
    pub files: Vec<File>,
}

/// The bytes of the object.
pub fn encode(meta: &SnapshotMeta, written_by: &str) -> Bytes {
    let message = BackupMeta {
        cluster_id: meta.cluster_id,
        cluster_version: meta.cluster_version.clone(),
        end_version: meta.ts.get(),
        backup_size: meta.files.iter().map(|file| file.size).sum(),
        files: meta.files.clone(),
        ddls: Bytes::from_static(NO_DDLS),
        br_version: written_by.to_owned(),
        is_txn_kv: true,
        ..BackupMeta::default()
    };
    message.encode_to_vec().into()
}

/// The object of a snapshot whose files are encrypted, exactly as BR writes it.
pub fn encode_encrypted(meta: &SnapshotMeta, written_by: &str, key: &DataKey) -> Bytes {
    encrypt(encode(meta, written_by).into(), key).into()
}

/// The same with a plaintext copy, so that [`decode`] needs no key.
pub fn encode_with_plain_copy(meta: &SnapshotMeta, written_by: &str, key: &DataKey) -> Bytes {
    let message = encode(meta, written_by);
    let copy = sealed::seal(PLAIN_COPY_HEADER, &[key.id().as_bytes(), &message].concat());
    let tail = [
        &copy[..],
        &(copy.len() as u64).to_be_bytes(),
        PLAIN_COPY_MAGIC,
    ]
    .concat();
    let mut head = Vec::from(message);
    prost::encoding::encode_key(
        FIELD_BACKUP_RESULT,
        prost::encoding::WireType::LengthDelimited,
        &mut head,
    );
    prost::encoding::encode_varint(tail.len() as u64, &mut head);
    [encrypt(head, key), tail].concat().into()
}

fn encrypt(mut message: Vec<u8>, key: &DataKey) -> Vec<u8> {
    // With the key, or the IV would confirm a guess of the message.
    let iv = derive_iv(&[key.reveal(), &message].concat());
    key.encrypt(&iv, 0, &mut message);
    [&iv[..], &message].concat()
}

/// Reads what [`encode_encrypted`] or BR wrote.
pub fn decode_encrypted(bytes: &[u8], key: &DataKey) -> Result<SnapshotMeta, SnapshotMetaError> {
    let damaged = |what: &dyn ToString| SnapshotMetaError::Damaged(what.to_string());
    let (iv, rest) = bytes
        .split_at_checked(IV_LEN)
        .ok_or_else(|| damaged(&"it is too short"))?;
    let mut plain = rest.to_vec();
    key.apply(iv, 0, &mut plain)
        .map_err(|error| damaged(&error))?;
    decode(&plain)
}

/// The [ID](DataKey::id) of the key of the files, if the object has an intact plaintext copy.
pub fn key_id(bytes: &[u8]) -> Option<String> {
    let (id, _) = plain_copy(bytes)?;
    Some(String::from_utf8_lossy(id).into_owned())
}

/// The key ID and the message.
fn plain_copy(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, length) = bytes.strip_suffix(PLAIN_COPY_MAGIC)?.split_last_chunk()?;
    let start = rest
        .len()
        .checked_sub(usize::try_from(u64::from_be_bytes(*length)).ok()?)?;
    sealed::open(PLAIN_COPY_HEADER, &rest[start..])
        .ok()?
        .split_at_checked(KEY_ID_LEN)
}

/// Reads the object; refuses those of other kinds of backup.
pub fn decode(bytes: &[u8]) -> Result<SnapshotMeta, SnapshotMetaError> {
    let damaged = |what: String| SnapshotMetaError::Damaged(what);
    let bytes = plain_copy(bytes).map_or(bytes, |(_, message)| message);
    let message = BackupMeta::decode(bytes).map_err(|e| damaged(e.to_string()))?;
    if message.cluster_id == 0 {
        return Err(damaged("it names no cluster".to_owned()));
    }
    let other = match &message {
        meta if meta.end_version == 0 => Some("a log backup"),
        meta if meta.is_raw_kv => Some("raw data"),
        meta if !meta.is_txn_kv => Some("tables"),
        meta if meta.start_version != 0 => Some("changes since an earlier backup"),
        meta if meta.file_index.is_some() => Some("files that are named elsewhere"),
        _ => None,
    };
    match other {
        Some(other) => Err(SnapshotMetaError::Other(other)),
        None => Ok(SnapshotMeta {
            cluster_id: message.cluster_id,
            cluster_version: message.cluster_version,
            ts: Ts::new(message.end_version),
            files: message.files,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_read_back_and_other_backups_are_named() {
        let meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "\"8.5.6\"".to_owned(),
            ts: Ts::new(9),
            files: vec![File {
                name: "1/4_5_write.sst".to_owned(),
                size: 12,
                ..File::default()
            }],
        };
        let bytes = encode(&meta, "x");
        assert_eq!(decode(&bytes), Ok(meta));
        let message = BackupMeta::decode(&bytes[..]).unwrap();
        assert_eq!((message.backup_size, message.version), (12, 0));
        for (changed, named) in [
            (
                BackupMeta {
                    end_version: 0,
                    ..message.clone()
                },
                "log",
            ),
            (
                BackupMeta {
                    is_raw_kv: true,
                    ..message.clone()
                },
                "raw",
            ),
            (
                BackupMeta {
                    is_txn_kv: false,
                    ..message.clone()
                },
                "tables",
            ),
            (
                BackupMeta {
                    start_version: 1,
                    ..message.clone()
                },
                "changes",
            ),
        ] {
            let refused = decode(&changed.encode_to_vec()).unwrap_err().to_string();
            assert!(refused.contains(named), "{refused}");
        }
        assert!(decode(b"\x08").is_err() && decode(b"").is_err());
    }

    #[test]
    fn an_encrypted_list_in_an_archive_is_read_without_the_key() {
        let key = DataKey::new(
            pitr_proto::encryptionpb::EncryptionMethod::Aes128Ctr,
            &[3; 16],
        )
        .unwrap();
        let meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.7".to_owned(),
            ts: Ts::new(9),
            files: Vec::new(),
        };
        let in_archive = encode_with_plain_copy(&meta, "test", &key);
        assert_eq!(
            (decode(&in_archive), key_id(&in_archive)),
            (Ok(meta.clone()), Some(key.id()))
        );
        let alone = encode_encrypted(&meta, "test", &key);
        assert_eq!(
            (decode_encrypted(&alone, &key), key_id(&alone)),
            (Ok(meta), None)
        );
        assert!(decode(&alone).is_err());
    }
}
