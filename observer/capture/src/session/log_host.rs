//! What the writer of a log checks with PD and the archive before it flushes and publishes.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_authority::{AuthorityError, LogAuthority};
use pitr_cluster::pd::PdClient;
use pitr_format::Ts;
use pitr_observer::log_writer::StepError;
use pitr_observer::{FlushedProof, Generation, LogHost, SharedFrontier};
use pitr_storage::ObjectInfo;

use super::lag::LagClock;
use crate::CaptureError;

pub(crate) struct ClusterLogHost {
    pub pd: Arc<PdClient>,
    pub authority: Arc<LogAuthority>,
    /// How far the log is durable.
    pub frontier: SharedFrontier,
    pub clock: Arc<LagClock>,
    /// The task is gone, and its checkpoint in PD with it.
    pub is_closing: bool,
    /// The meta of the last flush, until the session takes it.
    pub durable_meta: Option<ObjectInfo>,
}

#[async_trait]
impl LogHost for ClusterLogHost {
    type Error = CaptureError;

    async fn authorize_flush(
        &mut self,
        _generation: &Generation,
    ) -> Result<Ts, StepError<CaptureError>> {
        let now = self
            .pd
            .tso()
            .await
            .map_err(|error| StepError::Retry(error.into()))?;
        self.clock.set_time(now);
        check_clock(now, self.frontier.global()).map_err(StepError::Restart)?;
        let authorized = self.authority.authorize_flush(self.is_closing).await;
        authorized.map_err(step_error)?;
        Ok(now)
    }

    fn claim(&self) -> u64 {
        self.authority.claim()
    }

    /// The meta of the flush and `backupmeta` have to be in one place: what was written while the archive was not mounted
    /// is not in it, however late that is looked at.
    async fn confirm_durable(
        &mut self,
        proof: &FlushedProof,
    ) -> Result<(), StepError<CaptureError>> {
        self.authorize_publish().await?;
        let archive = self.authority.archive();
        let found = archive.head(proof.meta_path()).await;
        match found.map_err(|error| StepError::Retry(error.into()))? {
            Some(meta) => {
                self.durable_meta = Some(meta);
                Ok(())
            }
            None => Err(StepError::Restart(CaptureError::FlushMissing {
                place: format!("{} in {}", proof.meta_path(), archive.uri()),
            })),
        }
    }

    async fn authorize_publish(&mut self) -> Result<(), StepError<CaptureError>> {
        self.authority.authorize_publish().await.map_err(step_error)
    }
}

/// A new session reports to everybody what ended the earlier one for good.
fn step_error(error: AuthorityError) -> StepError<CaptureError> {
    if error.ends_session() {
        StepError::Restart(error.into())
    } else {
        StepError::Retry(error.into())
    }
}

/// A clock behind the checkpoint means that its clock went backwards (a restore of PD): commits that it hands
/// out now would lie below what counts as durable, and no scan would find them.
pub(crate) fn check_clock(now: Ts, checkpoint: Ts) -> Result<(), CaptureError> {
    if now >= checkpoint {
        return Ok(());
    }
    Err(CaptureError::ClockBehind { now, checkpoint })
}
