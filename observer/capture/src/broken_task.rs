//! A task that is broken at its checkpoint: GC removed history before it was in the archive, or the archive holds another
//! history. Reported on the page, in the metrics and in PD, where every tool's `log status` finds it.
//!
//! After lost history the coordinator moves the checkpoint behind the gap, and the task continues. The other case needs an
//! operator.

use std::time::Duration;

use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::{Task, keys};
use pitr_format::Ts;
use pitr_proto::backup::StreamBackupError;
use prost::Message;
use tokio::time::sleep;

use crate::reporter::{Event, Reporter};
use crate::{Clients, time};

/// The error code in PD if GC has removed history that the log needs.
pub const GAP_CODE: &str = "PITR:Gap";
/// What comes next where sidecars write the log.
pub(crate) const LOG_CONTINUES: &str =
    "the coordinator continues the log after the gap, and takes a snapshot";

/// How often a broken task checks whether its checkpoint was moved.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a task whose checkpoint is `global` is broken, and what comes next.
pub fn reason(reporter: &dyn Reporter, global: Ts, safe_point: Ts, next: &str) -> String {
    format!(
        "broken at {}: GC removed history that the task still needs, its safepoint is {}; {next}",
        reporter.show_time(global),
        reporter.show_time(safe_point),
    )
}

/// The checkpoint that a message with a [`reason`] names.
pub fn checkpoint_of(message: &str) -> Option<Ts> {
    let (_, rest) = message.split_once("broken at ")?;
    let (tso, _) = rest.split_once(' ')?;
    tso.parse().ok().map(Ts::new)
}

/// Waits until the checkpoint of a task lies behind the history that GC has removed.
pub(crate) async fn wait_until_skipped(cluster: &Clients, task: &Task) {
    let start_ts = Ts::new(task.info.start_ts);
    loop {
        sleep(CHECKPOINT_POLL_INTERVAL).await;
        let global = cluster.tasks.global_checkpoint(&task.name).await;
        let safe_point = cluster.pd.gc_safe_point().await;
        if let (Ok(global), Ok(safe_point)) = (global, safe_point) {
            if !is_history_lost(global.unwrap_or(start_ts).max(start_ts), safe_point) {
                return;
            }
        }
    }
}

/// Reports the task as broken on the status page, in the metrics and in PD, under the error code `code`.
pub async fn declare(
    cluster: &Clients,
    reporter: &dyn Reporter,
    task: &Task,
    store: u64,
    (code, reason): (&str, &str),
) {
    reporter.report(task, Event::Broken { code, reason });
    let task = task.name.as_str();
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
pub(crate) async fn forget(cluster: &Clients, task: &str, store: u64) {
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
