//! Publishes the progress of one task for one store: what is durable goes into the flush table, where the coordinator reads it, and what
//! the archive promises goes to PD, which accepts it only from the sidecar that serves the store.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_authority::LogAuthority;
use pitr_authority::seat::SeatError;
use pitr_cluster::tasks::TaskError;
use pitr_format::Ts;
use pitr_observer::{FlushTable, ProgressSink, SinkError};

use crate::Context;

/// The observer's [`ProgressSink`].
pub(crate) struct CheckpointSink {
    pub context: Arc<Context>,
    pub authority: Arc<LogAuthority>,
    /// Name of the task.
    pub task: String,
    /// Revision of the task's registration when the session began.
    pub registered: i64,
}

impl CheckpointSink {
    /// Returns why a transaction failed. If another sidecar has taken the store, that is the better reason.
    async fn explain(&self, error: TaskError) -> SinkError {
        let store = self.context.seat.authority();
        // If PD was set back, the next step reports it once it is known.
        if let Err(error) = store.renew_mark().await {
            tracing::debug!(%error, "cannot renew the store's mark");
        }
        match store.confirm().await {
            Err(taken @ SeatError::Taken { .. }) => {
                SinkError::new(taken.class(), self.context.reporter.describe(taken.into()))
            }
            _ => SinkError::new(error.class(), error),
        }
    }
}

#[async_trait]
impl ProgressSink for CheckpointSink {
    /// The coordinator raises the checkpoint in PD in response, which the session follows.
    async fn tell(&self, table: &FlushTable) -> Result<Option<Ts>, SinkError> {
        self.context
            .service
            .tables
            .replace(&self.task, self.registered, table);
        Ok(None)
    }

    async fn set_storage_checkpoint(&self, ts: Ts) -> Result<(), SinkError> {
        let permit = self.authority.checkpoint_permit().await;
        let store_id = self.context.store_id();
        match permit
            .set_storage(&self.context.cluster.tasks, store_id, ts)
            .await
        {
            Ok(()) => Ok(()),
            Err(error) => Err(self.explain(error).await),
        }
    }
}
