//! What a process supplies to capture tasks. [`join`](crate::join) implements this for a source that has no requirements of its own.

use async_trait::async_trait;
use futures::future::BoxFuture;
use pitr_cluster::tasks::Task;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::Flusher;
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};

use crate::{CaptureError, Feed};

/// Why a source cannot start or continue.
#[derive(Debug)]
pub enum Interruption {
    /// A new session starts after a delay.
    Failed(CaptureError),
    /// GC has removed versions that a scan needs.
    HistoryLost {
        /// The keys of the scan.
        range: EncodedRange,
        /// It needs the versions after this time.
        checkpoint: Ts,
        /// PD's GC safepoint.
        safe_point: Ts,
    },
    /// A new session starts after [`Host::wait_while_suspended`].
    Suspended {
        /// The cause, for people.
        reason: String,
    },
}

/// Opens archives and creates sources.
#[async_trait]
pub trait Host: Send + Sync {
    /// Opens the storage of a task, with its keys.
    fn open_storage(&self, task: &Task) -> Result<SharedStorage, StorageError>;

    /// Creates the source of one session. GC is not held yet, so this must be quick.
    async fn new_source(&self, task: &Task) -> Result<Box<dyn Source>, Interruption>;

    /// Returns when the cause of [`Interruption::Suspended`] is gone. GC is held meanwhile.
    async fn wait_while_suspended(&self, _task: &Task, _reason: &str) {}
}

/// The changes of one session. The methods are called in this order.
#[async_trait]
pub trait Source: Send + Sync {
    /// Checks the archive. `checkpoint` is the one in PD; a new log has none.
    async fn check_archive(
        &mut self,
        _archive: &SharedStorage,
        _checkpoint: Option<Ts>,
    ) -> Result<(), Interruption> {
        Ok(())
    }

    /// Checks a task that has changes left to capture.
    async fn check_start(&mut self, _now: Ts) -> Result<(), Interruption> {
        Ok(())
    }

    /// Checks the end of the store's earlier log, which `flusher` continues.
    async fn check_previous_log(
        &mut self,
        _archive: &SharedStorage,
        _flusher: &Flusher,
    ) -> Result<(), Interruption> {
        Ok(())
    }

    /// Returns the future that sends the changes. It is spawned, and dropped when the session ends.
    fn start(&mut self, feed: Feed) -> BoxFuture<'static, Interruption>;

    /// Called after each flush, with its meta.
    fn flushed(&mut self, _meta: ObjectInfo) {}

    /// Called about ten times a second between flushes, with an estimate of PD's time and the failure that is being retried.
    fn tick(&mut self, _feed: &Feed, _now: Ts, _failure: Option<&str>) {}
}
