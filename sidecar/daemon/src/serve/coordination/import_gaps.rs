//! Notes in the archive of a task what BR and TiDB Lightning put into its keys past the log. Runs beside the coordinator of the
//! task, which takes a snapshot when such a note has ended ([`super::snapshots`]).

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_capture::OpenStorage;
use pitr_cluster::backoff::Backoff;
use pitr_cluster::etcd::EtcdError;
use pitr_cluster::tasks::import_events::{self, Import, ImportEvent};
use pitr_cluster::tasks::{Task, TaskError};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_tikv::cluster::Cluster;
use tokio::time::sleep;

use crate::serve::foreign_imports;

pub(super) struct ImportGaps {
    pub cluster: Cluster,
    pub open_storage: OpenStorage,
    pub task: Task,
    /// Revision of its registration.
    pub registered: i64,
}

impl ImportGaps {
    /// Returns the revision at which the checkpoint was raised last. Imports that ended before this process coordinated the
    /// task, and that nobody noted, are newer. So this has to be read before the checkpoint rises again.
    pub async fn last_raise(&self) -> i64 {
        let (tasks, name) = (&self.cluster.tasks, &self.task.name);
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5), 31);
        loop {
            match tasks.checkpoint_revision(name).await {
                Ok(revision) => return revision.unwrap_or(self.registered),
                Err(error) => tracing::warn!(task = name, %error, "the checkpoint cannot be read"),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Notes imports that were at work after the revision `since`, until dropped.
    pub async fn run(self, since: i64) {
        if !foreign_imports::is_affected(&self.task.encoded_ranges()) {
            return;
        }
        let etcd = self.cluster.etcd.clone();
        let mut events = import_events::follow(etcd, since, BTreeSet::new());
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30), 29);
        while let Some(event) = events.recv().await {
            if let ImportEvent::Began { import, revision } = event
                && !import.is_ours()
            {
                while let Err(failure) = self.note(&import, revision).await {
                    self.wait_after(&failure, &mut backoff).await;
                }
            }
        }
    }

    /// Waits before another attempt. Without the note the archive would promise what it does not have.
    async fn wait_after(&self, failure: &Failure, backoff: &mut Backoff) {
        let (task, reason) = (&self.task.name, failure.one_line());
        tracing::warn!(task, reason, "an import is not noted in the archive yet");
        sleep(backoff.next_delay()).await;
    }

    async fn note(&self, import: &Import, revision: i64) -> Result<(), Failure> {
        let begin = self.checkpoint_at(revision).await?;
        let archive = (self.open_storage)(&self.task.info)?;
        tracing::warn!(
            task = self.task.name,
            import = import.key(),
            "another tool writes into the keys of the log, which does not get that"
        );
        foreign_imports::note(&archive, &self.task, import, begin).await
    }

    /// Where the log stood at a revision. The checkpoint of now may have passed what was written since.
    async fn checkpoint_at(&self, revision: i64) -> Result<Ts, Failure> {
        let (tasks, name) = (&self.cluster.tasks, &self.task.name);
        let global = match tasks.global_checkpoint_at(name, revision).await {
            // Whoever coordinated an hour ago has noted this import, or nobody did, and the checkpoint stands since.
            Err(TaskError::Etcd(EtcdError::Compacted { .. })) => {
                tasks.global_checkpoint(name).await?
            }
            global => global?,
        };
        let start_ts = Ts::new(self.task.info.start_ts);
        Ok(global.unwrap_or(start_ts).max(start_ts))
    }
}
