//! The URL of a storage, which may contain credentials and is therefore never shown as it was given.

use std::fmt;
use std::path::{Path, PathBuf};

use pitr_cluster::tasks::Task;
use pitr_format::place::is_same_place;
use pitr_storage::Location;
use serde::{Deserialize, Serialize};

use super::ConfigError;

/// The URL of a storage. It is printed and serialized without credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct StorageUrl(String);

impl StorageUrl {
    /// As it was given.
    pub fn with_credentials(&self) -> &str {
        &self.0
    }

    pub(super) fn check(&self, key: &'static str) -> Result<(), ConfigError> {
        let parsed = Location::parse(&self.0).and_then(|location| location.to_backend());
        parsed
            .map(drop)
            .map_err(|error| ConfigError::Storage(key, error.to_string()))
    }

    pub(super) fn is_storage_of(&self, task: &Task) -> bool {
        let own = Location::parse(&self.0).and_then(|location| location.to_backend());
        let both = own.as_ref().ok().zip(task.info.storage.as_ref());
        both.is_some_and(|(own, registered)| is_same_place(own, registered))
    }

    /// The certificate authority that the URL names. A task does not record it.
    pub(super) fn ca_path(&self) -> Option<PathBuf> {
        match Location::parse(&self.0) {
            Ok(Location::Cloud(cloud)) => cloud.ca_path().map(Path::to_owned),
            _ => None,
        }
    }
}

impl From<String> for StorageUrl {
    fn from(url: String) -> Self {
        StorageUrl(url)
    }
}

impl From<StorageUrl> for String {
    fn from(url: StorageUrl) -> String {
        Location::parse(&url.0).map_or_else(|_| "invalid".to_owned(), |location| location.uri())
    }
}

impl fmt::Debug for StorageUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, effective};

    #[test]
    fn credentials_in_the_url_are_never_shown() {
        let file = |scheme: &str| {
            format!(
                "pd-endpoints = [\"pd\"]\nstorage.url = \"{scheme}://bucket/prod?access-key=a&secret-access-key=hunter2\"\n"
            )
        };
        let shown = format!(
            "{:?} {:?}",
            effective::of_file(&file("s3")),
            Config::parse(&file("s3"))
        );
        assert!(
            shown.contains("s3://bucket/prod") && !shown.contains("hunter2"),
            "{shown}"
        );
        let refused = Config::parse(&file("s4")).unwrap_err().to_string();
        assert!(
            refused.contains("storage.url") && !refused.contains("hunter2"),
            "{refused}"
        );
    }
}
