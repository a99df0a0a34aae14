//! Where the store's ids, timestamps and cluster id come from: the playground's own PD, which is
//! served here together with its etcd, or a real one. Chosen by the process assembly.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pitr_cluster::tls::Security;
use pitr_endpoint::listen::{reachable, serve_with};
use pitr_endpoint::pd::routes::routes;
use pitr_format::Ts;
use pitr_proto::metapb;
use tonic::transport::Server;

use crate::config::{PlaygroundConfig, StartError};
use crate::etcd::service::EtcdService;
use crate::etcd::store::EtcdStore;
use crate::pd::clock::Clock;
use crate::pd::gc_calls::GcCalls;
use crate::pd::http_api::with_http_api;
use crate::pd::service::PdService;
use crate::pd::state::{StateError, StateFile};
use crate::pd::topology::Topology;
use crate::pd::tso::TimestampOracle;
use crate::realpd::{Member, RealPd, RealPdError};
use crate::store::{IdAllocator, RegionIds, Store};
use crate::tls::Tls;

/// Events that etcd keeps for watchers.
const ETCD_HISTORY: usize = 10_000;

/// No timestamp can be had.
#[derive(Debug, thiserror::Error)]
pub enum TimestampError {
    /// The own PD cannot write its file.
    #[error(transparent)]
    Own(#[from] StateError),
    /// The real PD does not answer.
    #[error(transparent)]
    Real(#[from] RealPdError),
}

/// See the module.
pub(crate) enum Coordinator {
    Own(OwnPd),
    Real(Arc<RealPd>),
}

/// The parts of the own PD.
pub(crate) struct OwnPd {
    state: Arc<StateFile>,
    oracle: Arc<TimestampOracle>,
    etcd: Arc<EtcdStore>,
    clock: Clock,
    /// It replaces `clock` for timestamps.
    manual_clock_ms: Option<Arc<AtomicU64>>,
    addr: SocketAddr,
    gc_states: bool,
    security: Security,
}

impl Coordinator {
    pub(crate) fn cluster_id(&self) -> u64 {
        match self {
            Coordinator::Own(own) => own.state.cluster_id(),
            Coordinator::Real(real) => real.cluster_id(),
        }
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        match self {
            Coordinator::Own(own) => own.addr,
            Coordinator::Real(real) => real.addr(),
        }
    }

    pub(crate) fn timestamp(&self) -> Result<Ts, TimestampError> {
        match self {
            Coordinator::Own(own) => Ok(own.oracle.next(1)?),
            Coordinator::Real(real) => Ok(real.timestamp()?),
        }
    }

    /// See [`PlaygroundConfig::manual_clock_ms`].
    pub(crate) fn advance_clock(&self, ms: u32) -> Result<(), &'static str> {
        let Coordinator::Own(OwnPd {
            manual_clock_ms: Some(now),
            ..
        }) = self
        else {
            return Err("the clock cannot be advanced: start the playground with --manual-clock");
        };
        now.fetch_add(u64::from(ms), Ordering::Relaxed);
        Ok(())
    }

    /// The place of a store at a real PD.
    pub(crate) fn member(&self, store: &Arc<Store>) -> Option<Member> {
        match self {
            Coordinator::Own(_) => None,
            Coordinator::Real(real) => Some(real.member(store)),
        }
    }

    /// Serves the own PD; the first error ends it.
    pub(crate) async fn serve(
        &self,
        listener: Option<TcpListener>,
        topology: Arc<dyn Topology>,
    ) -> Result<(), String> {
        match (self, listener) {
            (Coordinator::Own(own), Some(listener)) => {
                let etcd = EtcdService::new(own.etcd.clone());
                tokio::select! {
                    ended = own.serve(listener, topology) => ended,
                    () = etcd.expire_leases() => Ok(()),
                }
            }
            (Coordinator::Own(_), None) => Err("PD: no address to listen on".to_owned()),
            // The servers of the stores tell it everything.
            (Coordinator::Real(_), _) => std::future::pending().await,
        }
    }
}

impl OwnPd {
    pub(crate) fn open(
        config: &PlaygroundConfig,
        tls: &Tls,
        clock: Clock,
        addr: SocketAddr,
    ) -> Result<Self, StartError> {
        let dir = &config.data_dir;
        let state = Arc::new(StateFile::open(dir, config.cluster_id)?);
        let (machine, delay) = (clock.clone(), config.clock_delay_ms.clone());
        let manual_clock_ms = config.manual_clock_ms.map(AtomicU64::new).map(Arc::new);
        let manual = manual_clock_ms.clone();
        let now_ms = move || match &manual {
            Some(now) => now.load(Ordering::Relaxed),
            None => machine().saturating_sub(delay.load(Ordering::Relaxed)),
        };
        let oracle = Arc::new(TimestampOracle::new(state.clone(), Arc::new(now_ms)));
        let etcd = EtcdStore::open(dir, state.cluster_id(), ETCD_HISTORY, clock.clone())?;
        Ok(OwnPd {
            state,
            oracle,
            etcd: Arc::new(etcd),
            clock,
            manual_clock_ms,
            addr,
            gc_states: config.gc_states,
            security: tls.security.clone(),
        })
    }

    /// Source of the ids of split regions.
    pub(crate) fn ids(&self) -> Arc<dyn IdAllocator> {
        Arc::new(PdIds(self.state.clone()))
    }

    async fn serve(
        &self,
        listener: TcpListener,
        topology: Arc<dyn Topology>,
    ) -> Result<(), String> {
        let pd = PdService::new(
            self.state.clone(),
            self.oracle.clone(),
            topology.clone(),
            self.clock.clone(),
            format!("{}://{}", self.security.scheme(), reachable(self.addr)),
            self.gc_states.then_some(&GcCalls),
        );
        let services = with_http_api(routes(pd, &self.etcd), topology);
        let server = Server::builder().accept_http1(true);
        serve_with(server, services, &self.security, listener)
            .await
            .map_err(|e| format!("PD: {e}"))
    }
}

/// Splits take their ids from PD.
struct PdIds(Arc<StateFile>);

impl IdAllocator for PdIds {
    fn alloc(&self, region: &metapb::Region, count: usize) -> Result<Vec<RegionIds>, String> {
        let each = region.peers.len() as u64 + 1;
        // At once: every allocation is written to the disk.
        let all = u32::try_from(each * count as u64).map_err(|e| e.to_string())?;
        let last = self.0.alloc_ids(all).map_err(|e| e.to_string())?;
        let ids = |n: u64| {
            let region = last + 1 - (count as u64 - n) * each;
            RegionIds {
                region,
                peers: (region + 1..region + each).collect(),
            }
        };
        Ok((0..count as u64).map(ids).collect())
    }
}

impl From<TimestampError> for StartError {
    fn from(error: TimestampError) -> Self {
        match error {
            TimestampError::Own(error) => StartError::Pd(error),
            TimestampError::Real(error) => StartError::RealPd(error),
        }
    }
}
