//! The reasons for which a restore stops.

use std::path::PathBuf;

use pitr_archive::damage::Damage;
use pitr_archive::fetch::FetchError;
use pitr_archive::merge::SortError;
use pitr_format::Class;
use pitr_storage::StorageError;

use crate::cut_error::CutError;
use crate::target::TargetError;

/// The smallest budget that a restore works with.
pub const MIN_MEMORY: u64 = 16 << 20;

/// Why a restore stopped. [`Progress::target_touched`](crate::Progress::target_touched) says whether the target may have a part of the records.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The archive is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Sorting failed.
    #[error(transparent)]
    Sort(#[from] SortError),
    /// Records could not become SST files.
    #[error(transparent)]
    Cut(#[from] CutError),
    /// The target refused.
    #[error("the target refused: {0}")]
    Target(#[from] TargetError),
    /// The visitor of a partition has returned this error.
    #[error(transparent)]
    Visitor(Box<dyn std::error::Error + Send + Sync>),
    /// The temporary directory cannot be used.
    #[error("temporary directory {path}: {source}; choose another one")]
    TempDir {
        /// The directory.
        path: PathBuf,
        /// The system's answer.
        source: std::io::Error,
    },
    /// The memory budget is too small.
    #[error(
        "{limit} bytes of memory are not enough for a restore; at least {MIN_MEMORY} are required"
    )]
    TooLittleMemory {
        /// What was given.
        limit: u64,
    },
    /// Others hold the memory budget, and do not give it back.
    #[error(
        "cannot reserve {bytes} bytes in a memory budget of {limit}; give the restore more memory, or stop other work \
         that uses the budget"
    )]
    MemoryInUse {
        /// Bytes needed.
        bytes: u64,
        /// Size of the budget.
        limit: u64,
    },
    /// The proof failed: do not use the target.
    #[error("the restore failed verification, do not use the target: {0}")]
    NotProven(String),
    /// A worker ended early.
    #[error("a worker of the restore ended early: {0}")]
    Worker(String),
}

impl RestoreError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            RestoreError::Damage(e) => e.class(),
            RestoreError::Storage(e) => e.class(),
            RestoreError::Sort(e) => e.class(),
            RestoreError::Cut(e) => e.class(),
            RestoreError::Target(e) => e.class(),
            RestoreError::MemoryInUse { .. } => Class::Retry,
            RestoreError::TempDir { .. }
            | RestoreError::TooLittleMemory { .. }
            | RestoreError::NotProven(_)
            | RestoreError::Visitor(_)
            | RestoreError::Worker(_) => Class::Permanent,
        }
    }

    /// Whether the temporary directory is at fault, by its disk, its permissions or its file system.
    pub fn is_of_temp_dir(&self) -> bool {
        match self {
            RestoreError::TempDir { .. }
            | RestoreError::Sort(_)
            | RestoreError::Cut(CutError::Sort(_)) => true,
            RestoreError::Cut(CutError::Sst(error)) => error.is_io(),
            _ => false,
        }
    }
}

/// A piece of work that ended without a result.
pub(crate) fn lost(error: std::io::Error) -> RestoreError {
    RestoreError::Worker(error.to_string())
}

impl From<FetchError> for RestoreError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(e) => e.into(),
            FetchError::Storage(e) => e.into(),
        }
    }
}
