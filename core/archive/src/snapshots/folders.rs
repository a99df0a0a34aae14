//! Which folders of an archive are snapshots. A folder becomes one when the list of its files is written, which is the last step.
//!
//! | Folder | List | Files |
//! |---|---|---|
//! | `bases/<ts>/` | `backupmeta` | all in the folder, as BR wants it |
//! | `tikv-pitr/bases/<ts>/` | `files` | some may lie in other folders, and their names begin with `/` |
//!
//! BR can read only the first kind.

use pitr_format::object_name::{
    BACKUP_META, REFERRING_SNAPSHOTS_DIR, SNAPSHOT_FILES, SNAPSHOTS_DIR, snapshot_folder,
};
use pitr_format::snapshot_meta::{self, SnapshotMeta, SnapshotMetaError};
use pitr_format::{Ts, snapshot_files};
use pitr_storage::{ObjectVersion, SharedStorage, StorageError, if_exists};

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
    snapshot_folder(path).map(|(at, folder)| (at, folder.to_owned()))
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
