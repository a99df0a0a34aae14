//! What the coordinator asks when a task is paused, when GC has removed history that it needs, and before its checkpoint rises.

use futures::future::BoxFuture;
use pitr_capture::OpenStorage;
use pitr_cluster::tasks::Task;
use pitr_coordinator::leadership::{LostHistory, PauseCause, TaskRecovery};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_tasks::log::{self, lost_history};
use pitr_tasks::preflight::hazards;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::pause_key::Pause;

use super::pending_checkpoints::PendingCheckpoints;

pub(super) struct LogRecovery {
    pub cluster: Cluster,
    pub open_storage: OpenStorage,
    /// With the credentials of whoever writes the log.
    pub open_as_writer: OpenStorage,
    pub pending: PendingCheckpoints,
}

impl LogRecovery {
    /// Lets the log continue after lost history. Sidecars and TiKV both read on from the checkpoint in PD, so moving that is enough.
    async fn skip(&self, task: &Task, lost: LostHistory) -> Result<Option<Ts>, Failure> {
        // Sidecars that have read everything in time miss nothing. For TiKV's own log, `serve` reports every case.
        if !lost.is_paused && !lost_history::is_reported(&self.cluster, task).await? {
            return Ok(None);
        }

        let archive = (self.open_storage)(&task.info)?;
        let from = lost_history::skip(&self.cluster, &archive, task, lost.checkpoint).await?;
        Ok(Some(from))
    }
}

impl TaskRecovery for LogRecovery {
    fn pause_value(&self, reason: &str) -> Vec<u8> {
        // A pause key without a value pauses all the same.
        Pause::by_failure(reason).encode().unwrap_or_default()
    }

    fn pause_cause(&self, value: &[u8]) -> PauseCause {
        Pause::decode(value).cause()
    }

    fn check_safe_change<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let safe = hazards::refuse_unsafe_change(&self.cluster, task).await;
            safe.map_err(|failure| failure.one_line())
        })
    }

    fn is_archive_writable<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            match (self.open_as_writer)(&task.info) {
                Ok(archive) => log::can_write(&archive).await,
                Err(_) => false,
            }
        })
    }

    fn skip_lost_history<'a>(
        &'a self,
        task: &'a Task,
        lost: LostHistory,
    ) -> BoxFuture<'a, Result<Option<Ts>, String>> {
        Box::pin(async move {
            let skipped = self.skip(task, lost).await;
            skipped.map_err(|failure| failure.one_line())
        })
    }

    fn record_losses_until<'a>(&'a self, task: &'a Task, checkpoint: Ts) -> BoxFuture<'a, ()> {
        Box::pin(self.pending.wait_for_check(&task.name, checkpoint))
    }
}
