//! A lease that this process holds, with what is known of its end.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{EtcdClient, EtcdError};

/// See the module. A lease that has ended is not replaced here: only its user knows whether others may have come in between.
#[derive(Clone)]
pub struct Lease {
    etcd: Arc<EtcdClient>,
    id: i64,
    ttl: Duration,
    /// When the last successful request was sent: etcd counts from when it gets it, which is later.
    renewed: Instant,
}

impl Lease {
    /// Asks for a new one.
    pub async fn grant(etcd: Arc<EtcdClient>, ttl: Duration) -> Result<Self, EtcdError> {
        let renewed = Instant::now();
        let id = etcd.grant_lease(ttl).await?;
        Ok(Lease {
            etcd,
            id,
            ttl,
            renewed,
        })
    }

    /// Its id, for the keys that end with it.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Lets it last for its whole time from now on; false if it has ended.
    pub async fn renew(&mut self) -> Result<bool, EtcdError> {
        let began = Instant::now();
        let is_alive = self.etcd.keep_lease(self.id).await?;
        if is_alive {
            self.renewed = began;
        }
        Ok(is_alive)
    }

    /// Whether it was not renewed for its whole time.
    pub fn may_have_expired(&self) -> bool {
        self.renewed.elapsed() >= self.ttl
    }

    /// Ends it, and removes its keys. False if etcd did not confirm that in time: then it expires by itself.
    pub async fn end(&self, limit: Duration) -> bool {
        let ended = timeout(limit, self.etcd.end_lease(self.id)).await;
        if let Ok(Err(error)) = &ended {
            tracing::debug!(%error, "cannot revoke a lease; it will expire");
        }
        matches!(ended, Ok(Ok(())))
    }
}
