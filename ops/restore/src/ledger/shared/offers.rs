//! The processors that the running processes offer to the jobs, for `check`.
//!
//! ```text
//! /tikv-pitr/v1/work/offers/LEASE   the CPU time that a process offers, in percent of a processor
//! ```

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::etcd::{EtcdClient, LeasedKey};
use pitr_failure::Failure;

use super::lease::with_lease;

const OFFERS: &str = "/tikv-pitr/v1/work/offers/";
/// It is long, because every idle process renews one.
const OFFER_LEASE: Duration = Duration::from_secs(300);

/// Announces that this process offers so many percent of a processor, until `stop` completes or PD drops the announcement.
pub async fn offer(
    etcd: &Arc<EtcdClient>,
    percent: u32,
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    with_lease(etcd, OFFER_LEASE, |lease| async move {
        let key = format!("{OFFERS}{:x}", lease.id());
        LeasedKey::put(lease, key, percent.to_string()).await?;
        stop.await;
        Ok(())
    })
    .await
}

/// Returns the sum of all [offers](offer).
pub async fn offered_percent(etcd: &EtcdClient) -> Result<u64, Failure> {
    let (offers, _) = etcd.get_prefix(OFFERS.as_bytes()).await?;
    let percents = offers
        .iter()
        .filter_map(|offer| serde_json::from_slice::<u32>(&offer.value).ok());
    Ok(percents.map(u64::from).sum())
}
