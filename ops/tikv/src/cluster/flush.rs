//! Asks the stores to flush their logs. A reply proves nothing, because TiKV also reports success after a failed upload.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use pitr_coordinator::directory;
use pitr_coordinator::task_coordinator::flush_task;
use tokio::time::sleep;

use super::task_state::TaskState;
use super::{Cluster, members};

/// The pause before each request. A flush covers only what was resolved before it, so one may not be enough. There are few, because
/// TiKV pauses a task after 30 failed flushes in a row.
const PAUSES_SECONDS: [u64; 6] = [0, 1, 2, 4, 8, 32];

/// Sends one request to each store, for one task or for all. Returns false if a store does not support it.
pub async fn request(cluster: &Cluster, task: Option<&str>) -> bool {
    let mut stores = directory::endpoints(&cluster.pd, &cluster.etcd)
        .await
        .unwrap_or_default();
    // Otherwise commands that are repeated during an outage would make TiKV pause the task early.
    for status in members::stores(cluster).await.unwrap_or_default() {
        if status
            .tikv_logs
            .values()
            .any(|state| matches!(state, TaskState::Failing { .. }))
        {
            stores.retain(|store| store.store_id != status.store_id);
        }
    }
    let flushes = stores
        .iter()
        .map(|store| flush_task(cluster.pd.security(), store, task));
    !join_all(flushes).await.contains(&false)
}

/// Repeats a [`request`] a few times. It never returns: drop it when the archive has reached the time that is needed.
pub async fn repeat<F: Future<Output = bool>>(request: impl Fn() -> F) -> Infallible {
    repeat_after(PAUSES_SECONDS, request).await
}

/// Like [`repeat`], with one request after each of these pauses.
pub async fn repeat_after<F: Future<Output = bool>>(
    pauses_seconds: impl IntoIterator<Item = u64>,
    request: impl Fn() -> F,
) -> Infallible {
    let mut has_warned = false;
    for seconds in pauses_seconds {
        sleep(Duration::from_secs(seconds)).await;
        if !request().await && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                "a store cannot flush on request. If it has a sidecar, check that it runs. TiKV's own log before 8.5.6 flushes \
                 only by its `log-backup.max-flush-interval` (3 minutes by default)"
            );
        }
    }
    pending().await
}
