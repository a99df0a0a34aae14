//! Lets a checkpoint wait for the check for [unlogged changes](super::unlogged_changes). A coordinator that is killed then leaves no
//! time in the archive for which nobody has read the counters of the stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_format::Ts;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long a checkpoint waits at most. A log that stands still would lose more than a check that is late.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A checkpoint that waits until this is dropped.
pub(super) struct PendingCheckpoint {
    pub at: Ts,
    _release: oneshot::Sender<()>,
}

/// Passes pending checkpoints to the check of their task. Clones share the subscriptions.
#[derive(Clone, Default)]
pub(super) struct PendingCheckpoints(Arc<Mutex<BTreeMap<String, mpsc::Sender<PendingCheckpoint>>>>);

impl PendingCheckpoints {
    /// Receives the checkpoints of a task. They no longer wait once the receiver is closed.
    pub fn subscribe(&self, task: &str) -> mpsc::Receiver<PendingCheckpoint> {
        let (sender, receiver) = mpsc::channel(1);

        let mut checks = self.0.lock();
        checks.retain(|_, check| !check.is_closed());
        checks.insert(task.to_owned(), sender);
        receiver
    }

    /// Waits until the check of a task has released the checkpoint `at`.
    pub async fn wait_for_check(&self, task: &str, at: Ts) {
        let Some(check) = self.0.lock().get(task).cloned() else {
            return;
        };

        let (release, released) = oneshot::channel();
        let checkpoint = PendingCheckpoint {
            at,
            _release: release,
        };
        let waiting = async {
            if check.send(checkpoint).await.is_ok() {
                let _ = released.await;
            }
        };
        if timeout(CHECK_TIMEOUT, waiting).await.is_err() {
            tracing::info!(
                task,
                "the checkpoint advances before the check for range deletes and ingested files has finished"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    async fn waiting_time(pending: &PendingCheckpoints, task: &str) -> Duration {
        let start = Instant::now();
        pending.wait_for_check(task, Ts::new(7)).await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_checkpoint_waits_only_for_a_running_check_and_for_a_limited_time() {
        let pending = PendingCheckpoints::default();
        let mut checkpoints = pending.subscribe("t");
        assert_eq!(waiting_time(&pending, "other").await, Duration::ZERO);

        let duration = Duration::from_secs(2);
        let check = async {
            let checkpoint = checkpoints.recv().await.unwrap();
            sleep(duration).await;
            assert_eq!(checkpoint.at, Ts::new(7));
            drop(checkpoint);
        };
        let (waited, ()) = tokio::join!(waiting_time(&pending, "t"), check);
        assert!((duration..CHECK_TIMEOUT).contains(&waited), "{waited:?}");

        assert!(waiting_time(&pending, "t").await >= CHECK_TIMEOUT);

        checkpoints.close();
        assert_eq!(waiting_time(&pending, "t").await, Duration::ZERO);
    }
}
