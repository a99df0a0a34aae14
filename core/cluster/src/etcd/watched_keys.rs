//! A copy of the keys below a prefix, which a watch updates. It is for keys that every process writes and reads: polling them would
//! load PD with the square of the number of processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pitr_proto::mvccpb::event::EventType;
use pitr_proto::mvccpb::{Event, KeyValue};

use super::{EtcdClient, EtcdError, Watcher};

/// The keys below a prefix. A watch may break silently, so the owner has to list them again from time to time.
pub struct WatchedKeys {
    etcd: Arc<EtcdClient>,
    prefix: &'static str,
    keys: BTreeMap<Bytes, KeyValue>,
    /// The revision of the last listing.
    listed_at: i64,
    watcher: Option<Watcher>,
}

impl WatchedKeys {
    /// Is empty until the first listing.
    pub fn new(etcd: Arc<EtcdClient>, prefix: &'static str) -> Self {
        WatchedKeys {
            etcd,
            prefix,
            keys: BTreeMap::new(),
            listed_at: 0,
            watcher: None,
        }
    }

    /// Returns the keys in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &KeyValue> {
        self.keys.values()
    }

    /// Whether changes are being received, as far as is known.
    pub fn is_watching(&self) -> bool {
        self.watcher.is_some()
    }

    /// Ends the watch, and reads all keys. After an error the copy is unchanged.
    pub async fn list(&mut self) -> Result<(), EtcdError> {
        self.watcher = None;

        let (keys, revision) = self.etcd.get_prefix(self.prefix.as_bytes()).await?;
        self.keys = keys.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        self.listed_at = revision;
        Ok(())
    }

    /// Starts to watch for changes since the last listing. [`WatchedKeys::is_watching`] shows whether that worked.
    pub async fn watch(&mut self) {
        let (prefix, from) = (self.prefix, self.listed_at + 1);
        match self.etcd.watch_prefix(prefix.as_bytes(), from).await {
            Ok(watcher) => self.watcher = Some(watcher),
            Err(error) => tracing::debug!(%error, prefix, "cannot watch the keys"),
        }
    }

    /// Waits until keys have changed or the watch has ended; without a watch, forever. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(watcher) = &mut self.watcher else {
            return std::future::pending().await;
        };

        match watcher.next().await {
            Ok(batch) => self.apply(batch.events),
            Err(error) => {
                tracing::debug!(%error, prefix = self.prefix, "the watch of the keys has ended");
                self.watcher = None;
            }
        }
    }

    fn apply(&mut self, events: Vec<Event>) {
        for event in events {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv else { continue };
            if is_put {
                self.keys.insert(kv.key.clone(), kv);
            } else {
                self.keys.remove(&kv.key);
            }
        }
    }
}
