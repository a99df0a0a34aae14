//! What the writer of a log asks the sidecar before it flushes and publishes.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_authority::{AuthorityError, LogAuthority};
use pitr_cluster::pd::PdClient;
use pitr_format::Ts;
use pitr_observer::log_writer::StepError;
use pitr_observer::{FlushedProof, Generation, LogHost, SharedFrontier};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time;

use crate::serve::reporting::lag::LagClock;

pub(in crate::serve) struct SidecarLogHost {
    pub pd: Arc<PdClient>,
    pub authority: Arc<LogAuthority>,
    /// How far the log is durable.
    pub frontier: SharedFrontier,
    pub clock: Arc<LagClock>,
    /// The task is gone, and its checkpoint in PD with it.
    pub is_closing: bool,
}

#[async_trait]
impl LogHost for SidecarLogHost {
    type Error = Failure;

    async fn authorize_flush(
        &mut self,
        _generation: &Generation,
    ) -> Result<Ts, StepError<Failure>> {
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
    async fn confirm_durable(&mut self, proof: &FlushedProof) -> Result<(), StepError<Failure>> {
        self.authorize_publish().await?;
        let archive = self.authority.archive();
        let found = archive.head(proof.meta_path()).await;
        match found.map_err(|error| StepError::Retry(error.into()))? {
            Some(_) => Ok(()),
            None => Err(StepError::Restart(
                Failure::new(Code::ObjectNotFound, "the last flush is not in the archive")
                    .at(format!("{} in {}", proof.meta_path(), archive.uri()))
                    .effect(
                        "its checkpoint is not published; its changes are read and written again",
                    ),
            )),
        }
    }

    async fn authorize_publish(&mut self) -> Result<(), StepError<Failure>> {
        self.authority.authorize_publish().await.map_err(step_error)
    }
}

/// A new session reports to everybody what ended the earlier one for good.
fn step_error(error: AuthorityError) -> StepError<Failure> {
    if error.ends_session() {
        StepError::Restart(error.into())
    } else {
        StepError::Retry(error.into())
    }
}

/// A clock behind the checkpoint means that its clock went backwards (a restore of PD): commits that it hands
/// out now would lie below what counts as durable, and no scan would find them.
pub(in crate::serve) fn check_clock(now: Ts, checkpoint: Ts) -> Result<(), Failure> {
    if now >= checkpoint {
        return Ok(());
    }
    Err(
        Failure::new(Code::ClockBehind, "PD's clock is behind the checkpoint")
            .at(format!(
                "now {}, checkpoint {}",
                time::line(now),
                time::line(checkpoint)
            ))
            .effect("no checkpoint is published, because new changes would be mistaken for archived ones"),
    )
}
