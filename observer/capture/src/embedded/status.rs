//! Reports the tasks of an embedding store in its metrics, and in PD for `tikv-pitr status`.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_cluster::tasks::{Task, TaskEvent};
use pitr_observer::{Metrics, TaskStatus};

use crate::members::Member;
use crate::reporter::{Event, Reporter};
use crate::task_state::{MemberTask, TaskState};

pub(super) struct Status {
    pub store_id: u64,
    pub metrics: Arc<Metrics>,
    pub tasks: Mutex<BTreeMap<String, TaskState>>,
}

impl Status {
    fn set(&self, task: &str, state: TaskState) {
        match state {
            TaskState::Running => self.metrics.set_task_status(task, TaskStatus::Running),
            TaskState::Paused => self.metrics.set_task_status(task, TaskStatus::Paused),
            TaskState::Failing { .. } => self.metrics.set_task_status(task, TaskStatus::Error),
            TaskState::Loading | TaskState::Finished => {}
        }
        self.tasks.lock().insert(task.to_owned(), state);
    }

    fn state(&self, task: &str) -> TaskState {
        self.tasks.lock().get(task).cloned().unwrap_or_default()
    }

    fn fail(&self, task: &str, reason: &str, is_broken: bool) {
        self.set(
            task,
            self.state(task).after_failure(reason.to_owned(), is_broken),
        );
    }
}

#[async_trait]
impl Reporter for Status {
    async fn registry_changed(&self, event: &TaskEvent) {
        match event {
            TaskEvent::Added(Task {
                name, paused: true, ..
            })
            | TaskEvent::Paused(name) => self.set(name, TaskState::Paused),
            TaskEvent::Added(task) | TaskEvent::Resumed(task) => {
                self.set(&task.name, TaskState::Loading)
            }
            TaskEvent::Removed(name) => {
                self.tasks.lock().remove(name);
                self.metrics.forget_task(name);
            }
            TaskEvent::Disconnected(_) => {}
        }
    }

    fn report(&self, task: &Task, event: Event<'_>) {
        let name = &task.name;
        match event {
            Event::Started | Event::Healthy => self.set(name, TaskState::Running),
            Event::Lag { now, checkpoint } => self.metrics.set_lag(name, now, checkpoint),
            Event::SlowStorage(reason) => self.fail(name, reason, false),
            Event::Failing { reason, .. } => {
                tracing::warn!(task = name, reason, "the task fails and is retried");
                self.fail(name, reason, false);
            }
            Event::Broken { code, reason } => {
                self.metrics.fatal_errors.with_label_values(&[code]).inc();
                self.fail(name, reason, true);
            }
            Event::Finished => {
                self.metrics.set_lag(name, task.end_ts(), task.end_ts());
                self.set(name, TaskState::Finished);
            }
            Event::Flushed | Event::Checkpoint(_) | Event::GcSafepoint { .. } => {}
        }
    }

    fn complete(&self, member: Member) -> Member {
        let describe = |(name, state)| MemberTask {
            name,
            state,
            stores: vec![self.store_id],
            ..MemberTask::default()
        };
        Member {
            tasks: self
                .tasks
                .lock()
                .clone()
                .into_iter()
                .map(describe)
                .collect(),
            ..member
        }
    }
}
