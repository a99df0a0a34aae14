//! Shows an archive as a cluster, and a JuiceFS volume of it as a claim that pods can mount.

pub mod objects;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::runtime::controller::Action;

use self::objects::Objects;
use crate::api::{ApiError, has_finalizer};
use crate::conditions::{Finding, Truth, conditions_of};
use crate::context::Context;
use crate::kinds::{PastView, PastViewStatus};
use crate::objects::{Owner, is_applied};
use crate::problem::Problem;
use crate::source::Source;
use crate::storage_location;

/// Type of the condition.
pub const READY: &str = "Ready";
/// Keeps the object until its PersistentVolume is gone: an object in a namespace cannot own one.
const FINALIZER: &str = "tikv-pitr.io/delete-volume";
/// Time between two looks whether the PersistentVolume is gone.
const VOLUME_END_POLL: Duration = Duration::from_secs(2);

/// Brings a view up to date.
pub async fn reconcile(view: Arc<PastView>, context: Arc<Context>) -> Result<Action, ApiError> {
    let api = &context.api;
    if view.metadata.deletion_timestamp.is_some() {
        return delete(&view, &context).await;
    }
    if view.spec.volume.is_some() {
        api.add_finalizer(&*view, FINALIZER).await?;
    }
    let owner = Owner::of(&*view);
    let deployment = api.get::<Deployment>(&objects::name(&owner)).await?;
    let mut moment = view
        .status
        .as_ref()
        .and_then(|status| status.moment.clone());
    let resolved = match Source::read(api, &view.spec.source).await? {
        Ok(source) => moment_of(&view, moment.as_deref(), &source)
            .await
            .map(|time| (source, time)),
        Err(problem) => Err(problem),
    };
    let problem = match resolved {
        Ok((source, time)) => {
            let shown = moment.insert(time);
            let objects = Objects {
                view: &view,
                namespace: api.namespace(),
                image: &context.image,
                url: &source.location.url,
                storage: &source.location.access,
                moment: shown,
            };
            match apply(&objects, &context, deployment.as_ref()).await {
                Err(error) if error.is_forbidden() => Some(Problem::new(
                    error.to_string(),
                    "install the operator with `tikv-pitr operator manifests --image IMAGE --volumes`, which allows it \
                     to create PersistentVolumes",
                )),
                applied => {
                    applied?;
                    None
                }
            }
        }
        // A view that runs needs its source no more.
        Err(problem) => deployment.is_none().then_some(problem),
    };
    let is_ready =
        deployment.and_then(|deployment| deployment.status?.available_replicas) > Some(0);
    let status = status(
        &view,
        api.namespace(),
        moment,
        is_ready,
        problem,
        Timestamp::now(),
    );
    context.finish(&*view, &status, is_ready).await
}

/// `latest` is decided once, so that a pod that restarts shows the same.
async fn moment_of(
    view: &PastView,
    decided: Option<&str>,
    source: &Source,
) -> Result<String, Problem> {
    match decided.unwrap_or(&view.spec.time) {
        "latest" => storage_location::latest(&source.location).await,
        time => Ok(time.to_owned()),
    }
}

async fn apply(
    objects: &Objects<'_>,
    context: &Context,
    deployment: Option<&Deployment>,
) -> Result<(), ApiError> {
    let manifests = objects.namespaced();
    if let (Some(known), Some(wanted)) = (deployment, manifests.last())
        && is_applied(&known.metadata, wanted)
    {
        return Ok(());
    }
    if let Some(volume) = objects.persistent_volume() {
        context.api.apply_to_cluster(&volume).await?;
    }
    for manifest in &manifests {
        context.api.apply(manifest).await?;
    }
    Ok(())
}

fn status(
    view: &PastView,
    namespace: &str,
    moment: Option<String>,
    is_ready: bool,
    problem: Option<Problem>,
    now: Timestamp,
) -> PastViewStatus {
    let owner = Owner::of(view);
    let (reason, message) = match (&problem, is_ready) {
        (Some(problem), _) => ("Problem", problem.what.clone()),
        (None, true) => ("Serving", "Clients can connect.".to_owned()),
        (None, false) => (
            "Starting",
            format!("See `kubectl logs deployment/{}`.", objects::name(&owner)),
        ),
    };
    let finding = Finding {
        kind: READY,
        truth: Truth::from(is_ready),
        reason,
        message,
    };
    PastViewStatus {
        conditions: conditions_of(view, vec![finding], now),
        moment,
        pd_address: Some(objects::pd_address(&owner, namespace)),
        claim: view.spec.volume.as_ref().map(|_| owner.name.clone()),
        problem: problem.as_ref().map(|problem| problem.what.clone()),
        next_step: problem.map(|problem| problem.next_step),
    }
}

/// Removes the volume, which nothing else would do. It stays as long as a pod uses its claim.
async fn delete(view: &PastView, context: &Context) -> Result<Action, ApiError> {
    let api = &context.api;
    if !has_finalizer(view, FINALIZER) {
        return Ok(Action::await_change());
    }
    let volume = objects::volume_name(&Owner::of(view), api.namespace());
    if let Some(found) = api.get_of_cluster::<PersistentVolume>(&volume).await? {
        if found.metadata.deletion_timestamp.is_none() {
            api.delete::<PersistentVolumeClaim>(&view.name_any())
                .await?;
            api.delete_of_cluster::<PersistentVolume>(&volume).await?;
        }
        return Ok(Action::requeue(VOLUME_END_POLL));
    }
    api.remove_finalizer(view, FINALIZER).await?;
    Ok(Action::await_change())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conditions::holds;
    use crate::kinds::{ArchiveSource, PastViewSpec};

    #[test]
    fn a_view_tells_where_it_is_and_whether_clients_can_connect() {
        let spec = PastViewSpec {
            source: ArchiveSource::default(),
            time: "latest".to_owned(),
            volume: Some("photos".to_owned()),
        };
        let view = PastView::new("before", spec);
        let now = Timestamp::UNIX_EPOCH;
        let starting = status(&view, "ns", None, false, None, now);
        assert!(!holds(&starting.conditions, READY));
        assert!(
            starting.conditions[0]
                .message
                .contains("deployment/before-view")
        );
        let ready = status(&view, "ns", Some("t".to_owned()), true, None, now);
        assert!(holds(&ready.conditions, READY));
        assert_eq!(ready.pd_address.as_deref(), Some("before-view.ns:2379"));
        assert_eq!(ready.claim.as_deref(), Some("before"));
        let waiting = status(
            &view,
            "ns",
            None,
            false,
            Some(Problem::new("no archive", "wait")),
            now,
        );
        assert_eq!(waiting.next_step.as_deref(), Some("wait"));
    }
}
