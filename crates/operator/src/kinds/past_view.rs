//! `PastView`: a cluster as it was, without a restore.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::archive_source::{ArchiveSource, MOMENT, VOLUME, latest};

/// An archive as a read-only cluster of one moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "PastView",
    doc = "An archive as a read-only cluster of one moment, without a restore.",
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
#[x_kube(validation = Rule::new("self == oldSelf").message("a view cannot be changed: create another one"))]
pub struct PastViewSpec {
    /// What is shown.
    pub source: ArchiveSource,
    /// The moment: RFC 3339 with an offset (`2026-11-22T10:00:00Z`), a TSO, or `latest`, which is the newest one when the view is created.
    #[serde(default = "latest")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: String,
    /// Also make a read-only PersistentVolumeClaim of this JuiceFS volume, by the path in its metadata URL. It has the name of this object, and
    /// needs the CSI driver of JuiceFS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = VOLUME))]
    pub volume: Option<String>,
}

/// How a view is reached.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastViewStatus {
    /// `Ready`: clients can connect.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The moment that is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<String>,
    /// Where clients of TiKV connect, as they do to a PD.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pd_address: Option<String>,
    /// Name of the claim that pods can mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// What is wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
