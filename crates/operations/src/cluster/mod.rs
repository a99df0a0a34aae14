//! The cluster that a verb works on: clients of one PD, and how their errors end a verb. Made
//! once per verb (or sidecar) and shared.

pub mod advancer;
pub mod gc_holds;
pub mod members;
pub mod pages;
pub mod pause_key;
pub mod raw_keys;
pub mod reachability;
pub mod scan;
pub mod store_metrics;
pub mod task_state;
pub mod tidb;

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::etcd::{EtcdClient, EtcdError};
use pitr_cluster::kv::KvClient;
use pitr_cluster::pd::{PdClient, PdError, PdOptions, Region};
use pitr_cluster::tasks::{TaskError, TaskRegistry};
use pitr_cluster::tls::{Security, TlsError};
use pitr_format::{Class, EncodedRange, Ts};
use pitr_proto::metapb;
use tokio::time::timeout;

use self::store_metrics::StoreMetrics;
use crate::codes::Code;
use crate::failure::Failure;
use crate::time;

/// A sidecar asks PD something every two seconds at least.
const PD_AWAY: Duration = Duration::from_secs(5);
/// How long PD is asked for a time that the local clock has too.
const NOW_TIMEOUT: Duration = Duration::from_secs(1);

/// Clients of one cluster.
#[derive(Clone)]
pub struct Cluster {
    /// Placement driver.
    pub pd: Arc<PdClient>,
    /// Key-value store inside PD.
    pub etcd: Arc<EtcdClient>,
    /// The tasks that are registered there.
    pub tasks: TaskRegistry,
    /// The metrics of its stores.
    pub metrics: StoreMetrics,
}

impl Cluster {
    /// Connects; fails with code 75 when nobody answers within some seconds.
    pub async fn connect(endpoints: &[String], security: &Security) -> Result<Self, Failure> {
        let options = PdOptions {
            security: security.clone(),
            ..PdOptions::default()
        };
        let pd = PdClient::connect_with(endpoints, options).await?;
        let etcd = EtcdClient::of(&pd)?;
        let tasks = TaskRegistry::new(etcd.clone());
        let metrics = StoreMetrics::new(pd.security().clone());
        Ok(Cluster {
            pd,
            etcd,
            tasks,
            metrics,
        })
    }

    /// Whether no member of PD has answered for longer than one that works ever takes. A PD that
    /// elects a leader answers.
    pub fn is_pd_away(&self) -> bool {
        self.pd.silent_for() >= PD_AWAY
    }

    /// PD's time.
    pub async fn now(&self) -> Result<Ts, Failure> {
        Ok(self.pd.tso().await?)
    }

    /// A client for reads and transactions.
    pub fn kv(&self) -> KvClient {
        KvClient::new(self.pd.clone())
    }

    /// The regions that PD knows in these ranges.
    pub(crate) async fn regions_in(&self, ranges: &[EncodedRange]) -> Result<Vec<Region>, PdError> {
        let mut regions = Vec::new();
        for range in ranges {
            regions.extend(self.pd.regions_in(range).await?.0);
        }
        Ok(regions)
    }

    /// Stores that hold data of TiKV: neither removed ones nor TiFlash.
    pub async fn tikv_stores(&self) -> Result<Vec<metapb::Store>, PdError> {
        let stores = self.pd.stores().await?;
        Ok(stores.into_iter().filter(is_tikv).collect())
    }
}

fn is_tikv(store: &metapb::Store) -> bool {
    let tombstone = store.state == metapb::StoreState::Tombstone as i32;
    let flash = store
        .labels
        .iter()
        .any(|label| label.key == "engine" && label.value.starts_with("tiflash"));
    !tombstone && !flash
}

/// PD's time, or the local clock when PD does not answer at once.
pub async fn now_or_local(endpoints: &[String], security: &Security) -> Ts {
    let ask = async { Cluster::connect(endpoints, security).await?.now().await };
    match timeout(NOW_TIMEOUT, ask).await {
        Ok(Ok(now)) => now,
        _ => time::local_now(),
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Failure::from_error(Code::BadCertificates, &error)
    }
}

impl From<PdError> for Failure {
    fn from(error: PdError) -> Self {
        let code = match &error {
            PdError::Address(_) => Code::BadAddress,
            PdError::WrongCluster { .. } => Code::WrongCluster,
            PdError::Rejected { .. } | PdError::Unsupported { .. } => Code::ClusterRefused,
            PdError::NoStores { .. } => Code::NoStoresYet,
            PdError::NoSpace { .. } => Code::PdFull,
            other => code_of_cluster(other.class()),
        };
        Failure::from_error(code, &error)
    }
}

impl From<EtcdError> for Failure {
    fn from(error: EtcdError) -> Self {
        let code = match &error {
            EtcdError::Address(_) => Code::BadAddress,
            EtcdError::NoSpace { .. } => Code::PdFull,
            other => code_of_cluster(other.class()),
        };
        Failure::from_error(code, &error)
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Self {
        let code = match &error {
            TaskError::Exists { .. } => Code::TaskExists,
            TaskError::Imported => Code::ImportRunning,
            TaskError::NotFound { .. } => Code::TaskNotFound,
            TaskError::BadName { .. } => Code::BadTaskName,
            TaskError::Damaged { .. } => Code::RegistryDamaged,
            TaskError::Contended { .. } => Code::RegistryContended,
            TaskError::Etcd(error) => return error.clone().into(),
        };
        Failure::from_error(code, &error)
    }
}

/// The code of a call to PD, its etcd or a store that failed in no special way.
pub fn code_of_cluster(class: Class) -> Code {
    match class {
        Class::Retry | Class::Refresh => Code::ClusterUnreachable,
        Class::Permanent => Code::ClusterRefused,
    }
}
