//! What the readers and writers of an encrypted archive have in common. The keys come from [`Storage::keys`].

use std::cmp::Reverse;

use pitr_env::Clock;
use pitr_format::key_ring::{KEYS_DIR, KeyRing};
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::{Storage, StorageError, WriteKeys, empty_if_oversized};

use crate::catalog;
use crate::damage::Damage;
use crate::error::ArchiveError;
use crate::fetch::decrypt::SliceKeys;
pub use crate::fetch::decrypt::require_keys;
use crate::fetch::{ATTEMPTS, FetchError, fetch, get};
use crate::slices::Reads;

/// The intact key rings of an archive, newest first; none if it is not encrypted. Fails if it has only damaged ones.
pub async fn key_rings(
    storage: &dyn Storage,
    clock: &dyn Clock,
) -> Result<Vec<KeyRing>, FetchError> {
    let (mut rings, damage) = stored_key_rings(storage, clock).await?;
    match catalog::read(storage, clock).await {
        Ok(stored) => rings.extend(stored.catalog.key_ring),
        Err(ArchiveError::Storage(error)) => return Err(error.into()),
        // The objects are enough, and every reader reports a damaged catalog.
        Err(_) => {}
    }
    rings.sort_by_key(|ring| Reverse(ring.generation));
    rings.dedup();
    match damage {
        Some(damage) if rings.is_empty() => Err(damage.into()),
        _ => Ok(rings),
    }
}

/// The intact objects in [`KEYS_DIR`], oldest first, and the first one that is not.
pub async fn stored_key_rings(
    storage: &dyn Storage,
    clock: &dyn Clock,
) -> Result<(Vec<KeyRing>, Option<Damage>), StorageError> {
    let (mut rings, mut damage) = (Vec::new(), None);
    let listed = match storage.list(KEYS_DIR).await {
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    for object in listed {
        match empty_if_oversized(get(storage, clock, &object.path, ATTEMPTS).await)
            .map(|bytes| KeyRing::decode(&bytes))
        {
            Ok(Ok(ring)) => rings.push(ring),
            Ok(Err(error)) => damage = damage.or(Some(Damage::new(object.path, error))),
            // A newer generation has replaced it.
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok((rings, damage))
}

/// The keys for new objects; `None` if these are not encrypted. `is_source_encrypted`: they are made of encrypted data. Every writer
/// asks this, so none writes plaintext into an encrypted archive because it was given no key.
pub async fn write_keys(
    storage: &dyn Storage,
    clock: &dyn Clock,
    is_source_encrypted: bool,
) -> Result<Option<WriteKeys>, FetchError> {
    let is_required = storage.keys().is_some_and(|keys| keys.is_required());
    if !is_required && !is_source_encrypted && key_rings(storage, clock).await?.is_empty() {
        return Ok(None);
    }
    Ok(Some(require_keys(storage, "")?.for_writing().await?))
}

/// Fails unless there is a key for every slice of a plan, so that a restore does not stop halfway.
pub async fn check_keys(
    storage: &dyn Storage,
    clock: &dyn Clock,
    reads: &Reads,
) -> Result<(), StorageError> {
    if !reads.is_encrypted() {
        return Ok(());
    }
    let mut is_data_key_tested = false;
    for read in reads.iter() {
        let mut keys = SliceKeys::new(storage, &read.object);
        let mut needs_test = false;
        for info in read
            .slices
            .iter()
            .filter_map(|slice| slice.info.file_encryption_info.as_ref())
        {
            keys.get(info).await?;
            needs_test |=
                !is_data_key_tested && matches!(info.mode, Some(Mode::PlainTextDataKey(_)));
        }
        // Only the data shows whether a plain data key is the right one. Damage is reported by the reader that needs the slice.
        if needs_test {
            is_data_key_tested = true;
            if let Err(FetchError::Storage(error)) = fetch(storage, clock, &read, ATTEMPTS).await {
                return Err(error);
            }
        }
    }
    Ok(())
}
