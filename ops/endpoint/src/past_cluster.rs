//! A cluster of one store that shows the past: PD, etcd and the store on one port, in a directory that is new each time.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use pitr_cluster::tls::Security;
use pitr_format::Ts;
use pitr_proto::metapb;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::etcd::error::EtcdError;
use crate::etcd::service::EtcdService;
use crate::etcd::store::EtcdStore;
use crate::listen::{reachable, serve_grpc};
use crate::pd::clock::{Clock, system_clock};
use crate::pd::routes::{routes, with_query_region};
use crate::pd::service::PdService;
use crate::pd::state::{StateError, StateFile};
use crate::pd::topology::{Placed, Topology};
use crate::pd::tso::TimestampOracle;
use crate::store::region::{RegionIds, first_regions};
use crate::store::service::{AllServers, Past, PastService};
use crate::store::{OpenError, PastStore, STORE_VERSION};

const STORE_ID: u64 = 1;
/// Events that etcd keeps for watchers.
const ETCD_HISTORY: usize = 1_000;

/// Why the cluster cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum PastClusterError {
    /// PD's file.
    #[error(transparent)]
    Pd(#[from] StateError),
    /// etcd's file.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The store's directory.
    #[error(transparent)]
    Store(#[from] OpenError),
}

/// See the module.
pub struct PastCluster {
    store: Arc<PastStore>,
    state: Arc<StateFile>,
    oracle: Arc<TimestampOracle>,
    etcd: Arc<EtcdStore>,
    clock: Clock,
}

impl PastCluster {
    /// Opens a cluster in an empty directory, which gives timestamps after `moment`. `bounds`: the encoded keys between its regions, in
    /// order.
    ///
    /// Clients continue after a restart: the id of the cluster depends only on `archive` and `moment`. The ids of the regions depend on
    /// the bounds, so that a client reloads regions that have changed, and never reads a part of one as the whole.
    pub fn open(
        dir: &Path,
        archive: &str,
        moment: Ts,
        bounds: &[Bytes],
    ) -> Result<Self, PastClusterError> {
        let clock = system_clock();
        let cluster_id = xxh3_64_with_seed(archive.as_bytes(), moment.get()) >> 1 | 1;
        let layout = bounds
            .iter()
            .fold(0, |seed, key| xxh3_64_with_seed(key, seed));
        // Region and peer ids follow each other.
        let first_region = (layout >> 32 << 24) + 2;
        let state = Arc::new(StateFile::open(dir, Some(cluster_id))?);
        // The clock of this machine may be behind.
        state.update(|record| record.tso_until_ms = moment.physical_ms() + 1)?;
        let oracle = Arc::new(TimestampOracle::new(state.clone(), clock.clone()));
        let etcd = EtcdStore::open(dir, state.cluster_id(), ETCD_HISTORY, clock.clone())?;
        let ids = |region| RegionIds {
            region,
            peers: vec![region + 1],
        };
        let numbers = (1..).map(|number| first_region + 2 * number);
        let cuts: Vec<_> = bounds.iter().cloned().zip(numbers.map(ids)).collect();
        let regions = first_regions(&ids(first_region), &[STORE_ID], &cuts);
        let store = Arc::new(PastStore::open(&dir.join("store"), STORE_ID, regions)?);
        Ok(PastCluster {
            store,
            state,
            oracle,
            etcd: Arc::new(etcd),
            clock,
        })
    }

    /// Its store.
    pub fn store(&self) -> &Arc<PastStore> {
        &self.store
    }

    /// Serves clients until the listener fails. `advertised`: the address that they are given, if not that of the listener.
    pub async fn serve(
        &self,
        listener: TcpListener,
        advertised: Option<&str>,
        security: &Security,
        past: Arc<dyn Past>,
    ) -> Result<(), String> {
        let own = listener.local_addr().map_err(|e| e.to_string())?;
        let address = advertised.map_or_else(|| reachable(own).to_string(), str::to_owned);
        let topology = OneStore {
            store: self.store.clone(),
            address: address.clone(),
        };
        let pd = PdService::new(
            self.state.clone(),
            self.oracle.clone(),
            Arc::new(topology),
            self.clock.clone(),
            format!("{}://{address}", security.scheme()),
            None,
        );
        let tikv = AllServers::new(Arc::new(PastService::new(self.store.clone(), past)));
        // Go clients call a store down after one failure unless it answers health checks.
        let (_reporter, health) = tonic_health::server::health_reporter();
        let services = routes(pd.clone(), &self.etcd)
            .add_service(health)
            .add_service(tikv);
        let services = with_query_region(services, pd);
        let server = serve_grpc(services, security, listener);
        let expiry = EtcdService::new(self.etcd.clone());
        tokio::select! {
            ended = server => ended,
            () = expiry.expire_leases() => Ok(()),
        }
    }
}

struct OneStore {
    store: Arc<PastStore>,
    address: String,
}

impl Topology for OneStore {
    fn stores(&self) -> Vec<metapb::Store> {
        vec![metapb::Store {
            id: STORE_ID,
            address: self.address.clone(),
            state: metapb::StoreState::Up.into(),
            version: STORE_VERSION.to_owned(),
            node_state: metapb::NodeState::Serving.into(),
            ..Default::default()
        }]
    }

    fn regions(&self) -> Arc<Vec<Placed>> {
        let regions = self.store.regions();
        let placed = |region: &Arc<metapb::Region>| Placed {
            region: metapb::Region::clone(region),
            leader: regions.leader(region.id).cloned(),
        };
        Arc::new(regions.iter().map(placed).collect())
    }

    fn scatter(&self, _: u64) {}

    fn split(&self, _: &[Bytes]) -> Result<Vec<u64>, String> {
        Err("the regions of a view cannot be split".to_owned())
    }
}
