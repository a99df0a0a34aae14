//! Reads and writes of one namespace in the Kubernetes API.
//!
//! Every write goes through [`KubernetesApi`], which counts them. A test lets the operator stop before any one of them, and sees whether the
//! next process finishes the work.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};

use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PropagationPolicy};
use kube::core::{ApiResource, ClusterResourceScope, GroupVersionKind, NamespaceResourceScope};
use kube::runtime::events::{Event, Recorder};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::events;
use crate::kinds::{Conditions, Kind};
use crate::problem::Problem;

/// Owner of the fields that the operator sets.
pub const FIELD_MANAGER: &str = "tikv-pitr-operator";

/// An object that can be read from the API and watched.
pub trait Object:
    Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static
{
}

impl<K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static>
    Object for K
{
}

/// One that belongs to a namespace.
pub trait Namespaced: Object<Scope = NamespaceResourceScope> {}

impl<K: Object<Scope = NamespaceResourceScope>> Namespaced for K {}

/// A call to the Kubernetes API that failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} {object}: {source}")]
pub struct ApiError {
    verb: &'static str,
    object: String,
    source: Box<kube::Error>,
}

impl ApiError {
    fn new(verb: &'static str, object: String) -> impl FnOnce(kube::Error) -> Self {
        move |source| ApiError {
            verb,
            object,
            source: Box::new(source),
        }
    }

    /// Whether the API server rejects the object itself, so that repeating does not help.
    pub fn is_invalid(&self) -> bool {
        matches!(&*self.source, kube::Error::Api(status) if status.code == 422)
    }

    /// Whether the operator lacks a permission.
    pub fn is_forbidden(&self) -> bool {
        matches!(&*self.source, kube::Error::Api(status) if status.code == 403)
    }
}

/// How many writes are still allowed. Without a limit there is no end to them.
#[derive(Debug, Default)]
pub struct WriteLimit {
    left: Option<AtomicU64>,
    reached: Notify,
}

impl WriteLimit {
    /// Allows this many.
    pub fn new(writes: Option<u64>) -> Self {
        WriteLimit {
            left: writes.map(AtomicU64::new),
            reached: Notify::new(),
        }
    }

    /// Returns when a write was attempted that is not allowed any more.
    pub async fn reached(&self) {
        self.reached.notified().await;
    }

    /// Never returns once the limit is reached: to whoever wants to write, the process has ended.
    async fn take(&self) {
        let Some(left) = &self.left else {
            return;
        };
        #[allow(
            deprecated,
            reason = "the compiler of arm64 releases has no `try_update`"
        )]
        let taken = left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
            left.checked_sub(1)
        });
        if taken.is_err() {
            self.reached.notify_one();
            std::future::pending::<()>().await;
        }
    }
}

/// The objects of one namespace.
pub struct KubernetesApi {
    client: Client,
    recorder: Recorder,
    namespace: String,
    writes: WriteLimit,
}

impl KubernetesApi {
    /// Makes one for a namespace.
    pub fn new(client: Client, namespace: String, writes: WriteLimit) -> Self {
        KubernetesApi {
            recorder: Recorder::new(client.clone(), FIELD_MANAGER.into()),
            client,
            namespace,
            writes,
        }
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The limit of writes.
    pub fn writes(&self) -> &WriteLimit {
        &self.writes
    }

    /// The objects of one kind.
    pub fn all<K: Namespaced>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Reads an object; `None` if there is none of this name.
    pub async fn get<K: Namespaced>(&self, name: &str) -> Result<Option<K>, ApiError> {
        let found = self.all::<K>().get_opt(name).await;
        found.map_err(ApiError::new("read", describe(&K::kind(&()), name)))
    }

    /// Reads an object that another one names. The inner failure is that it does not exist, and has `next_step`.
    pub async fn require<K: Namespaced>(
        &self,
        name: &str,
        next_step: &str,
    ) -> Result<Result<K, Problem>, ApiError> {
        let object = describe(&K::kind(&()), name);
        let what = format!("there is no {object} in namespace {:?}", self.namespace);
        let found = self.get(name).await?;
        Ok(found.ok_or_else(|| Problem::new(what, next_step)))
    }

    /// Lists the objects with a label.
    pub async fn list<K: Namespaced>(&self, label: &str, value: &str) -> Result<Vec<K>, ApiError> {
        let wanted = ListParams::default().labels(&format!("{label}={value}"));
        let found = self.all::<K>().list(&wanted).await;
        let list = found.map_err(ApiError::new("list", describe(&K::kind(&()), value)))?;
        Ok(list.items)
    }

    /// Creates an object in the namespace, or gives it the fields that `manifest` has.
    pub async fn apply(&self, manifest: &Value) -> Result<(), ApiError> {
        self.apply_in(manifest, |client, resource| {
            Api::namespaced_with(client, &self.namespace, resource)
        })
        .await
    }

    /// The same for an object that belongs to no namespace.
    pub async fn apply_to_cluster(&self, manifest: &Value) -> Result<(), ApiError> {
        self.apply_in(manifest, Api::all_with).await
    }

    async fn apply_in(
        &self,
        manifest: &Value,
        scope: impl FnOnce(Client, &ApiResource) -> Api<DynamicObject>,
    ) -> Result<(), ApiError> {
        let text = |pointer| {
            manifest
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let (kind, name) = (text("/kind"), text("/metadata/name"));
        let api_version = text("/apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        let api = scope(self.client.clone(), &resource);
        self.writes.take().await;
        let applied = api
            .patch(
                name,
                &PatchParams::apply(FIELD_MANAGER).force(),
                &Patch::Apply(manifest),
            )
            .await;
        applied.map_err(ApiError::new("write", describe(kind, name)))?;
        Ok(())
    }

    /// Replaces the status of an object, unless it has this one already, and reports what has changed.
    pub async fn apply_status<K: Namespaced + Kind>(
        &self,
        object: &K,
        status: &K::Status,
    ) -> Result<(), ApiError> {
        if object.status() == Some(status) {
            return Ok(());
        }
        let name = object.meta().name.as_deref().unwrap_or_default();
        let manifest = json!({
            "apiVersion": K::api_version(&()),
            "kind": K::kind(&()),
            "metadata": {"name": name},
            "status": status,
        });
        self.writes.take().await;
        let applied = self
            .all::<K>()
            .patch_status(
                name,
                &PatchParams::apply(FIELD_MANAGER).force(),
                &Patch::Apply(&manifest),
            )
            .await;
        applied.map_err(ApiError::new(
            "write the status of",
            describe(&K::kind(&()), name),
        ))?;
        for event in events::of_changes(object.conditions(), status.conditions()) {
            self.report(object, &event).await;
        }
        Ok(())
    }

    /// Keeps an object until the finalizer is removed again. If somebody has changed the object meanwhile, the call fails, and the caller
    /// starts again.
    pub async fn add_finalizer<K: Namespaced>(
        &self,
        object: &K,
        finalizer: &str,
    ) -> Result<(), ApiError> {
        if has_finalizer(object, finalizer) {
            return Ok(());
        }
        let known = object.finalizers().iter().map(String::as_str);
        self.set_finalizers(object, known.chain([finalizer]).collect())
            .await
    }

    /// Lets an object go that [`Self::add_finalizer`] kept.
    pub async fn remove_finalizer<K: Namespaced>(
        &self,
        object: &K,
        finalizer: &str,
    ) -> Result<(), ApiError> {
        let known = object.finalizers().iter().map(String::as_str);
        self.set_finalizers(object, known.filter(|known| *known != finalizer).collect())
            .await
    }

    async fn set_finalizers<K: Namespaced>(
        &self,
        object: &K,
        finalizers: Vec<&str>,
    ) -> Result<(), ApiError> {
        let name = object.name_any();
        let version = object.meta().resource_version.as_deref();
        let change = json!({"metadata": {"finalizers": finalizers, "resourceVersion": version}});
        self.writes.take().await;
        let changed = self
            .all::<K>()
            .patch(&name, &PatchParams::default(), &Patch::Merge(&change))
            .await;
        changed.map_err(ApiError::new(
            "change the finalizers of",
            describe(&K::kind(&()), &name),
        ))?;
        Ok(())
    }

    /// Writes an event of an object. What it says is in the object's status too, so a failure is only logged.
    pub async fn report<K: Object>(&self, object: &K, event: &Event) {
        self.writes.take().await;
        if let Err(error) = self.recorder.publish(event, &object.object_ref(&())).await {
            tracing::debug!(name = object.name_any(), %error, "cannot write an event");
        }
    }

    /// Reads an object that belongs to no namespace; `None` if there is none of this name.
    pub async fn get_of_cluster<K: Object<Scope = ClusterResourceScope>>(
        &self,
        name: &str,
    ) -> Result<Option<K>, ApiError> {
        let found = Api::<K>::all(self.client.clone()).get_opt(name).await;
        found.map_err(ApiError::new("read", describe(&K::kind(&()), name)))
    }

    /// Deletes an object after what it owns. One that is gone is no error.
    pub async fn delete<K: Namespaced>(&self, name: &str) -> Result<(), ApiError> {
        self.delete_in(self.all::<K>(), name).await
    }

    /// The same for an object that belongs to no namespace.
    pub async fn delete_of_cluster<K: Object<Scope = ClusterResourceScope>>(
        &self,
        name: &str,
    ) -> Result<(), ApiError> {
        self.delete_in(Api::<K>::all(self.client.clone()), name)
            .await
    }

    async fn delete_in<K: Object>(&self, api: Api<K>, name: &str) -> Result<(), ApiError> {
        let how = DeleteParams {
            propagation_policy: Some(PropagationPolicy::Foreground),
            ..DeleteParams::default()
        };
        self.writes.take().await;
        match api.delete(name, &how).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            deleted => {
                deleted.map_err(ApiError::new("delete", describe(&K::kind(&()), name)))?;
                Ok(())
            }
        }
    }
}

/// Whether an object is kept by a finalizer.
pub fn has_finalizer<K: Resource>(object: &K, finalizer: &str) -> bool {
    object.finalizers().iter().any(|known| known == finalizer)
}

fn describe(kind: &str, name: &str) -> String {
    format!("{kind} {name:?}")
}
