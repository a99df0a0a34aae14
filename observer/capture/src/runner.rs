//! Runs one task on this store from load to unload: one session after another, with a delay after failures. It never gives up by itself.
//! What a retry cannot repair, such as another cluster's archive, is reported and not retried. After a gap the coordinator says from where
//! the log continues.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::backoff::Backoff;
use pitr_cluster::tasks::Task;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::broken_task::{self, GAP_CODE};
use crate::log_backup::FlushOrder;
use crate::log_backup::orders::answer_all;
use crate::reporter::Event;
use crate::session::{self, End};
use crate::{CaptureError, Context, gc_safepoint};

/// What a runner is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Continue.
    No,
    /// Flush and publish once more, then end.
    Drain,
    /// The task is gone: flush once more, so that a truncation cannot remove the newest meta, and publish nothing.
    Close,
    /// End at once; what is not flushed is read again later, if ever.
    Drop,
}

/// What a runner hears from outside.
pub(crate) struct Inbox {
    /// How it is to end.
    pub stop: watch::Receiver<Stop>,
    /// Flushes that somebody asked for.
    pub orders: mpsc::Receiver<FlushOrder>,
}

impl Inbox {
    /// Waits until the supervisor asks for an end; whoever wants a flush meanwhile is told why there
    /// is none.
    pub async fn stopped_while(&mut self, reason: &str) -> Stop {
        loop {
            tokio::select! {
                how = asked_to_stop(&mut self.stop) => return how,
                Some(order) = self.orders.recv() => {
                    answer_all(&mut self.orders, order, Err(reason.to_owned()));
                }
            }
        }
    }
}

/// Runs the task until it is told to stop; whether its last flush became durable.
pub(crate) async fn run(
    context: Arc<Context>,
    task: Task,
    mut inbox: Inbox,
    fatal: mpsc::Sender<CaptureError>,
) -> bool {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30), 7);
    let (cluster, reporter, store_id) = (&context.cluster, &*context.reporter, context.store_id());
    let mut clean = true;
    loop {
        match session::run(&context, &task, &mut inbox).await {
            End::Stopped { clean } => return clean,
            End::Broken { code, reason } => {
                broken_task::declare(cluster, reporter, &task, store_id, (code, &reason)).await;
                tokio::select! {
                    _ = inbox.stopped_while(&reason) => return true,
                    () = broken_task::wait_until_skipped(cluster, &task), if code == GAP_CODE => {
                        tracing::warn!(task = task.name, "the log continues after a gap");
                        broken_task::forget(cluster, &task.name, store_id).await;
                    }
                }
            }
            End::Finished => {
                reporter.report(&task, Event::Finished);
                // Nothing is left to read, for which GC would have to wait.
                gc_safepoint::release(&context, &task.name).await;
                tracing::info!(task = task.name, "the archive reaches the end of the task");
                inbox.stopped_while("the task is finished").await;
                return true;
            }
            End::Suspended { reason } => {
                tokio::select! {
                    _ = inbox.stopped_while(&reason) => return true,
                    () = gc_safepoint::hold_while_suspended(&context, &task) => {}
                    () = context.host.wait_while_suspended(&task, &reason) => {}
                }
            }
            End::Fatal(error) => {
                let reason = error.to_string();
                reporter.report(
                    &task,
                    Event::Failing {
                        reason: &reason,
                        retry_in: None,
                    },
                );
                // Only the first fatal failure ends the process; a full channel has one.
                let _ = fatal.try_send(error);
                inbox.stopped_while(&reason).await;
                return true;
            }
            End::Failed {
                reason,
                ran,
                clean: ended_clean,
            } => {
                if ran {
                    backoff.reset();
                }
                let delay = backoff.next_delay();
                reporter.report(
                    &task,
                    Event::Failing {
                        reason: &reason,
                        retry_in: Some(delay),
                    },
                );
                // One that could not begin left what was before it as it was.
                if ran || !ended_clean {
                    clean = ended_clean;
                }
                tokio::select! {
                    () = sleep(delay) => {}
                    _ = inbox.stopped_while(&reason) => return clean && !cluster.is_pd_away(),
                }
            }
        }
    }
}

/// Waits until the supervisor asks for an end; how it asked. One that is gone cannot ask for
/// anything but an orderly end.
pub(crate) async fn asked_to_stop(stop: &mut watch::Receiver<Stop>) -> Stop {
    match stop.wait_for(|stop| *stop != Stop::No).await {
        Ok(stop) => *stop,
        Err(_) => Stop::Drain,
    }
}
