//! The input of one session, as its source sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pitr_cluster::pd::{PdClient, PdError, is_history_lost};
use pitr_cluster::tasks::Task;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::{ObserverHandle, RegionMeta, SharedFrontier, TaskRanges};
use tokio::sync::mpsc;

use crate::host::Interruption;
use crate::{Subscription, SubscriptionError};

/// Takes the changes of one task until its session ends. Clones share the session.
///
/// A feed and its subscriptions keep the threads and the buffers of the session alive, so drop them together with the source's future.
#[derive(Clone)]
pub struct Feed(Arc<Inner>);

struct Inner {
    task: String,
    ranges: TaskRanges,
    pd: Arc<PdClient>,
    observer: ObserverHandle,
    frontier: SharedFrontier,
    next_id: AtomicU64,
    /// The largest timestamp that PD has returned.
    known_time: AtomicU64,
    lost: mpsc::Sender<Interruption>,
}

impl Feed {
    /// The receiver gets the first loss of history that a subscription finds.
    pub(crate) fn new(
        task: &Task,
        pd: Arc<PdClient>,
        observer: ObserverHandle,
        frontier: SharedFrontier,
    ) -> (Self, mpsc::Receiver<Interruption>) {
        let (lost, losses) = mpsc::channel(1);
        let inner = Inner {
            task: task.name.clone(),
            ranges: TaskRanges::new(task.encoded_ranges()),
            pd,
            observer,
            frontier,
            next_id: AtomicU64::new(1),
            known_time: AtomicU64::new(0),
            lost,
        };
        (Feed(Arc::new(inner)), losses)
    }

    /// Returns the name of the task.
    pub fn task(&self) -> &str {
        &self.0.task
    }

    /// Returns whether the task has keys in a range. Other regions need no subscription; records outside of the task are ignored.
    pub fn overlaps(&self, range: &EncodedRange) -> bool {
        self.0.ranges.intersect(range).next().is_some()
    }

    /// Gets a new timestamp from PD, from which the source can derive a resolved timestamp.
    pub async fn now(&self) -> Result<Ts, PdError> {
        let now = self.0.pd.tso().await?;
        self.0.known_time.fetch_max(now.get(), Ordering::Relaxed);
        Ok(now)
    }

    /// Returns whether PD has yet to reach a time.
    pub(crate) async fn is_future(&self, time: Ts) -> Result<bool, PdError> {
        Ok(time.get() > self.0.known_time.load(Ordering::Relaxed) && time > self.now().await?)
    }

    /// Starts to log a region that this store leads.
    pub async fn subscribe(&self, region: RegionMeta) -> Result<Subscription, SubscriptionError> {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        Subscription::start(self.clone(), id, region).await
    }

    /// Returns the observer, for a source that sends its own events instead of using [`Feed::subscribe`].
    pub fn observer(&self) -> &ObserverHandle {
        &self.0.observer
    }

    /// Returns how far the log is durable for each key.
    pub fn frontier(&self) -> &SharedFrontier {
        &self.0.frontier
    }

    /// Returns whether the future of the source has ended or was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.lost.is_closed()
    }

    /// Ends the session if GC may have removed versions after `checkpoint`. Some clients move GC past all service safepoints.
    pub(crate) async fn check_history(
        &self,
        range: &EncodedRange,
        checkpoint: Ts,
    ) -> Result<(), SubscriptionError> {
        let safe_point = self.0.pd.gc_safe_point().await?;
        if !is_history_lost(checkpoint, safe_point) {
            return Ok(());
        }
        // One loss is enough to end the session.
        let _ = self.0.lost.try_send(Interruption::HistoryLost {
            range: range.clone(),
            checkpoint,
            safe_point,
        });
        Err(SubscriptionError::HistoryLost {
            checkpoint,
            safe_point,
        })
    }
}
