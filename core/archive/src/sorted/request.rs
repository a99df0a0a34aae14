//! A request to sort a part of the log, and the ways in which it can fail.

use std::collections::BTreeSet;
use std::path::PathBuf;

use pitr_format::slice::SliceBuildError;
use pitr_format::sorted_part::SortedPartError;
use pitr_format::{Class, Ts};
use pitr_storage::StorageError;

use super::pace::Limits;
use crate::damage::Damage;
use crate::fetch::FetchError;
use crate::merge::SortError as MergeError;

/// What to sort.
#[derive(Clone, Debug)]
pub struct SortRequest {
    /// Only flushes of these stores; all if `None`.
    pub stores: Option<BTreeSet<u64>>,
    /// Whether older flushes are looked at too that are in no part any more, which takes a listing of all metas. Otherwise, those behind the
    /// newest part of each store.
    pub looks_back: bool,
    /// Only flushes up to here. Of those after the checkpoint, some may still come.
    pub until: Ts,
    /// Plaintext of a part, about.
    pub part_bytes: u64,
    /// Plaintext that is worth a part.
    pub least_bytes: u64,
    /// For what has no room in memory, and for the part itself.
    pub temp_dir: PathBuf,
    /// What the work may take.
    pub limits: Limits,
}

/// Why nothing was sorted.
#[derive(Debug, thiserror::Error)]
pub enum SortError {
    /// The archive is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The temporary directory failed while records were sorted.
    #[error(transparent)]
    Merge(#[from] MergeError),
    /// The temporary directory failed.
    #[error("temporary directory {path}: {source}; choose another one")]
    TempDir {
        /// The directory.
        path: PathBuf,
        /// The system's answer.
        source: std::io::Error,
    },
    /// No longer returned: sorted parts of an encrypted log are encrypted. It remains for callers that match it.
    #[error("{0}: the log is encrypted")]
    Encrypted(String),
    /// A record has no place in a slice.
    #[error("a record cannot be written: {0}")]
    Slice(#[from] SliceBuildError),
    /// The index cannot be written.
    #[error(transparent)]
    Index(#[from] SortedPartError),
    /// What was read back is not what was sorted.
    #[error("the sorted records do not match the log, and were discarded: {0}")]
    NotProven(String),
    /// A worker ended early.
    #[error("a worker ended early: {0}")]
    Worker(String),
}

impl SortError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            SortError::Storage(error) => error.class(),
            _ => Class::Permanent,
        }
    }
}

impl From<FetchError> for SortError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(damage) => damage.into(),
            FetchError::Storage(error) => error.into(),
        }
    }
}
