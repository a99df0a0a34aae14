//! The result of a test restore, or of a comparison with the running cluster.

use serde::{Deserialize, Serialize};

use crate::Ts;
use crate::catalog::TsNumber;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// When it ended.
    #[serde(with = "TsNumber")]
    pub at: Ts,
    /// The point in time that was restored.
    #[serde(with = "TsNumber")]
    pub moment: Ts,
    /// Its duration.
    pub milliseconds: u64,
    /// Its result.
    pub outcome: Outcome,
    /// The number of keys that had a value.
    pub keys: u64,
    /// What it has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read: Option<Amounts>,
    /// The percentage of the data that it has restored, unless that was all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_percent: Option<u32>,
    /// What failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// If the latest state has failed: the point in time of the first such failure since a restore passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<u64>,
}

/// The result of a [`Run`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Nothing is wrong.
    Passed,
    /// Something is missing, damaged or different.
    #[default]
    Failed,
}

/// What a [`Run`] has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts {
    /// The size of its snapshot.
    pub snapshot_bytes: u64,
    /// The size of the log since then.
    pub log_bytes: u64,
    /// The time that this log covers.
    pub log_milliseconds: u64,
}
