//! `StorageLocation`: where archives are, and how they are reached.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Recoverable;

/// A bucket, or a folder in one, that holds the archive of a cluster. The status says what can be restored from it, also when the
/// cluster is gone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "StorageLocation",
    doc = "A bucket, or a folder in one, that holds the archive of a cluster.",
    namespaced,
    status = "StorageLocationStatus",
    derive = "PartialEq",
    category = "tikv-pitr",
    printcolumn(
        name = "Available",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Available")].status"#
    ),
    printcolumn(
        name = "Restorable from",
        type_ = "string",
        json_path = ".status.recoverable.from"
    ),
    printcolumn(name = "To", type_ = "string", json_path = ".status.recoverable.to"),
    printcolumn(name = "URL", type_ = "string", json_path = ".spec.url"),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem")
)]
#[serde(rename_all = "camelCase")]
pub struct StorageLocationSpec {
    /// URL of the storage, as every command takes it: `s3://BUCKET/FOLDER?region=REGION`. Keys belong into `credentials`.
    #[schemars(length(min = 1, max = 1024))]
    #[x_kube(
        validation = Rule::new("self == oldSelf").message("a location stays where it is: create another one"),
        validation = Rule::new("self.matches('^(s3|gcs|gs|azure|azblob)://[^/?#@%]+([/?][^#@]*)?$')")
            .message("expected s3://, gcs:// or azure:// and a bucket; a pod does not see the directories of its node"),
        validation = Rule::new(
            "!self.matches('(?i)[?&][^=&]*(access.key|token|account.key|encryption.key|credentials.file|ca.path|profile|%)[^=&]*=')"
        )
        .message("keys and files do not belong into the URL: name a Secret in credentials")
    )]
    pub url: String,
    /// Name of a Secret. Its keys are the environment variables that the commands read, such as `AWS_ACCESS_KEY_ID`. Secrets of TiDB Operator
    /// work too. Without one, the identity of the node or pod is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub credentials: Option<String>,
    /// Service account of the pods that use the storage, for clouds that give rights to service accounts. Default: `default`. The operator has
    /// its own, `tikv-pitr-operator`, which needs the right to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account: Option<String>,
    /// Also create a StorageLocation for each archive in a folder directly below the URL. So a new Kubernetes cluster finds all archives that
    /// others have left there.
    #[serde(default)]
    pub find_archives: bool,
}

/// What was found there.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageLocationStatus {
    /// `Available`: the storage can be read with these credentials.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// Which moments can be restored; absent if there is no archive yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable: Option<Recoverable>,
    /// Id of the cluster whose archive this is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// What is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
