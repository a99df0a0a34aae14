//! A task that is broken at its checkpoint: GC removed history before it was in the archive, or the archive holds another
//! history. Reported on the page, in the metrics and in PD, where every tool's `log status` finds it.
//!
//! After lost history the coordinator moves the checkpoint behind the gap, and the task continues. The other case needs an
//! operator.

use std::time::Duration;

use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::{Task, keys};
use pitr_format::Ts;
use pitr_observer::TaskStatus as MetricStatus;
use pitr_operations::cluster::Cluster;
use pitr_operations::time;
use pitr_proto::backup::StreamBackupError;
use prost::Message;
use tokio::time::sleep;

use crate::serve::reporting::Reports;

/// What comes next where sidecars write the log.
pub(in crate::serve) const LOG_CONTINUES: &str =
    "the coordinator continues the log after the gap, and takes a snapshot";
/// What an operator has to do where TiKV writes it.
pub(in crate::serve) const START_NEW_TASK: &str = "stop the task, and start a new one in an empty storage: \
     `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`";

/// How often a broken task checks whether its checkpoint was moved.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a task whose checkpoint is `global` is broken, and what comes next.
pub(in crate::serve) fn reason(global: Ts, safe_point: Ts, next: &str) -> String {
    format!(
        "broken at {}: GC removed history that the task still needs, its safepoint is {}; {next}",
        time::line(global),
        time::line(safe_point),
    )
}

/// Waits until the checkpoint of a task lies behind the history that GC has removed.
pub(in crate::serve) async fn wait_until_skipped(cluster: &Cluster, task: &Task) {
    let start_ts = Ts::new(task.info.start_ts);
    loop {
        sleep(CHECKPOINT_POLL_INTERVAL).await;
        let global = cluster.tasks.global_checkpoint(&task.name).await;
        let safe_point = cluster.pd.gc_safe_point().await;
        if let (Ok(global), Ok(safe_point)) = (global, safe_point)
            && !is_history_lost(global.unwrap_or(start_ts).max(start_ts), safe_point)
        {
            return;
        }
    }
}

/// Reports the task as broken on the status page, in the metrics and in PD, under the error code `code`.
pub(in crate::serve) async fn declare(
    cluster: &Cluster,
    reports: &Reports,
    task: &str,
    store: u64,
    (code, reason): (&str, &str),
) {
    reports.board.set_failing(task, reason, true);
    let metrics = &reports.metrics;
    metrics.observer.set_task_status(task, MetricStatus::Error);
    let fatal = &metrics.observer.fatal_errors;
    fatal.with_label_values(&[code]).inc();
    tracing::error!(task, reason, "the task is broken");
    let error = StreamBackupError {
        happen_at: time::local_now().physical_ms(),
        error_code: code.to_owned(),
        error_message: format!("[store = {store}] {reason}"),
        store_id: store,
    };
    let key = last_error_key(task, store);
    if let Err(error) = cluster.etcd.put(key, error.encode_to_vec()).await {
        tracing::warn!(task, %error, "cannot record the error in PD");
    }
}

/// Removes the report from PD. The coordinator does so too, but maybe before the report was written.
pub(in crate::serve) async fn forget(cluster: &Cluster, task: &str, store: u64) {
    if let Err(error) = cluster
        .etcd
        .delete(last_error_key(task, store).as_bytes())
        .await
    {
        tracing::warn!(task, %error, "cannot clear the earlier error in PD");
    }
}

fn last_error_key(task: &str, store: u64) -> String {
    format!("{}{task}/{store}", keys::LAST_ERROR)
}
