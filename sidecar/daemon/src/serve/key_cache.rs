//! Publishes the [`WatchedKeys`] below a prefix in PD's etcd to other parts of the process.

use std::sync::Arc;
use std::time::Duration;

use pitr_authority::election::BEAT;
use pitr_cluster::etcd::{EtcdClient, WatchedKeys};
use pitr_proto::mvccpb::KeyValue;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub(super) type CachedKeys = Vec<KeyValue>;

/// Updates `cache` until the future is dropped. While PD does not answer, the cache stays as it is. A silent watch may be broken, so
/// the keys are listed again after `relist_per_key` for each of them.
pub(super) async fn follow(
    etcd: &Arc<EtcdClient>,
    prefix: &'static str,
    relist_per_key: Duration,
    cache: watch::Sender<CachedKeys>,
) {
    let mut keys = WatchedKeys::new(etcd.clone(), prefix);
    loop {
        match keys.list().await {
            Ok(()) => {
                cache.send_replace(keys.iter().cloned().collect());
                keys.watch().await;
            }
            Err(error) => tracing::debug!(%error, prefix, "cannot list the keys"),
        }

        while keys.is_watching() {
            let count = cache.borrow().len().max(1) as u32;
            let limit = relist_per_key * count;
            if timeout(limit, keys.changed()).await.is_err() {
                break;
            }
            cache.send_replace(keys.iter().cloned().collect());
        }

        if !keys.is_watching() {
            sleep(BEAT).await;
        }
    }
}
