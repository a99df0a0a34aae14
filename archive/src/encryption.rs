//! What the readers and writers of an encrypted archive have in common. The keys come from [`Storage::keys`].

use std::cmp::Reverse;

use bytes::{Bytes, BytesMut};
use pitr_env::Clock;
use pitr_format::Class;
use pitr_format::cipher::DataKey;
use pitr_format::key_ring::{KEYS_DIR, KeyRing};
use pitr_proto::backup::{CompressionType, DataFileInfo};
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::{SharedKeys, Storage, StorageError, WriteKeys};
use sha2::{Digest as _, Sha256};

use crate::catalog;
use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, FetchError, fetch, get};
use crate::open::ArchiveError;
use crate::plan::{Read, Reads};

/// The first bytes of a zstd frame.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];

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
        match get(storage, clock, &object.path, ATTEMPTS)
            .await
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

/// The keys of a storage, for an `object` that is encrypted.
pub fn require_keys(storage: &dyn Storage, object: &str) -> Result<SharedKeys, StorageError> {
    storage
        .keys()
        .ok_or_else(|| StorageError::no_key(object, storage.uri()))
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

/// Decrypts the encrypted slices in the bytes of a request.
pub(crate) async fn decrypt_slices(
    storage: &dyn Storage,
    read: &Read,
    bytes: Bytes,
) -> Result<Bytes, FetchError> {
    if read
        .slices
        .iter()
        .all(|slice| slice.info.file_encryption_info.is_none())
    {
        return Ok(bytes);
    }
    let (mut data, mut keys) = (BytesMut::from(bytes), SliceKeys::new(storage, &read.object));
    for info in read.slices.iter().map(|slice| &slice.info) {
        let Some(encryption) = &info.file_encryption_info else {
            continue;
        };
        let key = keys.get(encryption).await?;
        let range = read.range.as_ref().map_or(0..data.len(), |range| {
            let start = (info.range_offset - range.start) as usize;
            start..start + info.range_length as usize
        });
        // A slice outside of the bytes is reported when it is opened.
        let Some(stored) = data.get_mut(range) else {
            continue;
        };
        let apply = |stored: &mut [u8]| {
            key.apply(&encryption.file_iv, 0, stored)
                .map_err(|error| Damage::new(&read.object, error))
        };
        apply(stored)?;
        if matches!(encryption.mode, Some(Mode::PlainTextDataKey(_)))
            && !looks_decrypted(info, stored)
        {
            apply(stored)?;
            if encryption.checksum[..] == Sha256::digest(&stored)[..] {
                let what = "the data key is not the one that this intact object was encrypted with"
                    .to_owned();
                return Err(StorageError::of_key(
                    Class::Permanent,
                    &read.object,
                    storage.uri(),
                    what,
                )
                .into());
            }
        }
    }
    Ok(data.freeze())
}

fn looks_decrypted(info: &DataFileInfo, stored: &[u8]) -> bool {
    match info.compression_type() {
        CompressionType::Zstd => stored.starts_with(&ZSTD_MAGIC),
        _ => info.sha256[..] == Sha256::digest(stored)[..],
    }
}

/// The keys of the slices of one object, which nearly always share one.
struct SliceKeys<'a> {
    storage: &'a dyn Storage,
    object: &'a str,
    last: Option<(&'a FileEncryptionInfo, DataKey)>,
}

impl<'a> SliceKeys<'a> {
    fn new(storage: &'a dyn Storage, object: &'a str) -> Self {
        SliceKeys {
            storage,
            object,
            last: None,
        }
    }

    async fn get(&mut self, info: &'a FileEncryptionInfo) -> Result<DataKey, StorageError> {
        if let Some((last, key)) = &self.last
            && (&last.mode, last.encryption_method) == (&info.mode, info.encryption_method)
        {
            return Ok(key.clone());
        }
        let key = require_keys(self.storage, self.object)?
            .of_slice(self.object, info)
            .await?;
        self.last = Some((info, key.clone()));
        Ok(key)
    }
}
