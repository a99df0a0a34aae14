//! The traits of `pitr-observer`.

use async_trait::async_trait;
use pitr_format::Ts;
use pitr_observer::{FlushTable, ProgressSink, SinkError};

/// The only store of its cluster, so its checkpoint is the global one.
pub struct SingleStore;

#[async_trait]
impl ProgressSink for SingleStore {
    async fn tell(&self, table: &FlushTable) -> Result<Option<Ts>, SinkError> {
        Ok(Some(table.checkpoint))
    }

    async fn set_storage_checkpoint(&self, _ts: Ts) -> Result<(), SinkError> {
        Ok(())
    }
}
