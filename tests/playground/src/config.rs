//! What a playground is started with, and why it does not start.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use pitr_cluster::tls::{TlsConfig, TlsError};

use crate::etcd::error::EtcdError;
use crate::pd::state::StateError;
use crate::realpd::RealPdError;
use crate::store::OpenError;
pub use crate::store::STORE_VERSION;

/// Ids of further stores have to stay below those that the own PD gives out.
const MAX_STORES: usize = 100;

/// Resolved timestamps cannot come more often.
pub const MIN_RESOLVED_TS_INTERVAL: Duration = Duration::from_millis(50);

/// What to start.
#[derive(Clone, Debug)]
pub struct PlaygroundConfig {
    /// Everything that is kept.
    pub data_dir: PathBuf,
    /// URLs of a real PD that the stores register at; with none, the default, the playground's own
    /// PD and etcd are served.
    pub real_pd: Vec<String>,
    /// Milliseconds that the timestamps of the own PD are behind the clock of the machine. A test lowers it to let time pass; leases
    /// and safepoints expire by the clock of the machine.
    pub clock_delay_ms: Arc<AtomicU64>,
    /// The Unix time in milliseconds at which the timestamps of the own PD stay until `POST /clock/advance/MS` moves them. Only their
    /// logical part grows, so a stall of the machine does not show in them, and no lock expires.
    pub manual_clock_ms: Option<u64>,
    /// Where the own PD and etcd listen; port 0 takes a free one.
    pub pd_addr: SocketAddr,
    /// Number of stores, 1 to 100.
    pub stores: usize,
    /// Where the first store listens, the others on the ports above; port 0 takes free ones.
    pub store_addr: SocketAddr,
    /// Where the first store's HTTP status listens, the others on the ports above; port 0 takes free
    /// ones. Without it the stores have none.
    pub status_addr: Option<SocketAddr>,
    /// What PD is told as the status address of each store, in the order of the stores, for fronts that
    /// stand before them. An empty text, or none for a store, tells its own.
    pub advertise_status_addrs: Vec<String>,
    /// The same for the peer address. As with TiKV a store's own is left empty.
    pub advertise_peer_addrs: Vec<String>,
    /// Where commands on leaders and stores are taken over HTTP, if at all.
    pub admin_addr: Option<SocketAddr>,
    /// Id of the own PD's cluster; random for a new directory, that of the directory for an old one.
    pub cluster_id: Option<u64>,
    /// Whether the own PD is a newer one, with GC states: barriers and a txn safe point.
    pub gc_states: bool,
    /// Whether a new key space of the own PD begins as one region, as before PD 8.1, and not cut at the
    /// bounds of the default keyspace. For tests that are about one region.
    pub one_region: bool,
    /// How often resolved timestamps are sent; at least [`MIN_RESOLVED_TS_INTERVAL`].
    pub resolved_ts_interval: Duration,
    /// Version that the stores report.
    pub store_version: String,
    /// Certificates, if everything speaks TLS. Of the common names that are allowed PD and the stores make
    /// what the real ones make: a store refuses each call of another one, PD serves it.
    pub tls: Option<TlsConfig>,
    /// Whether a store goes on where TiKV would panic. Else it crashes, and stays down until it is started.
    pub survives_panics: bool,
    /// Stores that PD lists beside the real one, none of which exists: for those who have to notice.
    pub ghost_stores: u64,
    /// Free bytes that each store reports of its disk; it reports none if `None`.
    pub free_space: Option<u64>,
}

impl PlaygroundConfig {
    /// Free loopback ports, a random cluster id, resolved timestamps every second.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let free = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
        PlaygroundConfig {
            data_dir: data_dir.into(),
            real_pd: Vec::new(),
            clock_delay_ms: Arc::default(),
            manual_clock_ms: None,
            pd_addr: free,
            stores: 1,
            store_addr: free,
            status_addr: Some(free),
            advertise_status_addrs: Vec::new(),
            advertise_peer_addrs: Vec::new(),
            admin_addr: None,
            cluster_id: None,
            gc_states: false,
            one_region: false,
            resolved_ts_interval: Duration::from_secs(1),
            store_version: STORE_VERSION.to_owned(),
            tls: None,
            survives_panics: false,
            ghost_stores: 0,
            free_space: None,
        }
    }

    /// What can be refused before anything is touched.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        if self.resolved_ts_interval < MIN_RESOLVED_TS_INTERVAL {
            return Err(StartError::Interval(self.resolved_ts_interval));
        }
        if !(1..=MAX_STORES).contains(&self.stores) {
            return Err(StartError::Stores(self.stores));
        }
        if self.gc_states && !self.real_pd.is_empty() {
            return Err(StartError::GcStates);
        }
        for names in [&self.advertise_status_addrs, &self.advertise_peer_addrs] {
            if names.len() > self.stores {
                return Err(StartError::Advertised(names.len(), self.stores));
            }
        }
        Ok(())
    }
}

/// Why the playground does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An address cannot be listened on.
    #[error("{what} cannot listen on {addr}: {source}; is another playground or TiKV running?")]
    Listen {
        /// Which service.
        what: &'static str,
        /// Where.
        addr: SocketAddr,
        /// What the system says.
        source: std::io::Error,
    },
    /// PD's file.
    #[error(transparent)]
    Pd(#[from] StateError),
    /// etcd's file.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The real PD.
    #[error(transparent)]
    RealPd(#[from] RealPdError),
    /// The store's directory.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The system gives no thread or directory.
    #[error("{action}: {source}")]
    System {
        /// What was tried.
        action: String,
        /// What the system says.
        source: std::io::Error,
    },
    /// The certificates.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Too many stores, or none.
    #[error("{0} stores: 1 to {MAX_STORES} are possible")]
    Stores(usize),
    /// More advertised addresses than stores.
    #[error("{0} advertised addresses for {1} stores: give one for each store, in their order")]
    Advertised(usize, usize),
    /// GC states of a PD that is not served.
    #[error(
        "GC states are those of the playground's own PD, which is off with a real PD: leave out one of the two"
    )]
    GcStates,
    /// The interval is too short.
    #[error("resolved-ts interval {0:?} is below {MIN_RESOLVED_TS_INTERVAL:?}")]
    Interval(Duration),
}

impl StartError {
    pub(crate) fn system(action: &str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| StartError::System {
            action: action.to_owned(),
            source,
        }
    }
}
