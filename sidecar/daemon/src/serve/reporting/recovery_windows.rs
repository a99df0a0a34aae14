//! Reports which moments the archive of each task can be restored to, and when that was checked last. The archives are asked with the
//! same function as by `log status` and `restore point`.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_capture::OpenStorage;
use pitr_cluster::tasks::Task;
use pitr_notation::time;
use pitr_tasks::log::long_term::LongTermStatus;
use pitr_tasks::log::lost_history;
use pitr_tasks::log::status::ArchiveReading;
use pitr_tasks::status::copies;
use pitr_tasks::status::sidecar_status::TaskStatus;
use pitr_tikv::cluster::Cluster;
use tokio::time::Instant;

use super::{BackgroundTask, Reports};
use crate::admin::board::REFRESH_INTERVAL;

/// How often an archive is read: truncations and checks are rare, and checkpoints are shown without it.
const READ_INTERVAL: Duration = Duration::from_secs(300);
/// The first interval while the latest state cannot be restored. It doubles with each read.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The last read of an archive.
struct LastRead {
    at: Instant,
    /// The time until the next one.
    interval: Duration,
    /// Consecutive reads that found the latest state not restorable.
    failures: u32,
}

impl LastRead {
    fn is_outdated(&self, task: &TaskStatus, interval_factor: u32) -> bool {
        let has_checkpoint = task
            .checkpoint
            .as_ref()
            .is_some_and(|at| at.tso > task.start_ts);
        // A task that was stopped and started again within seconds has nothing on its page.
        let has_changed = task
            .has_flushed
            .is_none_or(|has_flushed| has_checkpoint && !has_flushed);
        has_changed || self.at.elapsed() >= self.interval * interval_factor
    }
}

/// Reads the archives of all tasks.
pub(in crate::serve) struct RecoveryWindows {
    cluster: Cluster,
    open_storage: OpenStorage,
    reports: Reports,
}

impl RecoveryWindows {
    /// Reads them until the result is dropped.
    pub fn watch(
        cluster: &Cluster,
        open_storage: OpenStorage,
        reports: &Reports,
    ) -> BackgroundTask {
        let windows = RecoveryWindows {
            cluster: cluster.clone(),
            open_storage,
            reports: reports.clone(),
        };
        BackgroundTask::spawn(windows.run())
    }

    async fn run(self) {
        let mut reads = BTreeMap::<String, LastRead>::new();
        let (mut checkpoints, mut gaps) = (Vec::new(), Vec::new());
        loop {
            let mut due = self.reports.board.snapshot().tasks;
            reads.retain(|task, _| due.contains_key(task));
            if self.reports.board.take_refresh_request() {
                for read in reads.values_mut() {
                    read.interval = read.interval.min(REFRESH_INTERVAL);
                }
            }
            // A new checkpoint extends the window that is shown, which must not cross a gap that was recorded since the last read.
            let reached: Vec<_> = due.values().map(|task| task.checkpoint.clone()).collect();
            if reached != checkpoints
                && let Some(open) = self.open_gaps().await
            {
                if open != gaps {
                    reads.clear();
                }
                (checkpoints, gaps) = (reached, open);
            }
            let factor = self.reports.board.interval_factor();
            due.retain(|name, task| {
                reads
                    .get(name)
                    .is_none_or(|read| read.is_outdated(task, factor))
            });
            if !due.is_empty()
                && let Ok((tasks, _)) = self.cluster.tasks.list().await
            {
                for task in tasks {
                    let failures = reads.get(&task.name).map_or(0, |read| read.failures);
                    if due.contains_key(&task.name)
                        && let Some(read) = self.read(&task, failures).await
                    {
                        reads.insert(task.name, read);
                    }
                }
            }
            self.reports
                .board
                .wait_for_refresh_request(RETRY_INTERVAL)
                .await;
        }
    }

    /// Describes the gaps that wait for a snapshot. PD has them, so this costs no request to a storage.
    async fn open_gaps(&self) -> Option<Vec<String>> {
        let (tasks, _) = self.cluster.tasks.list().await.ok()?;
        lost_history::notes(&self.cluster, &tasks).await.ok()
    }

    /// Reads an archive, and shows the result. Returns `None` if PD does not answer.
    async fn read(&self, task: &Task, failures: u32) -> Option<LastRead> {
        // PD first: it gets a checkpoint only after the archive.
        let published = self
            .cluster
            .tasks
            .storage_checkpoints(&task.name)
            .await
            .ok()?;
        let has_flushed = published
            .iter()
            .any(|(_, at)| at.get() > task.info.start_ts);
        let copy = copies::of_tasks(&self.cluster, vec![task], time::local_now())
            .await
            .ok()?
            .pop();
        // All sidecars read at once after the first checkpoint and after a gap, which longer intervals do not spread.
        let newest_store = published
            .iter()
            .max_by_key(|(_, at)| *at)
            .map(|(store, _)| *store)
            .filter(|_| self.reports.board.interval_factor() > 1);
        let storage = (self.open_storage)(&task.info);
        let read = ArchiveReading::read_with(storage, newest_store, READ_TIMEOUT).await;
        let long_term = match &read {
            Ok(read) if self.reports.board.runs_jobs(&task.name) => {
                read.long_term(READ_TIMEOUT).await
            }
            _ => LongTermStatus::default(),
        };
        let backoff = RETRY_INTERVAL.saturating_mul(2_u32.saturating_pow(failures));
        let (interval, failures) = match &read {
            Ok(read) if has_flushed && read.facts.window().defect().is_none() => (READ_INTERVAL, 0),
            Ok(_) if has_flushed => (backoff.min(READ_INTERVAL), failures + 1),
            _ => (backoff.min(REFRESH_INTERVAL), failures + 1),
        };
        if let Ok(read) = &read {
            self.reports.metrics.show_archive(&task.name, &read.facts);
        }
        // Before the time on the page, so that a reading which is outdated there is due here.
        let at = Instant::now();
        self.reports.board.task(&task.name, |status| {
            status.archive_read_at = Some(time::show(time::local_now()));
            status.has_flushed = Some(has_flushed);
            status.copy = copy;
            ArchiveReading::record(read, long_term, &mut status.condition);
        });
        Some(LastRead {
            at,
            interval,
            failures,
        })
    }
}
