//! Opens, creates and stores [key rings](pitr_format::key_ring).

use pitr_archive::catalog;
use pitr_env::SystemClock;
use pitr_format::Class;
use pitr_format::cipher::{DataKey, key_len, method_name, parse_method};
use pitr_format::key_ring::{KeyRing, WrappedKey};
use pitr_proto::encryptionpb::{EncryptedContent, EncryptionMethod};
use pitr_storage::{SharedStorage, StorageErrorKind};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::keys::read_hex;
use crate::wrapping_key::{KEY_LEN, WrappingKey, random};
use crate::{KeyError, Keys, MasterKey};

/// A key ring that a key has opened.
#[derive(Clone)]
pub(crate) struct OpenRing {
    pub ring: KeyRing,
    pub data_key: DataKey,
    /// That of the master key that opened it; `None` if the data key was provided.
    pub wrapping_key: Option<WrappingKey>,
}

impl OpenRing {
    /// The first generation for these keys.
    pub async fn new(keys: &Keys) -> Result<Self, KeyError> {
        let (data_key, wrapping_key, wrapped) = match &keys.data {
            Some(key) if keys.masters.is_empty() => (key.clone(), None, Vec::new()),
            _ => {
                let (master, wrapping_key) = first_usable(keys).await?;
                let key = random_key(keys.new_key_method())?;
                let wrapped = wrap_for(master, &wrapping_key, &key)?;
                (key, Some(wrapping_key), vec![wrapped])
            }
        };
        let ring = KeyRing {
            generation: 1,
            method: method_name(data_key.method()).to_owned(),
            key_id: data_key.id(),
            wrapped,
            retired: Vec::new(),
        };
        Ok(OpenRing {
            ring,
            data_key,
            wrapping_key,
        })
    }

    /// Opens the newest of `rings` that one of the keys opens. A copy also has those that its source has replaced.
    pub async fn open(keys: &Keys, rings: &[KeyRing]) -> Result<Self, KeyError> {
        let mut failures = Vec::new();
        for ring in rings {
            let key_of = |bytes: &[u8]| {
                let method = parse_method(&ring.method).ok()??;
                DataKey::new(method, bytes)
                    .ok()
                    .filter(|key| key.id() == ring.key_id)
            };
            let opened = |data_key, wrapping_key| {
                Ok(OpenRing {
                    ring: ring.clone(),
                    data_key,
                    wrapping_key,
                })
            };
            for master in &keys.masters {
                // A task of sidecars names the file of a plain data key like a master key.
                if let Some(key) = master.file().and_then(|file| key_of(&read_hex(file).ok()?)) {
                    return opened(key, None);
                }
                for content in ring
                    .wrapped
                    .iter()
                    .filter_map(|wrapped| decode(&wrapped.content))
                {
                    match master.wrapping_key_of(&content, &keys.clouds).await {
                        Ok(Some(wrapping_key)) => {
                            if let Some(key) =
                                wrapping_key.open(&content).and_then(|bytes| key_of(&bytes))
                            {
                                return opened(key, Some(wrapping_key));
                            }
                        }
                        Ok(None) => {}
                        Err(error) => failures.push(error),
                    }
                }
            }
            if let Some(key) = keys.data.as_ref().and_then(|key| key_of(key.reveal())) {
                return opened(key, None);
            }
        }
        failures.extend(
            keys.masters
                .iter()
                .filter(|_| rings.iter().all(|ring| ring.wrapped.is_empty()))
                .filter_map(|master| read_hex(master.file()?).err()),
        );
        let needed = rings.first().map(describe).unwrap_or_default();
        Err(wrong_key(
            format!(
                "the archive is encrypted with {needed}; it is not opened by {}",
                keys.describe()
            ),
            failures,
        ))
    }

    /// The wrapping keys of older slices.
    pub fn retired_keys(&self) -> Vec<WrappingKey> {
        let (key, contents) = (
            self.retirement_key(),
            self.ring.retired.iter().filter_map(|text| decode(text)),
        );
        contents
            .filter_map(|content| {
                Some(WrappingKey {
                    bytes: key.open(&content)?.try_into().ok()?,
                    origin: None,
                })
            })
            .collect()
    }

    /// Lets every key of the ring open what these keys have wrapped.
    pub fn retire(&mut self, keys: &[WrappingKey]) -> Result<(), KeyError> {
        let mut known: Vec<_> = self.retired_keys().iter().map(|key| key.bytes).collect();
        for key in keys {
            if !known.contains(&key.bytes) {
                known.push(key.bytes);
                self.ring
                    .retired
                    .push(encode(&self.retirement_key().wrap(&key.bytes)?));
            }
        }
        Ok(())
    }

    /// Derived, so that no key is used with both CTR and GCM.
    fn retirement_key(&self) -> WrappingKey {
        let hash = Sha256::new()
            .chain_update(b"tikv-pitr retired keys")
            .chain_update(self.data_key.reveal());
        WrappingKey {
            bytes: hash.finalize().into(),
            origin: None,
        }
    }
}

/// The keys that open a ring, for a message.
pub(crate) fn describe(ring: &KeyRing) -> String {
    let names: Vec<_> = ring
        .wrapped
        .iter()
        .map(|wrapped| wrapped.name.escape_debug().to_string())
        .collect();
    match &names[..] {
        [] => format!(
            "the {} data key with the ID {}",
            ring.method.escape_debug(),
            ring.key_id.escape_debug()
        ),
        _ => format!("the master key that was at {}", names.join(" or ")),
    }
}

/// The error for keys of which none fits. One that could not be asked may be the right one, so that takes precedence.
pub(crate) fn wrong_key(what: String, failures: Vec<KeyError>) -> KeyError {
    if let Some(transient) = failures.iter().find(|error| error.class() == Class::Retry) {
        return transient.clone();
    }
    KeyError::Wrong(
        failures
            .first()
            .map_or(what.clone(), |first| format!("{what} ({first})")),
    )
}

/// Stores a generation. Returns false if another process has stored one with this number.
pub(crate) async fn store(storage: &SharedStorage, ring: &KeyRing) -> Result<bool, KeyError> {
    match storage.put_new(&ring.path(), ring.encode().into()).await {
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => return Ok(false),
        written => written?,
    }
    catalog::update(storage.as_ref(), &SystemClock::new(), |catalog| {
        catalog.put_key_ring(ring)
    })
    .await?;
    Ok(true)
}

pub(crate) fn wrap_for(
    master: &MasterKey,
    wrapping_key: &WrappingKey,
    key: &DataKey,
) -> Result<WrappedKey, KeyError> {
    Ok(WrappedKey {
        name: master.to_string(),
        content: encode(&wrapping_key.wrap(key.reveal())?),
    })
}

pub(crate) fn random_key(method: EncryptionMethod) -> Result<DataKey, KeyError> {
    let bytes = random::<KEY_LEN>()?;
    key_len(method)
        .and_then(|length| DataKey::new(method, &bytes[..length]))
        .map_err(|error| KeyError::Wrong(error.to_string()))
}

/// As in TiKV, later master keys stand in for earlier ones that are unavailable.
async fn first_usable(keys: &Keys) -> Result<(&MasterKey, WrappingKey), KeyError> {
    let mut failures = Vec::new();
    for master in &keys.masters {
        match master.new_wrapping_key(&keys.clouds).await {
            Ok(wrapping_key) => return Ok((master, wrapping_key)),
            Err(error) => failures.push(error),
        }
    }
    Err(wrong_key("no master key is usable".to_owned(), failures))
}

fn encode(content: &EncryptedContent) -> String {
    hex::encode(content.encode_to_vec())
}

pub(crate) fn decode(text: &str) -> Option<EncryptedContent> {
    EncryptedContent::decode(&hex::decode(text).ok()?[..]).ok()
}
