//! Opens, creates and stores [key rings](pitr_format::key_ring).

use pitr_archive::catalog;
use pitr_env::SystemClock;
use pitr_format::Class;
use pitr_format::cipher::{DataKey, key_len, method_name, parse_method};
use pitr_format::key_ring::{KeyRing, WrappedKey};
use pitr_proto::encryptionpb::{EncryptedContent, EncryptionMethod};
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{SharedStorage, StorageErrorKind};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::keys::read_hex;
use crate::wrapping_key::{KEY_LEN, WrappingKey, random};
use crate::{KeyError, Keys, MasterKey};

/// Metadata of an entry that was added by an alias of AWS KMS: the URL of the alias, and the ARN of its key at that time.
const KMS_ALIAS: &str = "kms_alias";
const KMS_ARN: &str = "kms_key_arn";
/// Metadata of the entries of a ring that began with a plain data key, which has no entry itself.
const PLAIN_KEY: &str = "plain_data_key";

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
                for entry in &ring.wrapped {
                    let Some(content) = decode(&entry.content) else {
                        continue;
                    };
                    match wrapping_key_of_entry(master, &entry.name, &content, &keys.clouds).await {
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

    /// Whether another key of the ring could not open what only this one wraps. A single key is not shared until a second one is
    /// added: after a rotation, the removed key still opens older generations of the ring.
    pub fn needs_sharing(&self, key: &WrappingKey) -> bool {
        has_several_keys(&self.ring)
            && self
                .shared_keys()
                .iter()
                .all(|shared| shared.bytes != key.bytes)
    }

    /// Wraps the data key of new slices so that each key of the ring opens it. TiKV and BR read only the first entry, which is for the master
    /// key of the writer. Storing that master key in the ring instead would reveal it to the holders of the others.
    pub fn wrap_for_all(
        &self,
        own: &WrappingKey,
        key: &DataKey,
    ) -> Result<Vec<EncryptedContent>, KeyError> {
        let mut contents = vec![own.wrap(key.reveal())?];
        if self.needs_sharing(own) {
            contents.push(self.ring_key().wrap(key.reveal())?);
        }
        Ok(contents)
    }

    /// The wrapping keys that every key of the ring can obtain.
    pub fn shared_keys(&self) -> Vec<WrappingKey> {
        let (key, contents) = (
            self.ring_key(),
            self.ring.retired.iter().filter_map(|text| decode(text)),
        );
        contents
            .filter_map(|content| {
                Some(WrappingKey {
                    bytes: key.open(&content)?.try_into().ok()?,
                    origin: None,
                })
            })
            .chain([self.ring_key()])
            .collect()
    }

    /// Lets every key of the ring open what these keys have wrapped.
    pub fn share(&mut self, keys: &[WrappingKey]) -> Result<(), KeyError> {
        let mut known: Vec<_> = self.shared_keys().iter().map(|key| key.bytes).collect();
        for key in keys {
            if !known.contains(&key.bytes) {
                known.push(key.bytes);
                self.ring
                    .retired
                    .push(encode(&self.ring_key().wrap(&key.bytes)?));
            }
        }
        Ok(())
    }

    /// The wrapping key of the ring itself. Derived, so that no key is used with both CTR and GCM.
    fn ring_key(&self) -> WrappingKey {
        let hash = Sha256::new()
            .chain_update(b"tikv-pitr retired keys")
            .chain_update(self.data_key.reveal());
        WrappingKey {
            bytes: hash.finalize().into(),
            origin: None,
        }
    }
}

pub(crate) fn has_several_keys(ring: &KeyRing) -> bool {
    ring.wrapped.len() + usize::from(has_plain_key(ring)) > 1
}

fn has_plain_key(ring: &KeyRing) -> bool {
    let mut entries = ring
        .wrapped
        .iter()
        .filter_map(|entry| decode(&entry.content));
    // Release f2dccb1b wrote no mark, but only adding a master key to a plain one shares nothing.
    ring.wrapped.is_empty()
        || (ring.generation > 1 && ring.retired.is_empty())
        || entries.any(|content| content.metadata.contains_key(PLAIN_KEY))
}

/// Turns a changed copy of `before` into its successor.
pub(crate) fn next_generation(before: &KeyRing, mut ring: KeyRing) -> KeyRing {
    ring.generation += 1;
    if has_plain_key(before) {
        for entry in &mut ring.wrapped {
            if let Some(mut content) = decode(&entry.content) {
                content.metadata.insert(PLAIN_KEY.to_owned(), "1".into());
                entry.content = encode(&content);
            }
        }
    }
    ring
}

/// An alias opens the entries that were added by it, wherever it points now, and those of its current key.
async fn wrapping_key_of_entry(
    master: &MasterKey,
    name: &str,
    content: &EncryptedContent,
    clouds: &CloudAccess,
) -> Result<Option<WrappingKey>, KeyError> {
    let url = master.to_string();
    let field = |name| std::str::from_utf8(content.metadata.get(name)?).ok();
    match (field(KMS_ALIAS), field(KMS_ARN)) {
        (Some(alias), Some(arn)) if alias == url => match master
            .with_key_id(arn)
            .own_wrapping_key_of(content, clouds)
            .await
        {
            // A policy may grant access only to requests that name the alias.
            Err(denied @ KeyError::Unavailable(_)) => master
                .own_wrapping_key_of(content, clouds)
                .await
                .or(Err(denied)),
            result => result,
        },
        // Release f2dccb1b recorded only the alias.
        _ if name == url => master.wrapping_key_of(content, clouds).await,
        _ => master.own_wrapping_key_of(content, clouds).await,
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
    if let Some(unavailable) = failures
        .iter()
        .find(|error| matches!(error, KeyError::Unavailable(_)))
    {
        return KeyError::Unavailable(format!("{what} ({unavailable})"));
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
    let (mut name, mut content) = (master.to_string(), wrapping_key.wrap(key.reveal())?);
    if let Some(arn) = wrapping_key.arn().filter(|_| master.is_alias()) {
        let alias = std::mem::replace(&mut name, master.with_key_id(arn).to_string());
        content.metadata.extend([
            (KMS_ALIAS.to_owned(), alias.into()),
            (KMS_ARN.to_owned(), arn.to_owned().into()),
        ]);
    }
    Ok(WrappedKey {
        name,
        content: encode(&content),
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
