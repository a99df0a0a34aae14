//! The errors of a [`Log`](super::Log).

use std::error::Error;
use std::fmt::Display;

use pitr_archive::ArchiveError;
use pitr_archive::fetch::FetchError;
use pitr_archive::verdict::Gap;
use pitr_format::Ts;
use pitr_storage::StorageError;

/// Why a call of a [`Log`](super::Log) failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The arguments are invalid. The log is unchanged and remains usable, but no flush passes the changes of the call.
    #[error("nothing was logged: {0}")]
    Rejected(String),
    /// A flush would pass changes that an earlier call has failed to add. Nothing was flushed, and the log remains usable.
    #[error(
        "cannot flush past {time}, because changes of that time were not logged; send them again, replay the commits since the \
         checkpoint after `Log::resume`, or give them up with `Log::abandon_until`"
    )]
    MissingChanges {
        /// The earliest timestamp of these changes; zero for a record with a malformed key.
        time: Ts,
    },
    /// The storage does not contain what the call requires.
    #[error("cannot log to {uri}: {reason}")]
    WrongArchive {
        /// The storage, without credentials.
        uri: String,
        /// What it contains, and what to do.
        reason: &'static str,
    },
    /// The archive ends before the changes that the caller can send.
    #[error(
        "the archive ends at {checkpoint}, before {replay_after}; send the commits since its end again, or create a new log"
    )]
    Behind {
        /// The end of the archive.
        checkpoint: Ts,
        /// The argument of [`Log::resume`](super::Log::resume).
        replay_after: Ts,
    },
    /// The end of the archive cannot be restored, so no later time could be either.
    #[error(
        "cannot continue the log in {uri}: {gap}; recover the objects with `tikv-pitr archive repair`, or create a new log"
    )]
    Incomplete {
        /// The storage, without credentials.
        uri: String,
        /// What is missing.
        gap: Box<Gap>,
    },
    /// Other users of the memory budget have left no room for 30 seconds. The call can be repeated.
    #[error(
        "the memory budget is exhausted; flush the other logs that share it, or give each log its own `Env`"
    )]
    Busy,
    /// The archive or its keys cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A request to the storage failed. Earlier changes remain buffered, and the call can be repeated.
    #[error("{0}; repeat the call when the storage is available")]
    Storage(Box<dyn Error + Send + Sync>),
    /// The changes after the checkpoint are lost, and the log accepts no more calls. The text says how to continue.
    #[error("the log has stopped: {0}")]
    Stopped(String),
}

impl LogError {
    pub(super) fn storage(cause: impl Error + Send + Sync + 'static) -> Self {
        LogError::Storage(Box::new(cause))
    }

    pub(super) fn stopped(cause: impl Display) -> Self {
        LogError::Stopped(format!(
            "{cause}; continue from its checkpoint with `Log::resume`"
        ))
    }

    /// `Log::resume` alone would replace the other writer in turn, and skip the commits that its checkpoint has passed.
    pub(super) fn replaced(checkpoint: Ts) -> Self {
        LogError::Stopped(format!(
            "another writer has taken over the archive; run only one. The commits after {checkpoint} that only this one was given may be \
             missing, also before the archive's checkpoint: if there are any, create a new log"
        ))
    }

    pub(super) fn rejected(cause: impl ToString) -> Self {
        LogError::Rejected(cause.to_string())
    }
}

impl From<StorageError> for LogError {
    fn from(error: StorageError) -> Self {
        LogError::Archive(error.into())
    }
}

impl From<FetchError> for LogError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(damage) => LogError::Archive(damage.into()),
            FetchError::Storage(error) => error.into(),
        }
    }
}
