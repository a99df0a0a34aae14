//! Gives the coordinator the pace of each task, and writes its checkpoints into the archive.

use std::time::Duration;

use futures::future::BoxFuture;
use pitr_authority::archive_identity;
use pitr_capture::OpenStorage;
use pitr_cluster::tasks::Task;
use pitr_coordinator::pacing::{COORDINATOR_ID, CheckpointWriter, Pace, PacedArchives};
use pitr_failure::Failure;
use pitr_format::object_name::{CHECKPOINT_DIR, checkpoint_path};
use pitr_format::{Ts, checkpoint_ts};
use pitr_storage::SharedStorage;
use pitr_tasks::log::flush_pace::FlushLimit;
use pitr_tasks::log::job_reports::JobRecord;
use pitr_tikv::cluster::Cluster;
use tokio::time::timeout;

/// By then, the stores have written the checkpoint themselves.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Archives {
    pub cluster: Cluster,
    pub open_storage: OpenStorage,
    pub shortens_standstill: bool,
}

impl PacedArchives for Archives {
    fn pace<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Option<Pace>, String>> {
        Box::pin(async move {
            let record = JobRecord::read(&self.cluster, task, None)
                .await
                .map_err(|failure| failure.one_line())?;
            let chosen = record.and_then(|record| record.settings.flush_pace);
            Ok(chosen.filter(|pace| pace.requested).map(|pace| Pace {
                interval: Duration::from_secs(pace.interval_seconds.clamp(1, u32::MAX.into())),
                shortens_standstill: self.shortens_standstill,
                slows_when_idle: pace.limited_by != FlushLimit::Setting,
            }))
        })
    }

    fn checkpoint_writer(&self, task: &Task) -> Box<dyn CheckpointWriter> {
        Box::new(Writer {
            open_storage: self.open_storage.clone(),
            task: task.clone(),
            archive: None,
        })
    }
}

struct Writer {
    open_storage: OpenStorage,
    task: Task,
    archive: Option<SharedStorage>,
}

impl Writer {
    async fn try_write(&mut self, checkpoint: Ts) -> Result<bool, Failure> {
        let archive = match self.archive.take() {
            Some(archive) => archive,
            None => {
                let archive = (self.open_storage)(&self.task.info)?;
                // A directory that the stores do not share with this machine must not appear to have their log.
                if archive.list(CHECKPOINT_DIR).await?.is_empty() {
                    return Ok(false);
                }
                archive
            }
        };
        archive_identity::check_presence(&archive).await?;
        let bytes = checkpoint_ts::encode(checkpoint).to_vec();
        archive
            .put(&checkpoint_path(COORDINATOR_ID), bytes.into())
            .await?;
        self.archive = Some(archive);
        Ok(true)
    }
}

impl CheckpointWriter for Writer {
    fn write(&mut self, checkpoint: Ts) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let written = timeout(WRITE_TIMEOUT, self.try_write(checkpoint))
                .await
                .unwrap_or(Ok(false));
            written.unwrap_or_else(|failure| {
                tracing::debug!(
                    task = self.task.name,
                    reason = failure.one_line(),
                    "the checkpoint is left to the stores"
                );
                false
            })
        })
    }
}
