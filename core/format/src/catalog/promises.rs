//! What `serve` was asked to retain and to copy. A process with other settings raises these, but only a command lowers them.
//!
//! The policy for long-term states is in their index, and standbys have pins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Promises {
    /// The retention period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_seconds: Option<u64>,
    /// The process whose settings have asked for it: its host and its status address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub retention_owner: String,
    /// The copies that are maintained continuously, by their URL without credentials.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, PromisedCopy>,
}

/// A second copy of the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PromisedCopy {
    /// Whether `serve` maintains it. Otherwise `archive copy --follow` does.
    pub by_serve: bool,
}

impl Promises {
    pub(super) fn is_empty(&self) -> bool {
        *self == Promises::default()
    }
}
