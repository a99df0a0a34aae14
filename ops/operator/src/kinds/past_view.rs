//! `PastView`: a cluster as it was, without a restore.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::archive_source::{ArchiveSource, MOMENT, VOLUME, latest};

/// A read-only view of an archive at one point in time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "PastView",
    doc = "Serves an archive as a read-only cluster at one point in time, without a restore.",
    namespaced,
    status = "PastViewStatus",
    derive = "PartialEq",
    category = "tikv-pitr",
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(name = "Moment", type_ = "string", json_path = ".status.moment"),
    printcolumn(name = "PD", type_ = "string", json_path = ".status.pdAddress"),
    printcolumn(name = "Claim", type_ = "string", json_path = ".status.claim"),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self == oldSelf").message("a PastView is immutable: create a new one"))]
pub struct PastViewSpec {
    /// The archive to serve.
    pub source: ArchiveSource,
    /// The point in time: RFC 3339 with an offset (`2026-11-22T10:00:00Z`), a TSO, or `latest`, which is resolved when the view is created.
    #[serde(default = "latest")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: String,
    /// A JuiceFS volume, identified by the path in its metadata URL, for which a read-only PersistentVolumeClaim is created. The claim has
    /// the name of this object, and requires the JuiceFS CSI driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = VOLUME))]
    pub volume: Option<String>,
}

/// The observed state of the view.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastViewStatus {
    /// `Ready`: clients can connect.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The point in time that the view serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<String>,
    /// The address that TiKV clients use as their PD address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pd_address: Option<String>,
    /// Name of the claim that pods can mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// The current problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The suggested fix for the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
