//! One session of a task: it loads the task, captures changes, flushes and publishes until something ends it. The next session begins again
//! at what is durable. Nothing is carried over, so nothing outdated can be trusted by mistake.

mod checkpoint_sink;
mod failure;
mod lag;
mod load;
mod log_host;
mod shared_checkpoint;
mod slow_storage;

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_observer::EndReason;
use pitr_observer::log_writer::{Step, StepError};
use pitr_observer::{LogWriter, Published};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::lag::LagClock;
use self::load::NotLoaded;
use self::log_host::ClusterLogHost;
use self::shared_checkpoint::SharedCheckpoint;
use crate::broken_task::{GAP_CODE, LOG_CONTINUES};
use crate::host::{Interruption, Source};
use crate::log_backup::orders::Orders;
use crate::reporter::Event;
use crate::runner::{Inbox, Stop, asked_to_stop};
use crate::{BackgroundTask, CaptureError, Context, Feed};

/// How often the size of the buffered changes is checked.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the last flush may take when the sidecar is asked to leave.
const DRAIN_LIMIT: Duration = Duration::from_secs(20);
/// How long it may take once the task is gone.
const CLOSE_LIMIT: Duration = Duration::from_secs(5);
/// How much longer a step may take that was under way then.
const STEP_LIMIT: Duration = Duration::from_secs(5);

/// Why a session ended.
pub(crate) enum End {
    /// It was asked to; whether everything read became durable.
    Stopped {
        /// False when the last flush failed.
        clean: bool,
    },
    /// History is missing, or that of the archive is another one: retrying cannot help.
    Broken {
        /// As PD and the metrics are told.
        code: &'static str,
        /// In words.
        reason: String,
    },
    /// The archive reaches the end of the task.
    Finished,
    /// Try again later.
    Failed {
        /// Why.
        reason: String,
        /// Whether it flushed at least once.
        ran: bool,
        /// Whether everything that it read became durable.
        clean: bool,
    },
    /// The host decides when the next session starts.
    Suspended { reason: String },
    /// Unrecoverable: the process must exit.
    Fatal(CaptureError),
}

/// Runs one session.
pub(crate) async fn run(context: &Arc<Context>, task: &Task, inbox: &mut Inbox) -> End {
    let loaded = tokio::select! {
        loaded = load::load(context, task) => loaded,
        _ = inbox.stopped_while("the task is being loaded") => {
            let clean = !context.cluster.is_pd_away();
            return End::Stopped { clean };
        }
    };
    let session = match loaded {
        Ok(session) => session,
        Err(NotLoaded::Ended(end)) => return end,
        Err(NotLoaded::Interrupted(cause)) => {
            return after_interruption(context, task, cause, false).await;
        }
    };
    let cut_off = cut_off(context, inbox.stop.clone());
    tokio::select! {
        biased;
        end = cut_off => end,
        end = session.tail(inbox) => end,
    }
}

/// Waits until the session has to end although a step of it may be under way: the task is gone, or the last flush
/// takes too long, for example because the storage hangs. A flush needs PD to say the time and whose the store is, so
/// without PD it is not waited for.
async fn cut_off(context: &Context, mut stop: watch::Receiver<Stop>) -> End {
    let limit = match asked_to_stop(&mut stop).await {
        Stop::Drop => return End::Stopped { clean: true },
        Stop::Close => CLOSE_LIMIT,
        Stop::Drain | Stop::No => DRAIN_LIMIT + STEP_LIMIT,
    };
    let deadline = Instant::now() + limit;
    while !context.cluster.is_pd_away() && Instant::now() < deadline {
        sleep(SIZE_CHECK_INTERVAL).await;
    }
    End::Stopped { clean: false }
}

struct Session {
    context: Arc<Context>,
    task: Task,
    /// Revision of its registration.
    registered: i64,
    writer: LogWriter<ClusterLogHost>,
    source: Box<dyn Source>,
    feed: Feed,
    /// Has only the future of the source.
    running: JoinSet<Interruption>,
    /// Why the log does not advance.
    trouble: Option<String>,
    has_flushed: bool,
    clock: Arc<LagClock>,
    /// What PD holds, whoever raised it.
    global: watch::Receiver<Option<Ts>>,
    shared: SharedCheckpoint,
    /// The largest checkpoint that is known to be in the archive.
    archived: Ts,
    /// Followed by the GC safepoint.
    checkpoints: watch::Sender<Ts>,
    _background: BackgroundTask,
}

impl Session {
    /// Writes the log until something ends it. What was read before is flushed first, because it makes the archive
    /// reach further, unless the writer has to be restarted.
    async fn tail(mut self, inbox: &mut Inbox) -> End {
        let mut drain_cause = None;
        let mut is_closing = false;
        let mut orders = Orders::default();
        loop {
            let stepped =
                self.writer.step().await.map_err(|error| {
                    error.map(|error| failure::record(&self.context, error.into()))
                });
            orders.answer(&stepped, self.writer.is_flush_requested());
            if is_closing && !self.writer.is_flush_requested() {
                return End::Stopped { clean: true };
            }
            let pause = match stepped {
                Ok(Step::Idle(until)) => {
                    self.source
                        .tick(&self.feed, self.clock.now(), self.trouble.as_deref());
                    until
                        .saturating_sub(self.context.env.clock.now())
                        .min(SIZE_CHECK_INTERVAL)
                }
                Ok(Step::Flushed) => {
                    self.has_flushed = true;
                    if let Some(meta) = self.writer.host_mut().durable_meta.take() {
                        self.source.flushed(meta);
                    }
                    self.report(Event::Flushed);
                    Duration::ZERO
                }
                Ok(Step::Published(published)) => {
                    self.published(&published);
                    Duration::ZERO
                }
                Ok(Step::Ended(ending)) => return end(ending, drain_cause),
                Err(StepError::Retry(failure)) => {
                    self.show_failing(failure);
                    // Nobody waits for the checkpoint of a task that is gone.
                    if drain_cause.is_some() && self.is_over().await {
                        return end(EndReason::Drained, drain_cause);
                    }
                    Duration::ZERO
                }
                Err(StepError::Restart(failure)) if drain_cause.is_some() => {
                    self.show_failing(failure);
                    return end(EndReason::DrainTimedOut, drain_cause);
                }
                Err(StepError::Restart(reason)) => {
                    return End::Failed {
                        reason,
                        ran: self.has_flushed,
                        clean: false,
                    };
                }
            };
            let is_draining = drain_cause.is_some() || is_closing;
            tokio::select! {
                how = asked_to_stop(&mut inbox.stop), if !is_draining => match how {
                    Stop::Close => {
                        is_closing = true;
                        self.writer.host_mut().is_closing = true;
                        self.writer.request_flush();
                    }
                    _ => drain_cause = Some(End::Stopped { clean: true }),
                },
                Some(ended) = self.running.join_next(), if !is_draining => {
                    let panicked = CaptureError::Internal("the source of the changes has panicked");
                    let cause = ended.unwrap_or(Interruption::Failed(panicked));
                    drain_cause = Some(after_interruption(&self.context, &self.task, cause, self.has_flushed).await);
                }
                // The channel closes once the task is gone, of which the supervisor hears too.
                Ok(()) = self.global.changed() => {
                    let global = self.global.borrow().unwrap_or_default();
                    if is_draining || !self.shared.defers(&self.context, &self.task, global) {
                        self.learn();
                    } else {
                        self.writer.note_global_checkpoint(global);
                    }
                }
                () = self.shared.due() => {
                    let global = self.global.borrow().unwrap_or_default();
                    match self.shared.written_by_first(&self.context, &self.task, global).await {
                        Some(written) => self.show_archived(written),
                        None => self.learn(),
                    }
                }
                Some(asked) = inbox.orders.recv(), if !is_draining && orders.is_empty() => {
                    orders = Orders::begin(asked, &mut inbox.orders);
                    self.writer.request_flush();
                }
                () = sleep(pause) => {}
            }
            if !is_draining && drain_cause.is_some() {
                if *self.global.borrow() > self.writer.publisher().published().global {
                    self.learn();
                }
                self.writer.start_drain(DRAIN_LIMIT);
            }
        }
    }

    fn learn(&mut self) {
        if let Some(global) = *self.global.borrow_and_update() {
            self.writer.learn_global_checkpoint(global);
            self.shared.set_written(&self.context);
        }
    }

    fn show_archived(&mut self, checkpoint: Ts) {
        self.archived = self.archived.max(checkpoint);
        if !self.archived.is_zero() {
            self.clock.reached(self.archived);
            self.report(Event::Checkpoint(self.archived));
        }
    }

    fn published(&mut self, published: &Published) {
        let global = published.global.unwrap_or(Ts::new(self.task.info.start_ts));
        self.checkpoints.send_replace(global);
        self.show_archived(published.object);
        if !self.writer.is_retrying() {
            self.trouble = None;
            self.report(Event::Healthy);
        }
    }

    /// Whether the task was stopped or registered anew.
    async fn is_over(&self) -> bool {
        let found = self
            .context
            .cluster
            .tasks
            .registration(&self.task.name)
            .await;
        found.is_ok_and(|found| found.is_none_or(|(_, revision)| revision != self.registered))
    }

    fn show_failing(&mut self, reason: String) {
        let now = self.context.env.clock.now();
        let retry_in = self.writer.retry_at().map(|at| at.saturating_sub(now));
        self.report(Event::Failing {
            reason: &reason,
            retry_in,
        });
        self.trouble = Some(reason);
    }

    fn report(&self, event: Event<'_>) {
        self.context.reporter.report(&self.task, event);
    }
}

/// Returns how a session ends without its source. `ran` is true if it has flushed.
async fn after_interruption(context: &Context, task: &Task, cause: Interruption, ran: bool) -> End {
    let (reporter, start_ts) = (&context.reporter, Ts::new(task.info.start_ts));
    let error = match cause {
        Interruption::Failed(error) => error,
        Interruption::Suspended { reason } => return End::Suspended { reason },
        Interruption::HistoryLost {
            range,
            checkpoint,
            safe_point,
        } => match context.cluster.tasks.global_checkpoint(&task.name).await {
            Ok(global) if is_history_lost(global.unwrap_or(start_ts), safe_point) => {
                let [checkpoint, safe_point] =
                    [checkpoint, safe_point].map(|ts| reporter.show_time(ts));
                let reason = format!(
                    "GC removed history of range {range:?}: it must be read from {checkpoint}, the GC safepoint is {safe_point}; {LOG_CONTINUES}"
                );
                return End::Broken {
                    code: GAP_CODE,
                    reason,
                };
            }
            // This process was disconnected while others continued the log, and GC followed them.
            Ok(_) => CaptureError::StaleCheckpoint,
            Err(error) => error.into(),
        },
    };
    End::Failed {
        reason: failure::record(context, error),
        ran,
        clean: true,
    }
}

/// Returns how a session ends whose log ended. `drain_cause` is why the log was drained, if it was.
fn end(ending: EndReason, drain_cause: Option<End>) -> End {
    match (ending, drain_cause) {
        (EndReason::Finished, None) => End::Finished,
        (_, Some(End::Stopped { .. }) | None) => End::Stopped {
            clean: ending != EndReason::DrainTimedOut,
        },
        (_, Some(End::Failed { reason, ran, .. })) => {
            let clean = ending != EndReason::DrainTimedOut;
            End::Failed { reason, ran, clean }
        }
        (_, Some(cause)) => cause,
    }
}
