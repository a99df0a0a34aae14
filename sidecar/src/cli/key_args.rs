//! The flags for encryption keys. Their names are those of BR.

use std::path::PathBuf;

use clap::Args;
use pitr_buckets::StorageUrl;
use pitr_buckets::storage_url::environment;
use pitr_daemon::config::EncryptionConfig;
use pitr_encryption::{Keys, read_data_key};
use pitr_failure::{Code, Failure};
use pitr_format::cipher::DataKey;

/// Replaces `--master-key` if no key is specified.
pub(super) const MASTER_KEY_VARIABLE: &str = "TIKV_PITR_MASTER_KEY";

/// Makes each method that encrypts require the argument `key_file`.
fn with_key(key_file: &'static str) -> [(&'static str, &'static str); 3] {
    ["aes128-ctr", "aes192-ctr", "aes256-ctr"].map(|method| (method, key_file))
}

fn is_plaintext(method: Option<&str>) -> bool {
    method.is_some_and(|method| method.eq_ignore_ascii_case("plaintext"))
}

/// The keys of an archive.
#[derive(Clone, Debug, Default, Args)]
pub struct KeyArgs {
    /// Master keys of an encrypted archive, separated by commas: `local:///FILE`, `aws-kms:///KEY_ID?REGION=REGION` or
    /// `gcp-kms:///projects/PROJECT/locations/LOCATION/keyRings/RING/cryptoKeys/KEY`. Default: the variable `TIKV_PITR_MASTER_KEY`.
    #[arg(
        long = "master-key",
        value_name = "URL",
        value_delimiter = ',',
        hide_short_help = true
    )]
    master_keys: Vec<String>,
    /// Method of the data keys that a master key protects: `aes128-ctr`, `aes192-ctr` or `aes256-ctr`. Default: `aes256-ctr`.
    #[arg(
        long = "master-key-crypter-method",
        value_name = "METHOD",
        conflicts_with = "log_method",
        hide_short_help = true
    )]
    master_method: Option<String>,
    /// Method of a plain data key: `aes128-ctr`, `aes192-ctr` or `aes256-ctr`. `plaintext` allows an unencrypted archive of stores that
    /// encrypt at rest.
    #[arg(
        long = "log.crypter.method",
        value_name = "METHOD",
        requires_ifs = with_key("log_key_file"),
        hide_short_help = true
    )]
    log_method: Option<String>,
    /// File that contains the plain data key of the archive, in hex.
    #[arg(
        long = "log.crypter.key-file",
        value_name = "FILE",
        requires = "log_method",
        hide_short_help = true
    )]
    log_key_file: Option<PathBuf>,
}

impl KeyArgs {
    /// The flags as the settings of `serve`.
    pub fn into_config(self) -> EncryptionConfig {
        let is_plaintext = is_plaintext(self.log_method.as_deref());
        // As in BR, it only says that there is no plain data key if there are master keys.
        let is_overridden = is_plaintext && !self.master_keys.is_empty();
        EncryptionConfig {
            master_keys: self.master_keys.into_iter().map(Into::into).collect(),
            method: self
                .log_method
                .filter(|_| !is_overridden)
                .or(self.master_method),
            data_key_file: self.log_key_file.filter(|_| !is_plaintext),
        }
    }

    /// Reads the keys. A KMS is not contacted yet.
    pub fn read(&self) -> Result<Keys, Failure> {
        Ok(or_environment(self.clone().into_config()).load(environment())?)
    }

    /// The archive at `url` with these keys.
    pub fn attach_to(&self, url: &StorageUrl) -> Result<StorageUrl, Failure> {
        Ok(url.clone().with_keys(self.read()?))
    }
}

/// Uses the master keys of the environment if there are no others.
pub fn or_environment(mut config: EncryptionConfig) -> EncryptionConfig {
    if !config.has_keys() {
        let urls = std::env::var_os(MASTER_KEY_VARIABLE)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        config.master_keys = urls
            .split(',')
            .filter(|url| !url.trim().is_empty())
            .map(|url| url.to_owned().into())
            .collect();
    }
    config
}

/// The key of a standalone snapshot.
#[derive(Clone, Debug, Default, Args)]
pub struct SnapshotKeyArgs {
    /// Encryption method of a standalone snapshot: `aes128-ctr`, `aes192-ctr` or `aes256-ctr`. `plaintext` allows an unencrypted snapshot of
    /// stores that encrypt at rest.
    #[arg(
        long = "crypter.method",
        value_name = "METHOD",
        requires_ifs = with_key("snapshot_key_file"),
        hide_short_help = true
    )]
    snapshot_method: Option<String>,
    /// File that contains the key of a standalone snapshot, in hex.
    #[arg(
        long = "crypter.key-file",
        value_name = "FILE",
        requires = "snapshot_method",
        hide_short_help = true
    )]
    snapshot_key_file: Option<PathBuf>,
}

impl SnapshotKeyArgs {
    /// Reads the key.
    pub fn read(&self) -> Result<Option<DataKey>, Failure> {
        match (&self.snapshot_method, &self.snapshot_key_file) {
            (Some(method), Some(file)) => Ok(read_data_key(method, file)?),
            (Some(method), None) if !is_plaintext(Some(method)) => Err(Failure::new(
                Code::BadArguments,
                format!("`--crypter.method {method}` needs `--crypter.key-file`"),
            )),
            _ => Ok(None),
        }
    }

    /// The snapshot at `url` with this key.
    pub fn attach_to(&self, url: &StorageUrl) -> Result<StorageUrl, Failure> {
        let keys = Keys {
            data: self.read()?,
            accepts_plaintext: is_plaintext(self.snapshot_method.as_deref()),
            ..Keys::default()
        };
        Ok(url.clone().with_keys(keys))
    }
}
