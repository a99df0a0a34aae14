//! Finds the data keys of one archive with the keys of its user, and caches what that took.

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_archive::encryption::key_rings;
use pitr_env::SystemClock;
use pitr_format::cipher::{DataKey, SliceCipher};
use pitr_format::key_ring::KEYS_DIR;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_proto::encryptionpb::{EncryptedContent, FileEncryptionInfo, MasterKeyBased};
use pitr_storage::{ArchiveKeys, SharedStorage, StorageError, WriteKeys};

use crate::rings::{self, OpenRing, wrong_key};
use crate::wrapping_key::WrappingKey;
use crate::{KeyError, Keys};

/// See the module.
pub(crate) struct Unlocker {
    keys: Keys,
    storage: SharedStorage,
    /// Locked while a KMS is asked, so that concurrent readers ask once.
    ring: tokio::sync::Mutex<Option<OpenRing>>,
    /// The most recently used comes first. A KMS has one for each process that ever wrote.
    wrapping_keys: Mutex<Vec<WrappingKey>>,
}

impl Unlocker {
    pub fn new(keys: Keys, storage: SharedStorage) -> Self {
        Unlocker {
            keys,
            storage,
            ring: Default::default(),
            wrapping_keys: Mutex::default(),
        }
    }

    /// The key ring; `None` if the archive has none.
    pub async fn ring(&self) -> Result<Option<OpenRing>, KeyError> {
        let mut cached = self.ring.lock().await;
        if cached.is_none() {
            *cached = self.open_ring().await?;
        }
        Ok(cached.clone())
    }

    /// The key ring, which is created if there is none.
    pub async fn ring_or_new(&self) -> Result<OpenRing, KeyError> {
        if let Some(open) = self.ring().await? {
            return Ok(open);
        }
        // Either way it is read back: another process may have been first.
        rings::store(&self.storage, &OpenRing::new(&self.keys).await?.ring).await?;
        let unlisted = || {
            KeyError::Wrong(format!(
                "the key ring in `{KEYS_DIR}` was written, but the storage does not list it"
            ))
        };
        self.ring().await?.ok_or_else(unlisted)
    }

    pub async fn slice_key(&self, info: &FileEncryptionInfo) -> Result<DataKey, KeyError> {
        match &info.mode {
            Some(Mode::MasterKeyBased(wrapped)) => {
                let bytes = self.open_any(&wrapped.data_key_encrypted_content).await?;
                DataKey::new(info.encryption_method(), &bytes)
                    .map_err(|error| KeyError::Wrong(error.to_string()))
            }
            Some(Mode::PlainTextDataKey(_)) => match &self.keys.data {
                Some(key) => Ok(key.clone()),
                None => self.ring().await?.map(|open| open.data_key).ok_or_else(|| {
                    KeyError::Wrong(
                        "the log is encrypted with a plain data key, not with a master key"
                            .to_owned(),
                    )
                }),
            },
            None => Err(KeyError::Wrong(
                "its metadata does not say which kind of key it needs".to_owned(),
            )),
        }
    }

    async fn open_ring(&self) -> Result<Option<OpenRing>, KeyError> {
        let rings = key_rings(self.storage.as_ref(), &SystemClock::new()).await?;
        if rings.is_empty() {
            return Ok(None);
        }
        let open = OpenRing::open(&self.keys, &rings).await?;
        let mut known = self.wrapping_keys.lock();
        let shared = rings.into_iter().flat_map(|ring| {
            OpenRing {
                ring,
                ..open.clone()
            }
            .shared_keys()
        });
        for key in shared.chain(open.wrapping_key.clone()) {
            if known.iter().all(|other| other.bytes != key.bytes) {
                known.push(key);
            }
        }
        Ok(Some(open))
    }

    fn open_cached(&self, contents: &[EncryptedContent]) -> Option<Vec<u8>> {
        let mut known = self.wrapping_keys.lock();
        let opens = |(index, key): (usize, &WrappingKey)| {
            Some((
                index,
                contents.iter().find_map(|content| key.open(content))?,
            ))
        };
        let (index, bytes) = known.iter().enumerate().find_map(opens)?;
        known[..=index].rotate_right(1);
        Some(bytes)
    }

    async fn open_any(&self, contents: &[EncryptedContent]) -> Result<Vec<u8>, KeyError> {
        if let Some(bytes) = self.open_cached(contents) {
            return Ok(bytes);
        }
        let mut ring = self.ring.lock().await;
        if let Some(bytes) = self.open_cached(contents) {
            return Ok(bytes);
        }
        let mut failures = Vec::new();
        for (master, content) in self
            .keys
            .masters
            .iter()
            .flat_map(|master| contents.iter().map(move |content| (master, content)))
            .collect::<Vec<_>>()
        {
            match master.wrapping_key_of(content, &self.keys.clouds).await {
                Ok(Some(key)) => {
                    if let Some(bytes) = key.open(content) {
                        self.wrapping_keys.lock().insert(0, key);
                        return Ok(bytes);
                    }
                }
                Ok(None) => {}
                Err(error) => failures.push(error),
            }
        }
        // Also if it is cached: the key may have been shared since.
        if let Some(newest) = self.open_ring().await? {
            *ring = Some(newest);
        }
        self.open_cached(contents).ok_or_else(|| {
            let what = format!("its data key is not opened by {}: another master key wrote it, or its meta is damaged. To let every key open it, repeat `tikv-pitr key add` with the key that wrote it as `--master-key`", self.keys.describe());
            wrong_key(what, failures)
        })
    }

    async fn snapshot_key(&self, key_id: &str) -> Result<DataKey, KeyError> {
        if let Some(key) = self.keys.data.as_ref().filter(|key| key.id() == key_id) {
            return Ok(key.clone());
        }
        let key = self
            .ring()
            .await?
            .map(|open| open.data_key)
            .filter(|key| key.id() == key_id);
        key.ok_or_else(|| {
            KeyError::Wrong(format!(
                "the snapshot needs the data key with the ID {}, which is not in `{KEYS_DIR}`",
                key_id.escape_debug()
            ))
        })
    }

    async fn write_keys(&self) -> Result<WriteKeys, KeyError> {
        let open = self.ring_or_new().await?;
        let data_key = open.data_key.clone();
        let slices = match &open.wrapping_key {
            // A key of its own, so that a removed master key does not lead to the key of the snapshots.
            Some(wrapping_key) => {
                let key = rings::random_key(self.keys.method.unwrap_or(data_key.method()))?;
                let wrapped = MasterKeyBased {
                    data_key_encrypted_content: open.wrap_for_all(wrapping_key, &key)?,
                };
                SliceCipher::new(key, Mode::MasterKeyBased(wrapped))
            }
            None => SliceCipher::new(data_key.clone(), Mode::PlainTextDataKey(Default::default())),
        };
        Ok(WriteKeys {
            snapshots: data_key,
            slices,
        })
    }
}

#[async_trait]
impl ArchiveKeys for Unlocker {
    async fn of_slice(
        &self,
        object: &str,
        info: &FileEncryptionInfo,
    ) -> Result<DataKey, StorageError> {
        self.slice_key(info)
            .await
            .map_err(|error| error.of_object(self.storage.as_ref(), object))
    }

    async fn of_snapshot(&self, object: &str, key_id: &str) -> Result<DataKey, StorageError> {
        self.snapshot_key(key_id)
            .await
            .map_err(|error| error.of_object(self.storage.as_ref(), object))
    }

    async fn for_writing(&self) -> Result<WriteKeys, StorageError> {
        self.write_keys()
            .await
            .map_err(|error| error.of_object(self.storage.as_ref(), KEYS_DIR))
    }

    fn is_required(&self) -> bool {
        self.keys.is_required
    }
}
