//! Follows the task registry: runs a task that appears, unloads one that is paused, and forgets one that is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use pitr_cluster::tasks::{Task, TaskEvent};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::runner::{self, Inbox, Stop};
use crate::{BackgroundTask, CaptureError, Context, gc_safepoint};

/// Renews the seat and runs the tasks of the registry. When `shutdown` completes, every task makes its last flush.
pub async fn run(context: Context, shutdown: impl Future<Output = ()>) -> Result<(), CaptureError> {
    let seat = context.seat.clone();
    let _renewal = BackgroundTask::spawn(seat.clone().keep());
    let mut events = context.cluster.tasks.events();
    let (fatal, mut fatal_errors) = mpsc::channel(1);
    let mut tasks = Supervisor {
        context: Arc::new(context),
        known: BTreeSet::new(),
        running: BTreeMap::new(),
        fatal,
    };
    let mut shutdown = pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            Some(error) = fatal_errors.recv() => {
                tasks.stop_all(Stop::Drain).await;
                return Err(error);
            }
            error = seat.removed() => {
                tasks.stop_all(Stop::Drain).await;
                for task in &tasks.known {
                    gc_safepoint::release(&tasks.context, task).await;
                }
                return Err(error);
            }
            error = seat.lost() => {
                // The new holder reads what is not flushed.
                tasks.stop_all(Stop::Drop).await;
                return Err(error);
            }
            event = events.recv() => match event {
                Some(event) => tasks.handle(event).await,
                None => return Err(CaptureError::Internal("the watch of the task registry ended")),
            },
        }
    }
    if tasks.stop_all(Stop::Drain).await {
        return Ok(());
    }
    let cluster = &tasks.context.cluster;
    Err(if cluster.is_pd_away() {
        CaptureError::StoppedWithoutPd {
            urls: cluster.pd.urls(),
        }
    } else {
        CaptureError::LastFlushFailed
    })
}

/// A task that is loaded.
struct Running {
    stop: watch::Sender<Stop>,
    done: JoinHandle<bool>,
}

struct Supervisor {
    context: Arc<Context>,
    /// Includes paused tasks, which have safepoints too.
    known: BTreeSet<String>,
    running: BTreeMap<String, Running>,
    /// Runners send what must end the process.
    fatal: mpsc::Sender<CaptureError>,
}

impl Supervisor {
    /// Ends every runner; whether all last flushes, if they were asked for, became durable.
    async fn stop_all(&mut self, how: Stop) -> bool {
        for running in self.running.values() {
            let _ = running.stop.send(how);
        }
        let mut clean = true;
        for (name, running) in std::mem::take(&mut self.running) {
            clean &= finish(&name, running).await;
        }
        clean
    }

    async fn handle(&mut self, event: TaskEvent) {
        match &event {
            TaskEvent::Added(task) | TaskEvent::Resumed(task) => {
                self.known.insert(task.name.clone());
                self.unload(&task.name, Stop::Drop).await;
            }
            TaskEvent::Paused(name) => self.unload(name, Stop::Drain).await,
            TaskEvent::Removed(name) => {
                self.unload(name, Stop::Close).await;
                self.known.remove(name);
                self.context.service.tables.forget(name);
            }
            TaskEvent::Disconnected(_) => {}
        }
        self.context.reporter.registry_changed(&event).await;
        match event {
            TaskEvent::Added(Task {
                name, paused: true, ..
            })
            | TaskEvent::Paused(name) => tracing::info!(task = name, "the task is paused"),
            TaskEvent::Added(task) | TaskEvent::Resumed(task) => self.load(task),
            TaskEvent::Removed(name) => {
                gc_safepoint::release(&self.context, &name).await;
                tracing::info!(task = name, "the task is gone");
            }
            TaskEvent::Disconnected(error) => tracing::warn!(
                error,
                "the task registry cannot be read; loaded tasks continue"
            ),
        }
    }

    fn load(&mut self, task: Task) {
        let (stop, stopped) = watch::channel(Stop::No);
        let name = task.name.clone();
        let inbox = Inbox {
            stop: stopped,
            orders: self.context.service.orders.open(&name),
        };
        let done = tokio::spawn(runner::run(
            self.context.clone(),
            task,
            inbox,
            self.fatal.clone(),
        ));
        self.running.insert(name, Running { stop, done });
    }

    async fn unload(&mut self, name: &str, how: Stop) {
        if let Some(running) = self.running.remove(name) {
            let _ = running.stop.send(how);
            finish(name, running).await;
            self.context.service.orders.close(name);
        }
    }
}

async fn finish(name: &str, running: Running) -> bool {
    match running.done.await {
        Ok(clean) => clean,
        Err(error) => {
            tracing::error!(task = name, %error, "the runner of the task failed");
            false
        }
    }
}
