//! Sends the stock TiKV stores the events that one of them [has missed](crate::task_loads).
//!
//! A reload is a pause whose key has a lease, which is revoked at once. So the pause also ends if this process or PD fails, and whoever
//! writes the key meanwhile detaches it from the lease, and keeps the task paused.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::etcd::Lease;
use pitr_cluster::tasks::{Task, TaskError, TaskRegistry};
use tokio::time::Instant;

use crate::leadership::Leadership;
use crate::store_pages;
use crate::task_loads::{Fault, TaskLoad};

/// How long the pause of a reload lasts if its lease is not revoked.
const PAUSE_TTL: Duration = Duration::from_secs(10);
const REVOKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Stopped tasks that one reload unloads, which limits its transaction.
const MAX_STOPPED_TASKS: usize = 16;

/// Records the metrics of a store. Returns whether they show its own log backup.
pub(crate) fn record(
    shared: &Leadership,
    store: u64,
    task: &str,
    registered: i64,
    page: &[u8],
) -> bool {
    // TiKV supports one task. With several, its counts cannot be attributed.
    let is_only_task = shared.needs.lock().len() == 1;
    let Some(load) = TaskLoad::read(page, task).filter(|_| is_only_task) else {
        return false;
    };
    let now = Instant::now();
    shared.loads.lock().add(store, load, registered, now);
    true
}

/// Reads and records the metrics of all stores. Returns those that have a new reading.
pub(crate) async fn read_stores(
    shared: Arc<Leadership>,
    task: String,
    registered: i64,
) -> Vec<u64> {
    let endpoints = shared.endpoints.borrow().clone();
    // A new leader does not know the stores yet.
    if !endpoints.is_empty() {
        let exists = |store: u64| endpoints.iter().any(|endpoint| endpoint.store_id == store);
        shared.loads.lock().retain(exists);
    }

    let recorded = store_pages::read(&shared, |store, page| {
        record(&shared, store, &task, registered, page)
    })
    .await;
    recorded
        .into_iter()
        .filter_map(|(store, is_recorded)| is_recorded?.then_some(store))
        .collect()
}

/// Repairs the fault of a store, and logs the result. Returns false if a pause is unsafe; otherwise the stores may have unloaded the task.
pub(crate) async fn repair(shared: &Leadership, task: &Task, store: u64, fault: Fault) -> bool {
    let name = task.name.as_str();
    let cause = fault.cause();
    if let Err(reason) = shared.options.recovery.check_safe_change(task).await {
        tracing::error!(
            task = name,
            store,
            cause,
            reason,
            "a TiKV has missed a change of the task, and a pause is not known to be safe: restart that TiKV"
        );
        return false;
    }

    let (result, remedy) = if fault == Fault::MissedPause {
        let repeated = shared.tasks.repeat_pause(name).await;
        (repeated, "the pause was repeated")
    } else {
        let reloaded = reload(shared, name, store).await;
        (reloaded, "the task was paused and resumed")
    };
    match result {
        Ok(true) => tracing::warn!(
            task = name,
            store,
            cause,
            "a TiKV has missed a change of the task, so {remedy}"
        ),
        // The transaction may have succeeded at an attempt whose response was lost.
        Ok(false) => tracing::info!(
            task = name,
            store,
            cause,
            "the pause key or the coordinator has changed, so the store is checked again"
        ),
        Err(error) => tracing::warn!(
            task = name,
            store,
            cause,
            %error,
            "a TiKV has missed a change of the task, and the repair is retried"
        ),
    }
    true
}

/// The end of the message in a pause that repairs a missed event. PD stores nothing else by which other processes can recognize it.
pub const RELOAD_MESSAGE_END: &str = "this pause ends by itself";

async fn reload(shared: &Leadership, task: &str, store: u64) -> Result<bool, TaskError> {
    let reason = format!("store {store} has to reload the task; {RELOAD_MESSAGE_END}");
    let value = shared.options.recovery.pause_value(&reason);
    let others = shared.loads.lock().other_tasks();
    let stopped: Vec<String> = others
        .into_iter()
        .filter(|other| other != task)
        .take(MAX_STOPPED_TASKS)
        .collect();

    shared.loads.lock().expect_reload();
    pause_briefly(&shared.tasks, task, &stopped, value).await
}

/// Pauses a running task and the `stopped` ones, and ends that pause. False if nothing was written.
pub async fn pause_briefly(
    tasks: &TaskRegistry,
    task: &str,
    stopped: &[String],
    value: Vec<u8>,
) -> Result<bool, TaskError> {
    let lease = Lease::grant(tasks.etcd().clone(), PAUSE_TTL).await?;
    let paused = tasks.pause_leased(task, stopped, value, lease.id()).await;
    // At once: a watch that reconnected in between would get the resume without the pause.
    lease.end(REVOKE_TIMEOUT).await;
    paused
}
