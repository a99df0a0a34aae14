//! Keeps PD from moving and merging the regions into which a restore writes: files that were sent to a region are lost when it
//! changes. Replicas that are lost are replaced all the same.
//!
//! It is a region label with a time to live, as BR and TiDB Lightning set it, so a restore that dies leaves nothing behind. All of
//! it is best effort.

use std::time::Duration;

use pitr_format::EncodedRange;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::cluster::pages;

const RULES: &str = "/pd/api/v1/config/region-label/rule";
/// After this time PD forgets the label.
const TTL: &str = "5m";
const RENEW_EVERY: Duration = Duration::from_secs(100);
/// Longest time for the way back, so that an interrupted restore ends soon.
const LEAVE_WITHIN: Duration = Duration::from_secs(3);

/// PD leaves some regions where they are, until [`PausedScheduling::resume`].
pub(super) struct PausedScheduling {
    cluster: Cluster,
    id: String,
    renewal: JoinHandle<()>,
}

impl PausedScheduling {
    /// For all regions of these encoded ranges, and for those into which they are divided.
    pub async fn begin(cluster: &Cluster, ranges: &[EncodedRange]) -> Self {
        let id = format!("tikv-pitr-{}", Uuid::new_v4());
        let ranges = ranges.iter().map(|range| {
            json!({ "start_key": hex::encode(&range.start), "end_key": hex::encode(&range.end) })
        });
        let rule = json!({
            "id": id,
            "labels": [{ "key": "schedule", "value": "deny", "ttl": TTL }],
            "rule_type": "key-range",
            "data": ranges.collect::<Vec<_>>(),
        })
        .to_string();
        set(cluster, &rule).await;
        let renewed = cluster.clone();
        let renewal = tokio::spawn(async move {
            loop {
                sleep(RENEW_EVERY).await;
                set(&renewed, &rule).await;
            }
        });
        PausedScheduling {
            cluster: cluster.clone(),
            id,
            renewal,
        }
    }

    /// Lets PD move them again.
    pub async fn resume(self) {
        self.renewal.abort();
        let path = format!("{RULES}/{}", self.id);
        let address = address(&self.cluster);
        let removed = pages::delete(self.cluster.pd.security(), &address, &path);
        if !matches!(timeout(LEAVE_WITHIN, removed).await, Ok(Ok(_))) {
            tracing::info!("PD moves the restored regions again in {TTL}");
        }
    }
}

impl Drop for PausedScheduling {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

async fn set(cluster: &Cluster, rule: &str) {
    let security = cluster.pd.security();
    let set = pages::post(security, &address(cluster), RULES, rule.to_owned()).await;
    if let Err(error) = set {
        tracing::info!(error, "PD may move regions during the restore");
    }
}

/// Any member of PD passes the request on to the leader.
pub(super) fn address(cluster: &Cluster) -> String {
    cluster.pd.urls().into_iter().next().unwrap_or_default()
}
