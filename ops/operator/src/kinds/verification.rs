//! `Verification`: makes sure that an archive can be restored.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::archive_source::{ArchiveSource, MOMENT};
use super::phase::Phase;

/// A single verification of an archive. For periodic verification, set `verificationInterval` in the ProtectedCluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "Verification",
    doc = "Verifies once that an archive can be restored.",
    namespaced,
    status = "VerificationStatus",
    derive = "PartialEq",
    category = "tikv-pitr",
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Verified", type_ = "string", json_path = ".status.moment"),
    printcolumn(name = "Keys", type_ = "integer", json_path = ".status.keys"),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self == oldSelf").message("a Verification is immutable: create a new one"),
    validation = Rule::new("!has(self.time) || self.check == 'Restore'").message("time requires check: Restore")
)]
pub struct VerificationSpec {
    /// The archive to verify.
    pub source: ArchiveSource,
    /// The type of verification.
    #[serde(default)]
    pub check: Check,
    /// The point in time to restore: RFC 3339 with an offset, a TSO, or `latest`. Default: a random point in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: Option<String>,
}

/// The type of verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Check {
    /// Restores one point in time into a temporary directory, and compares the result with the archive.
    #[default]
    Restore,
    /// Reads every object in the archive, and compares it with its digest.
    Data,
}

/// The result of the verification.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VerificationStatus {
    /// Summary of the conditions.
    #[serde(default)]
    pub phase: Phase,
    /// `Complete`: the verification passed. `Failed`: it found a problem, or could not be completed.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The point in time that was verified (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<String>,
    /// Number of keys at that point in time.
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
