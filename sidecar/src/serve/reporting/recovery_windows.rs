//! Reports which moments the archive of each task can be restored to, and when that was checked last. The archives are asked with the
//! same function as by `log status` and `restore point`.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_operations::cluster::Cluster;
use pitr_operations::timeline::Timeline;
use pitr_operations::timeline::recovery_window::ArchiveFacts;
use pitr_proto::backup::StreamBackupTaskInfo;
use tokio::time::{Instant, sleep, timeout};

use super::{BackgroundTask, Reports};
use crate::serve::OpenStorage;

/// How often an archive is read: truncations and checks are rare, and checkpoints are shown without it.
const READ_INTERVAL: Duration = Duration::from_secs(300);
/// When an archive is read again that had nothing to say, as before the first flush.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A storage that does not answer has its own alerts.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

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
        let mut due = BTreeMap::<String, Instant>::new();
        loop {
            let shown = self.reports.board.snapshot().tasks;
            due.retain(|task, _| shown.contains_key(task));
            // A task that was stopped and started again within a moment has nothing on its page.
            for (task, status) in &shown {
                if status.archive.recoverable.is_none()
                    && let Some(at) = due.get_mut(task)
                {
                    *at = (*at).min(Instant::now() + RETRY_INTERVAL);
                }
            }
            let shown: Vec<_> = shown.into_keys().collect();
            let now = Instant::now();
            let is_due =
                |due: &BTreeMap<_, _>, task: &String| due.get(task).is_none_or(|at| *at <= now);
            if shown.iter().any(|task| is_due(&due, task))
                && let Ok((tasks, _)) = self.cluster.tasks.list().await
            {
                for task in tasks {
                    if !is_due(&due, &task.name) {
                        continue;
                    }
                    let read = timeout(READ_TIMEOUT, self.read(&task.name, &task.info)).await;
                    let interval = if read == Ok(true) {
                        READ_INTERVAL
                    } else {
                        RETRY_INTERVAL
                    };
                    due.insert(task.name, Instant::now() + interval);
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns whether the archive could be read and has something to restore.
    async fn read(&self, task: &str, info: &StreamBackupTaskInfo) -> bool {
        let Ok(storage) = (self.open_storage)(info) else {
            return false;
        };
        let Ok(timeline) = Timeline::open(storage, Default::default()).await else {
            return false;
        };
        let Ok(facts) = ArchiveFacts::read(&timeline).await else {
            return false;
        };
        if facts.recoverable.is_none() {
            return false;
        }
        self.reports.metrics.show_archive(task, &facts);
        let board = &self.reports.board;
        board.task(task, |status| status.archive = facts.state);
        true
    }
}
