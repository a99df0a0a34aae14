//! The cluster that a verb works on: clients of one PD, and how their errors end a verb. Made
//! once per verb (or sidecar) and shared.

pub mod advancer;
pub mod counters;
pub mod flush;
pub mod gc_holds;
pub mod pages;
pub mod pause_key;
pub mod rate;
pub mod raw_keys;
pub mod reachability;
pub mod scan;
pub mod store_credentials;
pub mod store_metrics;
pub mod store_readings;
mod streamed_list;
pub mod tidb;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use pitr_capture::Clients;
pub use pitr_capture::{members, task_state};
use pitr_cluster::etcd::EtcdClient;
use pitr_cluster::kv::KvClient;
use pitr_cluster::tasks::TaskRegistry;
use pitr_cluster::tls::Security;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use tokio::time::timeout;

use self::counters::CounterPublishers;
use self::pages::PageClient;
use self::store_metrics::StoreMetrics;

/// How long PD is asked for a time that the local clock has too.
const NOW_TIMEOUT: Duration = Duration::from_secs(1);

/// Clients of one cluster.
#[derive(Clone)]
pub struct Cluster {
    clients: Clients,
    /// Shared, so that a caller that runs once per region or partition does not connect to the stores each time.
    kv_client: KvClient,
    /// Shared, so that each audit of a store's regions uses the connection of the previous one.
    region_lists: PageClient,
    /// The metrics of its stores.
    pub metrics: StoreMetrics,
    /// Brings the request counters among those metrics up to date.
    pub counter_publishers: CounterPublishers,
}

impl Cluster {
    /// Connects; fails with code 75 when nobody answers within some seconds.
    pub async fn connect(endpoints: &[String], security: &Security) -> Result<Self, Failure> {
        let clients = Clients::connect(endpoints, security).await?;
        Ok(Cluster {
            kv_client: KvClient::new(clients.pd.clone()),
            clients,
            region_lists: PageClient::persistent(security),
            metrics: StoreMetrics::new(security.clone()),
            counter_publishers: CounterPublishers::new(security.clone()),
        })
    }

    /// The same cluster with another client of its etcd, such as a simulated one.
    #[must_use]
    pub fn with_etcd(mut self, etcd: Arc<EtcdClient>) -> Self {
        self.clients.tasks = TaskRegistry::new(etcd.clone());
        self.clients.etcd = etcd;
        self
    }

    /// PD's time.
    pub async fn now(&self) -> Result<Ts, Failure> {
        Ok(self.pd.tso().await?)
    }

    /// A client for reads and transactions.
    pub fn kv(&self) -> KvClient {
        self.kv_client.clone()
    }
}

impl Deref for Cluster {
    type Target = Clients;

    fn deref(&self) -> &Clients {
        &self.clients
    }
}

/// PD's time, or the local clock when PD does not answer at once.
pub async fn now_or_local(endpoints: &[String], security: &Security) -> Ts {
    let ask = async { Cluster::connect(endpoints, security).await?.now().await };
    match timeout(NOW_TIMEOUT, ask).await {
        Ok(Ok(now)) => now,
        _ => time::local_now(),
    }
}
