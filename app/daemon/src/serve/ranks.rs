//! What the processes with settings for jobs announce in PD.

use pitr_failure::Failure;
use pitr_foundation::cluster::Cluster;
use serde::{Deserialize, Serialize};

/// Lease in hex → an [`Announcement`] as JSON.
pub(super) const RANKS: &str = "/tikv-pitr/v1/precedence/";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Announcement {
    /// The weight of the settings. A process yields the coordination to one with a higher rank.
    pub rank: usize,
    /// The ID of the process.
    pub daemon: String,
    pub host: String,
    /// The task that writes to its `storage.url`.
    pub task: Option<String>,
}

impl Announcement {
    /// Ignores values that cannot be decoded.
    pub async fn read_all(cluster: &Cluster) -> Result<Vec<Self>, Failure> {
        let (keys, _) = cluster.etcd.get_prefix(RANKS.as_bytes()).await?;
        let decoded = keys
            .iter()
            .filter_map(|key| serde_json::from_slice(&key.value).ok());
        Ok(decoded.collect())
    }
}
