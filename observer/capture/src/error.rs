//! Why a task is not captured, or why a store has left the cluster.

use std::error::Error;
use std::io;
use std::net::SocketAddr;

use pitr_archive::fetch::FetchError;
use pitr_authority::AuthorityError;
use pitr_authority::seat::SeatError;
use pitr_cluster::etcd::EtcdError;
use pitr_cluster::pd::PdError;
use pitr_cluster::tasks::TaskError;
use pitr_format::Ts;
use pitr_observer::StartError;
use pitr_observer::log_writer::WriteError;
use pitr_observer::{Fault, FlushError, PublishError, SealError};
use pitr_storage::StorageError;

use crate::members::Member;

/// An error of the host.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// A failure of the capture. Those of one task are reported and retried; [`join`](crate::join) lists the ones that it returns.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CaptureError {
    /// A request to PD failed.
    #[error(transparent)]
    Pd(#[from] PdError),
    /// A request to PD's etcd failed.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The task registry cannot be read.
    #[error(transparent)]
    Task(#[from] TaskError),
    /// Another process has taken the store over, or PD cannot confirm that none has.
    #[error(transparent)]
    Seat(#[from] SeatError),
    /// This process must not write into the archive.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// A request to the storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The encryption keys of the archive are unavailable.
    #[error(transparent)]
    Keys(#[from] FetchError),
    /// The threads of the observer cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The observer has stopped.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// A flush failed.
    #[error(transparent)]
    Flush(#[from] FlushError),
    /// A checkpoint was not published.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The host refused the task, or its source failed.
    #[error(transparent)]
    Host(BoxError),
    /// The source sent a malformed record.
    #[error("a row was refused: {}", .0.reason)]
    RowRefused(Fault),
    /// This many subscriptions started after the checkpoint of their range.
    #[error("{0} ranges were read from too late")]
    ReadTooLate(usize),
    /// The archive was probably not mounted during the flush.
    #[error("the last flush is not in the archive")]
    FlushMissing {
        /// Its meta and the storage.
        place: String,
    },
    /// PD was restored from a backup.
    #[error("PD's clock is behind the checkpoint")]
    ClockBehind {
        /// PD's time.
        now: Ts,
        /// The durable checkpoint.
        checkpoint: Ts,
    },
    /// Nothing is lost: the next session starts at the current checkpoint.
    #[error(
        "GC passed this sidecar's last known checkpoint, but other sidecars have continued the log"
    )]
    StaleCheckpoint,
    /// Such a task would look complete immediately.
    #[error("the task has no key ranges")]
    NoRanges,
    /// The registration has changed while the task was loaded.
    #[error("the task was stopped or registered again in the meantime")]
    TaskReplaced,
    /// Another running process writes the log of the store.
    #[error("store {store_id} is served by {holder}")]
    StoreTaken {
        /// The store.
        store_id: u64,
        /// That process.
        holder: Box<Member>,
    },
    /// The store is a tombstone.
    #[error("store {0} was removed from the cluster")]
    StoreRemoved(u64),
    /// The next start reads the changes after the checkpoint again.
    #[error("stopped, but the last flush failed")]
    LastFlushFailed,
    /// The next start reads the changes after the checkpoint again.
    #[error("stopped without a last flush: no member of PD answers")]
    StoppedWithoutPd {
        /// The members.
        urls: Vec<String>,
    },
    /// The LogBackup service cannot start.
    #[error(
        "cannot listen on {addr}: {source}; set `Config::listen` to a free address of this machine"
    )]
    Listen {
        /// The configured address.
        addr: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A setting is out of range.
    #[error("invalid configuration: {0}")]
    Config(&'static str),
    /// A background task has panicked or ended early.
    #[error("{0}")]
    Internal(&'static str),
}

impl From<WriteError<CaptureError>> for CaptureError {
    fn from(error: WriteError<CaptureError>) -> Self {
        match error {
            WriteError::Host(error) => error,
            WriteError::Seal(error) => error.into(),
            WriteError::Flush(error) => error.into(),
            WriteError::Publish(error) => error.into(),
            WriteError::RowRefused(fault) => CaptureError::RowRefused(fault),
            WriteError::ReadTooLate(ranges) => CaptureError::ReadTooLate(ranges),
        }
    }
}

/// An error and its causes in one line; a cause that the text before already quotes is left out.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        next = cause.source();
    }
    text
}
