//! Decrypts fetched slices with the keys of their storage.

use bytes::{Bytes, BytesMut};
use pitr_format::Class;
use pitr_format::cipher::DataKey;
use pitr_format::sha256::Sha256;
use pitr_proto::backup::{CompressionType, DataFileInfo};
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::{SharedKeys, Storage, StorageError};

use crate::damage::Damage;
use crate::error::FetchError;
use crate::slices::Read;

/// The first bytes of a zstd frame.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];

/// The keys of a storage, for an `object` that is encrypted.
pub fn require_keys(storage: &dyn Storage, object: &str) -> Result<SharedKeys, StorageError> {
    storage
        .keys()
        .ok_or_else(|| StorageError::no_key(object, storage.uri()))
}

/// Decrypts the encrypted slices in the bytes of a request.
pub(super) async fn decrypt_slices(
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

pub(crate) fn looks_decrypted(info: &DataFileInfo, stored: &[u8]) -> bool {
    match info.compression_type() {
        CompressionType::Zstd => stored.starts_with(&ZSTD_MAGIC),
        _ => info.sha256[..] == Sha256::digest(stored)[..],
    }
}

/// The keys of the slices of one object, which nearly always share one.
pub(crate) struct SliceKeys<'a> {
    storage: &'a dyn Storage,
    object: &'a str,
    last: Option<(&'a FileEncryptionInfo, DataKey)>,
}

impl<'a> SliceKeys<'a> {
    pub fn new(storage: &'a dyn Storage, object: &'a str) -> Self {
        SliceKeys {
            storage,
            object,
            last: None,
        }
    }

    pub async fn get(&mut self, info: &'a FileEncryptionInfo) -> Result<DataKey, StorageError> {
        if let Some((last, key)) = &self.last {
            if (&last.mode, last.encryption_method) == (&info.mode, info.encryption_method) {
                return Ok(key.clone());
            }
        }
        let key = require_keys(self.storage, self.object)?
            .of_slice(self.object, info)
            .await?;
        self.last = Some((info, key.clone()));
        Ok(key)
    }
}
