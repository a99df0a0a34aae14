//! Rates of snapshots and restores, changed while they run: one key in PD for each, for the whole cluster.
//!
//! Who takes a snapshot or restores reads it all the time. It is for those that run when it is written: one that begins later has
//! its own. That of snapshots holds from the next region of each store on.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use pitr_failure::Failure;
use tokio::time::sleep;

use crate::cluster::Cluster;

/// What has a rate. The value of its key is bytes a second for each store, decimal; 0 = as fast as it goes.
#[derive(Clone, Copy, Debug)]
pub enum Limited {
    /// Snapshots that are being taken.
    Snapshots,
    /// Restores that send files to the stores.
    Restores,
}

impl Limited {
    fn key(self) -> &'static str {
        match self {
            Limited::Snapshots => "/tikv-pitr/v1/snapshot-rate",
            Limited::Restores => "/tikv-pitr/v1/send-rate",
        }
    }
}

/// How often it is read.
const LOOK: Duration = Duration::from_secs(2);

/// Changes the rate of everything of this kind that runs.
pub async fn change(
    cluster: &Cluster,
    limited: Limited,
    bytes_per_second: u64,
) -> Result<(), Failure> {
    let text = bytes_per_second.to_string();
    Ok(cluster.etcd.put(limited.key(), text).await.map(drop)?)
}

/// Keeps `rate` as it was changed since the call.
pub async fn follow(cluster: &Cluster, limited: Limited, rate: &AtomicU64) -> Infallible {
    let mut known = None;
    loop {
        if let Ok(found) = cluster.etcd.get(limited.key().as_bytes()).await {
            let revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
            let told = found.and_then(|kv| std::str::from_utf8(&kv.value).ok()?.parse().ok());
            if let Some(told) = told.filter(|_| known.is_some_and(|known| revision > known)) {
                tracing::info!(bytes_per_second = told, ?limited, "the rate was changed");
                rate.store(told, Relaxed);
            }
            known = Some(revision);
        }
        sleep(LOOK).await;
    }
}
