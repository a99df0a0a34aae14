//! Reports how the tasks advance whose log TiKV writes.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_buckets::storage;
use pitr_capture::OpenStorage;
use pitr_capture::task_state::StateOnStore;
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::{Task, TaskError, TaskEvent};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_tikv::Source;
use pitr_tikv::cluster::task_state::{TaskState, TikvLog};
use pitr_tikv::cluster::{Cluster, pause_key};
use tokio::sync::watch;
use tokio::time::sleep;

use super::flush_monitor::{FlushMonitor, FlushReport};
use super::gap_report::GapReport;
use super::stopped_task;
use crate::serve::reporting::task_reporter::TaskReporter;
use crate::serve::reporting::{BackgroundTask, Reports};
use crate::serve::stop::stopped;

/// How often the checkpoints are read.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Reports how the tasks advance.
#[derive(Clone)]
pub(super) struct TaskWatcher {
    pub source: Source,
    pub cluster: Cluster,
    pub reports: Reports,
    pub open_storage: OpenStorage,
    /// With the credentials that the stores have.
    pub open_as_store: OpenStorage,
}

impl TaskWatcher {
    /// Follows the task registry until `stop` turns true.
    pub async fn follow(self, stop: &mut watch::Receiver<bool>) -> Result<(), Failure> {
        let mut events = self.cluster.tasks.events();
        let mut watched = BTreeMap::new();
        let mut stop_check = None;
        loop {
            let event = tokio::select! {
                () = stopped(stop) => return Ok(()),
                event = events.recv() => event,
            };
            let Some(event) = event else {
                let what = "the watch of the task registry ended";
                return Err(Failure::new(Code::Internal, what));
            };
            match event {
                TaskEvent::Added(task) => {
                    let name = task.name.clone();
                    self.show(&task).await;
                    let watching = BackgroundTask::spawn(self.clone().watch(task));
                    watched.insert(name, watching);
                }
                TaskEvent::Removed(name) => {
                    watched.remove(&name);
                    self.reports.board.remove(&name);
                    self.reports.metrics.forget_task(&name);
                    tracing::info!(task = name, "the task is gone");
                    if self.source == Source::Builtin {
                        let check = stopped_task::check(self.cluster.clone(), name);
                        stop_check.replace(BackgroundTask::spawn(check));
                    }
                }
                TaskEvent::Paused(name) => self.show_paused(&name, 0).await,
                TaskEvent::Resumed(task) => self.show(&task).await,
                TaskEvent::Disconnected(error) => {
                    tracing::warn!(error, "the task registry cannot be read");
                }
            }
        }
    }

    async fn show(&self, task: &Task) {
        if task.paused {
            self.show_paused(&task.name, task.info.start_ts).await;
        } else {
            let reports = &self.reports;
            reports.show_running(&task.name, task.info.start_ts);
        }
        self.reports.board.task(&task.name, |status| {
            status.storage = storage::url_of_task(&task.info);
        });
    }

    async fn show_paused(&self, task: &str, start_ts: u64) {
        let pause = pause_key::read(&self.cluster, task).await;
        self.reports.show_paused(task, start_ts, pause);
    }

    /// Shows a task until it is gone.
    async fn watch(self, task: Task) {
        let mut gap = GapReport::new(
            self.cluster.clone(),
            self.open_storage.clone(),
            TaskReporter::new(&self.cluster, &self.reports),
            task.clone(),
        );
        let mut monitor = FlushMonitor::new(
            self.cluster.clone(),
            self.open_as_store.clone(),
            task.clone(),
        );
        let mut is_pd_away = false;
        loop {
            let looked = self.look(&task).await;
            self.show_pd(looked.as_ref().err());
            if looked.is_ok() && std::mem::take(&mut is_pd_away) {
                self.show_again(&task.name).await;
                gap.repeat();
            }

            // Embedded stores detect and report a gap themselves.
            if self.source != Source::Embedded
                && let Some(lost) = looked.as_ref().ok().copied()
            {
                if let Some((checkpoint, safe_point)) = lost {
                    gap.open(checkpoint, safe_point).await;
                } else if gap.close().await {
                    self.reports.show_working(&task.name, task.info.start_ts);
                    self.show_again(&task.name).await;
                    self.copy_state_to_stores(&task.name);
                }
            }

            match looked {
                Ok(_) if self.source == Source::Embedded => self.show_stores(&task),
                Ok(None) if self.is_written(&task.name) => match monitor.poll().await {
                    Ok(Some(report)) => self.show_flushes(&task, report),
                    Ok(None) => {}
                    Err(failure) => self.show_pd(Some(&failure)),
                },
                Ok(_) => {
                    monitor.reset();
                    self.copy_state_to_stores(&task.name);
                }
                Err(failure) => {
                    is_pd_away = true;
                    let reason = failure.one_line();
                    self.reports.show_failing(&task.name, &reason, None);
                }
            }
            sleep(CHECKPOINT_POLL_INTERVAL).await;
        }
    }

    /// Shows the stores in the state of the task, except those that have missed its pause and cannot be repaired.
    fn copy_state_to_stores(&self, task: &str) {
        let failures = self.stores_to_restart(task);
        self.reports.board.task(task, |status| {
            let mut states: BTreeMap<u64, TaskState> = BTreeMap::new();
            for log in &status.tikv_logs {
                states.insert(log.store_id, status.state.clone());
            }
            if status.state == TaskState::Paused {
                for (id, failure) in &failures {
                    let known = status.tikv_logs.iter().find(|log| log.store_id == *id);
                    states.insert(*id, still_failing(known.map(|log| &log.state), failure));
                }
            }
            status.tikv_logs = states
                .into_iter()
                .map(|(store_id, state)| TikvLog { store_id, state })
                .collect();
        });
    }

    /// The stores that have missed a change of a task which is unsafe to pause. Only the leading coordinator knows them.
    fn stores_to_restart(&self, task: &str) -> BTreeMap<u64, Failure> {
        let coordinator = self.reports.board.snapshot().coordinator;
        let progress = coordinator.and_then(|mut status| status.tasks.remove(task));
        let stores = progress.unwrap_or_default().stores.into_iter();
        stores
            .filter(|(_, store)| store.needs_restart())
            .map(|(id, store)| {
                let failure = Failure::new(Code::TikvDoesNotFlush, store.not_counted)
                    .at(store.address)
                    .action(
                        "restart that TiKV, because the KMS key of the task makes a pause unsafe",
                    );
                (id, failure)
            })
            .collect()
    }

    /// Shows a task as failing while a store that embeds the library reports a failure.
    fn show_stores(&self, task: &Task) {
        if !self.is_written(&task.name) {
            return;
        }
        let page = self.reports.board.snapshot();
        let failure = page
            .stores
            .iter()
            .find_map(|store| match store.task(&task.name).state {
                StateOnStore::Known(TaskState::Failing { reason, .. }) => {
                    Some(format!("{reason} (store {})", store.store_id))
                }
                _ => None,
            });
        match (
            failure,
            page.tasks.get(&task.name).map(|shown| &shown.state),
        ) {
            (Some(failure), Some(TaskState::Failing { reason, .. })) if *reason == failure => {}
            (Some(failure), _) => self.reports.show_failing(&task.name, &failure, None),
            (None, _) => self.reports.show_working(&task.name, task.info.start_ts),
        }
    }

    /// Shows a task as PD has it.
    async fn show_again(&self, name: &str) {
        if let Ok((tasks, _)) = self.cluster.tasks.list().await
            && let Some(task) = tasks.iter().find(|task| task.name == name)
        {
            self.show(task).await;
        }
    }

    /// Shows that PD does not answer, or does again.
    fn show_pd(&self, failure: Option<&Failure>) {
        let waiting_for = failure.map(|failure| format!("PD: {}", failure.what));
        self.reports
            .board
            .update(|page| page.waiting_for = waiting_for.unwrap_or_default());
    }

    /// Whether TiKV should write the log now.
    fn is_written(&self, task: &str) -> bool {
        let page = self.reports.board.snapshot();
        let state = page.tasks.get(task).map(|task| &task.state);
        matches!(
            state,
            Some(TaskState::Running | TaskState::Failing { gap: false, .. })
        )
    }

    /// Shows which stores flush their log.
    fn show_flushes(&self, task: &Task, mut report: FlushReport) {
        let (name, board) = (&task.name, &self.reports.board);
        for (store, failure) in self.stores_to_restart(name) {
            report.flushing.retain(|id| *id != store);
            report.failures.insert(store, failure);
        }
        if let Some(interval) = report.interval {
            self.reports.metrics.show_flush_interval(interval);
        }
        if let Some((store, failure)) = report.failures.first_key_value() {
            self.reports
                .count_failed_flushes(report.failures.len() as u64);
            let reason = format!("{} (store {store})", failure.one_line());
            self.reports.show_failing(name, &reason, None);
        } else if report.succeeded > 0 {
            self.reports.show_working(name, task.info.start_ts);
        }
        board.task(name, |status| {
            let before = std::mem::take(&mut status.tikv_logs);
            let flushing = report.flushing.iter().map(|id| (*id, TaskState::Running));
            let failing = report.failures.iter().map(|(id, failure)| {
                let known = before.iter().find(|log| log.store_id == *id);
                let state = still_failing(known.map(|log| &log.state), failure);
                (*id, state)
            });
            let mut logs: Vec<_> = flushing
                .chain(failing)
                .map(|(store_id, state)| TikvLog { store_id, state })
                .collect();
            logs.sort_by_key(|log| log.store_id);
            status.tikv_logs = logs;
            status.flushes += report.succeeded;
            if report.last_flush.is_some() {
                status.last_flush = report.last_flush;
            }
        });
    }

    /// Shows how the task stands. Returns its checkpoint and the GC safepoint if that has passed it.
    async fn look(&self, task: &Task) -> Result<Option<(Ts, Ts)>, Failure> {
        let tasks = &self.cluster.tasks;
        let refused = |error: TaskError| Failure::from(error);
        let start = Ts::new(task.info.start_ts);
        let archives = tasks
            .storage_checkpoints(&task.name)
            .await
            .map_err(refused)?;
        let archive = archives.into_iter().map(|(_, ts)| ts).max();
        // In this order, a checkpoint that rises in between cannot appear to be lost.
        let safe_point = self.cluster.pd.gc_safe_point().await?;
        let global = tasks.global_checkpoint(&task.name).await.map_err(refused)?;
        let global = global.unwrap_or(start).max(start);
        let now = self.cluster.now().await?;
        let reached = archive.unwrap_or(start).max(start);
        // What comes after its end is nobody's lag.
        let now = now.min(task.end_ts());
        let is_finished = global >= task.end_ts();
        self.reports
            .metrics
            .observer
            .set_lag(&task.name, now, reached);
        // GC may pass a log that has reached its end.
        if !is_finished {
            self.reports
                .metrics
                .show_gc_margin(&task.name, global, safe_point);
        }
        let board = &self.reports.board;
        board.task(&task.name, |status| {
            status.checkpoint = archive.map(time::show);
            status.held_by.take_if(|held| held.ts.ts() < global);
            status.lag_seconds = Some(time::lag(now, reached).as_secs_f64());
            status.gc_safe_point = Some(safe_point.get());
        });
        if is_finished {
            board.set_state(&task.name, start.get(), TaskState::Finished);
        }
        let is_lost = is_history_lost(global, safe_point) && !is_finished;
        Ok(is_lost.then_some((global, safe_point)))
    }
}

/// The state of a store that fails, and may have failed before.
fn still_failing(before: Option<&TaskState>, failure: &Failure) -> TaskState {
    before
        .unwrap_or(&TaskState::Running)
        .after_failure(failure.one_line(), false)
}
