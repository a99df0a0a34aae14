//! Opens the parts of the playground and wires them together.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_endpoint::listen::reachable;
use pitr_proto::metapb;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::beginning;
use crate::config::{PlaygroundConfig, StartError};
use crate::coordinator::{Coordinator, OwnPd};
use crate::import_host::Uploads;
use crate::listen::StoreListeners;
use crate::outage::OutageError;
use crate::panics::Panics;
use crate::pd::clock::system_clock;
use crate::realpd::RealPd;
use crate::server::{ServerParts, StoreAddress, StoreServer};
use crate::store::{OpenError, Store, StoreOptions};
use crate::store_topology::StoreTopology;
use crate::tls::Tls;

/// The open parts.
pub(crate) struct Parts {
    pub(crate) pd: Arc<Coordinator>,
    first: Arc<StoreServer>,
    /// All of them, the first too.
    servers: Vec<Arc<StoreServer>>,
    /// What the own PD is told of them.
    topology: Arc<StoreTopology>,
    /// One stop or start at a time.
    pub(crate) outages: Mutex<()>,
}

/// What tells of stores that end by themselves.
pub(crate) struct Ends {
    /// Why the services of one cannot go on; the playground ends.
    failures: mpsc::Receiver<String>,
    /// Those that panic.
    panicked: mpsc::UnboundedReceiver<u64>,
}

/// Where the services listen.
pub(crate) struct Addresses {
    /// Of the own PD.
    pub(crate) pd: Option<SocketAddr>,
    /// Of each store: the store itself and its status.
    pub(crate) stores: Vec<(SocketAddr, Option<SocketAddr>)>,
}

impl Parts {
    /// Opens the data; with a real PD it registers there, for which `runtime` has to run. Also gives
    /// what tells of stores that end by themselves.
    pub(crate) fn open(
        config: &PlaygroundConfig,
        addresses: &Addresses,
        runtime: Handle,
    ) -> Result<(Arc<Self>, Ends), StartError> {
        let clock = system_clock();
        let tls = Tls::open(config)?;
        let (pd, options) = open_pd(config, &tls, addresses, runtime)?;
        let dirs = store_dirs(&config.data_dir, options.store_ids.len());
        let dirs: Vec<&Path> = dirs.iter().map(PathBuf::as_path).collect();
        let stores = Store::open(&dirs, options)?;
        let pd = Arc::new(pd);
        let (failed, failures) = mpsc::channel(1);
        let (down, panicked) = mpsc::unbounded_channel();
        let uploads = Arc::new(Uploads::default());
        let mut servers = Vec::new();
        for (at, (store, (addr, status))) in stores.iter().zip(&addresses.stores).enumerate() {
            let address = StoreAddress {
                id: store.store_id(),
                store: *addr,
                status: *status,
            };
            let meta = store_meta(config, at, address);
            // Reads of the last run were below this; no commit may land among them.
            store.raise_max_ts(pd.timestamp()?);
            servers.push(StoreServer::new(ServerParts {
                pd: pd.clone(),
                member: pd.member(store),
                clock: clock.clone(),
                store: store.clone(),
                meta,
                address,
                interval: config.resolved_ts_interval,
                import_dir: config.data_dir.join(numbered("import", at)),
                uploads: uploads.clone(),
                failed: failed.clone(),
                tls: tls.clone(),
                panics: Panics::new(address.id, config.survives_panics, down.clone()),
            })?);
        }
        if let Coordinator::Real(real) = &*pd {
            real.join(servers.iter().map(|server| server.meta()).collect())?;
        }
        let first = servers.first().cloned().ok_or(StartError::Stores(0))?;
        let topology = StoreTopology::new(first.store().clone(), servers.clone(), config);
        let parts = Parts {
            pd,
            first,
            topology: Arc::new(topology),
            servers,
            outages: Mutex::new(()),
        };
        Ok((Arc::new(parts), Ends { failures, panicked }))
    }

    pub(crate) fn first(&self) -> &Arc<StoreServer> {
        &self.first
    }

    pub(crate) fn servers(&self) -> &[Arc<StoreServer>] {
        &self.servers
    }

    /// Starts the services of every store.
    pub(crate) fn start(&self, listeners: Vec<StoreListeners>) -> Result<(), StartError> {
        for server in &self.servers {
            server.prepare()?;
        }
        for (server, listeners) in self.servers.iter().zip(listeners) {
            server.start(listeners)?;
        }
        Ok(())
    }

    /// Ends the services of every store. Blocks until that is done.
    pub(crate) fn end(&self) {
        let _alone = self.outages.lock();
        for server in &self.servers {
            server.end();
        }
    }

    /// Serves PD until it, or one of the stores, fails.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        listener: Option<std::net::TcpListener>,
        mut ends: Ends,
    ) -> Result<(), String> {
        tokio::select! {
            ended = self.pd.serve(listener, self.topology.clone()) => ended,
            Some(error) = ends.failures.recv() => Err(error),
            () = self.clone().bury(ends.panicked) => Ok(()),
        }
    }

    /// The server of a store.
    pub(crate) fn server(&self, store_id: u64) -> Result<&Arc<StoreServer>, OutageError> {
        let mut servers = self.servers.iter();
        let found = servers.find(|server| server.store().store_id() == store_id);
        found.ok_or(OutageError::Unknown(store_id))
    }
}

/// PD, and what it says about stores and regions.
fn open_pd(
    config: &PlaygroundConfig,
    tls: &Tls,
    addresses: &Addresses,
    runtime: Handle,
) -> Result<(Coordinator, StoreOptions), StartError> {
    let dir = &config.data_dir;
    let Some(addr) = addresses.pd else {
        let real = RealPd::connect(&config.real_pd, &tls.security, dir, config.stores, runtime)?;
        let store_ids = real.identity().store_ids();
        if store_ids.len() != config.stores {
            return Err(StartError::Store(OpenError::Stores {
                found: store_ids.len(),
                wanted: config.stores,
            }));
        }
        let options = StoreOptions {
            store_ids,
            first_region: real.identity().first_region(),
            // PD asks for the cuts itself.
            first_cuts: Vec::new(),
            ids: real.clone(),
        };
        return Ok((Coordinator::Real(real), options));
    };
    let own = OwnPd::open(config, tls, system_clock(), addr)?;
    let options = StoreOptions {
        store_ids: beginning::store_ids(config.stores),
        first_region: beginning::first_region(config.stores),
        first_cuts: match config.one_region {
            true => Vec::new(),
            false => beginning::keyspace_cuts(config.stores),
        },
        ids: own.ids(),
    };
    Ok((Coordinator::Own(own), options))
}

/// The first has the name, the others the name and their number.
fn numbered(name: &str, at: usize) -> String {
    match at {
        0 => name.to_owned(),
        at => format!("{name}-{}", at + 1),
    }
}

fn store_dirs(dir: &Path, count: usize) -> Vec<PathBuf> {
    (0..count)
        .map(|at| dir.join(numbered("store", at)))
        .collect()
}

/// The store at position `at`, as PD knows it. Like TiKV it names no `peer_address` of its own; who
/// stands in front of a store is advertised in its place.
fn store_meta(config: &PlaygroundConfig, at: usize, address: StoreAddress) -> metapb::Store {
    let own_status = address.status.map(|addr| reachable(addr).to_string());
    let advertised = |names: &[String]| names.get(at).filter(|name| !name.is_empty()).cloned();
    metapb::Store {
        id: address.id,
        address: reachable(address.store).to_string(),
        state: metapb::StoreState::Up.into(),
        version: config.store_version.clone(),
        peer_address: advertised(&config.advertise_peer_addrs).unwrap_or_default(),
        status_address: advertised(&config.advertise_status_addrs)
            .or(own_status)
            .unwrap_or_default(),
        node_state: metapb::NodeState::Serving.into(),
        ..Default::default()
    }
}
