//! Reads and publishes the file lists in the [folders of snapshots](pitr_archive::snapshots::folders).

use bytes::Bytes;
pub use pitr_archive::snapshots::folders::*;
use pitr_failure::{Code, Failure};
use pitr_format::cipher::DataKey;
use pitr_format::snapshot_files;
use pitr_format::snapshot_meta::{self, SnapshotMeta};
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind, empty_if_oversized};

/// Reads the list of the files of a finished snapshot in an archive.
pub async fn read_list(storage: &SharedStorage, folder: &str) -> Result<SnapshotMeta, Failure> {
    let path = list_path(folder);
    let bytes = storage.get(&path).await?;
    decode(folder, &bytes).map_err(|error| {
        Failure::from_error(Code::NotASnapshot, &error).at(format!("{path} in {}", storage.uri()))
    })
}

/// Makes a folder a snapshot whose files are encrypted with `key`, if there is one. Another process may have finished the same one: then that stays, and the answer is false.
pub async fn publish(
    storage: &SharedStorage,
    folder: &str,
    meta: &SnapshotMeta,
    written_by: &str,
    key: Option<&DataKey>,
) -> Result<bool, Failure> {
    let path = list_path(folder);
    let bytes = match (is_referring(folder), key) {
        (true, None) => snapshot_files::encode(meta, written_by),
        (true, Some(key)) => snapshot_files::encode_encrypted(meta, written_by, key),
        (false, None) => snapshot_meta::encode(meta, written_by),
        (false, Some(key)) if folder.is_empty() => {
            snapshot_meta::encode_encrypted(meta, written_by, key)
        }
        (false, Some(key)) => snapshot_meta::encode_with_plain_copy(meta, written_by, key),
    };
    match storage.put_new(&path, bytes.into()).await {
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => {
            let there = storage.get(&path).await?;
            let same =
                |there: SnapshotMeta| (there.cluster_id, there.ts) == (meta.cluster_id, meta.ts);
            let decoded = match key {
                Some(key) if folder.is_empty() => snapshot_meta::decode_encrypted(&there, key),
                _ => decode(folder, &there),
            };
            if decoded.is_ok_and(same) {
                Ok(false)
            } else {
                Err(error.into())
            }
        }
        written => Ok(written.map(|()| true)?),
    }
}

/// `None` if the object is missing, or in a tier that cannot be read.
pub async fn read_optional(
    storage: &SharedStorage,
    path: &str,
) -> Result<Option<Bytes>, StorageError> {
    match empty_if_oversized(storage.get(path).await) {
        Err(error) if error.is_not_found() || error.is_archived() => Ok(None),
        read => read.map(Some),
    }
}
