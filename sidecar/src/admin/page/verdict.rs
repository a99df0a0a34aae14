//! The first sentence of the page: can I restore, and to when? Otherwise what prevents it, and the next step.

use std::time::Duration;

use pitr_operations::cluster::task_state::TaskState;
use pitr_operations::status::sidecar_status::{SidecarStatus, TaskStatus};
use pitr_operations::storage::quoted;
use pitr_operations::timeline::last_proof::LOSS;

/// How urgent it is; the page has a colour for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// All is well.
    Good,
    /// Somebody should look today.
    Look,
    /// What is written now may be lost.
    Act,
}

impl Urgency {
    /// The class of its elements.
    pub fn class(self) -> &'static str {
        match self {
            Urgency::Good => "good",
            Urgency::Look => "look",
            Urgency::Act => "act",
        }
    }
}

/// What the page says first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub urgency: Urgency,
    /// To when one can restore.
    pub window: String,
    /// What is wrong; empty if nothing is.
    pub trouble: String,
    /// What to do about it; empty if there is nothing.
    pub next_step: String,
}

/// The verdict without a task.
pub(super) fn without_task(status: &SidecarStatus) -> Verdict {
    let (urgency, trouble, next_step) = match &status.waiting_for[..] {
        "" => (
            Urgency::Act,
            "No log is running: new writes are not protected.",
            "Start one: `tikv-pitr log start -u PD:2379 --task-name NAME -s URL --with-snapshot`",
        ),
        _ => (
            Urgency::Look,
            "This process has not loaded the tasks yet.",
            "",
        ),
    };
    let waits = match &status.waiting_for[..] {
        "" => String::new(),
        what => format!(" It is waiting for {what}."),
    };
    Verdict {
        urgency,
        window: String::new(),
        trouble: format!("{trouble}{waits}"),
        next_step: next_step.to_owned(),
    }
}

/// The verdict on a task. `unserved` are stores without a sidecar.
pub(super) fn of_task(task: &TaskStatus, unserved: &[u64], lag_limit: Duration) -> Verdict {
    let (urgency, trouble, next_step) = trouble_of(task, unserved, lag_limit);
    Verdict {
        urgency,
        window: task.archive.window().sentence(task.checkpoint.as_ref()),
        trouble,
        next_step,
    }
}

fn trouble_of(
    task: &TaskStatus,
    unserved: &[u64],
    lag_limit: Duration,
) -> (Urgency, String, String) {
    let name = quoted(&task.name);
    let lag = task.lag_seconds.unwrap_or_default();
    match &task.state {
        TaskState::Failing {
            reason, gap: true, ..
        } => (
            Urgency::Act,
            format!("The log is broken: {reason}."),
            // After lost history the coordinator continues it, where sidecars write it.
            format!(
                "If it does not continue within minutes, start a new log in an empty storage: \
                 `tikv-pitr log stop -u PD:2379 --task-name {name}`, then \
                 `tikv-pitr log start -u PD:2379 --task-name {name} -s URL --with-snapshot`"
            ),
        ),
        TaskState::Failing { reason, .. } => {
            let since = match &task.checkpoint {
                Some(checkpoint) => checkpoint.to_second(),
                None => "the log started".to_owned(),
            };
            (
                Urgency::Act,
                format!("Writes since {since} are not protected: {reason}."),
                match &task.next_attempt {
                    Some(at) => format!("Fix the cause above. The next attempt is at {at}."),
                    None => "Fix the cause above. The task is retried automatically.".to_owned(),
                },
            )
        }
        TaskState::Paused => (
            Urgency::Act,
            match &task.pause {
                Some(pause) => format!(
                    "The log is paused, and new writes are not protected: {}.",
                    pause.one_line()
                ),
                None => "The log is paused: new writes are not protected.".to_owned(),
            },
            format!("Resume it: `tikv-pitr log resume -u PD:2379 --task-name {name}`"),
        ),
        TaskState::Finished => (
            Urgency::Look,
            "The log has reached its end time: new writes are not protected.".to_owned(),
            format!("Stop it: `tikv-pitr log stop -u PD:2379 --task-name {name}`"),
        ),
        _ if task.archive.window().has_lost_the_end() => (
            Urgency::Act,
            LOSS.to_owned(),
            format!(
                "List the gaps and the affected times: `tikv-pitr gaps -s {}`",
                quoted(&task.storage)
            ),
        ),
        _ if failed_verification(task).is_some() => (
            Urgency::Act,
            failed_verification(task).unwrap_or_default(),
            format!(
                "Check the archive for damage with `tikv-pitr verify data -s {}`, then verify again.",
                quoted(&task.storage)
            ),
        ),
        _ if lag > lag_limit.as_secs_f64() => {
            let held = task.held_by.as_ref();
            let held = held.map_or(String::new(), |held| format!(" It is waiting for {held}."));
            let lag = humantime::format_duration(Duration::from_secs(lag as u64));
            (
                Urgency::Act,
                format!("The archive is {lag} behind.{held}"),
                "Fix the cause above. If none is shown, check the storage."
                    .to_owned(),
            )
        }
        _ if !unserved.is_empty() => {
            let stores: Vec<_> = unserved.iter().take(5).map(u64::to_string).collect();
            let more = match unserved.len() {
                0..=5 => String::new(),
                all => format!(" and {} others", all - 5),
            };
            (
                Urgency::Look,
                format!(
                    "No sidecar runs for store {}{more}; another sidecar captures its changes over the network.",
                    stores.join(", ")
                ),
                "Start a sidecar next to each TiKV: `tikv-pitr serve -u PD:2379 --store-address HOST:20160`".to_owned(),
            )
        }
        _ if task.snapshot_problem.is_some() => (
            Urgency::Look,
            format!(
                "No new snapshot can be taken: {}.",
                task.snapshot_problem.as_deref().unwrap_or_default()
            ),
            "The snapshot is retried automatically. Until it succeeds, restores start from an older one and take longer."
                .to_owned(),
        ),
        _ if !task.archive.window().reaches_the_end() => (
            Urgency::Look,
            "A restore wrote keys that are not in the log. The latest state can be restored after the next snapshot."
                .to_owned(),
            "The sidecars take that snapshot automatically.".to_owned(),
        ),
        _ if !task.archive.damaged_snapshots.is_empty() => (
            Urgency::Look,
            "A snapshot in the archive is damaged. Restores start from another one.".to_owned(),
            format!("List the missing objects: `tikv-pitr gaps -s {}`", quoted(&task.storage)),
        ),
        TaskState::Loading => (
            Urgency::Look,
            "The log is being loaded.".to_owned(),
            String::new(),
        ),
        _ => (Urgency::Good, String::new(), String::new()),
    }
}

fn failed_verification(task: &TaskStatus) -> Option<String> {
    let failed = task.archive.failed_verification()?;
    Some(format!("The last verification {}.", failed.line()))
}
