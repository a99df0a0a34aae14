//! The reasons for which records cannot be joined or written to SST files.

use pitr_archive::merge::SortError;
use pitr_format::{Cf, Class};

use crate::sst::traits::SstError;

/// Why records cannot become SST files.
#[derive(Debug, thiserror::Error)]
pub enum CutError {
    /// A kept write record refers to a value that the archive does not hold.
    #[error(
        "damaged archive: key {user_key}: the value written at {start_ts} is missing although a \
         write record refers to it; run `verify data` on the archive"
    )]
    MissingValue {
        /// User key, hex.
        user_key: String,
        /// Start ts of the transaction.
        start_ts: u64,
    },
    /// The archive holds two different records of one versioned key.
    #[error(
        "damaged archive: key {user_key} at {ts} has two different {cf} records; the archive mixes \
         the logs of different clusters or was changed"
    )]
    Conflict {
        /// Column family.
        cf: Cf,
        /// User key, hex.
        user_key: String,
        /// Commit ts or start ts.
        ts: u64,
    },
    /// The target's regions do not cover a key.
    #[error("no region of the target covers key {key}")]
    NoRegion {
        /// Encoded key, hex.
        key: String,
    },
    /// Temporary directory.
    #[error(transparent)]
    Sort(#[from] SortError),
    /// SST writer.
    #[error(transparent)]
    Sst(#[from] SstError),
}

impl CutError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            CutError::NoRegion { .. } => Class::Refresh,
            CutError::Sort(e) => e.class(),
            CutError::Sst(e) => e.class(),
            CutError::MissingValue { .. } | CutError::Conflict { .. } => Class::Permanent,
        }
    }

    /// Whether the archive is at fault, not the target or the disk.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            CutError::MissingValue { .. } | CutError::Conflict { .. }
        )
    }
}
