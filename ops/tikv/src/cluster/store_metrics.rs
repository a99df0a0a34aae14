//! Shares the metrics of the stores between the loops of a process. A page has megabytes, and a store renders it for each request.
//!
//! Seals draw conclusions from what a store had *not* counted at a certain time, so they always get a new reading. The check for
//! unlogged changes reuses a reading that is known to be late enough, and monitoring reuses those of both.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_cluster::tls::Security;
use pitr_format::Ts;
use tokio::time::Instant;

use super::pages::{GZIP, IDENTITY, PageClient};
use super::store_credentials;

/// Stores that one loop reads at the same time.
pub const CONCURRENCY: usize = 16;
/// How long a reading is reused at most.
const MAX_AGE: Duration = Duration::from_secs(10);
/// How long a store that is no longer read stays in the cache.
const RETENTION: Duration = Duration::from_secs(90);
/// Bytes that are cached for one store at most.
const MAX_CACHED: usize = 1 << 20;
/// Compression costs a store CPU time, and saves nine tenths of the traffic. With more stores than this, the traffic matters more.
const MAX_UNCOMPRESSED_STORES: usize = 8;
/// A request that takes longer indicates a slow network or an overloaded store.
const SLOW_REQUEST: Duration = Duration::from_secs(1);

/// The metrics of a store, without comments, histogram buckets and the series of threads.
#[derive(Clone, Debug)]
pub struct MetricsReading {
    /// The lines of the page.
    pub lines: Bytes,
    /// PD had issued this time before the request started.
    pub after: Ts,
    /// When the request started.
    pub requested: Instant,
    is_slow: bool,
}

/// Reads the metrics of the stores of a cluster. Clones share their readings and connections.
#[derive(Clone)]
pub struct StoreMetrics {
    client: PageClient,
    /// The last reading by status address, unless a request has failed since.
    cached: Arc<Mutex<HashMap<String, MetricsReading>>>,
}

impl StoreMetrics {
    pub(super) fn new(security: Security) -> Self {
        StoreMetrics {
            client: PageClient::new(&security),
            cached: Arc::default(),
        }
    }

    /// Starts a new request. PD must have issued `after` before this call; it may be zero.
    pub async fn read(&self, address: &str, after: Ts) -> Result<MetricsReading, String> {
        let requested = Instant::now();
        let page = self.request(address).await;
        let is_slow = requested.elapsed() >= SLOW_REQUEST;
        let lines = match page {
            Ok(page) => self.client.process(move || without_details(&page)).await,
            Err(reason) => Err(reason),
        };
        let reading = lines.map(|lines| MetricsReading {
            is_slow,
            lines,
            after,
            requested,
        });

        let mut cached = self.cached.lock();
        cached.retain(|_, reading| reading.requested.elapsed() < RETENTION);
        let is_outdated = cached
            .get(address)
            .is_some_and(|it| it.requested > requested);
        match &reading {
            _ if is_outdated => {}
            Ok(reading) if reading.lines.len() <= MAX_CACHED => {
                cached.insert(address.to_owned(), reading.clone());
            }
            _ => {
                cached.remove(address);
            }
        }
        reading
    }

    /// The last reading of a store, if it is recent.
    pub fn recent(&self, address: &str) -> Option<MetricsReading> {
        let reading = self.cached.lock().get(address).cloned();
        reading.filter(|reading| reading.requested.elapsed() < MAX_AGE)
    }

    /// When the latest successful request to any store started.
    pub fn last_requested(&self) -> Option<Instant> {
        self.cached.lock().values().map(|it| it.requested).max()
    }

    /// The log backup metrics, from a recent request that started after `time`.
    pub async fn log_backup_after(&self, address: &str, time: Instant) -> Result<Bytes, String> {
        let reading = match self.recent(address) {
            Some(reading) if reading.requested > time => reading,
            _ => self.read(address, Ts::ZERO).await?,
        };
        Ok(of_log_backup(&reading.lines))
    }

    async fn request(&self, address: &str) -> Result<Bytes, String> {
        let (was_slow, stores) = {
            let cached = self.cached.lock();
            (cached.get(address).map(|it| it.is_slow), cached.len())
        };
        let encoding = if was_slow == Some(false) && stores <= MAX_UNCOMPRESSED_STORES {
            IDENTITY
        } else {
            GZIP
        };

        let started = Instant::now();
        let page = self.client.store_metrics(address, encoding).await;
        // The connection of the last request may have broken unnoticed, and a failed reading delays the checkpoint by a flush.
        if page.is_err() && was_slow.is_some() && started.elapsed() < SLOW_REQUEST {
            return self.client.store_metrics(address, encoding).await;
        }
        page
    }
}

/// Drops most of a page in one pass, so that its consumers search only the rest.
fn without_details(page: &[u8]) -> Bytes {
    let is_detail = |line: &str| {
        let name = line.split_once('{').map_or(line, |(name, _)| name);
        name.starts_with('#') || name.starts_with("tikv_thread") || name.ends_with("_bucket")
    };
    let page = String::from_utf8_lossy(page);
    let lines = page.split_inclusive('\n').filter(|line| !is_detail(line));
    lines.collect::<String>().into()
}

/// The lines of a page that concern TiKV's log backup.
pub fn of_log_backup(page: &[u8]) -> Bytes {
    let lines = page.split_inclusive(|byte| *byte == b'\n');
    let wanted = lines.filter(|line| {
        line.starts_with(b"tikv_log_backup")
            || line.starts_with(store_credentials::METRIC.as_bytes())
    });
    wanted.collect::<Vec<_>>().concat().into()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::SocketAddr;

    use axum::extract::ConnectInfo;
    use axum::http::{HeaderMap, StatusCode};
    use axum::{Router, routing::get};
    use tokio::net::TcpListener;

    use super::*;

    #[derive(Default)]
    struct Served {
        encodings: Vec<String>,
        clients: HashSet<SocketAddr>,
        is_failing: bool,
    }

    /// A store whose page shows how often it was requested.
    async fn store() -> (String, Arc<Mutex<Served>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let served = Arc::new(Mutex::new(Served::default()));
        let shared = served.clone();
        let page = move |ConnectInfo(client): ConnectInfo<SocketAddr>, headers: HeaderMap| {
            let mut served = shared.lock();
            let encoding = headers["accept-encoding"].to_str().unwrap();
            served.encodings.push(encoding.to_owned());
            served.clients.insert(client);

            let number = served.encodings.len();
            let page =
                format!("# HELP\nother 0\nother_bucket{{le=\"1\"}} 0\ntikv_log_backup {number}");
            let page = (!served.is_failing).then_some(page);
            std::future::ready(page.ok_or(StatusCode::BAD_GATEWAY))
        };
        let service = Router::new()
            .route("/metrics", get(page))
            .into_make_service_with_connect_info::<SocketAddr>();
        tokio::spawn(axum::serve(listener, service).into_future());
        (address, served)
    }

    #[tokio::test]
    async fn monitoring_reuses_readings_and_the_sealer_never_does() {
        let start = Instant::now();
        let ((address, _), (other, _)) = (store().await, store().await);
        let sealer = StoreMetrics::new(Security::default());
        let monitor = sealer.clone();
        let after =
            async |address: &str, time| monitor.log_backup_after(address, time).await.unwrap();
        for number in [1, 2] {
            let reading = sealer.read(&address, Ts::new(number)).await.unwrap();
            assert_eq!(reading.lines, format!("other 0\ntikv_log_backup {number}"));
            assert_eq!(monitor.recent(&address).unwrap().after, Ts::new(number));
        }
        assert_eq!(after(&address, start).await, "tikv_log_backup 2");
        assert_eq!(after(&other, start).await, "tikv_log_backup 1");
        assert_eq!(after(&address, Instant::now()).await, "tikv_log_backup 3");
        sealer.cached.lock().get_mut(&address).unwrap().requested -= MAX_AGE;
        assert_eq!(after(&address, start - MAX_AGE).await, "tikv_log_backup 4");
    }

    #[tokio::test]
    async fn connections_are_reused_and_a_failure_ends_the_reuse_of_a_reading() {
        let (address, served) = store().await;
        let metrics = StoreMetrics::new(Security::default());
        for _ in 0..20 {
            metrics.read(&address, Ts::ZERO).await.unwrap();
        }
        // A request may start before the previous connection has returned to the pool.
        assert!(served.lock().clients.len() <= 5);

        served.lock().is_failing = true;
        assert!(metrics.read(&address, Ts::ZERO).await.is_err());
        assert!(metrics.recent(&address).is_none());
    }

    #[tokio::test]
    async fn only_a_fast_store_of_a_small_cluster_is_spared_the_compression() {
        let (address, served) = store().await;
        let metrics = StoreMetrics::new(Security::default());
        let first = metrics.read(&address, Ts::ZERO).await.unwrap();
        for (is_slow, others) in [(false, 0), (true, 0), (false, MAX_UNCOMPRESSED_STORES)] {
            let last = MetricsReading {
                is_slow,
                ..first.clone()
            };
            let addresses = (0..others)
                .map(|it| it.to_string())
                .chain([address.clone()]);
            *metrics.cached.lock() = addresses.map(|it| (it, last.clone())).collect();
            metrics.read(&address, Ts::ZERO).await.unwrap();
        }
        assert_eq!(served.lock().encodings, [GZIP, IDENTITY, GZIP, GZIP]);
    }
}
