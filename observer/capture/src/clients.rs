//! The connection to a cluster.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::etcd::EtcdClient;
use pitr_cluster::pd::{PdClient, PdError, PdOptions};
use pitr_cluster::stores::holds_data;
use pitr_cluster::tasks::TaskRegistry;
use pitr_cluster::tls::Security;
use pitr_proto::metapb;

use crate::CaptureError;

/// A sidecar asks PD something every two seconds at least.
const PD_AWAY: Duration = Duration::from_secs(5);

/// The clients of one PD. Clones share the connections.
#[derive(Clone)]
pub struct Clients {
    /// Placement driver.
    pub pd: Arc<PdClient>,
    /// Key-value store inside PD.
    pub etcd: Arc<EtcdClient>,
    /// The tasks that are registered there.
    pub tasks: TaskRegistry,
}

impl Clients {
    /// Connects to PD, or fails if no member responds within some seconds.
    pub async fn connect(endpoints: &[String], security: &Security) -> Result<Self, CaptureError> {
        let options = PdOptions {
            security: security.clone(),
            ..PdOptions::default()
        };
        let pd = PdClient::connect_with(endpoints, options).await?;
        let etcd = EtcdClient::of(&pd)?;
        let tasks = TaskRegistry::new(etcd.clone());
        Ok(Clients { pd, etcd, tasks })
    }

    /// Whether no member of PD has answered for longer than one that works ever takes. A PD that
    /// elects a leader answers.
    pub fn is_pd_away(&self) -> bool {
        self.pd.silent_for() >= PD_AWAY
    }

    /// Stores that hold data of TiKV: neither removed ones nor TiFlash.
    pub async fn tikv_stores(&self) -> Result<Vec<metapb::Store>, PdError> {
        let stores = self.pd.stores().await?;
        Ok(stores.into_iter().filter(holds_data).collect())
    }
}
