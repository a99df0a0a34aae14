//! The schedule of the jobs.
//!
//! It describes one storage, so a copy does not adopt it. Its loss causes only more snapshots.

use serde::{Deserialize, Serialize};

use super::TsNumber;
use crate::Ts;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upkeep {
    /// The intervals that the jobs last applied.
    pub cadence: Option<Cadence>,
    /// DDL jobs explain the ingests and schema changes from the newest snapshot up to this time.
    #[serde(with = "TsNumber")]
    pub index_builds_until: Ts,
}

/// How often the jobs that read data run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cadence {
    /// The shortest time between two routine snapshots; 0 if there are none.
    pub snapshot_seconds: u64,
    /// The longest one, if snapshots follow the need.
    pub max_snapshot_seconds: Option<u64>,
    /// The retention period.
    pub retention_seconds: Option<u64>,
    /// The time between two test restores of all keys; 0 if there are none.
    pub test_restore_seconds: u64,
    /// Whether a share of the keys is restored and compared with the cluster each day.
    pub rotates: bool,
    /// Whether the log and the older snapshots are read back.
    pub reads_back: bool,
    /// The time between two requested flushes; 0 if the stores follow their own interval.
    pub flush_seconds: u64,
}

impl Upkeep {
    pub(super) fn is_empty(&self) -> bool {
        *self == Upkeep::default()
    }
}
