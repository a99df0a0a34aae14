//! Why a key cannot be used.

use pitr_archive::fetch::FetchError;
use pitr_archive::{ArchiveError, Damage};
use pitr_format::Class;
use pitr_storage::{Storage, StorageError};

/// No variant contains a secret.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// A key cannot be read or obtained.
    #[error("the key {name}: {what}")]
    Unusable {
        /// Its file, or its URL without credentials.
        name: String,
        /// What is wrong with it.
        what: String,
        /// Whether another attempt may succeed.
        class: Class,
    },
    /// A key file cannot be read, or a KMS denies access. Only time shows whether that is a mistake or an outage.
    #[error("{0}")]
    Unavailable(String),
    /// The keys are not those of the archive, or do not fit the request.
    #[error("{0}")]
    Wrong(String),
    /// The key ring is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl KeyError {
    pub(crate) fn unusable(name: impl ToString, what: impl ToString) -> Self {
        KeyError::Unusable {
            name: name.to_string(),
            what: what.to_string(),
            class: Class::Permanent,
        }
    }

    pub(crate) fn unavailable(name: impl ToString, what: impl ToString) -> Self {
        KeyError::Unavailable(KeyError::unusable(name, what).to_string())
    }

    /// Whether another attempt may succeed.
    pub fn class(&self) -> Class {
        match self {
            KeyError::Unusable { class, .. } => *class,
            KeyError::Storage(error) => error.class(),
            KeyError::Unavailable(_) | KeyError::Wrong(_) | KeyError::Damage(_) => Class::Permanent,
        }
    }

    /// The same as the error of a reader of `object`.
    pub(crate) fn of_object(self, storage: &dyn Storage, object: &str) -> StorageError {
        match self {
            KeyError::Storage(error) => error,
            other => StorageError::of_key(other.class(), object, storage.uri(), other.to_string()),
        }
    }
}

impl From<FetchError> for KeyError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(damage) => damage.into(),
            FetchError::Storage(error) => error.into(),
        }
    }
}

impl From<ArchiveError> for KeyError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Damage(damage) => damage.into(),
            ArchiveError::Storage(error) => error.into(),
            other => KeyError::Wrong(other.to_string()),
        }
    }
}
