//! The loop of the operator: one controller for each kind, in one namespace.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::{self, ObjectRef};
use kube::runtime::{Predicate, PredicateConfig, WatchStreamExt, predicates, watcher};
use kube::{Client, Config};
use kube_lease_manager::LeaseManagerError;

use crate::api::{ApiError, KubernetesApi, Namespaced, WriteLimit};
use crate::clusters::Connections;
use crate::context::Context;
use crate::kinds::{PastView, ProtectedCluster, Restore, Standby, StorageLocation, Verification};
use crate::leader::Leadership;
use crate::metrics::{self, KnownObjects};
use crate::{past_view, protected_cluster, restore, standby, storage_location, verification};

/// Time until an object is tried again whose reconciliation failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Settings of the operator.
#[derive(Clone, Debug)]
pub struct Options {
    /// Namespace of the objects. Default: that of the pod, or of the kubeconfig.
    pub namespace: Option<String>,
    /// Image of the pods that are created.
    pub image: String,
    /// Time between two looks at an object that does not change.
    pub interval: Duration,
    /// Where `/metrics` and `/healthz` are served, if anywhere.
    pub status_addr: Option<SocketAddr>,
    /// Writes to the API after which the operator stops; only tests have a limit.
    pub max_writes: Option<u64>,
}

/// Why the operator cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// There is neither a service account nor a kubeconfig.
    #[error("there is no configuration for the Kubernetes API: {0}")]
    Config(#[from] kube::config::InferConfigError),
    /// The configuration cannot be used.
    #[error("the configuration for the Kubernetes API cannot be used: {0}")]
    Client(#[from] kube::Error),
    /// Whether another operator works in the namespace is unknown.
    #[error("cannot use the Lease for leader election: {0}")]
    Lease(#[from] LeaseManagerError),
}

/// Runs until `stop` ends.
pub async fn run(
    options: Options,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), StartError> {
    let config = Config::infer().await?;
    let namespace = options
        .namespace
        .unwrap_or_else(|| config.default_namespace.clone());
    let client = Client::try_from(config)?;
    tracing::info!(namespace, image = options.image, "watching the namespace");
    tokio::pin!(stop);
    let mut leadership = tokio::select! {
        taken = Leadership::take(client.clone(), &namespace) => taken?,
        () = &mut stop => return Ok(()),
    };
    let context = Arc::new(Context {
        api: KubernetesApi::new(client, namespace, WriteLimit::new(options.max_writes)),
        connections: Connections::default(),
        image: options.image,
        interval: options.interval,
    });
    let api = &context.api;
    let locations = controller::<StorageLocation>(api);
    let clusters = controller::<ProtectedCluster>(api)
        .owns(api.all::<Job>(), watcher::Config::default())
        .owns(api.all::<Deployment>(), watcher::Config::default());
    let restores = controller::<Restore>(api).owns(api.all::<Job>(), watcher::Config::default());
    let verifications =
        controller::<Verification>(api).owns(api.all::<Job>(), watcher::Config::default());
    let views =
        controller::<PastView>(api).owns(api.all::<Deployment>(), watcher::Config::default());
    let standbys = controller::<Standby>(api).owns(api.all::<Job>(), watcher::Config::default());
    let known = KnownObjects {
        standbys: standbys.store(),
        clusters: clusters.store(),
        locations: locations.store(),
        restores: restores.store(),
        verifications: verifications.store(),
        views: views.store(),
    };
    let work = async {
        tokio::join!(
            drive(locations, storage_location::reconcile, &context),
            drive(clusters, protected_cluster::reconcile, &context),
            drive(restores, restore::reconcile, &context),
            drive(verifications, verification::reconcile, &context),
            drive(standbys, standby::reconcile, &context),
            drive(views, past_view::reconcile, &context),
        );
    };
    tokio::select! {
        () = work => {}
        () = &mut stop => {}
        () = serve_metrics(options.status_addr, known) => {}
        () = leadership.lost() => tracing::warn!("the operator is stopping, because another instance may have taken over"),
        () = api.writes().reached() => tracing::info!("the operator is stopping, because it reached its limit of writes"),
    }
    leadership.give_up().await;
    Ok(())
}

/// Returns only if the pages cannot be served. Kubernetes starts the operator again then.
async fn serve_metrics(address: Option<SocketAddr>, known: KnownObjects) {
    let Some(address) = address else {
        return std::future::pending().await;
    };
    if let Err(error) = metrics::serve(address, known).await {
        tracing::error!(%address, %error, "the metrics cannot be served");
    }
}

/// A controller that ignores changes of the status, which are its own.
fn controller<K: Namespaced>(api: &KubernetesApi) -> Controller<K> {
    let (reader, writer) = reflector::store();
    let changes = watcher(api.all::<K>(), watcher::Config::default())
        .default_backoff()
        .reflect(writer)
        .applied_objects()
        .predicate_filter(
            predicates::generation.combine(predicates::annotations),
            PredicateConfig::default(),
        );
    Controller::for_stream(changes, reader)
}

async fn drive<K, F>(
    controller: Controller<K>,
    reconcile: impl FnMut(Arc<K>, Arc<Context>) -> F,
    context: &Arc<Context>,
) where
    K: Namespaced,
    F: Future<Output = Result<Action, ApiError>> + Send + 'static,
{
    let retry = |object: Arc<K>, error: &ApiError, _: Arc<Context>| {
        let object = ObjectRef::from_obj(&*object);
        tracing::warn!(%object, %error, "the reconciliation will be retried");
        Action::requeue(RETRY_INTERVAL)
    };
    let results = controller.run(reconcile, retry, context.clone());
    results
        .for_each(|result| async move {
            if let Err(error) = result {
                tracing::debug!(%error, "a reconciliation failed");
            }
        })
        .await;
}
