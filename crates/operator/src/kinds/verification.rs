//! `Verification`: makes sure that an archive can be restored.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::archive_source::{ArchiveSource, MOMENT};
use super::phase::Phase;

/// One verification of an archive. `verificationInterval` of a ProtectedCluster repeats it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, CustomResource, KubeSchema)]
#[kube(
    group = "tikv-pitr.io",
    version = "v1alpha1",
    kind = "Verification",
    doc = "One verification that an archive can be restored.",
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
    validation = Rule::new("self == oldSelf").message("a verification cannot be changed: create another one"),
    validation = Rule::new("!has(self.time) || self.check == 'Restore'").message("only the check Restore is of one moment")
)]
pub struct VerificationSpec {
    /// What is verified.
    pub source: ArchiveSource,
    /// What is done.
    #[serde(default)]
    pub check: Check,
    /// The moment that is restored: RFC 3339 with an offset, a TSO, or `latest`. Default: a random one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = MOMENT))]
    pub time: Option<String>,
}

/// What a verification does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Check {
    /// It restores one moment into a temporary directory, and compares what a reader sees there with the archive.
    #[default]
    Restore,
    /// It reads every object of the archive, and compares each with its digest.
    Data,
}

/// What a verification found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VerificationStatus {
    /// Summary of the conditions.
    #[serde(default)]
    pub phase: Phase,
    /// `Complete`: nothing is wrong. `Failed`: something is, or it could not be found out.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The moment that can be restored (RFC 3339, UTC).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<String>,
    /// Number of keys at that moment.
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
