//! The input of the judgment, as a command or a `serve` process sees it.

use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::{ArchiveState, RecoveryWindow};
use pitr_tikv::cluster::members;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::task_state::{self, HeldBy, StateOnStore, TaskOnStore, TaskState};

use crate::log::condition::TaskCondition;
use crate::log::flush_pace::DEFAULT_FLUSH_SECONDS;
use crate::log::status::{StoreError, TaskReport};
use crate::preflight::hazards::Hazard;
use crate::status::sidecar_status::{SidecarStatus, TaskStatus};
use crate::volumes::logged::VolumeFault;

/// Enough for the election of new leaders after the loss of a store.
const STALL_MARGIN: Duration = Duration::from_secs(60);

/// Everything that decides the health of a task.
#[derive(Debug)]
pub struct TaskFacts<'a> {
    pub(super) name: &'a str,
    pub(super) is_only: bool,
    pub(super) storage: &'a str,
    pub(super) is_finished: bool,
    pub(super) pause: Option<&'a Pause>,
    pub(super) lost_history: bool,
    pub(super) errors: &'a [StoreError],
    pub(super) hazards: &'a [Hazard],
    pub(super) volume_fault: Option<&'a VolumeFault>,
    /// The state in the process that judges, if that is `serve`.
    pub(super) own_state: Option<&'a TaskState>,
    pub(super) loading: Duration,
    pub(super) next_attempt: Option<&'a str>,
    /// The states that other processes have published.
    pub(super) stores: Vec<TaskOnStore>,
    /// All stores, with the reason if one cannot be reached.
    pub(super) tikvs: &'a [TaskOnStore],
    pub(super) start: Ts,
    /// The end of the log, or its start until the first flush.
    pub(super) checkpoint: Ts,
    /// The age of the checkpoint, also while `lag_seconds` is not measured.
    pub(super) checkpoint_age: Duration,
    pub(super) lag_seconds: f64,
    pub(super) held_by: Option<&'a HeldBy>,
    /// Whether PD had a checkpoint before the archive was read; `None` until it was read.
    pub(super) has_flushed: Option<bool>,
    pub(super) window: RecoveryWindow,
    pub(super) older_serve: Option<&'a str>,
    pub(super) needs_first_snapshot: bool,
    pub(super) snapshot_problem: Option<&'a str>,
    pub(super) condition: &'a TaskCondition,
}

impl<'a> TaskFacts<'a> {
    /// Returns whether the checkpoint is older than the flush interval explains.
    pub(super) fn is_stalled(&self) -> bool {
        let pace = self.condition.job_reports.flush_pace();
        let seconds = pace.map_or(DEFAULT_FLUSH_SECONDS, |pace| pace.interval_seconds);
        self.checkpoint_age > Duration::from_secs(2 * seconds) + STALL_MARGIN
    }

    /// The facts that a command has read from PD, the stores and the archive.
    pub fn of_report(task: &'a TaskReport) -> Self {
        TaskFacts {
            name: &task.name,
            storage: &task.storage,
            is_only: task.is_only,
            is_finished: task.is_finished(),
            pause: task.extra_pause_information.as_ref(),
            lost_history: task.lost_history,
            errors: &task.last_errors,
            hazards: &task.hazards,
            // `status` reports the volumes of all tasks together.
            volume_fault: None,
            own_state: None,
            loading: Duration::ZERO,
            next_attempt: None,
            stores: task.stores.clone(),
            tikvs: &task.stores,
            start: Ts::new(task.start_ts),
            checkpoint: Ts::new(task.checkpoint),
            checkpoint_age: Duration::from_secs(task.lag_seconds as u64),
            lag_seconds: task.lag_seconds,
            held_by: task_state::first_blocker(&task.stores),
            has_flushed: Some(task.checkpoint > task.start_ts),
            window: task.archive.window(),
            older_serve: task.older_serve.as_deref(),
            needs_first_snapshot: lacks_snapshot(&task.archive)
                || (task.needs_full_copy == Some(true) && task.archive.snapshots.is_empty()),
            snapshot_problem: task.snapshot_problem.as_deref(),
            condition: &task.condition,
        }
    }

    /// The facts that a `serve` process has about one of its tasks.
    pub fn of_process(process: &SidecarStatus, task: &'a TaskStatus) -> Self {
        // The list is several seconds old, so it counts only for what this process cannot see itself.
        let mut stores = members::task_on_stores(&process.stores, &task.name);
        stores.retain(|store| {
            task.tikv_logs.is_empty()
                && Some(store.store_id) != process.store_id
                && store.state != StateOnStore::Known(TaskState::Paused)
        });
        // What PD has of this process's own snapshots is older than what it knows. With several tasks, another process may take them.
        let leads = process.coordinator.as_ref().is_some_and(|own| own.leads);
        let is_own = leads && process.tasks.len() <= 1;
        let published = task.cluster.snapshot_problem.as_deref().filter(|_| !is_own);
        let snapshot_problem = task.snapshot_problem.as_deref().or(published);
        let checkpoint = task.checkpoint.as_ref().map(time::Shown::ts);
        let checkpoint = checkpoint.unwrap_or(Ts::new(task.start_ts));
        TaskFacts {
            name: &task.name,
            storage: &task.storage,
            is_only: process.tasks.len() == 1,
            is_finished: task.state == TaskState::Finished,
            pause: task.pause.as_ref(),
            lost_history: task.cluster.lost_history,
            errors: &task.cluster.errors,
            hazards: &task.cluster.hazards,
            volume_fault: task.volume_fault.as_ref(),
            own_state: Some(&task.state),
            loading: Duration::from_secs(task.loading_seconds.unwrap_or_default()),
            next_attempt: task.next_attempt.as_deref(),
            stores,
            tikvs: &task.cluster.stores,
            start: Ts::new(task.start_ts),
            checkpoint,
            checkpoint_age: time::lag(time::local_now(), checkpoint),
            // It is measured only while the task runs.
            lag_seconds: match task.state {
                TaskState::Running => task.lag_seconds.unwrap_or_default(),
                _ => 0.0,
            },
            held_by: task.held_by.as_ref(),
            has_flushed: task.has_flushed,
            window: task.archive.window(),
            older_serve: None,
            needs_first_snapshot: lacks_snapshot(&task.archive),
            snapshot_problem,
            condition: &task.condition,
        }
    }
}

fn lacks_snapshot(archive: &ArchiveState) -> bool {
    archive
        .recoverable
        .as_ref()
        .is_some_and(|window| window.needs_full_copy)
}
