//! What the capture reports to the process that runs it. No report influences the log.

use std::time::Duration;

use async_trait::async_trait;
use pitr_cluster::tasks::{Task, TaskEvent};
use pitr_format::Ts;

use crate::CaptureError;
pub use crate::error::chain;
use crate::members::{Member, StoreStatus};
use crate::time::{Shown, show_utc};

/// Something that happened to a task on this store.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A session has started its source.
    Started,
    /// A flush is durable.
    Flushed,
    /// A publication succeeded, and no failed step waits for a retry.
    Healthy,
    /// The archive can be restored up to this time.
    Checkpoint(Ts),
    /// Sent several times a second, also while a flush hangs.
    Lag {
        /// An estimate of PD's time.
        now: Ts,
        /// The checkpoint of the archive.
        checkpoint: Ts,
    },
    /// The effective GC safepoint was read.
    GcSafepoint {
        /// Its value.
        safe_point: Ts,
        /// The checkpoint that it must not pass.
        checkpoint: Ts,
    },
    /// A storage call has not returned yet.
    SlowStorage(&'a str),
    /// A step failed and will be retried.
    Failing {
        /// The result of [`Reporter::describe`].
        reason: &'a str,
        /// The delay, if it is known.
        retry_in: Option<Duration>,
    },
    /// The log cannot continue from its checkpoint.
    Broken {
        /// The error code in PD.
        code: &'a str,
        /// The cause and the remedy.
        reason: &'a str,
    },
    /// The archive has reached the end time of the task.
    Finished,
}

/// Maintains the status and the metrics of a process.
#[async_trait]
pub trait Reporter: Send + Sync {
    /// Called after the previous session of the task has ended, and before the next one starts.
    async fn registry_changed(&self, event: &TaskEvent);

    /// Records an event. Must not block.
    fn report(&self, task: &Task, event: Event<'_>);

    /// Adds the state of the tasks to the description of this process, which is published in PD every second.
    fn complete(&self, member: Member) -> Member;

    /// Records what the whole process waits for; an empty string ends the wait.
    fn waiting_for(&self, _what: &str) {}

    /// Records the stores of the cluster.
    fn stores_listed(&self, _stores: &[StoreStatus]) {}

    /// Formats an error as one line.
    fn describe(&self, error: CaptureError) -> String {
        chain(&error)
    }

    /// Formats a timestamp.
    fn show_time(&self, ts: Ts) -> Shown {
        show_utc(ts)
    }
}
