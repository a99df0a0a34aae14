//! The result of the last daily measurement of an archive.

use pitr_buckets::json;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::{SharedStorage, StorageError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The last measurement.
pub(crate) const KEPT: &str = "tikv-pitr/cost.json";

/// Bytes that an archive has now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBytes {
    /// The log.
    pub log: u64,
    /// Snapshots.
    pub snapshots: u64,
    /// What makes reading faster: sorted parts of the log, copies of metadata.
    pub indexes: u64,
    /// Long-term states.
    #[serde(default)]
    pub long_term: u64,
}

/// What an archive costs in 30 days, if its log goes on like this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Monthly {
    /// Bytes that the log adds.
    pub log_bytes: u64,
    /// Requests that write or list, which providers price alike. They include the routine work of `serve`.
    pub write_requests: u64,
}

/// What an archive cost when that was last measured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastCost {
    /// When that was: once a day.
    pub at: time::Shown,
    /// Its size then.
    pub stored_bytes: StoredBytes,
    /// What 30 days like the last one add.
    pub monthly: Monthly,
}

/// Reads the last measurement, if there was one.
pub async fn last(storage: &SharedStorage) -> Result<Option<LastCost>, StorageError> {
    let kept = json::read_result::<Measured>(storage, KEPT).await?;
    Ok(kept.and_then(|kept| {
        Some(LastCost {
            at: time::show(Ts::new(kept.at)),
            stored_bytes: kept.stored_bytes,
            monthly: kept.monthly?,
        })
    }))
}

/// A measurement, as it is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub at: u64,
    pub stored_bytes: StoredBytes,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monthly: Option<Monthly>,
    pub measured_seconds: u64,
    /// The log files and metas of that time.
    #[serde(skip)]
    pub log_objects: u64,
}
