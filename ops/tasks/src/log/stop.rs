//! Stopping a task: it is removed, and so are the safepoints that held GC for it. Its archive stays as it is.

use pitr_authority::history;
use pitr_coordinator::coordinator::SERVICE as COORDINATOR_SERVICE;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_tikv::cluster::{Cluster, gc_holds};

use super::require_safe_change;
use crate::preflight::Exception;

/// Removes a task; the service safepoints that do not hold GC any more.
pub async fn stop(
    cluster: &Cluster,
    name: &str,
    exceptions: &[Exception],
) -> Result<Vec<String>, Failure> {
    let (tasks, _) = cluster.tasks.list().await?;
    let task = tasks.iter().find(|task| task.name == name);
    // No store has a paused task loaded.
    if let Some(running) = task.filter(|task| !task.paused) {
        require_safe_change(cluster, running, exceptions).await?;
    }
    let start_ts = task.map(|task| Ts::new(task.info.start_ts));
    history::stop(&cluster.tasks, name).await?;
    // The sidecars remove theirs when they see the task go; those that do not run cannot.
    let released = safe_points_of(cluster, name, start_ts).await?;
    for id in &released {
        cluster.pd.release_gc(id).await?;
    }
    Ok(released)
}

async fn safe_points_of(
    cluster: &Cluster,
    task: &str,
    start_ts: Option<Ts>,
) -> Result<Vec<String>, Failure> {
    let mut ids = vec![gc_holds::pause_service(task)];
    ids.extend(start_ts.map(|start_ts| gc_holds::start_service(task, start_ts)));
    for store in cluster.tikv_stores().await? {
        ids.push(gc_holds::store_service(task, store.id));
    }
    if cluster.tasks.list().await?.0.is_empty() {
        ids.push(COORDINATOR_SERVICE.to_owned());
    }
    ids.sort();
    ids.dedup();
    Ok(ids)
}
