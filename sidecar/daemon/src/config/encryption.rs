//! `[encryption]`.

use std::fmt;
use std::path::PathBuf;

use pitr_encryption::{KeyError, Keys, MasterKey, read_data_key};
use pitr_format::cipher::parse_method;
use pitr_storage::cloud::CloudAccess;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DEFAULT_METHOD: &str = "aes256-ctr";

/// `[encryption]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct EncryptionConfig {
    /// Encrypt the archive in `storage.url` with these master keys (`--master-key`): `local:///FILE`, `aws-kms:///KEY_ID?REGION=REGION` or
    /// `gcp-kms:///projects/PROJECT/locations/LOCATION/keyRings/RING/cryptoKeys/KEY`. Each of them opens the archive. If TiKV writes the
    /// log, every TiKV needs them too, a file at the same path. Default: the variable `TIKV_PITR_MASTER_KEY`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub master_keys: Vec<MasterKeyUrl>,
    /// Encrypt with the plain data key in this file instead (`--log.crypter.key-file`). It cannot be rotated, and if TiKV writes the log it
    /// is stored in PD.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_key_file: Option<PathBuf>,
    /// Method of the data keys. Default: `aes256-ctr`. Without a key, `plaintext` allows an unencrypted archive of stores that encrypt at rest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
}

impl EncryptionConfig {
    /// Whether a key is named.
    pub fn has_keys(&self) -> bool {
        !self.master_keys.is_empty() || self.data_key_file.is_some()
    }

    /// The method of data keys.
    pub fn method_or_default(&self) -> &str {
        self.method.as_deref().unwrap_or(DEFAULT_METHOD)
    }

    /// Reads and checks the key files. `clouds` is how a KMS is reached later.
    pub fn load(&self, clouds: CloudAccess) -> Result<Keys, KeyError> {
        let name = self.method_or_default();
        let method = parse_method(name).map_err(|error| KeyError::Wrong(error.to_string()))?;
        // Either mistake would leave the archive in plaintext without a word.
        match (method, self.has_keys()) {
            (None, true) => {
                return Err(KeyError::Wrong(
                    "a key was specified together with the method `plaintext`".to_owned(),
                ));
            }
            (Some(_), false) if self.method.is_some() => {
                return Err(KeyError::Wrong(
                    "an encryption method was specified without a key".to_owned(),
                ));
            }
            _ => {}
        }
        let masters = self
            .master_keys
            .iter()
            .map(|url| MasterKey::parse(&url.0))
            .collect::<Result<Vec<_>, _>>()?;
        masters.iter().try_for_each(MasterKey::check_file)?;
        Ok(Keys {
            data: self
                .data_key_file
                .as_ref()
                .map(|file| read_data_key(name, file))
                .transpose()?
                .flatten(),
            data_file: self.data_key_file.clone(),
            masters,
            method: method.filter(|_| self.method.is_some()),
            is_required: false,
            accepts_plaintext: method.is_none(),
            clouds,
        })
    }
}

/// The URL of a master key. It is printed and serialized without credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct MasterKeyUrl(String);

impl MasterKeyUrl {
    /// The URL as it was given.
    pub fn with_credentials(&self) -> &str {
        &self.0
    }
}

impl From<String> for MasterKeyUrl {
    fn from(url: String) -> Self {
        MasterKeyUrl(url)
    }
}

impl From<MasterKeyUrl> for String {
    fn from(url: MasterKeyUrl) -> String {
        MasterKey::parse(&url.0).map_or_else(|_| "invalid".to_owned(), |key| key.to_string())
    }
}

impl fmt::Debug for MasterKeyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(self.clone()))
    }
}
