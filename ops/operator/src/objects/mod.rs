//! The objects that the operator creates, as manifests. Pure functions; the tests compare them with the types of the API.

pub mod copy;
pub mod job;
pub mod pod;
pub mod serve;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Label with the unique id of the object that owns this one.
pub const OWNER_LABEL: &str = "tikv-pitr.io/owner";
/// Annotation with a digest of the manifest that was applied last.
const APPLIED: &str = "tikv-pitr.io/applied";
/// Longest name that a Job and the label with it can have.
const MAX_NAME: usize = 63;
/// The same for a CronJob, whose Jobs get 11 more characters.
const MAX_CRON_JOB_NAME: usize = 52;

/// An object of ours that owns others: they are deleted with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Its unique id.
    pub uid: String,
}

impl Owner {
    /// Describes an object.
    pub fn of<K: kube::Resource<DynamicType = ()>>(object: &K) -> Self {
        let meta = object.meta();
        Owner {
            kind: K::kind(&()).into_owned(),
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
        }
    }

    /// The name of an object that belongs to this one. A long one is cut and ends with a digest, so that two stay different.
    pub fn name_of(&self, purpose: &str) -> String {
        self.name_within(purpose, MAX_NAME)
    }

    /// The same for a CronJob.
    pub fn cron_job_name(&self, purpose: &str) -> String {
        self.name_within(purpose, MAX_CRON_JOB_NAME)
    }

    /// The same for a Service, whose name has to begin with a letter before Kubernetes 1.36.
    pub fn service_name(&self, purpose: &str) -> String {
        if self
            .name
            .starts_with(|first: char| first.is_ascii_lowercase())
        {
            return self.name_of(purpose);
        }
        format!("x{}", self.name_within(purpose, MAX_NAME - 1))
    }

    fn name_within(&self, purpose: &str, limit: usize) -> String {
        let name = format!("{}-{purpose}", self.name);
        if name.len() <= limit && !name.contains('.') {
            return name;
        }
        let digest = hex::encode(&Sha256::digest(&name)[..5]);
        let undotted = name.replace('.', "-");
        let begin: String = undotted.chars().take(limit - digest.len() - 1).collect();
        format!("{begin}-{digest}")
    }

    /// A Deployment of one pod.
    pub fn deployment(&self, name: &str, pod: &pod::Pod<'_>) -> Value {
        let labels = json!({"tikv-pitr.io/process": name});
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.metadata(name),
            "spec": {
                "replicas": 1,
                // A store has one sidecar at a time: the next one would wait for the end of this one for ever.
                "strategy": {"type": "Recreate"},
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod.spec()},
            },
        })
    }

    /// Metadata of such an object.
    pub fn metadata(&self, name: &str) -> Value {
        json!({
            "name": name,
            "labels": {
                "app.kubernetes.io/name": "tikv-pitr",
                "app.kubernetes.io/managed-by": "tikv-pitr-operator",
                (OWNER_LABEL): self.uid,
            },
            "ownerReferences": [{
                "apiVersion": format!("{}/{}", crate::kinds::GROUP, crate::kinds::VERSION),
                "kind": self.kind,
                "name": self.name,
                "uid": self.uid,
                "controller": true,
            }],
        })
    }
}

/// Adds a digest of the manifest to it, so that [`is_applied`] can say whether it was applied.
#[must_use]
pub fn with_digest(mut manifest: Value) -> Value {
    let digest = hex::encode(&Sha256::digest(manifest.to_string())[..16]);
    manifest["metadata"]["annotations"] = json!({(APPLIED): digest});
    manifest
}

/// Whether an object is what this manifest made of it.
pub fn is_applied(object: &ObjectMeta, manifest: &Value) -> bool {
    let wanted = manifest["metadata"]["annotations"][APPLIED].as_str();
    let applied = object
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(APPLIED));
    wanted.is_some() && applied.map(String::as_str) == wanted
}

#[cfg(test)]
pub(crate) mod tests;
