//! Runs a verification as a Job, and shows what it found.

pub mod decide;

use std::sync::Arc;

use jiff::Timestamp;
use kube::runtime::controller::Action;

use crate::api::ApiError;
use crate::context::Context;
use crate::job_progress::is_finished;
use crate::job_state::JobState;
use crate::kinds::{Kind, Verification};
use crate::objects::Owner;
use crate::source::Source;

/// Brings a verification forward.
pub async fn reconcile(
    verification: Arc<Verification>,
    context: Arc<Context>,
) -> Result<Action, ApiError> {
    if verification.metadata.deletion_timestamp.is_some() || is_finished(verification.conditions())
    {
        return Ok(Action::await_change());
    }
    let api = &context.api;
    let owner = Owner::of(&*verification);
    let job = JobState::read(api, &decide::job_name(&owner)).await?;
    let source = Source::read(api, &verification.spec.source).await?;
    let archive = source.map(|source| source.location);
    let now = Timestamp::now();
    let plan = decide::plan(&verification, &context.image, &archive, &job, now);
    if let Some(job) = &plan.create {
        api.apply(job).await?;
    }
    context.finish(&*verification, &plan.status, false).await
}
