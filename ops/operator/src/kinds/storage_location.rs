//! `StorageLocation`: where archives are, and how they are reached.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Recoverable;

/// A bucket, or a folder in a bucket, that contains the archive of a cluster. The status reports the recovery window, even if the cluster
/// no longer exists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "StorageLocation",
    doc = "A bucket, or a folder in a bucket, that contains the archive of a cluster.",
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
#[x_kube(validation = Rule::new("!has(self.masterKey) || !has(self.masterKeySecret)").message("specify at most one of masterKey and masterKeySecret"))]
pub struct StorageLocationSpec {
    /// Storage URL, as on the command line: `s3://BUCKET/FOLDER?region=REGION`. Put access keys in `credentials`, not in the URL.
    #[schemars(length(min = 1, max = 1024))]
    #[x_kube(
        validation = Rule::new("self == oldSelf").message("url is immutable: create a new StorageLocation"),
        validation = Rule::new("self.matches('^(s3|gcs|gs|azure|azblob)://[^/?#@%]+([/?][^#@]*)?$')")
            .message("expected s3://, gcs:// or azure:// and a bucket; pods cannot access the directories of their node"),
        validation = Rule::new(
            "!self.matches('(?i)[?&][^=&]*(access.key|token|account.key|encryption.key|credentials.file|ca.path|profile|%)[^=&]*=')"
        )
        .message("the URL must not contain keys or file paths: name a Secret in credentials")
    )]
    pub url: String,
    /// Name of a Secret whose keys are environment variables for the storage, such as `AWS_ACCESS_KEY_ID`. Secrets in TiDB Operator's
    /// format also work. Default: the identity of the node or pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub credentials: Option<String>,
    /// Service account of the pods that access the storage, for clouds that grant permissions to service accounts. Default: `default`. The
    /// operator uses its own account, `tikv-pitr-operator`, which needs read permission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub service_account: Option<String>,
    /// Encrypts the archive with this key of a KMS: `aws-kms:///KEY_ID?REGION=REGION` or
    /// `gcp-kms:///projects/PROJECT/locations/LOCATION/keyRings/RING/cryptoKeys/KEY`. The KMS is reached with the same identity as the
    /// storage. If TiKV writes the log, each TiKV needs permission for the key too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(
            pattern = r"^(aws-kms:///[^?,$]+\?REGION=[a-z0-9-]+(&ENDPOINT=[^&,$]+)?|gcp-kms:///[^?,$]+)$"
        )
    )]
    pub master_key: Option<String>,
    /// Encrypts the archive with the key `master.key` of this Secret: 64 hex digits and a line feed. If TiKV writes the log, mount the
    /// Secret at `/etc/tikv-pitr-key` in each TiKV too. Keep a copy of the key outside of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub master_key_secret: Option<String>,
    /// Also creates a StorageLocation for each archive in a folder directly under the URL. This lets a new Kubernetes cluster discover
    /// existing archives.
    #[serde(default)]
    pub find_archives: bool,
}

/// The observed state of the storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageLocationStatus {
    /// `Available`: the storage can be read with these credentials.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The recovery window. Absent if there is no archive yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recoverable: Option<Recoverable>,
    /// ID of the cluster that the archive belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The current problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The suggested fix for the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
