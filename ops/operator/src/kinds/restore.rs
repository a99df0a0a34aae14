//! `Restore`: brings a cluster, or one JuiceFS volume, back to a moment.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ClusterAddress;
use super::archive_source::{ArchiveSource, MOMENT, VOLUME, latest};
use super::phase::Phase;

/// A single restore. It resumes automatically after an interruption.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "Restore",
    doc = "Restores a cluster or a JuiceFS volume to a point in time.",
    namespaced,
    status = "RestoreStatus",
    derive = "PartialEq",
    category = "tikv-pitr",
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(
        name = "Restored to",
        type_ = "string",
        json_path = ".status.restoredTo"
    ),
    printcolumn(name = "Verified", type_ = "boolean", json_path = ".status.verified"),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self == oldSelf").message("a Restore is immutable: create a new one"),
    validation = Rule::new("has(self.target) || (has(self.volume) && has(self.source.protectedCluster))")
        .message("target is required: only a volume can be restored into its source cluster"),
    validation = Rule::new("!has(self.newName) || has(self.volume)").message("newName requires volume")
)]
pub struct RestoreSpec {
    /// The archive to restore from.
    pub source: ArchiveSource,
    /// The point in time: RFC 3339 with an offset (`2026-11-22T10:00:00Z`), a TSO, or `latest`.
    #[serde(default = "latest")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: String,
    /// The cluster to restore into, which must be new and empty. For a volume, the default is its source cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<ClusterAddress>,
    /// Restores only this JuiceFS volume, identified by the path in its metadata URL. The target may be in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = VOLUME))]
    pub volume: Option<String>,
    /// Name of the restored volume. Default: the original name, which requires another cluster as the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = VOLUME))]
    pub new_name: Option<String>,
}

/// The observed state of the restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Summary of the conditions.
    #[serde(default)]
    pub phase: Phase,
    /// `Complete` and `Failed`, as for a Job.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The point in time that the target was restored to (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_to: Option<String>,
    /// Whether the target was read back and matches the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<bool>,
    /// Number of keys in the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<i64>,
    /// Name of the Job. See its pods for the logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The current problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The suggested fix for the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
