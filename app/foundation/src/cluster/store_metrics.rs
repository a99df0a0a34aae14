//! Shares the metrics of the stores between the loops of a process. A page has megabytes, and a store renders it for each request.
//!
//! Seals and the check for unlogged changes draw conclusions from what a store had *not* counted at a certain time, so they always get
//! a new reading. Monitoring reuses their readings.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_cluster::tls::Security;
use tokio::time::Instant;

use super::pages;

/// Stores that one loop reads at the same time.
pub const CONCURRENCY: usize = 16;
/// How long a reading is reused at most.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Bytes that are cached for one store at most.
const MAX_CACHED: usize = 256 << 10;

/// Reads the metrics of the stores of a cluster. Clones share their readings.
#[derive(Clone)]
pub struct StoreMetrics {
    security: Security,
    /// The log backup metrics by status address, and when they were requested.
    cached: Arc<Mutex<HashMap<String, (Instant, Bytes)>>>,
}

impl StoreMetrics {
    pub(super) fn new(security: Security) -> Self {
        StoreMetrics {
            security,
            cached: Arc::default(),
        }
    }

    /// The whole page, from a request that starts with this call.
    pub async fn read(&self, address: &str) -> Result<Bytes, String> {
        Ok(self.fetch(address).await?.0)
    }

    /// The log backup metrics, from a recent request that started after `time`.
    pub async fn log_backup_after(&self, address: &str, time: Instant) -> Result<Bytes, String> {
        let cached = self.cached.lock().get(address).cloned();
        match cached {
            Some((requested, lines)) if requested > time && requested.elapsed() < MAX_AGE => {
                Ok(lines)
            }
            _ => Ok(self.fetch(address).await?.1),
        }
    }

    /// Returns the page and its log backup metrics.
    async fn fetch(&self, address: &str) -> Result<(Bytes, Bytes), String> {
        let requested = Instant::now();
        let page = pages::store_metrics(&self.security, address).await?;
        let lines = of_log_backup(&page);
        let mut cached = self.cached.lock();
        cached.retain(|_, (requested, _)| requested.elapsed() < MAX_AGE);
        if lines.len() <= MAX_CACHED
            && cached
                .get(address)
                .is_none_or(|(other, _)| *other <= requested)
        {
            cached.insert(address.to_owned(), (requested, lines.clone()));
        }
        Ok((page, lines))
    }
}

/// The lines of a page that concern TiKV's log backup.
pub fn of_log_backup(page: &[u8]) -> Bytes {
    let lines = page.split_inclusive(|byte| *byte == b'\n');
    let wanted = lines.filter(|line| line.starts_with(b"tikv_log_backup"));
    wanted.collect::<Vec<_>>().concat().into()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use axum::http::HeaderMap;
    use axum::{Router, routing::get};
    use tokio::net::TcpListener;

    use super::*;

    /// A store whose page shows how often it was requested.
    async fn store() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let requests = Arc::new(AtomicU64::new(1));
        let page = move |headers: HeaderMap| {
            assert_eq!(headers["accept-encoding"], "gzip");
            let number = requests.fetch_add(1, Relaxed);
            std::future::ready(format!("other 0\ntikv_log_backup {number}"))
        };
        tokio::spawn(
            axum::serve(listener, Router::new().route("/metrics", get(page))).into_future(),
        );
        address
    }

    #[tokio::test]
    async fn monitoring_reuses_readings_and_the_sealer_never_does() {
        let start = Instant::now();
        let (address, other) = (store().await, store().await);
        let sealer = StoreMetrics::new(Security::default());
        let monitor = sealer.clone();
        let after =
            async |address: &str, time| monitor.log_backup_after(address, time).await.unwrap();
        assert_eq!(
            sealer.read(&address).await.unwrap(),
            "other 0\ntikv_log_backup 1"
        );
        assert_eq!(
            sealer.read(&address).await.unwrap(),
            "other 0\ntikv_log_backup 2"
        );
        assert_eq!(after(&address, start).await, "tikv_log_backup 2");
        assert_eq!(after(&other, start).await, "tikv_log_backup 1");
        assert_eq!(after(&address, Instant::now()).await, "tikv_log_backup 3");
        sealer.cached.lock().get_mut(&address).unwrap().0 -= MAX_AGE;
        assert_eq!(after(&address, start - MAX_AGE).await, "tikv_log_backup 4");
    }
}
