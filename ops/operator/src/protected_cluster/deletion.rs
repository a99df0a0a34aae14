//! Ends the log of a ProtectedCluster that is being deleted.
//! Kubernetes deletes the objects that it owns; the archive stays.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use pitr_failure::Failure;
use pitr_storage::cloud::CloudAccess;
use pitr_tasks::log::last_flush;
use pitr_tikv::cluster::Cluster;

use super::{FINALIZER, connect, decide, read_storage, stop_log};
use crate::api::{ApiError, KubernetesApi, has_finalizer};
use crate::conditions::{Finding, Truth, conditions_of};
use crate::context::Context;
use crate::events;
use crate::kinds::{ProtectedCluster, ProtectedClusterStatus};
use crate::location::read_secret;
use crate::objects::{OWNER_LABEL, Owner};
use crate::problem::Problem;

/// This annotation allows the deletion of an object although its log cannot be flushed or stopped.
const FORCE_DELETE: &str = "tikv-pitr.io/force-delete";
/// One attempt waits this long for the last commits to reach the archive.
const LAST_FLUSH_LIMIT: Duration = Duration::from_secs(30);
/// The deleted Jobs are checked at this interval until they have ended.
const JOB_END_POLL: Duration = Duration::from_secs(1);

/// Flushes and stops the log, and then removes the finalizer.
pub(super) async fn delete(
    object: &ProtectedCluster,
    context: &Context,
) -> Result<Action, ApiError> {
    let api = &context.api;
    let task = decide::task_name(api.namespace(), &object.name_any());
    if !has_finalizer(object, FINALIZER) {
        return Ok(Action::await_change());
    }
    // A Job that still runs could start the log after it was stopped.
    let jobs = api.list::<Job>(OWNER_LABEL, &Owner::of(object).uid).await?;
    if !jobs.is_empty() {
        for job in jobs
            .iter()
            .filter(|job| job.metadata.deletion_timestamp.is_none())
        {
            api.delete::<Job>(&job.name_any()).await?;
        }
        return Ok(Action::requeue(JOB_END_POLL));
    }

    let is_forced = object
        .annotations()
        .get(FORCE_DELETE)
        .is_some_and(|value| value == "true");
    let needs_flush = !is_forced && !object.spec.paused && has_processes(object, api).await?;
    // The StorageLocation is often deleted at the same time. The task has the URL, and the keys of its Secret.
    let (location, _) = read_storage(api, &object.spec.storage).await?;
    let clouds = location.map(|location| location.clouds).unwrap_or_default();
    let certificates = read_secret(api, object.spec.cluster.tls_secret.as_deref()).await?;
    let stopping = async {
        let cluster = connect(object, context, &certificates).await?;
        if needs_flush
            && let Some(doubt) = flush_log(&cluster, &task, &clouds)
                .await
                .map_err(not_flushed)?
        {
            let event = events::log_ends_unverified(&task, &doubt.what);
            api.report(object, &event).await;
        }
        stop_log(&cluster, &task).await.map_err(Problem::from)
    };
    let stopped = Box::pin(stopping).await;

    let uid = object.metadata.uid.as_deref().unwrap_or_default();
    context.connections.forget(uid);
    if let Err(problem) = stopped {
        if !is_forced {
            let status = cannot_stop(object, &task, &problem, Timestamp::now());
            return context.finish(object, &status, false).await;
        }
        api.report(object, &events::log_left_behind(&task, &problem))
            .await;
    }
    api.remove_finalizer(object, FINALIZER).await?;
    Ok(Action::await_change())
}

/// A foreground deletion, or that of the namespace, removes the Deployments first.
/// The log can then never advance, and waiting for it would only block GC.
async fn has_processes(object: &ProtectedCluster, api: &KubernetesApi) -> Result<bool, ApiError> {
    let deployments: Vec<Deployment> = api.list(OWNER_LABEL, &Owner::of(object).uid).await?;
    Ok(deployments
        .iter()
        .any(|deployment| deployment.metadata.deletion_timestamp.is_none()))
}

/// Returns why a restore to the end of the log would be unverified.
async fn flush_log(
    cluster: &Cluster,
    task: &str,
    clouds: &CloudAccess,
) -> Result<Option<Failure>, Failure> {
    let Some((task, _)) = cluster.tasks.find(task).await? else {
        return Ok(None);
    };
    let flushed = last_flush::run(cluster, &task, clouds, LAST_FLUSH_LIMIT).await?;
    Ok(flushed.doubt)
}

fn not_flushed(failure: Failure) -> Problem {
    Problem::new(
        format!("its latest changes could not be restored: {}", failure.what),
        "fix the cause, which `tikv-pitr status` shows; the deletion then continues",
    )
}

fn cannot_stop(
    object: &ProtectedCluster,
    task: &str,
    problem: &Problem,
    now: Timestamp,
) -> ProtectedClusterStatus {
    let what = format!("log {task:?} cannot be stopped: {}", problem.what);
    let finding = Finding {
        kind: decide::PROTECTED,
        truth: Truth::Unknown,
        reason: "Deleting",
        message: what.clone(),
    };
    ProtectedClusterStatus {
        conditions: conditions_of(object, vec![finding], now),
        problem: Some(what),
        next_step: Some(format!(
            "{}; if the cluster no longer exists, or its latest changes are not needed: \
             `kubectl annotate protectedcluster {} {FORCE_DELETE}=true`",
            problem.next_step.trim_end_matches('.'),
            object.name_any()
        )),
        ..object.status.clone().unwrap_or_default()
    }
}
