//! A copy of the keys below a prefix in PD's etcd, which a watch updates. Every process has one of keys that every process writes, so
//! polling would load PD with the square of their number.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use pitr_authority::election::BEAT;
use pitr_cluster::etcd::{EtcdClient, EtcdError};
use pitr_proto::mvccpb::event::EventType;
use pitr_proto::mvccpb::{Event, KeyValue};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A silent watch may be broken, so the keys are listed again after this time for each of them.
const RELIST_INTERVAL_PER_KEY: Duration = Duration::from_secs(10);

pub(super) type CachedKeys = BTreeMap<Bytes, KeyValue>;

/// Updates `cache` until the future is dropped. While PD does not answer, the cache stays as it is.
pub(super) async fn follow(etcd: &EtcdClient, prefix: &str, cache: watch::Sender<CachedKeys>) {
    loop {
        if let Err(error) = list_and_watch(etcd, prefix, &cache).await {
            tracing::debug!(%error, prefix, "cannot watch the keys");
            sleep(BEAT).await;
        }
    }
}

async fn list_and_watch(
    etcd: &EtcdClient,
    prefix: &str,
    cache: &watch::Sender<CachedKeys>,
) -> Result<(), EtcdError> {
    let (keys, revision) = etcd.get_prefix(prefix.as_bytes()).await?;
    cache.send_replace(keys.into_iter().map(|kv| (kv.key.clone(), kv)).collect());

    let mut watcher = etcd.watch_prefix(prefix.as_bytes(), revision + 1).await?;
    loop {
        let count = cache.borrow().len().max(1) as u32;
        let Ok(batch) = timeout(RELIST_INTERVAL_PER_KEY * count, watcher.next()).await else {
            return Ok(());
        };
        let events = batch?.events;
        cache.send_modify(|keys| apply(keys, events));
    }
}

fn apply(keys: &mut CachedKeys, events: Vec<Event>) {
    for event in events {
        let is_put = event.r#type() == EventType::Put;
        let Some(kv) = event.kv else { continue };
        if is_put {
            keys.insert(kv.key.clone(), kv);
        } else {
            keys.remove(&kv.key);
        }
    }
}
