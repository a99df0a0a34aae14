//! Archives that TiKV's own log backup and `br backup txn` encrypted. Keys come from files, as BR takes them.
//!
//! [`Decrypted`] stands before the storage and shows everything as if it were not encrypted, so that no reader need know.
//! The metadata of a log names the key and the initial vector of each slice of a log object; it is never encrypted itself,
//! and whoever reads an archive reads it first. Forms: tikv/tikv `components/encryption/src`, pingcap/tidb
//! `br/pkg/task/common.go`.
//!
//! Files of a snapshot have digests over what is encrypted: they are decrypted behind that check ([`Keys::of_snapshot`]).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use bytes::Bytes;
use parking_lot::RwLock;
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::object_name::{META_DIR, META_INDEX_DIR, META_SUFFIX};
use pitr_proto::backup::{CipherInfo, DataFileInfo};
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_proto::encryptionpb::{EncryptedContent, EncryptionMethod, FileEncryptionInfo};
use pitr_restore_worker::base::Decrypt;
use pitr_restore_worker::service::cipher::CipherKey;
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, SharedStorage, Storage, StorageError, StorageErrorKind,
};

use crate::codes::Code;
use crate::failure::Failure;

/// Bytes of an initial vector, which `backupmeta` begins with.
const IV: usize = 16;

/// What opens an archive.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// For log files.
    pub log: Option<CipherKey>,
    /// Open the keys of log files that have one each.
    pub masters: Vec<MasterKey>,
    /// For snapshots.
    pub snapshot: Option<CipherKey>,
}

/// A key that only opens others. `Debug` does not show it.
#[derive(Clone)]
pub struct MasterKey(Vec<u8>);

impl std::fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MasterKey")
    }
}

/// Reads a key: hex digits, maybe with a line end behind them.
fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |why: String| Failure::of_path(Code::BadKeyFile, file, why);
    let text = std::fs::read(file).and_then(pitr_format::text::decode);
    let text = text.map_err(|error| failed(error.to_string()))?;
    hex::decode(text.trim())
        .map_err(|_| failed("it contains characters other than hex digits".to_owned()))
}

/// The key in a file, for a method as BR names it, such as `aes256-ctr`.
pub fn data_key(method: &str, file: &Path) -> Result<Option<CipherKey>, Failure> {
    let method = match method.to_ascii_lowercase().as_str() {
        "plaintext" => return Ok(None),
        "aes128-ctr" => EncryptionMethod::Aes128Ctr,
        "aes192-ctr" => EncryptionMethod::Aes192Ctr,
        "aes256-ctr" => EncryptionMethod::Aes256Ctr,
        _ => {
            let what = format!(
                "{method:?} is not one of aes128-ctr, aes192-ctr, aes256-ctr and plaintext"
            );
            return Err(Failure::new(Code::BadKeyFile, what));
        }
    };
    key(method, read(file)?).map_err(|why| Failure::of_path(Code::BadKeyFile, file, why))
}

fn key(method: EncryptionMethod, bytes: Vec<u8>) -> Result<Option<CipherKey>, String> {
    let info = CipherInfo {
        cipher_type: method as i32,
        cipher_key: bytes.into(),
    };
    CipherKey::of(Some(&info)).map_err(|error| error.to_string())
}

/// The master key at `local:///FILE`.
pub fn master_key(url: &str) -> Result<MasterKey, Failure> {
    let Some(file) = url.strip_prefix("local://") else {
        let what = format!("the master key {url:?} is not in a file: use `local:///FILE`");
        return Err(Failure::new(Code::BadKeyFile, what));
    };
    let bytes = read(Path::new(file))?;
    match bytes.len() {
        32 => Ok(MasterKey(bytes)),
        n => {
            let what = format!("a master key must have 32 bytes, but this one has {n}");
            Err(Failure::new(Code::BadKeyFile, what).at(file))
        }
    }
}

impl Keys {
    /// The archive as it is without encryption; the same if there are no keys.
    pub fn open(&self, archive: SharedStorage) -> SharedStorage {
        match self.log.is_none() && self.masters.is_empty() {
            true => archive,
            false => Arc::new(Decrypted {
                inner: archive,
                keys: self.clone(),
                slices: RwLock::default(),
            }),
        }
    }

    /// The `backupmeta` of a snapshot, and what decrypts its files.
    pub(crate) fn of_snapshot(&self, meta: Bytes) -> Result<(Bytes, Option<Decrypt>), String> {
        let Some(key) = &self.snapshot else {
            return Ok((meta, None));
        };
        let (iv, rest) = meta.split_at_checked(IV).ok_or("it is too short")?;
        let mut plain = rest.to_vec();
        key.decrypt(iv, 0, &mut plain)
            .map_err(|error| error.to_string())?;
        let key = key.clone();
        let decrypt = move |iv: &[u8], offset, data: &mut [u8]| {
            key.decrypt(iv, offset, data)
                .map_err(|error| error.to_string())
        };
        Ok((plain.into(), Some(Arc::new(decrypt))))
    }

    /// The key of a slice; `None` if none of these is for it.
    fn of_slice(&self, info: &FileEncryptionInfo) -> Result<Option<CipherKey>, String> {
        match &info.mode {
            Some(Mode::PlainTextDataKey(_)) => Ok(self.log.clone()),
            Some(Mode::MasterKeyBased(by)) if !self.masters.is_empty() => {
                let contents = by.data_key_encrypted_content.iter();
                let opened = contents.flat_map(|content| {
                    self.masters
                        .iter()
                        .filter_map(move |master| open(master, content))
                });
                let bytes = opened.into_iter().next();
                let bytes = bytes.ok_or("no master key decrypts the key of this file")?;
                key(info.encryption_method(), bytes)
            }
            _ => Ok(None),
        }
    }
}

/// The data key, if the master key is the right one: the tag says so.
fn open(master: &MasterKey, content: &EncryptedContent) -> Option<Vec<u8>> {
    let iv = content.metadata.get("iv")?;
    let tag = content.metadata.get("aes_gcm_tag")?;
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &master.0).ok()?);
    let nonce = Nonce::try_assume_unique_for_key(iv).ok()?;
    let mut text = [&content.content[..], tag].concat();
    let plain = key.open_in_place(nonce, Aad::empty(), &mut text).ok()?;
    Some(plain.to_vec())
}

/// A part of a log object, encrypted by itself.
struct Slice {
    range: Range<u64>,
    iv: Bytes,
    key: CipherKey,
}

/// An archive whose log files are decrypted as they are read.
struct Decrypted {
    inner: SharedStorage,
    keys: Keys,
    /// By object; known from the metas that were read.
    slices: RwLock<BTreeMap<String, Vec<Slice>>>,
}

impl Decrypted {
    fn failed(&self, path: &str, detail: String) -> StorageError {
        StorageError {
            kind: StorageErrorKind::InvalidConfig,
            action: "decrypt",
            path: path.to_owned(),
            uri: self.inner.uri(),
            detail,
        }
    }

    /// Notes how the slices of a meta are encrypted, and takes that out of it. Where there is no key for them it stays, and
    /// readers refuse.
    fn learn(&self, path: &str, bytes: Bytes) -> pitr_storage::Result<Bytes> {
        let Ok(mut meta) = decode_metadata(&bytes) else {
            return Ok(bytes);
        };
        let mut found = BTreeMap::<String, Vec<Slice>>::new();
        let mut take = |object: &str, info: &mut DataFileInfo| {
            let Some(told) = &info.file_encryption_info else {
                return Ok(());
            };
            let key = self
                .keys
                .of_slice(told)
                .map_err(|why| self.failed(path, why))?;
            if let Some(key) = key {
                let slice = Slice {
                    range: info.range_offset..info.range_offset.saturating_add(info.range_length),
                    // A copy: the field is a part of the meta, which would stay in memory with it.
                    iv: Bytes::copy_from_slice(&told.file_iv),
                    key,
                };
                found.entry(object.to_owned()).or_default().push(slice);
                info.file_encryption_info = None;
            }
            Ok(())
        };
        for group in &mut meta.file_groups {
            for info in &mut group.data_files_info {
                take(&group.path, info)?;
            }
        }
        if found.is_empty() {
            return Ok(bytes);
        }
        self.slices.write().extend(found);
        Ok(encode_metadata(&meta))
    }

    fn decrypt(&self, path: &str, from: u64, bytes: Bytes) -> pitr_storage::Result<Bytes> {
        let known = self.slices.read();
        let Some(slices) = known.get(path) else {
            return Ok(bytes);
        };
        let mut plain = bytes.to_vec();
        let end = from + plain.len() as u64;
        for slice in slices {
            let part = slice.range.start.max(from)..slice.range.end.min(end);
            if part.start < part.end {
                let data = &mut plain[(part.start - from) as usize..(part.end - from) as usize];
                let offset = part.start - slice.range.start;
                let done = slice.key.decrypt(&slice.iv, offset, data);
                done.map_err(|error| self.failed(path, error.to_string()))?;
            }
        }
        Ok(plain.into())
    }
}

#[async_trait]
impl Storage for Decrypted {
    async fn put(&self, path: &str, data: Payload) -> pitr_storage::Result<()> {
        self.inner.put(path, data).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> pitr_storage::Result<()> {
        self.inner.put_new(path, data).await
    }

    async fn replace(
        &self,
        path: &str,
        expected: &[u8],
        data: Payload,
    ) -> pitr_storage::Result<()> {
        self.inner.replace(path, expected, data).await
    }

    async fn get(&self, path: &str) -> pitr_storage::Result<Bytes> {
        let bytes = self.inner.get(path).await?;
        match path.starts_with(META_DIR) && path.ends_with(META_SUFFIX) {
            true => self.learn(path, bytes),
            false => self.decrypt(path, 0, bytes),
        }
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> pitr_storage::Result<Bytes> {
        let from = range.start;
        let bytes = self.inner.get_range(path, range).await?;
        self.decrypt(path, from, bytes)
    }

    async fn head(&self, path: &str) -> pitr_storage::Result<Option<ObjectInfo>> {
        self.inner.head(path).await
    }

    async fn list(&self, prefix: &str) -> pitr_storage::Result<Vec<ObjectInfo>> {
        // Who read a meta from the index would not learn how its log objects are encrypted.
        if prefix.starts_with(META_INDEX_DIR) {
            Ok(Vec::new())
        } else {
            self.inner.list(prefix).await
        }
    }

    async fn list_versions(&self, prefix: &str) -> pitr_storage::Result<Vec<ObjectVersion>> {
        self.inner.list_versions(prefix).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> pitr_storage::Result<Vec<ObjectVersion>> {
        self.inner.list_after(prefix, after, most).await
    }

    async fn delete(&self, path: &str) -> pitr_storage::Result<()> {
        self.inner.delete(path).await
    }

    fn uri(&self) -> String {
        self.inner.uri()
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::open_url;

    use super::*;

    #[tokio::test]
    async fn an_object_is_replaced_on_a_condition_as_without_encryption() {
        let inner = open_url("memory://").unwrap();
        inner.put("claim", "1".into()).await.unwrap();
        let keys = Keys {
            masters: vec![MasterKey(vec![0; 32])],
            ..Keys::default()
        };
        let archive = keys.open(inner.clone());
        archive.replace("claim", b"1", "2".into()).await.unwrap();
        assert_eq!(inner.get("claim").await.unwrap(), "2");
    }

    #[test]
    fn a_key_is_hex_in_a_file_and_its_length_fits_the_method() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        std::fs::write(&file, format!("{}\r\n", "0F".repeat(16))).unwrap();
        assert!(data_key("AES128-CTR", &file).unwrap().is_some());
        assert!(data_key("plaintext", &file).unwrap().is_none());
        for method in ["aes256-ctr", "rot13"] {
            assert_eq!(data_key(method, &file).unwrap_err().code, Code::BadKeyFile);
        }
        let url = format!("local://{}", file.display());
        assert!(master_key(&url).unwrap_err().what.contains("32 bytes"));
        std::fs::write(&file, "0f".repeat(32)).unwrap();
        assert!(master_key(&url).is_ok() && master_key("gcp-kms:///x").is_err());
        std::fs::write(&file, "secret").unwrap();
        let refused = data_key("aes128-ctr", &file).unwrap_err();
        assert!(!refused.to_string().contains("secret"), "{refused}");
    }
}
