//! Follows the task registry: runs a task that appears, unloads one that is paused, and forgets one that is gone.

use std::collections::BTreeMap;
use std::sync::Arc;

use pitr_cluster::tasks::{Task, TaskEvent};
use pitr_operations::cluster::task_state::TaskState;
use pitr_operations::cluster::{gc_holds, pause_key};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::capture::Capture;
use super::capture::runner::{self, Inbox, Stop};
use super::stopped;

/// A task that is loaded.
struct Running {
    stop: watch::Sender<Stop>,
    done: JoinHandle<bool>,
}

/// Runs the tasks of the registry until it is asked to stop. Every runner then makes its last flush.
pub(super) struct Supervisor {
    capture: Arc<Capture>,
    events: mpsc::Receiver<TaskEvent>,
    running: BTreeMap<String, Running>,
    /// Runners send what must end the process.
    fatal: mpsc::Sender<Failure>,
    fatal_inbox: mpsc::Receiver<Failure>,
}

impl Supervisor {
    pub(super) fn new(capture: Capture) -> Self {
        let (fatal, fatal_inbox) = mpsc::channel(1);
        Supervisor {
            events: capture.cluster.tasks.events(),
            capture: Arc::new(capture),
            running: BTreeMap::new(),
            fatal,
            fatal_inbox,
        }
    }

    pub(super) async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<(), Failure> {
        let seat = self.capture.seat.clone();
        loop {
            tokio::select! {
                () = stopped(&mut stop) => break,
                Some(failure) = self.fatal_inbox.recv() => {
                    self.stop_all(Stop::Drain).await;
                    return Err(failure);
                }
                failure = seat.removed() => {
                    self.stop_all(Stop::Drain).await;
                    self.release_gc().await;
                    return Err(failure);
                }
                failure = seat.lost() => {
                    // What is not flushed is the other one's to read.
                    self.stop_all(Stop::Drop).await;
                    return Err(failure);
                }
                event = self.events.recv() => match event {
                    Some(event) => self.handle(event).await,
                    None => return Err(Failure::new(
                        Code::Internal, "the watch of the task registry ended",
                    )),
                },
            }
        }
        if self.stop_all(Stop::Drain).await {
            return Ok(());
        }
        Err(self.last_flush_failed())
    }

    /// Releases the safepoints of a store that is gone.
    async fn release_gc(&self) {
        for task in self.capture.reports.board.snapshot().tasks.keys() {
            self.capture.gc.release(task).await;
        }
    }

    fn last_flush_failed(&self) -> Failure {
        let pd = &self.capture.cluster.pd;
        if !self.capture.cluster.is_pd_away() {
            let what = "stopped, but the last flush failed";
            return Failure::new(Code::LastFlushFailed, what);
        }
        let what = "stopped without a last flush: no member of PD answers";
        let minutes = gc_holds::HELD_WITHOUT_PD.as_secs() / 60;
        Failure::new(Code::LastFlushFailed, what)
            .at(pd.urls().join(", "))
            .effect(format!(
                "the log ends at the checkpoint for now; the next start continues from there, and GC retains the \
                 required history for {minutes} minutes after PD's last response"
            ))
            .action("check PD and the network to it, and start the sidecar again within that time")
    }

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
        let metrics = self.capture.reports.metrics.clone();
        match event {
            TaskEvent::Added(task) => {
                metrics.count_task_event("task_add");
                self.unload(&task.name, Stop::Drop).await;
                if task.paused {
                    self.show_paused(&task.name, task.info.start_ts).await;
                } else {
                    self.load(task);
                }
            }
            TaskEvent::Resumed(task) => {
                metrics.count_task_event("task_resume");
                self.unload(&task.name, Stop::Drop).await;
                self.load(task);
            }
            TaskEvent::Paused(name) => {
                metrics.count_task_event("task_pause");
                self.unload(&name, Stop::Drain).await;
                self.show_paused(&name, 0).await;
            }
            TaskEvent::Removed(name) => {
                metrics.count_task_event("task_remove");
                self.unload(&name, Stop::Close).await;
                self.capture.service.tables.forget(&name);
                self.capture.reports.board.remove(&name);
                metrics.forget_task(&name);
                self.capture.gc.release(&name).await;
                tracing::info!(task = name, "the task is gone");
            }
            TaskEvent::Disconnected(error) => {
                metrics.count_task_event("error");
                tracing::warn!(
                    error,
                    "the task registry cannot be read; loaded tasks continue"
                );
            }
        }
    }

    fn load(&mut self, task: Task) {
        let (stop, inbox) = watch::channel(Stop::No);
        let name = task.name.clone();
        let start_ts = task.info.start_ts;
        self.capture
            .reports
            .board
            .set_state(&name, start_ts, TaskState::Loading);
        let orders = self.capture.service.orders.open(&name);
        let inbox = Inbox {
            stop: inbox,
            orders,
        };
        let run = runner::run(self.capture.clone(), task, inbox, self.fatal.clone());
        let done = tokio::spawn(run);
        self.running.insert(name, Running { stop, done });
    }

    async fn unload(&mut self, name: &str, how: Stop) {
        if let Some(running) = self.running.remove(name) {
            let _ = running.stop.send(how);
            finish(name, running).await;
            self.capture.service.orders.close(name);
        }
    }

    async fn show_paused(&self, name: &str, start_ts: u64) {
        let pause = pause_key::read(&self.capture.cluster, name).await;
        self.capture.reports.show_paused(name, start_ts, pause);
        tracing::info!(task = name, "the task is paused");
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
