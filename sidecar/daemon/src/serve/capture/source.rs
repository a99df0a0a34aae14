//! The change stream of TiKV as the source of [`pitr_capture`].

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use pitr_archive::sorted::StoreMetas;
use pitr_capture::host::{Host, Interruption, Source};
use pitr_capture::task_state::{self, HeldBy};
use pitr_capture::{BackgroundTask, CaptureError, Feed, members};
use pitr_catalog::archive;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::{Ts, r_keys};
use pitr_observer::Flusher;
use pitr_proto::metapb;
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};
use pitr_tasks::log::uncaptured_keys;
use pitr_tasks::preflight::{
    Command, FREQUENT_FLUSHES, ONE_WRITER_PER_STORE, Preflight, STABLE_TIKV,
};
use pitr_tikv::{juicefs, tikv_version};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::br_restores::{self, BrRestores, suspension};
use super::captured_stores::CapturedStores;
use super::second_writer::refuse_second_writer;
use super::{Capture, requirements};
use crate::serve::reporting::checkpoint_blockers::{CheckpointBlockers, Rate};

pub(super) struct SidecarHost(pub Arc<Capture>);

#[async_trait]
impl Host for SidecarHost {
    fn open_storage(&self, task: &Task) -> Result<SharedStorage, StorageError> {
        (self.0.open_storage)(&task.info)
    }

    async fn new_source(&self, task: &Task) -> Result<Box<dyn Source>, Interruption> {
        let capture = self.0.clone();
        requirements::check_task(task)?;
        let stores = capture.cluster.tikv_stores().await.map_err(Failure::from)?;
        if tikv_version::aborts_at_old_commits(&stores)
            && let Some(restore) =
                BrRestores::of(&capture.imports, &task.encoded_ranges()).running()
        {
            return Err(suspension(&restore));
        }
        let mut preflight = Preflight::new(Command::Serve, capture.settings.exceptions.clone());
        let status_address = capture.settings.store_status_addr.as_deref();
        let alone = refuse_second_writer(&capture.cluster, capture.store.id, status_address).await;
        preflight.require(&ONE_WRITER_PER_STORE, alone)?;

        Ok(Box::new(ChangeStream {
            metas: Arc::new(StoreMetas::new(capture.store.id)),
            capture,
            task: task.clone(),
            stores,
            preflight,
            blockers: CheckpointBlockers::default(),
            rate: Rate::new(Instant::now()),
        }))
    }

    async fn wait_while_suspended(&self, task: &Task, reason: &str) {
        br_restores::wait(&self.0, task, reason).await;
    }
}

/// Tails the regions that the store leads, and those of stores without a sidecar.
struct ChangeStream {
    capture: Arc<Capture>,
    task: Task,
    stores: Vec<metapb::Store>,
    preflight: Preflight,
    blockers: CheckpointBlockers,
    rate: Rate,
    /// For the job that sorts the log of the store.
    metas: Arc<StoreMetas>,
}

#[async_trait]
impl Source for ChangeStream {
    /// Fails if a log would begin on stores that can abort under it. Our `log start` refuses that too, and leaves its probe in the
    /// archive, so this is for tasks that other tools registered. A log that has a `checkpoint` ran before this process.
    async fn check_archive(
        &mut self,
        archive: &SharedStorage,
        checkpoint: Option<Ts>,
    ) -> Result<(), Interruption> {
        let Err(failure) = tikv_version::refuse_unsafe(&self.stores) else {
            return Ok(());
        };
        if checkpoint.is_some() || archive::info(archive.as_ref()).await?.start_probe.is_some() {
            self.preflight.continue_log();
        }

        let failure = failure
            .effect("nothing is captured; GC is blocked, so nothing is lost in the meantime");
        Ok(self.preflight.require(&STABLE_TIKV, Err(failure))?)
    }

    /// Fails if flushes are too rare for the history that GC leaves.
    async fn check_start(&mut self, now: Ts) -> Result<(), Interruption> {
        let interval = self.capture.settings.log_backup.flush_interval();
        let cluster = &self.capture.cluster;
        let frequent = juicefs::refuse_rare_flushes(cluster, &self.task.ranges, now, interval);
        Ok(self.preflight.require(&FREQUENT_FLUSHES, frequent.await)?)
    }

    async fn check_previous_log(
        &mut self,
        archive: &SharedStorage,
        flusher: &Flusher,
    ) -> Result<(), Interruption> {
        if flusher
            .previous_writer()
            .is_some_and(r_keys::may_be_omitted_by)
        {
            uncaptured_keys::request_snapshot(&self.capture.cluster, &self.task, archive).await?;
        }
        Ok(())
    }

    fn start(&mut self, feed: Feed) -> BoxFuture<'static, Interruption> {
        let (capture, ranges) = (&self.capture, self.task.encoded_ranges());
        let mut restores = BrRestores::of(&capture.imports, &ranges);
        let restores_abort_stores = tikv_version::aborts_at_old_commits(&self.stores);
        let (lost, mut losses) = mpsc::channel(1);
        let stores = CapturedStores::new(capture, ranges, &feed, self.blockers.clone(), lost);
        let jobs = capture
            .settings
            .jobs
            .clone()
            .run_for_store(self.task.clone(), self.metas.clone());
        Box::pin(async move {
            let _running = [
                BackgroundTask::spawn(stores.run()),
                BackgroundTask::spawn(jobs),
            ];
            let panicked = CaptureError::Internal("the reader of the change stream failed");
            tokio::select! {
                cause = losses.recv() => cause.unwrap_or(Interruption::Failed(panicked)),
                // This is before BR writes its first row, because it reads its backup first.
                restore = restores.wait_begin(), if restores_abort_stores => suspension(&restore),
            }
        })
    }

    fn flushed(&mut self, meta: ObjectInfo) {
        if self.capture.settings.jobs.sorts_log() {
            self.metas.add(meta);
        }
    }

    fn tick(&mut self, feed: &Feed, now: Ts, failure: Option<&str>) {
        let buffered = feed.observer().buffered_bytes();
        let metrics = &self.capture.reports.metrics.observer;
        let events = metrics.handle_kv_batch.get_sample_sum() as u64;
        let measured = self.rate.measure(Instant::now(), events);
        let held_by = measured.and_then(|_| self.held_by(feed, now, failure));
        let observer = feed.observer();
        let (used, budget) = (observer.memory_used(), observer.memory_budget());
        self.capture.reports.board.task(&self.task.name, |status| {
            status.buffered_bytes = buffered;
            status.memory_used_bytes = used;
            status.memory_budget_bytes = budget;
            status.events = events;
            if let Some(rate) = measured {
                status.events_per_second = rate;
                status.held_by = held_by;
            }
        });
    }
}

impl ChangeStream {
    /// Returns what holds the checkpoint, if it lags by more than two flushes.
    fn held_by(&self, feed: &Feed, now: Ts, failure: Option<&str>) -> Option<HeldBy> {
        let usual = self.capture.settings.log_backup.flush_interval() * 2 + Duration::from_secs(5);
        let lowest = feed.frontier().lowest()?;
        let blocker = self.blockers.held_by(lowest, now, usual, failure)?;
        if !blocker.is_served_elsewhere {
            return Some(blocker.held_by);
        }
        // The sidecar that captures the region says whether it is the one that holds the checkpoint, and why.
        let stores = members::task_on_stores(&self.capture.seat.stores(), &self.task.name);
        task_state::first_blocker(&stores).cloned()
    }
}
