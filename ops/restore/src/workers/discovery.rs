//! The addresses of a cluster's workers: one leased key in PD for each store.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use pitr_cluster::etcd::{EtcdError, Lease, LeasedKey};
use pitr_tikv::cluster::Cluster;
use tokio::time::sleep;

const WORKERS: &str = "/tikv-pitr/v1/worker/";
const LEASE_TTL: Duration = Duration::from_secs(30);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// Publishes the address of a store's worker until the future is dropped.
pub async fn announce(cluster: Cluster, store_id: u64, address: String) -> Infallible {
    loop {
        if let Err(error) = publish(&cluster, store_id, &address).await {
            tracing::warn!(%error, "cannot announce the restore worker in PD");
        }
        sleep(RENEW_INTERVAL).await;
    }
}

/// Returns when the lease has expired.
async fn publish(cluster: &Cluster, store_id: u64, address: &str) -> Result<(), EtcdError> {
    let lease = Lease::grant(cluster.etcd.clone(), LEASE_TTL).await?;
    let key = LeasedKey::put(lease, format!("{WORKERS}{store_id}"), address.to_owned()).await?;
    tracing::info!(address, "the restore worker is announced in PD");
    key.hold(RENEW_INTERVAL).await;
    Ok(())
}

/// The announced addresses. One remains for up to 30 seconds after its worker has ended.
pub async fn addresses(cluster: &Cluster) -> Result<BTreeSet<String>, EtcdError> {
    let (found, _) = cluster.etcd.get_prefix(WORKERS.as_bytes()).await?;
    let values = found
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
    Ok(values.collect())
}
