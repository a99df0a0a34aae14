//! Protects a cluster: runs the processes, starts the log, removes what is too old, and shows what can be restored.

pub mod decide;
mod deletion;
pub mod facts;
mod long_term;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use pitr_failure::{Code, Failure};
use pitr_tasks::log;
use pitr_tikv::cluster::Cluster;
use serde_json::Value;
use sha2::{Digest, Sha256};

use self::decide::{LogChange, PAUSED_BY_SPEC, Plan};
use self::facts::{ClusterFacts, CopyFacts, Deployed, Facts, Storage};
use crate::api::{ApiError, KubernetesApi};
use crate::context::Context;
use crate::credentials::check_host;
use crate::events;
use crate::job_state::JobState;
use crate::kinds::{ProtectedCluster, ProtectedClusterSpec, StorageLocation};
use crate::location::{Location, read_secret};
use crate::objects::pod::MasterKeySource;
use crate::objects::serve::names_domain;
use crate::objects::{OWNER_LABEL, Owner, is_applied};
use crate::problem::Problem;

/// Keeps the object until its log is stopped: a log without a reader would block GC.
const FINALIZER: &str = "tikv-pitr.io/stop-log";
/// How long PD keeps the history that a paused log needs.
const PAUSE_TTL: Duration = Duration::from_secs(24 * 3600);

/// Brings everything that belongs to a cluster up to date.
pub async fn reconcile(
    object: Arc<ProtectedCluster>,
    context: Arc<Context>,
) -> Result<Action, ApiError> {
    let api = &context.api;
    let task = decide::task_name(api.namespace(), &object.name_any());
    if object.metadata.deletion_timestamp.is_some() {
        return deletion::delete(&object, &context).await;
    }
    api.add_finalizer(&*object, FINALIZER).await?;
    let owner = Owner::of(&*object);
    let existing = Existing::read(api, &owner).await?;
    let (location, storage) = read_storage(api, &object.spec.storage).await?;
    let start = match &storage {
        Ok(storage) => JobState::read(api, &decide::start_job(&owner, storage)).await?,
        Err(_) => JobState::Absent,
    };
    let certificates = read_secret(api, object.spec.cluster.tls_secret.as_deref()).await?;
    let cluster = connect(&object, &context, &certificates).await;
    let found = match (&cluster, &location) {
        (Ok(cluster), Some(location)) => ClusterFacts::read(cluster, &task, &location.clouds)
            .await
            .map_err(Problem::from),
        (Err(problem), _) => Err(problem.clone()),
        (Ok(_), None) => Err(Problem::new(
            "the storage is not known",
            "see StorageLocation",
        )),
    };
    if found.is_err() {
        context.connections.forget(&owner.uid);
    }
    let facts = Facts {
        storage,
        copy: read_copy(api, &object.spec).await?,
        cluster: found,
        certificate_for_sidecars: check_names(&certificates, &owner, api.namespace()),
        start,
        deployments: existing.deployed(),
        has_retention_job: !existing.cron_jobs.is_empty(),
    };
    let mut plan = decide::plan(
        &object,
        api.namespace(),
        &context.image,
        &facts,
        Timestamp::now(),
    );
    match carry_out(&plan, api, &existing).await {
        Err(error) if error.is_invalid() => {
            plan.status.problem = Some(error.to_string());
            plan.status.next_step = Some("correct the spec, or create the object again with a shorter name that begins with a letter".to_owned());
            plan.log = plan.log.filter(|change| *change != LogChange::Stop);
        }
        done => done?,
    }
    if let (Some(change), Ok(cluster), Some(location)) = (plan.log, &cluster, &location)
        && let Err(failure) = change_log(api, cluster, &task, change, location).await
    {
        let problem = Problem::from(failure);
        plan.status.problem = Some(problem.what);
        plan.status.next_step = Some(problem.next_step);
    }
    api.apply_status(&*object, &plan.status).await?;
    for event in events::of_archive(object.status.as_ref(), &plan.status) {
        api.report(&*object, &event).await;
    }
    Ok(Action::requeue(
        context.next_look(plan.is_settled, &plan.status.conditions),
    ))
}

/// Objects that belong to a cluster already.
struct Existing {
    deployments: Vec<Deployment>,
    cron_jobs: Vec<CronJob>,
}

impl Existing {
    async fn read(api: &KubernetesApi, owner: &Owner) -> Result<Self, ApiError> {
        Ok(Existing {
            deployments: api.list(OWNER_LABEL, &owner.uid).await?,
            cron_jobs: api.list(OWNER_LABEL, &owner.uid).await?,
        })
    }

    fn deployed(&self) -> Vec<Deployed> {
        let describe = |deployment: &Deployment| Deployed {
            name: deployment.name_any(),
            is_ready: deployment
                .status
                .as_ref()
                .and_then(|status| status.available_replicas)
                > Some(0),
        };
        self.deployments.iter().map(describe).collect()
    }

    fn metadata(&self) -> impl Iterator<Item = &ObjectMeta> {
        let deployments = self
            .deployments
            .iter()
            .map(|deployment| &deployment.metadata);
        deployments.chain(self.cron_jobs.iter().map(|job| &job.metadata))
    }
}

/// The storage for this process and for others.
async fn read_storage(
    api: &KubernetesApi,
    name: &str,
) -> Result<(Option<Location>, Result<Storage, Problem>), ApiError> {
    let location = match Location::read(api, name).await? {
        Ok(location) => location,
        Err(problem) => return Ok((None, Err(problem))),
    };
    let key = match &location.access.master_key {
        None => String::new(),
        Some(MasterKeySource::Kms(name) | MasterKeySource::Secret(name)) => format!(" {name}"),
    };
    let digest =
        |secret: &str| hex::encode(&Sha256::digest(format!("{} {secret}{key}", location.url))[..5]);
    let storage = Storage {
        has_keys: location.has_keys_to_send(),
        url: location.url.clone(),
        access: location.access.clone(),
        version: digest(&location.secret_version),
        former_version: digest(&location.secret_revision),
    };
    Ok((Some(location), Ok(storage)))
}

async fn read_copy(
    api: &KubernetesApi,
    spec: &ProtectedClusterSpec,
) -> Result<Option<Result<CopyFacts, Problem>>, ApiError> {
    let Some(copy) = &spec.copy else {
        return Ok(None);
    };
    if copy.storage == spec.storage {
        return Ok(Some(Err(Problem::new(
            "`copy.storage` is the storage of the archive itself",
            "name another StorageLocation",
        ))));
    }
    let status = api
        .get::<StorageLocation>(&copy.storage)
        .await?
        .and_then(|location| location.status);
    let latest = status.and_then(|status| status.recoverable?.to.parse().ok());
    let location = Location::read(api, &copy.storage).await?;
    Ok(Some(location.map(|Location { url, access, .. }| {
        CopyFacts {
            url,
            access,
            latest,
        }
    })))
}

async fn connect(
    object: &ProtectedCluster,
    context: &Context,
    certificates: &Result<Option<Secret>, Problem>,
) -> Result<Cluster, Problem> {
    let certificates = certificates.as_ref().map_err(Problem::clone)?;
    let uid = object.metadata.uid.as_deref().unwrap_or_default();
    let pd = object.spec.cluster.pd_addresses(context.api.namespace());
    let connections = &context.connections;
    connections.get(uid, &pd, certificates.as_ref()).await
}

/// Fails if the processes of the stores could not prove to each other who they are.
fn check_names(
    certificates: &Result<Option<Secret>, Problem>,
    owner: &Owner,
    namespace: &str,
) -> Result<(), Problem> {
    let Ok(Some(secret)) = certificates else {
        return Ok(());
    };
    let domain = names_domain(owner, namespace);
    check_host(secret, &format!("store-1.{domain}")).map_err(|why| {
        let name = secret.name_any();
        Problem::new(
            format!("Secret {name:?} cannot be used by the processes that write the log: {why}"),
            format!(
                "issue a certificate that is also valid for \"*.{domain}\", or set `log-backup.enable = true` in every TiKV and restart \
                 it, so that TiKV writes the log"
            ),
        )
    })
}

async fn carry_out(plan: &Plan, api: &KubernetesApi, existing: &Existing) -> Result<(), ApiError> {
    let is_pending = |manifest: &&Value| {
        let name = manifest["metadata"]["name"].as_str();
        let mut same = existing
            .metadata()
            .filter(|known| known.name.as_deref() == name);
        !same.any(|known| is_applied(known, manifest))
    };
    let pending: Vec<_> = plan.apply.iter().filter(is_pending).collect();
    // Where all Deployments are as they should be, the Service is too.
    let has_new_deployment = pending
        .iter()
        .any(|manifest| manifest["kind"] == "Deployment");
    let service = plan.service.as_ref().filter(|_| has_new_deployment);
    for manifest in service.into_iter().chain(pending) {
        api.apply(manifest).await?;
    }
    for name in &plan.delete_deployments {
        api.delete::<Deployment>(name).await?;
    }
    for name in &plan.delete_cron_jobs {
        api.delete::<CronJob>(name).await?;
    }
    for name in &plan.delete_jobs {
        api.delete::<Job>(name).await?;
    }
    Ok(())
}

async fn change_log(
    api: &KubernetesApi,
    cluster: &Cluster,
    task: &str,
    change: LogChange,
    location: &Location,
) -> Result<(), Failure> {
    match change {
        LogChange::Pause => {
            log::pause::pause(cluster, task, PAUSE_TTL, Some(PAUSED_BY_SPEC), &[]).await?;
        }
        LogChange::Resume => {
            log::resume::resume(cluster, task, None, &[]).await?;
        }
        LogChange::Stop => {
            let checking = async {
                let (keys, _file) = location.keys(api).await?;
                log::restart::check(cluster, task, &location.url, &location.clouds, keys).await
            };
            checking.await.map_err(|failure| {
                let what = format!("the log could not be restarted, and still uses its previous storage and credentials: {}", failure.what);
                Failure { what, ..failure }
            })?;
            stop_log(cluster, task).await?;
        }
    }
    Ok(())
}

async fn stop_log(cluster: &Cluster, task: &str) -> Result<(), Failure> {
    match log::stop::stop(cluster, task, &[]).await {
        Err(failure) if failure.code != Code::TaskNotFound => Err(failure),
        _ => Ok(()),
    }
}
