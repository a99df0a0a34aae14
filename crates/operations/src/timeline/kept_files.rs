//! `tikv-pitr/restored-files` beside a snapshot: what its files hold, so that a restore need not read them. Whoever read or wrote them
//! leaves it. Only a convenience: without it, or without the right to write it, a restore reads more.

use std::time::Duration;

use bytes::Bytes;
use pitr_format::file_digests::FileDigests;
use pitr_format::object_name::FILE_DIGESTS;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::KnownFiles;
use pitr_storage::{SharedStorage, StorageError};
use tokio::time::timeout;

use crate::storage::if_exists;

const NOTE_NAME: &str = "tikv-pitr/restored-files";
/// A storage that is slow for so long does not hold up the restore.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// What is known of the files of a snapshot.
pub(crate) async fn read(snapshot: &Base) -> KnownFiles {
    let path = format!("{}{NOTE_NAME}", snapshot.folder);
    match timeout(CALL_TIMEOUT, snapshot.storage.get(&path)).await {
        Ok(Ok(bytes)) => or_empty(KnownFiles::from_bytes(&bytes), &path),
        _ => KnownFiles::default(),
    }
}

/// Reads [`FILE_DIGESTS`], the other record of what the files of a snapshot hold, which `base make` writes.
pub(crate) async fn read_digests(snapshot: &Base) -> Result<FileDigests, StorageError> {
    let path = format!("{}{FILE_DIGESTS}", snapshot.folder);
    let bytes = if_exists(snapshot.storage.get(&path).await)?;
    let decode = |bytes: Bytes| or_empty(FileDigests::decode(&bytes), &path);
    Ok(bytes.map(decode).unwrap_or_default())
}

fn or_empty<T: Default>(decoded: Option<T>, path: &str) -> T {
    if decoded.is_none() {
        tracing::info!(
            path,
            "damaged, or of a newer version: the files are read again"
        );
    }
    decoded.unwrap_or_default()
}

/// Leaves what a restore has learned for the next one. Not beside an encrypted snapshot that stands alone: digests of its plaintext would
/// confirm a guess. An archive has such digests in its metas anyway.
pub(crate) async fn write(snapshot: &Base, files: &KnownFiles) {
    if files.has_more() && (snapshot.decrypt.is_none() || !snapshot.folder.is_empty()) {
        write_into(&snapshot.storage, &snapshot.folder, files).await;
    }
}

/// The same for the folder of a snapshot in an archive.
pub(crate) async fn write_into(storage: &SharedStorage, folder: &str, files: &KnownFiles) {
    let path = format!("{folder}{NOTE_NAME}");
    let writing = storage.put(&path, files.to_bytes().into());
    if !matches!(timeout(CALL_TIMEOUT, writing).await, Ok(Ok(()))) {
        tracing::info!(path, "not written: the next restore reads the files again");
    }
}

/// Forgets everything, so that the next restore reads all files.
pub(crate) async fn remove(snapshot: &Base) {
    let path = format!("{}{NOTE_NAME}", snapshot.folder);
    let removing = snapshot.storage.delete(&path);
    if !matches!(timeout(CALL_TIMEOUT, removing).await, Ok(Ok(()))) {
        tracing::warn!(
            path,
            "delete it, so that the next restore reads all files of the snapshot"
        );
    }
}
