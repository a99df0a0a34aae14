//! Divides the partitions of a restore among those who work on it, and remembers which are done.

use std::pin::pin;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_format::EncodedRange;
use tokio::sync::Notify;

use super::progress::ExpectedPart;
use crate::partition::histogram::Partition;
use crate::restore::report::Report;
use crate::target::TargetError;

/// A partition that the target has.
#[derive(Clone, Debug, Default)]
pub struct RestoredPartition {
    /// Its number.
    pub partition: usize,
    /// The encoded keys of the target that belong to it.
    pub ranges: Vec<EncodedRange>,
    /// Records of the log that were read for it, with those that were left out.
    pub log_records: u64,
    /// What was done.
    pub report: Report,
    /// Records that were left out because of newer versions.
    pub superseded: u64,
    /// What readers of the target must see, piece by piece. The digests begin with the partition. The last piece may be missing: the
    /// report has all of it together.
    pub parts: Vec<ExpectedPart>,
    /// Whether the restore has already compared it with the target, through [`Target::reader`](crate::target::Target::reader).
    pub is_confirmed: bool,
}

/// What is left to do of a restore, which may be resumed, and shared by several processes.
///
/// A partition may be restored twice: its records are the same each time.
#[async_trait]
pub trait Ledger: Send + Sync {
    /// The partitions of the restore: those that were agreed on when it began, or `proposed`.
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError>;

    /// Up to `most` partitions that nobody works on, the last ones first. Waits while others work on all that are left; empty
    /// when none is left to wait for.
    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError>;

    /// Notes that a partition which was taken here is in the target.
    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError>;

    /// All partitions, whoever restored them, in the order of their keys.
    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError>;

    /// Returns whether another process adds up the partitions. The outcome of this one is then empty.
    fn is_partial(&self) -> bool {
        false
    }
}

/// The ledger of restores in one process. If one of several that share it fails, the others wait for its partitions until they
/// are dropped.
#[derive(Debug, Default)]
pub struct MemoryLedger {
    state: Mutex<State>,
    progress: Notify,
}

#[derive(Debug, Default)]
struct State {
    partitions: Vec<Partition>,
    /// Partitions before this one were not taken yet.
    left: usize,
    /// Partitions that were taken and not written yet.
    taken: usize,
    restored: Vec<RestoredPartition>,
}

#[async_trait]
impl Ledger for MemoryLedger {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        let mut state = self.state.lock();
        if state.partitions.is_empty() {
            state.left = proposed.len();
            state.partitions = proposed;
        }
        Ok(state.partitions.clone())
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        loop {
            let mut progress = pin!(self.progress.notified());
            progress.as_mut().enable();
            {
                let mut state = self.state.lock();
                let end = state.left;
                if end > 0 || state.taken == 0 {
                    state.left = end.saturating_sub(most);
                    state.taken += end - state.left;
                    return Ok((state.left..end).rev().collect());
                }
            }
            progress.await;
        }
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        let mut state = self.state.lock();
        state.restored.push(partition);
        state.taken -= 1;
        self.progress.notify_waiters();
        Ok(())
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        let mut restored = self.state.lock().restored.clone();
        restored.sort_by_key(|restored| restored.partition);
        Ok(restored)
    }
}
