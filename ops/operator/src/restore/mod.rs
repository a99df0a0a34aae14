//! Runs a restore as a Job, and shows how it ended.

pub mod decide;

use std::sync::Arc;

use jiff::Timestamp;
use kube::runtime::controller::Action;

use self::decide::Path;
use crate::api::{ApiError, KubernetesApi};
use crate::context::Context;
use crate::job_progress::is_finished;
use crate::job_state::JobState;
use crate::kinds::{Kind, Restore};
use crate::objects::Owner;
use crate::problem::Problem;
use crate::source::Source;

/// Brings a restore forward.
pub async fn reconcile(restore: Arc<Restore>, context: Arc<Context>) -> Result<Action, ApiError> {
    if restore.metadata.deletion_timestamp.is_some() || is_finished(restore.conditions()) {
        return Ok(Action::await_change());
    }
    let api = &context.api;
    let job = JobState::read(api, &decide::job_name(&Owner::of(&*restore))).await?;
    let path = path(api, &restore).await?;
    let plan = decide::plan(&restore, &context.image, &path, &job, Timestamp::now());
    if let Some(job) = &plan.create {
        api.apply(job).await?;
    }
    context.finish(&*restore, &plan.status, false).await
}

/// Finds the archive and the target that a restore names.
async fn path(api: &KubernetesApi, restore: &Restore) -> Result<Result<Path, Problem>, ApiError> {
    let source = match Source::read(api, &restore.spec.source).await? {
        Ok(source) => source,
        Err(problem) => return Ok(Err(problem)),
    };
    let own = source.cluster.as_ref().map(|cluster| &cluster.spec.cluster);
    let Some(target) = restore.spec.target.as_ref().or(own) else {
        return Ok(Err(Problem::new(
            "the restore has no target",
            "create a new Restore with a target",
        )));
    };
    Ok(Ok(Path {
        url: source.location.url,
        storage: source.location.access,
        pd: target.pd_addresses(api.namespace()),
        tls_secret: target.tls_secret.clone(),
    }))
}
