//! Which folders of an archive are snapshots. A folder becomes one when the list of its files is written, which is the last step.
//!
//! | Folder | List | Files |
//! |---|---|---|
//! | `bases/<ts>/` | `backupmeta` | all in the folder, as BR wants it |
//! | `tikv-pitr/bases/<ts>/` | `files` | some may lie in other folders, and their names begin with `/` |
//!
//! Released versions read only the first kind. There they would take the second for unfinished ones, and remove them.

use pitr_format::cipher::DataKey;
use pitr_format::object_name::{
    BACKUP_META, REFERRING_SNAPSHOTS_DIR, SNAPSHOT_FILES, SNAPSHOTS_DIR,
};
use pitr_format::snapshot_meta::{self, SnapshotMeta, SnapshotMetaError};
use pitr_format::{Ts, snapshot_files};
use pitr_storage::{ObjectVersion, SharedStorage, StorageError, StorageErrorKind};

use crate::codes::Code;
use crate::failure::Failure;
use crate::storage::if_exists;

/// Folder of a snapshot that has all of its files.
pub fn of_whole(at: Ts) -> String {
    format!("{SNAPSHOTS_DIR}{at}/")
}

/// Folder of a snapshot that refers to files of others.
pub fn of_referring(at: Ts) -> String {
    format!("{REFERRING_SNAPSHOTS_DIR}{at}/")
}

/// Whether a snapshot in this folder may refer to files of others.
pub fn is_referring(folder: &str) -> bool {
    folder.starts_with(REFERRING_SNAPSHOTS_DIR)
}

/// All objects in the folders of snapshots, finished or not, in the order of their names.
pub async fn objects(archive: &SharedStorage) -> Result<Vec<ObjectVersion>, StorageError> {
    let mut all = Vec::new();
    for dir in [SNAPSHOTS_DIR, REFERRING_SNAPSHOTS_DIR] {
        all.extend(if_exists(archive.list_versions(dir).await)?.unwrap_or_default());
    }
    Ok(all)
}

/// The moment of the snapshot to which an object belongs, and its folder.
pub fn folder_of(path: &str) -> Option<(Ts, String)> {
    let dirs = [SNAPSHOTS_DIR, REFERRING_SNAPSHOTS_DIR];
    dirs.into_iter().find_map(|dir| {
        let (moment, _) = path.strip_prefix(dir)?.split_once('/')?;
        Some((Ts::new(moment.parse().ok()?), format!("{dir}{moment}/")))
    })
}

/// The folders of all finished snapshots, by moment. Of two of one moment, that which has all of its files is the first.
pub fn finished(listed: &[ObjectVersion]) -> Vec<(Ts, String)> {
    let finished = |path: &str| folder_of(path).filter(|(_, folder)| list_path(folder) == path);
    let mut found: Vec<_> = listed
        .iter()
        .filter_map(|listed| finished(&listed.object.path))
        .collect();
    found.sort();
    found
}

/// Path of the list of the files.
pub fn list_path(folder: &str) -> String {
    let name = if is_referring(folder) {
        SNAPSHOT_FILES
    } else {
        BACKUP_META
    };
    format!("{folder}{name}")
}

/// Reads the list of the files of a finished snapshot in an archive.
pub async fn read_list(storage: &SharedStorage, folder: &str) -> Result<SnapshotMeta, Failure> {
    let path = list_path(folder);
    let bytes = storage.get(&path).await?;
    decode(folder, &bytes).map_err(|error| {
        Failure::from_error(Code::NotASnapshot, &error).at(format!("{path} in {}", storage.uri()))
    })
}

/// Reads the list of the files of the snapshot in a folder.
pub fn decode(folder: &str, bytes: &[u8]) -> Result<SnapshotMeta, SnapshotMetaError> {
    if is_referring(folder) {
        snapshot_files::decode(bytes)
    } else {
        snapshot_meta::decode(bytes)
    }
}

/// The ID of the key of the files, if the list says that they are encrypted.
pub fn key_id(folder: &str, bytes: &[u8]) -> Option<String> {
    if is_referring(folder) {
        snapshot_files::key_id(bytes)
    } else {
        snapshot_meta::key_id(bytes)
    }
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
