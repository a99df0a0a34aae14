//! Recognizes a TiKV that finds no credentials for S3. It reports no error, but searches again for many minutes, while its flushes and
//! snapshots hang. Source: tikv/tikv `components/cloud/aws/src/util.rs`.

use std::collections::HashMap;
use std::time::Duration;

use pitr_cluster::net::status_address;
use pitr_coordinator::own_log::sum_of;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use tokio::time::sleep;

use super::Cluster;

/// Counts the failed calls to AWS, by their purpose.
pub(super) const METRIC: &str = "tikv_cloud_error_count";
/// Fewer failed searches may be a brief outage of the machine's identity service.
pub const MAX_FAILED_SEARCHES: u64 = 5;
const READING_INTERVAL: Duration = Duration::from_secs(20);

/// Reads from the metrics of a store how often it has searched for credentials in vain.
pub fn failed_searches(page: &[u8]) -> u64 {
    sum_of(&String::from_utf8_lossy(page), METRIC, "\"get_cred")
}

/// The failure of a store that has made more than [`MAX_FAILED_SEARCHES`].
pub fn missing(store_address: &str) -> Failure {
    Failure::new(
        Code::StoreLacksCredentials,
        "TiKV finds no credentials for the storage",
    )
    .at(store_address)
}

/// Returns once a store keeps searching for credentials while `progress` stands still.
pub async fn wait_until_missing(cluster: &Cluster, progress: impl Fn() -> u64) -> Failure {
    let mut first_counts = HashMap::new();
    let mut reached = progress();
    loop {
        sleep(READING_INTERVAL).await;
        if std::mem::replace(&mut reached, progress()) != reached {
            first_counts.clear();
            continue;
        }
        for store in cluster.tikv_stores().await.unwrap_or_default() {
            let address = status_address(&store).await;
            let Ok(reading) = cluster.metrics.read(&address, Ts::ZERO).await else {
                continue;
            };
            let count = failed_searches(&reading.lines);
            if count > *first_counts.entry(store.id).or_insert(count) + MAX_FAILED_SEARCHES {
                return missing(&store.address);
            }
        }
    }
}
