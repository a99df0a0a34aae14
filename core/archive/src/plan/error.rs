//! The reasons for which a restore cannot be planned.

use std::io;
use std::path::PathBuf;

use pitr_format::{Class, Ts};
use pitr_storage::StorageError;

use crate::damage::Damage;
use crate::error::ArchiveError;
use crate::verdict::{Cause, Gap};

/// Why this archive or this window cannot be restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// `backupmeta` is missing.
    #[error(
        "archive {uri} has no `backupmeta` object: it was not started by `serve` or `log start`, so its start and its \
         cluster are unknown; `verify data` can still check it"
    )]
    NoBackupMeta {
        /// The archive.
        uri: String,
    },
    /// No readable `.ts` object.
    #[error(
        "archive {uri} has no checkpoint (`v1/global_checkpoint/*.ts`), so the time up to which it is complete is \
         unknown; wait for the first checkpoint of the log task"
    )]
    NoCheckpoint {
        /// The archive.
        uri: String,
    },
    /// T or the start lies outside of what the archive holds.
    #[error("{what} {asked} is outside the time range of the archive: {min} to {max}")]
    OutsideWindow {
        /// "restored-ts" or "start-ts".
        what: &'static str,
        /// The ts asked for.
        asked: Ts,
        /// Smallest ts possible.
        min: Ts,
        /// Largest ts possible.
        max: Ts,
    },
    /// Nothing proves that the ranges were empty when the log began.
    #[error(
        "the archive holds changes only since {start}, and its ranges are not known to have been empty then: a restore \
         needs a snapshot for the older data"
    )]
    NotProvenEmpty {
        /// Start of the log.
        start: Ts,
    },
    /// A form of archive that is not read.
    #[error("{object}: {what}")]
    Unsupported {
        /// The object.
        object: String,
        /// What is not supported.
        what: &'static str,
    },
    /// The archive lacks changes that the restore needs.
    #[error(
        "archive {uri} cannot restore this time exactly: {gap}; choose another time, which `tikv-pitr gaps -s URL` shows, or recover \
         lost objects with `tikv-pitr archive repair -s URL --from COPY`"
    )]
    Gap {
        /// The archive.
        uri: String,
        /// What is missing.
        gap: Box<Gap>,
    },
    /// Metadata is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The slices that have no room in memory cannot be written to the temporary directory.
    #[error(
        "cannot write the temporary file {path}: {source}; choose a writable directory with enough free space"
    )]
    TempDir {
        /// The file.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
    /// The chosen slices are more than the memory budget can hold.
    #[error(
        "the slices to be read do not fit into {most} bytes, a quarter of a memory budget of \
         {limit} ({slices} do); give the restore more memory, or choose an earlier time or fewer \
         ranges"
    )]
    TooLittleMemory {
        /// Slices that fit.
        slices: usize,
        /// Most bytes for them.
        most: u64,
        /// The whole budget.
        limit: u64,
    },
}

impl PlanError {
    /// Creates the error for a gap that rules out a restore from the archive at `uri`.
    pub fn of_gap(uri: &str, gap: Gap) -> Self {
        match gap.cause {
            Cause::Damaged(damage) => damage.into(),
            _ => PlanError::Gap {
                uri: uri.to_owned(),
                gap: Box::new(gap),
            },
        }
    }

    /// What to do about it: only the missing checkpoint may come by itself, or the storage back.
    pub fn class(&self) -> Class {
        match self {
            PlanError::NoCheckpoint { .. } => Class::Retry,
            PlanError::Storage(e) => e.class(),
            _ => Class::Permanent,
        }
    }
}

impl From<ArchiveError> for PlanError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Damage(damage) => damage.into(),
            ArchiveError::Storage(error) => error.into(),
            ArchiveError::NotALog { uri, error } => Damage::new(uri, error).into(),
        }
    }
}
