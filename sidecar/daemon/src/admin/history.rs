//! How far each task lagged in the last hours, and what held it: the page draws it.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use pitr_tasks::status::sidecar_status::SidecarStatus;
use pitr_tikv::cluster::task_state::TaskState;

/// Samples that are kept of a task: six hours at [`super::http`]'s pace.
const KEPT: usize = 720;
/// Bytes of a cause that are kept.
const CAUSE: usize = 200;

/// A moment of a task.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sample {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    pub lag_seconds: f64,
    /// What held the checkpoint; empty if nothing did.
    pub cause: String,
}

/// Samples by task, oldest first.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<BTreeMap<String, VecDeque<Sample>>>);

impl History {
    /// Notes how all tasks stand now.
    pub fn sample(&self, status: &SidecarStatus, now_ms: u64) {
        let mut known = self.0.lock();
        known.retain(|task, _| status.tasks.contains_key(task));
        for task in status.tasks.values() {
            let Some(lag_seconds) = task.lag_seconds else {
                continue;
            };
            let cause = match (&task.state, &task.held_by) {
                (TaskState::Failing { reason, .. }, _) => reason.clone(),
                (_, Some(held)) => held.to_string(),
                _ => String::new(),
            };
            let samples = known.entry(task.name.clone()).or_default();
            if samples.len() == KEPT {
                samples.pop_front();
            }
            samples.push_back(Sample {
                at_ms: now_ms,
                lag_seconds,
                cause: cause.chars().take(CAUSE).collect(),
            });
        }
    }

    /// Those of a task.
    pub fn of(&self, task: &str) -> Vec<Sample> {
        let known = self.0.lock();
        known.get(task).into_iter().flatten().cloned().collect()
    }
}
