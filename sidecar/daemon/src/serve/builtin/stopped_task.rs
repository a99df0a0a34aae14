//! Reports a TiKV that has missed the stop of a task, and still writes to its storage.

use std::time::Duration;

use pitr_cluster::net::status_address;
use pitr_coordinator::task_loads::TaskLoad;
use pitr_failure::Failure;
use pitr_tikv::cluster::Cluster;
use tokio::time::{Instant, sleep};

/// How long a TiKV may take to unload a task.
const UNLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the stores once, some time after `task` was stopped.
pub(super) async fn check(cluster: Cluster, task: String) {
    sleep(UNLOAD_TIMEOUT).await;
    while let Err(failure) = report_stores(&cluster, &task).await {
        let reason = failure.one_line();
        tracing::debug!(task, reason, "cannot check that the task is unloaded");
        sleep(UNLOAD_TIMEOUT).await;
    }
}

async fn report_stores(cluster: &Cluster, task: &str) -> Result<(), Failure> {
    // The coordinator of a new task repairs the stores.
    if !cluster.tasks.list().await?.0.is_empty() {
        return Ok(());
    }

    let now = Instant::now();
    for store in cluster.tikv_stores().await? {
        let address = status_address(&store).await;
        let page = cluster.metrics.log_backup_after(&address, now).await;
        let load = page.ok().and_then(|page| TaskLoad::read(&page, task));
        if load.is_some_and(|load| load.is_loaded) {
            tracing::error!(
                task,
                store = store.id,
                "a TiKV has missed the stop of the task, and still writes to its storage: restart that TiKV"
            );
        }
    }
    Ok(())
}
