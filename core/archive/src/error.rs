//! The errors that most modules share. Other crates import them from [`open`](crate::open) and [`fetch`](crate::fetch).

use pitr_format::Class;
use pitr_format::backup_meta::BackupMetaError;
use pitr_storage::StorageError;

use crate::damage::Damage;

/// Why an archive cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// `backupmeta` belongs to a snapshot backup.
    #[error("{uri}: {error}; specify the storage of the log backup")]
    NotALog {
        /// The archive.
        uri: String,
        /// What lies there.
        error: BackupMetaError,
    },
    /// An object that describes the archive cannot be understood.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl ArchiveError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            ArchiveError::Storage(e) => e.class(),
            ArchiveError::NotALog { .. } | ArchiveError::Damage(_) => Class::Permanent,
        }
    }
}

/// Why bytes could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The archive is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed, repeatedly if a repetition could help.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl FetchError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            FetchError::Damage(e) => e.class(),
            FetchError::Storage(e) => e.class(),
        }
    }
}
