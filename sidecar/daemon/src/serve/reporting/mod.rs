//! What the status page and the metrics show of the running sidecar.

pub(super) mod checkpoint_blockers;
pub(super) mod cluster_watch;
pub(super) mod recovery_windows;
pub(super) mod region_page;
pub(super) mod task_reporter;
pub(super) mod temp_disk;
mod volume_watch;

use std::sync::Arc;
use std::time::Duration;

pub(super) use pitr_capture::BackgroundTask;
use pitr_cluster::kv::HeldLock;
use pitr_cluster::tls::Security;
use pitr_coordinator::leadership::PauseCause;
use pitr_failure::{Code, Failure};
use pitr_format::EncodedRange;
use pitr_notation::time;
use pitr_observer::TaskStatus as MetricStatus;
use pitr_tasks::log::job_reports::JobFailure;
use pitr_tasks::log::reason::Reason;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::members::StoreStatus;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::task_state::TaskState;

use crate::admin::{Board, Metrics};
use crate::config::Config;

/// Formats a failure for the log, with the cause and the advice that `status` gives.
fn short_line(failure: &str) -> String {
    let (reason, action) = Reason::of_line(failure);
    let code = Code::of_line(failure).map_or(String::new(), |code| format!("{code}: "));
    match (reason.fault, action) {
        (Some(fault), _) => format!(
            "{code}cannot write to the archive: {reason}; {}",
            fault.remedy()
        ),
        (None, Some(action)) => format!("{reason}; {action}"),
        (None, None) => reason.to_string(),
    }
}

/// Where everything is reported. Clones share it.
#[derive(Clone)]
pub(super) struct Reports {
    /// What `/status.json` shows.
    pub board: Arc<Board>,
    /// What `/metrics` shows.
    pub metrics: Arc<Metrics>,
}

impl Reports {
    pub fn new(config: &Config, security: &Security) -> Result<Self, Failure> {
        let metrics = Metrics::new(security.clone())
            .map_err(|error| Failure::from_error(Code::Internal, &error))?;
        metrics.show_flush_interval(config.log_backup.flush_interval());
        metrics.show_restore_time_limit(config.restore_time_limit.get());
        if config.pd_endpoints.is_empty() {
            metrics.hide_tasks();
        }
        Ok(Reports {
            board: Arc::new(Board::new(config.lag_limit.get())),
            metrics: Arc::new(metrics),
        })
    }

    /// The process has found its cluster, and its store if it serves one.
    pub fn show_connected(&self, cluster: &Cluster, store_id: Option<u64>) {
        self.metrics.show_cluster(cluster.pd.cluster_id());
        self.board.update(|page| {
            page.cluster_id = Some(cluster.pd.cluster_id());
            page.store_id = store_id;
            page.waiting_for.clear();
        });
    }

    pub fn show_running(&self, task: &str, start_ts: u64) {
        self.board.set_state(task, start_ts, TaskState::Running);
        let metrics = &self.metrics.observer;
        metrics.set_task_status(task, MetricStatus::Running);
    }

    pub fn show_paused(&self, task: &str, start_ts: u64, pause: Option<Pause>) {
        if let Some(pause) = &pause
            && pause.cause() == PauseCause::TemporaryFailure
        {
            let reason = short_line(pause.message.as_deref().unwrap_or_default());
            tracing::warn!(
                task,
                reason,
                "a store has paused the task, which is retried"
            );
        }
        self.board.set_paused(task, start_ts, pause);
        let metrics = &self.metrics.observer;
        metrics.set_task_status(task, MetricStatus::Paused);
    }

    /// The task fails, and is retried after this time, if that is known.
    pub fn show_failing(&self, task: &str, reason: &str, retry_in: Option<Duration>) {
        self.board.set_failing(task, reason, false);
        let next_attempt = retry_in.map(|delay| {
            let at = time::local_now().physical_ms() + delay.as_millis() as u64;
            time::utc_second((at / 1000) as i64)
        });
        self.board
            .task(task, |status| status.next_attempt = next_attempt);
        let metrics = &self.metrics.observer;
        metrics.set_task_status(task, MetricStatus::Error);
        tracing::warn!(
            task,
            reason = short_line(reason),
            "the task fails and is retried"
        );
        tracing::debug!(task, reason, "the whole error");
    }

    /// Something was written for the task.
    pub fn show_working(&self, task: &str, start_ts: u64) {
        self.show_running(task, start_ts);
        if let Some(outage) = self.board.end_outage(task) {
            let seconds = outage.as_secs();
            tracing::info!(task, seconds, "the task has recovered");
        }
    }

    /// How often a snapshot that is due could not be taken since the last one, and why.
    pub fn show_snapshots(&self, task: &str, failures: u64, last: Option<&Failure>) {
        self.metrics.show_snapshot_failures(task, failures);
        self.show_snapshot_problem(task, last);
        self.board.request_refresh();
    }

    /// Another process coordinates the task now, and reports its snapshots.
    pub fn forget_snapshots(&self, task: &str) {
        self.metrics.forget_snapshot_failures(task);
        self.show_snapshot_problem(task, None);
    }

    /// Shows the lock that stalls TiKV's own log, which has only one task.
    pub fn show_lock(&self, range: &EncodedRange, lock: HeldLock) {
        let held_by = checkpoint_blockers::held_by_lock(range, lock);
        self.board.update(|page| {
            page.tasks
                .values_mut()
                .for_each(|task| task.held_by = Some(held_by.clone()))
        });
    }

    /// Counts failed flushes of TiKV's own log.
    pub fn count_failed_flushes(&self, count: u64) {
        self.metrics
            .observer
            .errors
            .with_label_values(&["flush"])
            .inc_by(count);
    }

    fn show_snapshot_problem(&self, task: &str, last: Option<&Failure>) {
        // It has a time, because the next attempt may be long after the cause has gone.
        let problem =
            last.map(|failure| JobFailure::new(failure, time::show(time::local_now())).to_string());
        self.board
            .task(task, |status| status.snapshot_problem = problem);
    }

    /// The stores of the cluster, as last read from PD.
    pub fn show_stores(&self, stores: Vec<StoreStatus>) {
        self.board.update(|page| {
            self.metrics.show_stores(&stores, page.tasks.keys());
            page.stores = stores;
        });
    }
}
