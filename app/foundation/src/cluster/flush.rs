//! Asks the stores to flush their logs. A reply proves nothing, because TiKV also reports success after a failed upload.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use pitr_coordinator::directory;
use pitr_coordinator::task_coordinator::flush_now;
use tokio::time::sleep;

use super::Cluster;

/// The pause before each request. A flush covers only what was resolved before it, so one may not be enough. There are few, because
/// TiKV pauses a task after 30 failed flushes in a row.
const PAUSES_SECONDS: [u64; 6] = [0, 1, 2, 4, 8, 32];

/// Sends one request to each store. Returns false if a store does not support it.
pub async fn request(cluster: &Cluster) -> bool {
    let stores = directory::endpoints(&cluster.pd, &cluster.etcd)
        .await
        .unwrap_or_default();
    let flushes = stores
        .iter()
        .map(|store| flush_now(cluster.pd.security(), store));
    !join_all(flushes).await.contains(&false)
}

/// Repeats a [`request`] a few times. It never returns: drop it when the archive has reached the time that is needed.
pub async fn repeat<F: Future<Output = bool>>(request: impl Fn() -> F) -> Infallible {
    let mut has_warned = false;
    for seconds in PAUSES_SECONDS {
        sleep(Duration::from_secs(seconds)).await;
        if !request().await && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                "a store cannot flush on request, which needs TiKV 8.5.6 or a sidecar. Its next flush can take up to \
                 `log-backup.max-flush-interval` (3 minutes by default); lower that setting of TiKV to wait less"
            );
        }
    }
    pending().await
}
