//! Replaces PD and the coordinator for a log that has one writer.

use async_trait::async_trait;
use pitr_format::object_name::{BACKUP_META, checkpoint_path};
use pitr_format::{Ts, checkpoint_ts};
use pitr_storage::SharedStorage;

use crate::log_writer::StepError;
use crate::{FlushTable, FlushedProof, Generation, LogHost, ProgressSink, SinkError};

pub(super) struct SingleWriter {
    pub storage: SharedStorage,
    /// The largest timestamp that the caller has used.
    pub now: Ts,
    /// This writer has published no later checkpoint.
    pub resolved: Ts,
}

impl SingleWriter {
    /// An unmounted file system leaves a directory that accepts every write.
    async fn require(
        &self,
        path: &str,
        if_missing: fn(String) -> StepError<String>,
    ) -> Result<(), StepError<String>> {
        match self.storage.head(path).await {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(if_missing(format!(
                "{path} is missing in {}",
                self.storage.uri()
            ))),
            Err(error) => Err(StepError::Retry(error.to_string())),
        }
    }
}

#[async_trait]
impl LogHost for SingleWriter {
    type Error = String;

    async fn authorize_flush(&mut self, _: &Generation) -> Result<Ts, StepError<String>> {
        self.authorize_publish().await?;
        Ok(self.now)
    }

    async fn confirm_durable(&mut self, proof: &FlushedProof) -> Result<(), StepError<String>> {
        self.authorize_publish().await?;
        self.require(proof.meta_path(), StepError::Restart).await
    }

    async fn authorize_publish(&mut self) -> Result<(), StepError<String>> {
        self.require(BACKUP_META, StepError::Retry).await?;
        match self.storage.get(&checkpoint_path(super::STORE_ID)).await {
            Ok(stored)
                if checkpoint_ts::decode(&stored).is_ok_and(|stored| stored > self.resolved) =>
            {
                Err(StepError::Restart(
                    "another writer has advanced the checkpoint".to_owned(),
                ))
            }
            Err(error) if !error.is_not_found() => Err(StepError::Retry(error.to_string())),
            _ => Ok(()),
        }
    }
}

/// The checkpoint of the only writer is the global one.
pub(super) struct OwnCheckpoint;

#[async_trait]
impl ProgressSink for OwnCheckpoint {
    async fn tell(&self, table: &FlushTable) -> Result<Option<Ts>, SinkError> {
        Ok(Some(table.checkpoint))
    }

    async fn set_storage_checkpoint(&self, _: Ts) -> Result<(), SinkError> {
        Ok(())
    }
}
