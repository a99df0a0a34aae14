//! Reports that GC has passed the checkpoint of TiKV's own log, which TiKV does not check. As with a sidecar, the report in PD makes the
//! coordinator continue the log after the gap.

use pitr_capture::OpenStorage;
use pitr_capture::broken_task::{self, GAP_CODE};
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_tasks::log::lost_history;
use pitr_tikv::cluster::Cluster;

use crate::serve::reporting::task_reporter::TaskReporter;

/// Stands for "no store" where a store id is asked for.
const NO_STORE: u64 = 0;
const NEXT_STEP: &str = "unless the task is paused, the coordinator continues the log after the gap, and takes a snapshot";

#[derive(Clone, Copy)]
enum State {
    /// An earlier process may have left a report in PD.
    Unknown,
    /// GC has passed this checkpoint.
    Open(Ts),
    Closed,
}

/// The report of one task.
pub(super) struct GapReport {
    cluster: Cluster,
    open_storage: OpenStorage,
    reporter: TaskReporter,
    task: Task,
    state: State,
    is_declared: bool,
    has_warned: bool,
}

impl GapReport {
    pub fn new(
        cluster: Cluster,
        open_storage: OpenStorage,
        reporter: TaskReporter,
        task: Task,
    ) -> Self {
        GapReport {
            cluster,
            open_storage,
            reporter,
            task,
            state: State::Unknown,
            is_declared: false,
            has_warned: false,
        }
    }

    /// Reports the task as broken. Called for as long as GC is ahead of the checkpoint.
    pub async fn open(&mut self, checkpoint: Ts, safe_point: Ts) {
        if !matches!(self.state, State::Open(_)) {
            self.state = State::Open(checkpoint);
        }

        if self.is_declared {
            // Only the next call repeats a missing report, because the coordinator may just have moved the checkpoint and removed it.
            let is_stored = lost_history::is_reported(&self.cluster, &self.task).await;
            self.is_declared = is_stored.unwrap_or(true);
            return;
        }

        let reason = broken_task::reason(&self.reporter, checkpoint, safe_point, NEXT_STEP);
        let error = (GAP_CODE, reason.as_str());
        broken_task::declare(&self.cluster, &self.reporter, &self.task, NO_STORE, error).await;
        self.is_declared = true;
    }

    /// The page no longer shows the report, so the next [`GapReport::open`] repeats it.
    pub fn repeat(&mut self) {
        self.is_declared = false;
    }

    /// Withdraws the report once the archive has the gap. Called while GC is behind the checkpoint. Returns whether one was withdrawn.
    pub async fn close(&mut self) -> bool {
        let closed = self.try_close().await;
        if let (Err(failure), false) = (&closed, self.has_warned) {
            let (task, reason) = (&self.task.name, failure.one_line());
            tracing::warn!(task, reason, "cannot check that lost history is recorded");
        }
        self.has_warned = closed.is_err();

        if closed.is_ok() {
            self.state = State::Closed;
            self.is_declared = false;
        }
        closed.unwrap_or(false)
    }

    async fn try_close(&self) -> Result<bool, Failure> {
        let lost_after = match self.state {
            State::Closed => return Ok(false),
            State::Open(checkpoint) => Some(checkpoint),
            State::Unknown => None,
        };
        if lost_after.is_none() && !lost_history::is_reported(&self.cluster, &self.task).await? {
            return Ok(false);
        }

        let archive = (self.open_storage)(&self.task.info)?;
        lost_history::ensure_recorded(&self.cluster, &archive, &self.task, lost_after).await?;
        self.cluster.tasks.forget_errors(&self.task.name).await?;
        Ok(true)
    }
}
