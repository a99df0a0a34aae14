//! A storage as the user has specified it: its URL, parsed once, the credentials of the environment, read once, and its keys.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use pitr_cluster::tasks::Task;
use pitr_encryption::Keys;
use pitr_format::place::is_same_place;
use pitr_proto::backup::StorageBackend;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage, StorageError};
use serde::{Deserialize, Serialize};

/// The URL of a storage. It is printed and serialized without credentials.
///
/// An invalid URL fails where it is used, so that it is reported with the error code of a storage, and not by the parser of the command
/// line, which would print its secrets.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct StorageUrl {
    parsed: Arc<Parsed>,
    keys: Arc<Keys>,
}

struct Parsed {
    text: String,
    location: Result<Location, StorageError>,
    clouds: OnceLock<CloudAccess>,
}

impl StorageUrl {
    /// The same storage, which is opened with these encryption keys.
    #[must_use]
    pub fn with_keys(mut self, keys: Keys) -> Self {
        self.keys = Arc::new(keys);
        self
    }

    /// Its encryption keys. They are empty unless [`StorageUrl::with_keys`] has set them.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// The URL as it was given.
    pub fn with_credentials(&self) -> &str {
        &self.parsed.text
    }

    /// Where the storage is, with the options of the URL.
    pub fn location(&self) -> Result<&Location, StorageError> {
        self.parsed.location.as_ref().map_err(StorageError::clone)
    }

    /// Opens the storage for writing. A directory is created by the first write.
    pub fn open(&self) -> Result<SharedStorage, StorageError> {
        Ok(self.keys.open(self.clouds().open(self.location()?)?))
    }

    /// Opens a storage that must exist.
    pub fn open_existing(&self) -> Result<SharedStorage, StorageError> {
        let storage = self.clouds().open_existing(self.location()?)?;
        Ok(self.keys.open(storage))
    }

    /// Returns the storage as the stores need it, with the region of its bucket, and how this process reaches it.
    pub async fn for_stores(&self) -> Result<(StorageBackend, CloudAccess), StorageError> {
        let mut location = self.location()?.clone();
        let mut clouds = self.clouds().clone();
        if let Location::Cloud(cloud) = &mut location {
            cloud.settle_region(&clouds).await;
            clouds.network.ca_path = cloud
                .ca_path()
                .map(Path::to_owned)
                .or(clouds.network.ca_path);
        }
        Ok((location.to_backend()?, clouds))
    }

    /// Whether the task writes to this storage.
    pub fn is_storage_of(&self, task: &Task) -> bool {
        let own = self.location().and_then(Location::to_backend);
        match (own, &task.info.storage) {
            (Ok(own), Some(registered)) => is_same_place(&own, registered),
            _ => false,
        }
    }

    /// The certificate authority that the URL names. A task does not record it.
    pub fn ca_path(&self) -> Option<&Path> {
        match self.location() {
            Ok(Location::Cloud(cloud)) => cloud.ca_path(),
            _ => None,
        }
    }

    fn clouds(&self) -> &CloudAccess {
        self.parsed.clouds.get_or_init(environment)
    }
}

/// [`environment`], plus the credentials in `url` for a task that writes there.
pub fn environment_with(url: Option<&StorageUrl>) -> CloudAccess {
    environment().with_credentials_of(url.and_then(|url| url.location().ok()))
}

/// How this process reaches clouds: credentials and proxies in the variables that the clouds' own tools read. A variable
/// that is not UTF-8 is an error where it is needed: without it, another identity would be used.
pub fn environment() -> CloudAccess {
    let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let mut clouds = crate::logins::cloud_access(&variable);
    if let Some(authority) = AUTHORITY.get() {
        clouds.network.ca_path = Some(authority.clone());
    }
    clouds
}

static AUTHORITY: OnceLock<PathBuf> = OnceLock::new();

/// Makes [`environment`] trust this certificate authority. A command calls it once, before it opens a storage.
pub fn trust_authority(file: PathBuf) {
    AUTHORITY.get_or_init(|| file);
}

impl From<String> for StorageUrl {
    fn from(text: String) -> Self {
        let parsed = Arc::new(Parsed {
            location: Location::parse(&text),
            text,
            clouds: OnceLock::new(),
        });
        let keys = Arc::default();
        StorageUrl { parsed, keys }
    }
}

impl From<StorageUrl> for String {
    fn from(url: StorageUrl) -> String {
        match url.location() {
            Ok(location) => location.uri(),
            // A setting may take this word instead of a URL. Any other text may contain a secret.
            Err(_) if url.parsed.text == "none" => url.parsed.text.clone(),
            Err(_) => "invalid".to_owned(),
        }
    }
}

impl PartialEq for StorageUrl {
    fn eq(&self, other: &Self) -> bool {
        self.parsed.text == other.parsed.text
    }
}

impl Eq for StorageUrl {}

impl fmt::Debug for StorageUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(self.clone()))
    }
}
