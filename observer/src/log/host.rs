//! Replaces PD and the coordinator for a log that has one writer.

use async_trait::async_trait;
use pitr_format::object_name::{BACKUP_META, EMBEDDED_WRITER, checkpoint_path};
use pitr_format::{Ts, checkpoint_ts};
use pitr_storage::{SharedStorage, StorageError, empty_if_oversized, if_exists};

use crate::log_writer::StepError;
use crate::{FlushTable, FlushedProof, Generation, LogHost, ProgressSink, SinkError};

pub(super) struct SingleWriter {
    pub storage: SharedStorage,
    /// The largest timestamp that the caller has used.
    pub now: Ts,
    /// This writer has published no later checkpoint.
    pub resolved: Ts,
    /// A random number.
    pub id: u64,
    /// Another writer was found.
    pub is_replaced: bool,
}

/// The content of [`EMBEDDED_WRITER`]. The complement tells a damaged object from that of another writer.
fn encode_writer(id: u64) -> Vec<u8> {
    [id.to_le_bytes(), (!id).to_le_bytes()].concat()
}

fn decode_writer(stored: &[u8]) -> Option<u64> {
    let id = u64::from_le_bytes(*stored.first_chunk()?);
    (stored == encode_writer(id)).then_some(id)
}

impl SingleWriter {
    /// Stops the earlier writers. An idle one would otherwise flush past the commits that only this one is given.
    pub async fn replace_others(&self) -> Result<(), StorageError> {
        let content = encode_writer(self.id);
        self.storage.put(EMBEDDED_WRITER, content.into()).await
    }

    /// Writers of older versions leave no ID, and show only by their checkpoint.
    async fn has_successor(&self) -> Result<bool, StorageError> {
        let writer = if_exists(empty_if_oversized(self.storage.get(EMBEDDED_WRITER).await))?
            .and_then(|stored| decode_writer(&stored));
        let checkpoint = if_exists(empty_if_oversized(
            self.storage.get(&checkpoint_path(super::STORE_ID)).await,
        ))?
        .and_then(|stored| checkpoint_ts::decode(&stored).ok());

        Ok(writer.is_some_and(|id| id != self.id) || checkpoint > Some(self.resolved))
    }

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

        let found = self.has_successor().await;
        self.is_replaced = found.map_err(|error| StepError::Retry(error.to_string()))?;
        if self.is_replaced {
            return Err(StepError::Restart("it was replaced".to_owned()));
        }
        Ok(())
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
