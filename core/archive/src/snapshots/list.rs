//! The list of the files of a finished snapshot.

use pitr_format::catalog;
use pitr_format::cipher::DataKey;
use pitr_format::snapshot_meta::{self, SnapshotMeta};
use pitr_storage::{SharedStorage, StorageError, if_exists};

use super::folders::{self, list_path};
use crate::damage::Damage;
use crate::open::Archive;
use crate::stored::StoredObject;

/// Why a file list cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// There is no object of this name in the folder.
    #[error("there is no finished snapshot: `{0}` is missing")]
    Missing(String),
    /// The object is damaged, or is not a file list.
    #[error("{0}")]
    Invalid(String),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A decoded file list.
#[non_exhaustive]
pub struct FileList {
    /// The cluster, the time and the files.
    pub meta: SnapshotMeta,
    /// The ID of the data key, if the list states that the files are encrypted.
    pub key_id: Option<String>,
}

impl FileList {
    /// The list that a writer has stored.
    pub fn new(meta: SnapshotMeta, key_id: Option<String>) -> Self {
        FileList { meta, key_id }
    }

    /// Returns the objects that the snapshot in `folder` needs, wherever they are.
    pub fn objects(&self, folder: &str) -> Vec<StoredObject> {
        let stored = |file| StoredObject::of_snapshot_file(folder, file);
        self.meta.files.iter().map(stored).collect()
    }

    /// Reads the list in a folder of an archive, and compares it with its digest in the catalog.
    pub async fn of_archive(archive: &Archive, folder: &str) -> Result<Self, ListError> {
        let entry = archive.catalog().snapshot(folder);
        let digest = entry.and_then(|entry| entry.list_digest.as_deref());
        Self::read_checked(archive.storage(), folder, None, digest).await
    }

    /// Reads a list without a catalog. `key` is needed if BR has encrypted it.
    pub async fn read(
        storage: &SharedStorage,
        folder: &str,
        key: Option<&DataKey>,
    ) -> Result<Self, ListError> {
        Self::read_checked(storage, folder, key, None).await
    }

    pub(super) async fn read_checked(
        storage: &SharedStorage,
        folder: &str,
        key: Option<&DataKey>,
        digest: Option<&str>,
    ) -> Result<Self, ListError> {
        let path = list_path(folder);
        let stored = match storage.get(&path).await {
            Err(error) if error.is_oversized() => return Err(ListError::Invalid(error.detail)),
            Err(error) if error.is_unreadable() => {
                return Err(ListError::Invalid(Damage::unreadable(&error).what));
            }
            read => if_exists(read)?,
        };
        let Some(bytes) = stored else {
            return Err(ListError::Missing(path[folder.len()..].to_owned()));
        };
        Self::decode(folder, &bytes, key, digest)
    }

    pub(super) fn decode(
        folder: &str,
        bytes: &[u8],
        key: Option<&DataKey>,
        digest: Option<&str>,
    ) -> Result<Self, ListError> {
        if digest.is_some_and(|digest| digest != catalog::digest(bytes)) {
            let what = "the file list has changed: its SHA-256 does not match the recorded one";
            return Err(ListError::Invalid(what.to_owned()));
        }
        let key_id = folders::key_id(folder, bytes);
        let decoded = match (key, &key_id) {
            (Some(key), None) => snapshot_meta::decode_encrypted(bytes, key),
            _ => folders::decode(folder, bytes),
        };
        let meta = decoded.map_err(|error| ListError::Invalid(error.to_string()))?;
        Ok(FileList { meta, key_id })
    }
}
