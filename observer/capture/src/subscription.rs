//! Enforces the order of a region's events, so that the checkpoint cannot pass a change that the observer did not take.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use pitr_cluster::pd::PdError;
use pitr_format::key::split_versioned;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, EncodedRange, RecordBatch, RecordRef, Ts};
use pitr_observer::{RegionMeta, SendError, SourceEvent, SubId};
use tokio::runtime::Handle;

use crate::Feed;

/// Why a call of a [`Subscription`] failed. Except after `LateCommit`, nothing is lost if you drop the subscription and start another one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SubscriptionError {
    /// Only from [`Subscription::try_send`].
    #[error("the queue or the memory budget is full; subscribe to the region again")]
    Full,
    /// The batch might never fit.
    #[error(
        "a batch of {0} bytes exceeds a quarter of the memory budget; send smaller batches, or raise the budget"
    )]
    TooLarge(u64),
    /// An earlier batch was refused or cancelled, or the session has ended.
    #[error("the subscription has ended; subscribe to the region again")]
    Ended,
    /// The calls are in the wrong order.
    #[error("a timestamp was resolved before `Subscription::finish_scan`")]
    ScanUnfinished,
    /// Later transactions could commit before that time.
    #[error("{0} cannot be resolved, because PD has not reached that time")]
    FutureTime(Ts),
    /// Unless it is a duplicate, the log lacks this commit, and the cluster needs a new snapshot.
    #[error(
        "commit {0} was sent after its time was resolved, so restores may lack it; fix the source, and take a snapshot"
    )]
    LateCommit(Ts),
    /// The session ends. The coordinator records the gap, and the log continues after it.
    #[error("the scan needs the versions after {checkpoint}, but the GC safepoint is {safe_point}")]
    HistoryLost {
        /// The start of the scan.
        checkpoint: Ts,
        /// PD's GC safepoint.
        safe_point: Ts,
    },
    /// The GC safepoint cannot be read.
    #[error(transparent)]
    Pd(#[from] PdError),
}

impl From<SendError> for SubscriptionError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Full(_) => SubscriptionError::Full,
            SendError::Closed => SubscriptionError::Ended,
        }
    }
}

/// An uninterrupted observation of one region. Share it between the apply hook and the scan with an `Arc`.
///
/// 1. Make the apply hook pass the records of the region to [`try_send`](Self::try_send).
/// 2. Take a snapshot, [`send`](Self::send) its versions after the [`checkpoint`](Self::checkpoint), and call
///    [`finish_scan`](Self::finish_scan).
/// 3. Call [`resolve`](Self::resolve) regularly.
/// 4. Drop it after an error, a leader change, a split, a merge or a Raft snapshot.
///
/// Records belong to the column families `default` and `write`, and their keys lack the `z` prefix. They may arrive in any order, and
/// more than once, until their time is resolved.
pub struct Subscription {
    feed: Feed,
    id: SubId,
    range: EncodedRange,
    checkpoint: Ts,
    resolved: AtomicU64,
    is_scanned: AtomicBool,
    has_lost_records: AtomicBool,
    /// An apply thread may drop the last reference.
    runtime: Handle,
}

/// Sets the flag unless the observer takes the batch. A guard also covers a cancelled future.
struct LossGuard<'a>(Option<&'a AtomicBool>);

impl LossGuard<'_> {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for LossGuard<'_> {
    fn drop(&mut self) {
        if let Some(has_lost_records) = self.0 {
            has_lost_records.store(true, SeqCst);
        }
    }
}

impl Subscription {
    pub(crate) async fn start(
        feed: Feed,
        id: SubId,
        region: RegionMeta,
    ) -> Result<Self, SubscriptionError> {
        if feed.is_closed() {
            return Err(SubscriptionError::Ended);
        }
        let range = region.range.clone();
        let checkpoint = feed.frontier().min_over(&range);
        feed.observer()
            .send(SourceEvent::Started {
                sub: id,
                region,
                checkpoint_ts: checkpoint,
            })
            .await?;
        Ok(Subscription {
            feed,
            id,
            range,
            checkpoint,
            resolved: AtomicU64::new(0),
            is_scanned: AtomicBool::new(false),
            has_lost_records: AtomicBool::new(false),
            runtime: Handle::current(),
        })
    }

    /// Returns the time up to which the region was durable when the subscription started.
    pub fn checkpoint(&self) -> Ts {
        self.checkpoint
    }

    /// Adds records without blocking. An apply hook may ignore the error, because [`resolve`](Self::resolve) fails from then on.
    pub fn try_send(&self, records: RecordBatch) -> Result<(), SubscriptionError> {
        // Many applied commands change only locks.
        if records.is_empty() {
            return self.check_open();
        }
        let guard = LossGuard(Some(&self.has_lost_records));
        self.feed.observer().try_send(self.batch(records)?)?;
        guard.disarm();
        Ok(())
    }

    /// Adds records, and waits while the memory budget is exhausted. An error or a cancellation ends the subscription.
    pub async fn send(&self, records: RecordBatch) -> Result<(), SubscriptionError> {
        let guard = LossGuard(Some(&self.has_lost_records));
        self.feed.observer().send(self.batch(records)?).await?;
        guard.disarm();
        Ok(())
    }

    /// Declares that the initial scan was sent, and checks with PD that GC had not passed the checkpoint.
    ///
    /// The scan must include the long values of its commits and of pending locks, even if they were written before the checkpoint.
    pub async fn finish_scan(&self) -> Result<(), SubscriptionError> {
        self.check_open()?;
        self.feed
            .check_history(&self.range, self.checkpoint)
            .await?;
        self.is_scanned.store(true, SeqCst);
        Ok(())
    }

    /// Declares that a call of `send` or `try_send` has returned for every commit up to and including `time`, and that no other such
    /// commit can occur. It must not pass the start of a pending lock, whose long value a truncation could then delete.
    pub async fn resolve(&self, time: Ts) -> Result<(), SubscriptionError> {
        self.check_open()?;
        if !self.is_scanned.load(SeqCst) {
            return Err(SubscriptionError::ScanUnfinished);
        }
        if self.feed.is_future(time).await? {
            return Err(SubscriptionError::FutureTime(time));
        }
        self.resolved.fetch_max(time.get(), SeqCst);
        Ok(self
            .feed
            .observer()
            .send(SourceEvent::Resolved {
                sub: self.id,
                ts: time,
            })
            .await?)
    }

    fn check_open(&self) -> Result<(), SubscriptionError> {
        if self.has_lost_records.load(SeqCst) || self.feed.is_closed() {
            return Err(SubscriptionError::Ended);
        }
        Ok(())
    }

    fn batch(&self, mut records: RecordBatch) -> Result<SourceEvent, SubscriptionError> {
        self.check_open()?;
        let resolved = Ts::new(self.resolved.load(SeqCst));
        if let Some(time) = (&records)
            .into_iter()
            .find_map(|record| late_commit(record, resolved))
        {
            let error = SubscriptionError::LateCommit(time);
            // An apply hook may ignore the result.
            tracing::error!(task = self.feed.task(), "{error}");
            return Err(error);
        }
        let limit = self.feed.observer().memory_budget() / 4;
        if records.held_bytes() as u64 > limit {
            records.shrink_to_fit();
        }
        match records.held_bytes() as u64 {
            size if size > limit => Err(SubscriptionError::TooLarge(size)),
            _ => Ok(SourceEvent::Batch {
                sub: self.id,
                records,
            }),
        }
    }
}

/// A rollback can arrive at any time, and can rewrite an earlier commit to mark it.
fn late_commit(record: RecordRef<'_>, resolved: Ts) -> Option<Ts> {
    let (_, time) = split_versioned(record.key)
        .ok()
        .filter(|(_, time)| record.cf == Cf::Write && *time <= resolved)?;
    let write = WriteView::parse(record.value).ok()?;
    (matches!(write.kind, WriteType::Put | WriteType::Delete) && !write.overlapped_rollback)
        .then_some(time)
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let observer = self.feed.observer().clone();
        if let Err(SendError::Full(ended)) = observer.try_send(SourceEvent::Ended { sub: self.id })
        {
            self.runtime
                .spawn(async move { observer.send(ended).await });
        }
    }
}
