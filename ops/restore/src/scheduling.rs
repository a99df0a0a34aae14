//! Keeps PD from moving and merging the regions into which a restore writes: files that were sent to a region are lost when it
//! changes. Replicas that are lost are replaced all the same.
//!
//! It is a region label with a time to live, as BR and TiDB Lightning set it, so a restore that dies leaves nothing behind. All of
//! it is best effort.

use std::time::Duration;

use pitr_format::EncodedRange;
use pitr_tikv::cluster::{Cluster, pages};
use pitr_tikv::tikv_version::table::LABEL_STOPS_REPAIR;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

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
    /// Its task ends when this is dropped. Empty if there is no label.
    renewal: JoinSet<()>,
}

impl PausedScheduling {
    /// For all regions of these encoded ranges, and for those into which they are divided.
    pub async fn begin(cluster: &Cluster, ranges: &[EncodedRange]) -> Self {
        let id = format!("tikv-pitr-{}", Uuid::new_v4());
        let mut paused = PausedScheduling {
            cluster: cluster.clone(),
            id: id.clone(),
            renewal: JoinSet::new(),
        };
        // PD is upgraded before the stores, so it is at least as new as they are.
        let stores = cluster.tikv_stores().await.unwrap_or_default();
        if stores
            .iter()
            .any(|store| LABEL_STOPS_REPAIR.affects(&store.version))
        {
            return paused;
        }

        let ranges = ranges.iter().map(|range| {
            json!({ "start_key": hex::encode(&range.start), "end_key": hex::encode(&range.end) })
        });
        let rule = json!({
            "id": id,
            "labels": [{ "key": "schedule", "value": "deny", "ttl": TTL }],
            "rule_type": "key-range",
            "data": ranges.collect::<Vec<_>>(),
        });
        set(cluster, &rule).await;
        let renewed = cluster.clone();
        paused.renewal.spawn(async move {
            loop {
                sleep(RENEW_EVERY).await;
                set(&renewed, &rule).await;
            }
        });
        paused
    }

    /// Lets PD move them again.
    pub async fn resume(self) {
        if self.renewal.is_empty() {
            return;
        }
        drop(self.renewal);
        let path = format!("{RULES}/{}", self.id);
        let removed = pages::delete_in_pd(&self.cluster, &path);
        if !matches!(timeout(LEAVE_WITHIN, removed).await, Ok(Ok(_))) {
            tracing::info!("PD resumes scheduling the restored regions in {TTL}");
        }
    }
}

async fn set(cluster: &Cluster, rule: &Value) {
    if let Err(error) = pages::post_to_pd(cluster, RULES, rule).await {
        tracing::info!(error, "PD may move regions during the restore");
    }
}
