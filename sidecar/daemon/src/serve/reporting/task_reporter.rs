//! Shows the events of [`pitr_capture`] on the status page and in the metrics.

use async_trait::async_trait;
use pitr_buckets::storage;
use pitr_capture::CaptureError;
use pitr_capture::members::{Member, StoreStatus};
use pitr_capture::reporter::{Event, Reporter};
use pitr_capture::task_state::TaskState;
use pitr_cluster::tasks::{Task, TaskEvent};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_observer::TaskStatus;
use pitr_tikv::cluster::{Cluster, pause_key};

use super::Reports;

pub(in crate::serve) struct TaskReporter {
    cluster: Cluster,
    reports: Reports,
}

impl TaskReporter {
    pub fn new(cluster: &Cluster, reports: &Reports) -> Self {
        TaskReporter {
            cluster: cluster.clone(),
            reports: reports.clone(),
        }
    }

    async fn show_paused(&self, task: &str, start_ts: u64) {
        let pause = pause_key::read(&self.cluster, task).await;
        self.reports.show_paused(task, start_ts, pause);
    }

    fn show_flushed(&self, task: &str) {
        let uploaded = &self.reports.metrics.observer.upload_file_size_bytes;
        let bytes = ["log", "metadata"].map(|kind| uploaded.with_label_values(&[kind]).get());
        self.reports.board.task(task, |status| {
            status.flushes += 1;
            status.last_flush = Some(time::show(time::local_now()).utc);
            status.bytes = bytes.iter().sum();
        });
    }
}

#[async_trait]
impl Reporter for TaskReporter {
    async fn registry_changed(&self, event: &TaskEvent) {
        let Reports { board, metrics } = &self.reports;
        metrics.count_task_event(match event {
            TaskEvent::Added(_) => "task_add",
            TaskEvent::Resumed(_) => "task_resume",
            TaskEvent::Paused(_) => "task_pause",
            TaskEvent::Removed(_) => "task_remove",
            TaskEvent::Disconnected(_) => "error",
        });
        match event {
            TaskEvent::Added(task) if task.paused => {
                self.show_paused(&task.name, task.info.start_ts).await
            }
            TaskEvent::Added(task) | TaskEvent::Resumed(task) => {
                board.set_state(&task.name, task.info.start_ts, TaskState::Loading);
                board.task(&task.name, |status| {
                    status.storage = storage::url_of_task(&task.info)
                });
            }
            TaskEvent::Paused(name) => self.show_paused(name, 0).await,
            TaskEvent::Removed(name) => {
                board.remove(name);
                metrics.forget_task(name);
            }
            TaskEvent::Disconnected(_) => {}
        }
    }

    fn report(&self, task: &Task, event: Event<'_>) {
        let reports @ Reports { board, metrics } = &self.reports;
        let (name, start_ts) = (&task.name, task.info.start_ts);
        match event {
            Event::Started => reports.show_running(name, start_ts),
            Event::Flushed => self.show_flushed(name),
            Event::Healthy => reports.show_working(name, start_ts),
            Event::Checkpoint(ts) => {
                board.task(name, |status| status.checkpoint = Some(time::show(ts)))
            }
            Event::Lag { now, checkpoint } => {
                metrics.observer.set_lag(name, now, checkpoint);
                let seconds = time::lag(now, checkpoint).as_secs_f64();
                board.task(name, |status| status.lag_seconds = Some(seconds));
            }
            Event::GcSafepoint {
                safe_point,
                checkpoint,
            } => {
                metrics.show_gc_margin(name, checkpoint, safe_point);
                board.task(name, |status| status.gc_safe_point = Some(safe_point.get()));
            }
            Event::SlowStorage(reason) => {
                metrics.observer.set_task_status(name, TaskStatus::Error);
                board.set_failing(name, reason, false);
            }
            Event::Failing { reason, retry_in } => reports.show_failing(name, reason, retry_in),
            Event::Broken { code, reason } => {
                board.set_failing(name, reason, true);
                metrics.observer.set_task_status(name, TaskStatus::Error);
                metrics
                    .observer
                    .fatal_errors
                    .with_label_values(&[code])
                    .inc();
            }
            Event::Finished => {
                board.set_state(name, start_ts, TaskState::Finished);
                metrics.observer.set_lag(name, task.end_ts(), task.end_ts());
            }
            _ => {}
        }
    }

    fn complete(&self, member: Member) -> Member {
        let page = self.reports.board.snapshot();
        Member {
            tasks: page.member_tasks(),
            temp_disk_problem: page.temp_disk_problem,
            ..member
        }
    }

    fn waiting_for(&self, what: &str) {
        self.reports
            .board
            .update(|page| what.clone_into(&mut page.waiting_for));
    }

    fn stores_listed(&self, stores: &[StoreStatus]) {
        self.reports.show_stores(stores.to_vec());
    }

    fn describe(&self, error: CaptureError) -> String {
        Failure::from(error).one_line()
    }

    fn show_time(&self, ts: Ts) -> time::Shown {
        time::show(ts)
    }
}
