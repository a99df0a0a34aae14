//! `Standby`: a cluster that follows an archive until it is promoted.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ClusterAddress;
use super::archive_source::MOMENT;

/// A warm standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "Standby",
    plural = "standbys",
    doc = "Keeps a cluster up to date with an archive, so that it can replace the source in one step.",
    namespaced,
    status = "StandbyStatus",
    derive = "PartialEq",
    category = "tikv-pitr",
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Position", type_ = "string", json_path = ".status.position"),
    printcolumn(
        name = "Lag seconds",
        type_ = "integer",
        json_path = ".status.lagSeconds"
    ),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.cluster == oldSelf.cluster").message("the cluster of a Standby is immutable: create a new one"))]
pub struct StandbySpec {
    /// The standby cluster. It must be new and empty, and must have no clients until it is promoted.
    pub cluster: ClusterAddress,
    /// Name of the StorageLocation with the archive, or with a copy of it.
    #[schemars(length(min = 1, max = 253))]
    pub storage: String,
    /// How far the standby stays behind, such as `1h`. Default: no delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}([smhdwSHDW]|min)$"))]
    pub delay: Option<String>,
    /// Does not pin the position in the archive, for example because the archive is read-only.
    #[serde(default)]
    pub no_pin: bool,
    /// Follows although the archive contains TiDB data.
    #[serde(default)]
    pub accept_tidb: bool,
    /// Promotes the standby. This cannot be undone, and does not stop the clients of the old cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promote: Option<Promotion>,
}

/// How a standby is promoted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.time) != self.withoutArchive").message("specify exactly one of time and withoutArchive"))]
pub struct Promotion {
    /// The point in time: RFC 3339 with an offset (`2026-11-22T10:00:00Z`), a TSO, or `latest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: Option<String>,
    /// Promotes the standby at its position, because the archive is lost too.
    #[serde(default)]
    pub without_archive: bool,
}

/// The observed state of the standby.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StandbyStatus {
    /// `Ready`: it is up to date, and nothing is known to be wrong with its data. `Promoted`: clients can use it.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// What `tikv-pitr standby status` shows; absent if the cluster cannot be reached, or is not a standby yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The point in time at which it equals the source (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// How far it is behind, including the delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_seconds: Option<i64>,
    /// The current problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The suggested fix for the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_step: Option<String>,
}
