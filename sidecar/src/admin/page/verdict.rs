//! The first sentence of the page: can I restore, and to when? Otherwise what prevents it, and the next step.

use std::time::Duration;

use pitr_operations::status::health::{self, Cause, TaskFacts};
use pitr_operations::status::sidecar_status::{SidecarStatus, TaskStatus};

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

/// One box for each finding about a task. The first one has the restorable times.
pub(super) fn of_task(
    process: &SidecarStatus,
    task: &TaskStatus,
    lag_limit: Duration,
) -> Vec<Verdict> {
    let facts = TaskFacts::of_process(process, task);
    let causes = health::assess(&facts, lag_limit);
    let mut window = match task.archive_problem {
        Some(_) => String::new(),
        None => task.archive.window().sentence(task.checkpoint.as_ref()),
    };
    if causes.is_empty() {
        return vec![Verdict {
            urgency: Urgency::Good,
            window,
            trouble: String::new(),
            next_step: String::new(),
        }];
    }
    let present = |cause: &Cause<'_>| {
        let (urgency, heading) = if cause.is_warning() {
            (Urgency::Look, "Warning")
        } else {
            (Urgency::Act, "Not protected")
        };
        Verdict {
            urgency,
            window: std::mem::take(&mut window),
            trouble: format!("{heading}: {cause}."),
            next_step: format!("Action: {}", cause.action(&facts)),
        }
    };
    causes.iter().map(present).collect()
}
