//! Makes stores publish their request counters, over connections that are reused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::stores::CounterPublisher;
use pitr_cluster::tls::Security;
use tokio::time::Instant;

/// Unused connections are closed after this time, because their store may have left the cluster.
const MAX_IDLE: Duration = Duration::from_secs(600);

/// One [`CounterPublisher`] for each store. Clones share them.
#[derive(Clone)]
pub struct CounterPublishers {
    security: Security,
    /// By address, each with the time of its last use.
    idle: Arc<Mutex<BTreeMap<String, (CounterPublisher, Instant)>>>,
}

impl CounterPublishers {
    pub(super) fn new(security: Security) -> Self {
        CounterPublishers {
            security,
            idle: Arc::default(),
        }
    }

    /// Calls [`CounterPublisher::publish`] for the store at this address.
    pub async fn publish(&self, address: &str) -> Result<(), String> {
        let cached = self.idle.lock().remove(address);
        let mut publisher = match cached {
            Some((publisher, _)) => publisher,
            None => CounterPublisher::new(&self.security, address),
        };
        publisher.publish().await?;

        let mut idle = self.idle.lock();
        idle.retain(|_, (_, used)| used.elapsed() < MAX_IDLE);
        idle.insert(address.to_owned(), (publisher, Instant::now()));
        Ok(())
    }
}
