//! `Restore`: brings a cluster, or one JuiceFS volume, back to a moment.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ClusterAddress;
use super::archive_source::{ArchiveSource, MOMENT, VOLUME, latest};
use super::phase::Phase;

/// One restore. It continues by itself after an interruption.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "Restore",
    doc = "One restore of a cluster, or of a JuiceFS volume, to a moment.",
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
    validation = Rule::new("self == oldSelf").message("a restore cannot be changed: create another one"),
    validation = Rule::new("has(self.target) || (has(self.volume) && has(self.source.protectedCluster))")
        .message("give a target: only a volume can be restored into the cluster that it comes from"),
    validation = Rule::new("!has(self.newName) || has(self.volume)").message("newName is that of a volume")
)]
pub struct RestoreSpec {
    /// What is restored.
    pub source: ArchiveSource,
    /// The moment: RFC 3339 with an offset (`2026-11-22T10:00:00Z`), a TSO, or `latest`.
    #[serde(default = "latest")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: String,
    /// The cluster that is restored into: a new, empty one. For a volume, the default is the cluster that it comes from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<ClusterAddress>,
    /// Restore this JuiceFS volume alone, by the path in its metadata URL. The target may be in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = VOLUME))]
    pub volume: Option<String>,
    /// Name that the volume gets. Default: the same, which needs another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = VOLUME))]
    pub new_name: Option<String>,
}

/// What a restore did.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Summary of the conditions.
    #[serde(default)]
    pub phase: Phase,
    /// `Complete` and `Failed`, as those of a Job.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The moment that the target has now (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_to: Option<String>,
    /// Whether the target was read afterwards and shows what the archive holds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<bool>,
    /// Number of keys in the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<i64>,
    /// Name of the Job, whose pods have the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// What is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
