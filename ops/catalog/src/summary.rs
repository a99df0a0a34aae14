//! Reads and writes the [summary](KnownFiles) beside a snapshot. It only saves time: without it, a restore reads all files.
//!
//! That of an encrypted snapshot is encrypted with the same key, because digests of the plaintext would confirm a guess:
//!
//! ```text
//! "tikv-pitr encrypted files 1\n"  IV  summary
//! ```

use std::time::Duration;

use bytes::Bytes;
use pitr_buckets::storage::if_exists;
use pitr_failure::{Code, Failure};
use pitr_format::cipher::{IV_LEN, derive_iv};
use pitr_format::file_digests::FileDigests;
use pitr_format::object_name::{FILE_DIGESTS, SNAPSHOT_SUMMARY};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::KnownFiles;
use pitr_storage::{StorageError, empty_if_oversized};
use tokio::time::timeout;
use uuid::Uuid;

use super::volumes_read::is_mark;

const ENCRYPTED_HEAD: &[u8] = b"tikv-pitr encrypted files 1\n";
/// A storage that is slow for so long does not hold up the restore.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The path of the summary of the snapshot in a folder.
pub fn path(folder: &str) -> String {
    format!("{folder}{SNAPSHOT_SUMMARY}")
}

/// A summary of no files.
pub fn empty() -> KnownFiles {
    KnownFiles::default().watching(is_mark)
}

/// The summary of a snapshot; an empty one if it cannot be read.
pub async fn read(snapshot: &Base) -> KnownFiles {
    match timeout(CALL_TIMEOUT, load(snapshot, &snapshot.folder)).await {
        Ok(Ok(summary)) => summary,
        _ => empty(),
    }
}

/// The summary in a folder of the same archive, decrypted with the key of `snapshot`. Only the storage can fail this.
pub async fn load(snapshot: &Base, folder: &str) -> Result<KnownFiles, StorageError> {
    let path = path(folder);
    let stored = if_exists(empty_if_oversized(snapshot.storage.get(&path).await))?;
    let summary = stored.map(|stored| or_empty(decode(snapshot, &stored), &path));
    Ok(summary.unwrap_or_default().watching(is_mark))
}

/// Reads the stored form; `None` if it is damaged.
pub fn decode(snapshot: &Base, stored: &[u8]) -> Option<KnownFiles> {
    let Some(encrypted) = stored.strip_prefix(ENCRYPTED_HEAD) else {
        return KnownFiles::from_bytes(stored);
    };
    let (iv, bytes) = encrypted.split_at_checked(IV_LEN)?;
    let mut bytes = bytes.to_vec();
    snapshot.decrypt.as_ref()?(iv, 0, &mut bytes).ok()?;
    KnownFiles::from_bytes(&bytes)
}

/// Reads [`FILE_DIGESTS`], in which a derived snapshot has the scan digest of each single file.
pub async fn read_digests(snapshot: &Base) -> Result<FileDigests, StorageError> {
    let path = format!("{}{FILE_DIGESTS}", snapshot.folder);
    let bytes = if_exists(empty_if_oversized(snapshot.storage.get(&path).await))?;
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

/// Writes the summary of a snapshot.
pub async fn store(snapshot: &Base, summary: &KnownFiles) -> Result<(), Failure> {
    let bytes = encode(snapshot, summary)?;
    Ok(snapshot
        .storage
        .put(&path(&snapshot.folder), bytes.into())
        .await?)
}

/// Returns the stored form.
pub fn encode(snapshot: &Base, summary: &KnownFiles) -> Result<Vec<u8>, Failure> {
    let (path, mut bytes) = (path(&snapshot.folder), summary.to_bytes());
    // The cipher is its own inverse.
    if let Some(cipher) = &snapshot.decrypt {
        let iv = derive_iv(Uuid::new_v4().as_bytes());
        cipher(&iv, 0, &mut bytes).map_err(|why| Failure::new(Code::Internal, why).at(&path))?;
        bytes = [ENCRYPTED_HEAD, &iv, &bytes].concat();
    }
    Ok(bytes)
}

/// Like [`store`], for a command that succeeds without it.
pub async fn store_if_possible(snapshot: &Base, summary: &KnownFiles) {
    if !matches!(
        timeout(CALL_TIMEOUT, store(snapshot, summary)).await,
        Ok(Ok(()))
    ) {
        let path = path(&snapshot.folder);
        tracing::info!(path, "not written: the next restore reads the files again");
    }
}

/// Removes a summary that may be wrong, so that the next restore reads all files.
pub async fn remove(snapshot: &Base) {
    let path = path(&snapshot.folder);
    let removing = snapshot.storage.delete(&path);
    if !matches!(timeout(CALL_TIMEOUT, removing).await, Ok(Ok(()))) {
        tracing::warn!(
            path,
            "delete it, so that the next restore reads all files of the snapshot"
        );
    }
}
