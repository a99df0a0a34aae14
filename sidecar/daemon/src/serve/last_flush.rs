//! Lets the logs reach the time of a stop signal, because the cluster may be given up next.
//!
//! A sidecar's own last flush would end seconds earlier: its change stream is resolved with a delay, and the coordinator stops too.

use std::time::Duration;

use futures::future::try_join_all;
use pitr_capture::OpenStorage;
use pitr_failure::Failure;
use pitr_tasks::log::flush;
use pitr_tikv::cluster::Cluster;
use tokio::sync::watch;
use tokio::time::timeout;

use super::stop::stopped;

/// An open transaction or an outage must not delay a restart for long.
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until `stop` turns true, and then until the running logs have reached that time. The caller keeps them running meanwhile.
pub(super) async fn after_stop(
    mut stop: watch::Receiver<bool>,
    cluster: Cluster,
    open_storage: OpenStorage,
) {
    stopped(&mut stop).await;

    let flushing = Box::pin(flush_running_logs(&cluster, &open_storage));
    let reason = match timeout(LAST_FLUSH_TIMEOUT, flushing).await {
        Ok(Ok(())) => return,
        Ok(Err(failure)) => failure.what,
        Err(_) => format!(
            "the log did not get there within {} s",
            LAST_FLUSH_TIMEOUT.as_secs()
        ),
    };
    tracing::info!(
        reason,
        "the last changes before this stop reach the archive only when the log continues"
    );
}

async fn flush_running_logs(cluster: &Cluster, open_storage: &OpenStorage) -> Result<(), Failure> {
    let now = cluster.now().await?;
    let (tasks, _) = cluster.tasks.list().await?;
    let running = tasks
        .iter()
        .filter(|task| !task.paused && task.end_ts() >= now);
    let flushes = running.map(|task| async move {
        let storage = open_storage(&task.info)?;
        flush::reach(cluster, &storage, now, LAST_FLUSH_TIMEOUT).await
    });
    try_join_all(flushes).await.map(drop)
}
