//! Publishes the progress of one task for one store: what is durable goes into the flush table, where the coordinator reads it, and what
//! the archive promises goes to PD, which accepts it only from the sidecar that serves the store.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_authority::LogAuthority;
use pitr_authority::seat::SeatError;
use pitr_cluster::tasks::{TaskError, TaskRegistry};
use pitr_format::Ts;
use pitr_observer::{FlushTable, ProgressSink, SinkError};
use pitr_operations::failure::Failure;

use super::store_seat::StoreSeat;
use crate::log_backup::FlushTables;

/// The observer's [`ProgressSink`].
pub(in crate::serve) struct CheckpointSink {
    pub seat: Arc<StoreSeat>,
    pub authority: Arc<LogAuthority>,
    pub tasks: TaskRegistry,
    pub tables: Arc<FlushTables>,
    /// Name of the task.
    pub task: String,
    /// Revision of the task's registration when the session began.
    pub registered: i64,
}

impl CheckpointSink {
    /// Returns why a transaction failed. If another sidecar has taken the store, that is the better reason.
    async fn explain(&self, error: TaskError) -> SinkError {
        let store = self.seat.authority();
        // If PD was set back, the next step reports it once it is known.
        if let Err(error) = store.renew_mark().await {
            tracing::debug!(%error, "cannot renew the store's mark");
        }
        match store.confirm().await {
            Err(taken @ SeatError::Taken { .. }) => {
                SinkError::new(taken.class(), Failure::from(taken).one_line())
            }
            _ => SinkError::new(error.class(), error),
        }
    }
}

#[async_trait]
impl ProgressSink for CheckpointSink {
    /// The coordinator raises the checkpoint in PD in response, which the session follows.
    async fn tell(&self, table: &FlushTable) -> Result<Option<Ts>, SinkError> {
        self.tables.replace(&self.task, self.registered, table);
        Ok(None)
    }

    async fn set_storage_checkpoint(&self, ts: Ts) -> Result<(), SinkError> {
        let permit = self.authority.checkpoint_permit().await;
        let store_id = self.seat.authority().store_id();
        match permit.set_storage(&self.tasks, store_id, ts).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.explain(error).await),
        }
    }
}
