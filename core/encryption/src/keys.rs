//! The keys that a user or a task provides.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pitr_env::secret_file;
use pitr_format::cipher::{DataKey, key_len, parse_method};
use pitr_proto::backup::stream_backup_task_security_config::Encryption;
use pitr_proto::backup::{MasterKeyConfig, StreamBackupTaskInfo, StreamBackupTaskSecurityConfig};
use pitr_proto::encryptionpb::EncryptionMethod;
use pitr_storage::SharedStorage;
use pitr_storage::cloud::CloudAccess;

use crate::archive_keys::Unlocker;
use crate::keyed_storage::KeyedStorage;
use crate::{KeyError, MasterKey};

/// Keys for one archive. `Debug` shows no secret.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// A plain data key.
    pub data: Option<DataKey>,
    /// The file that `data` was read from.
    pub data_file: Option<PathBuf>,
    /// The first one that opens the archive encrypts new data.
    pub masters: Vec<MasterKey>,
    /// The method of new data keys; AES-256 if `None`.
    pub method: Option<EncryptionMethod>,
    /// Everything must be encrypted, even in an archive that has no key ring yet.
    pub is_required: bool,
    /// The user has chosen the method `plaintext`.
    pub accepts_plaintext: bool,
    /// How a KMS is reached.
    pub clouds: CloudAccess,
}

impl Keys {
    /// The keys that a task names. Fails if it asks for something that is not supported.
    pub fn of_task(task: &StreamBackupTaskInfo, clouds: &CloudAccess) -> Result<Self, KeyError> {
        let unsupported = |what: &dyn ToString| KeyError::unusable("of the task", what.to_string());
        let mut keys = Keys {
            clouds: clouds.clone(),
            ..Keys::default()
        };
        // As in TiKV, an empty key or an empty list asks for no encryption.
        match task
            .security_config
            .as_ref()
            .and_then(|config| config.encryption.as_ref())
        {
            Some(Encryption::PlaintextDataKey(info)) if !info.cipher_key.is_empty() => {
                keys.data = Some(
                    DataKey::of(info)
                        .map_err(|error| unsupported(&error))?
                        .ok_or_else(|| unsupported(&"it has no method"))?,
                );
            }
            Some(Encryption::MasterKeyConfig(config)) if !config.master_keys.is_empty() => {
                key_len(config.encryption_type()).map_err(|error| unsupported(&error))?;
                keys.method = Some(config.encryption_type());
                keys.masters = config.master_keys.iter().map(MasterKey::of).collect();
            }
            _ => {}
        }
        keys.is_required = !keys.is_empty();
        Ok(keys)
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.data.is_none() && self.masters.is_empty()
    }

    /// These keys, followed by those of `others`.
    #[must_use]
    pub fn or(mut self, others: &Keys) -> Self {
        let new: Vec<_> = others
            .masters
            .iter()
            .filter(|key| !self.masters.contains(key))
            .cloned()
            .collect();
        self.masters.extend(new);
        self.data = self.data.or_else(|| others.data.clone());
        self.method = self.method.or(others.method);
        self.is_required |= others.is_required;
        self
    }

    /// How a task names them. TiKV needs a plain data key in the task itself; sidecars only get the path of its file.
    pub fn security_config(
        &self,
        is_for_tikv: bool,
    ) -> Result<Option<StreamBackupTaskSecurityConfig>, KeyError> {
        let by_name = |method: EncryptionMethod, keys: &[MasterKey]| {
            Encryption::MasterKeyConfig(MasterKeyConfig {
                encryption_type: method as i32,
                master_keys: keys.iter().map(MasterKey::config).collect(),
            })
        };
        let encryption = match (&self.data, &self.data_file) {
            (None, _) if self.masters.is_empty() => return Ok(None),
            (None, _) => {
                if is_for_tikv {
                    self.masters
                        .iter()
                        .try_for_each(MasterKey::check_file_for_tikv)?;
                }
                by_name(self.new_key_method(), &self.masters)
            }
            _ if !self.masters.is_empty() => {
                return Err(KeyError::Wrong(
                    "a log takes either a master key or a plain data key, not both".to_owned(),
                ));
            }
            (Some(key), Some(file)) if !is_for_tikv => {
                by_name(key.method(), &[MasterKey::of_file(file)?])
            }
            (Some(key), _) => Encryption::PlaintextDataKey(key.info()),
        };
        Ok(Some(StreamBackupTaskSecurityConfig {
            encryption: Some(encryption),
        }))
    }

    /// The archive with these keys; the same storage if there are none.
    pub fn open(&self, archive: SharedStorage) -> SharedStorage {
        if self.is_empty() {
            return archive;
        }
        let keys = Arc::new(Unlocker::new(self.clone(), archive.clone()));
        Arc::new(KeyedStorage {
            inner: archive,
            keys,
        })
    }

    pub(crate) fn new_key_method(&self) -> EncryptionMethod {
        self.method.unwrap_or(EncryptionMethod::Aes256Ctr)
    }

    /// The keys for a message.
    pub(crate) fn describe(&self) -> String {
        let data = self
            .data
            .iter()
            .map(|key| format!("the data key with the ID {}", key.id()));
        data.chain(self.masters.iter().map(ToString::to_string))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// The key in a file, for a method as BR names it; `None` for `plaintext`.
pub fn read_data_key(method: &str, file: &Path) -> Result<Option<DataKey>, KeyError> {
    let Some(method) = parse_method(method).map_err(|error| KeyError::Wrong(error.to_string()))?
    else {
        return Ok(None);
    };
    DataKey::new(method, &read_own_hex(file)?)
        .map(Some)
        .map_err(|error| KeyError::unusable(file.display(), error))
}

/// Reads a key file that the user has passed to this process. It may be a pipe.
pub(crate) fn read_own_hex(file: &Path) -> Result<Vec<u8>, KeyError> {
    decode_hex(file, secret_file::read(file))
}

/// Reads a key file that a task may have named. A pipe must have been [read before](read_own_hex): it may be that of another process.
pub(crate) fn read_hex(file: &Path) -> Result<Vec<u8>, KeyError> {
    decode_hex(file, secret_file::read_without_waiting(file))
}

/// Decodes hex digits, with any white space around them.
fn decode_hex(file: &Path, content: io::Result<Vec<u8>>) -> Result<Vec<u8>, KeyError> {
    let text = content
        .and_then(pitr_format::text::decode)
        .map_err(|error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::FileTooLarge | ErrorKind::IsADirectory => {
                KeyError::unusable(file.display(), error)
            }
            _ => KeyError::unavailable(file.display(), error),
        })?;
    // An agent may have created the file and not written it yet.
    if text.is_empty() && file.is_file() {
        return Err(KeyError::unavailable(file.display(), "the file is empty"));
    }
    hex::decode(text.trim())
        .map_err(|_| KeyError::unusable(file.display(), "it must contain only pairs of hex digits"))
}
