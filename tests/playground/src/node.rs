//! The playground as one process: PD with its etcd on one port, each store on another.
//!
//! PD and each store run on runtimes of their own, because only the end of a runtime ends every
//! connection: after [`Playground::shutdown`] nothing holds the data directory any
//! more and it can be opened again, whatever clients still hold.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use pitr_proto::metapb::Region;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::admin;
use crate::assembly::{Addresses, Ends, Parts};
use crate::config::{PlaygroundConfig, StartError};
use crate::coordinator::TimestampError;
use crate::listen::{StoreListeners, above, listen, listen_store};
use crate::outage::OutageError;
use crate::server::StoreAddress;
use crate::store::{MergeError, SplitError, Store, TransferError};

/// How long PD's open connections may take to notice the end.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(5);
const WORKERS: usize = 2;

/// A running playground. Dropping it stops it and waits until its threads have ended and its databases
/// are closed: a process that ends while a database is being closed may abort.
pub struct Playground {
    admin_addr: Option<SocketAddr>,
    parts: Arc<Parts>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The sockets, bound before anything else so that a conflict leaves the data alone.
pub(crate) struct Listeners {
    /// Of the own PD.
    pub(crate) pd: Option<TcpListener>,
    pub(crate) stores: Vec<StoreListeners>,
    pub(crate) admin: Option<(TcpListener, SocketAddr)>,
}

/// Binds every socket of the configuration.
fn listen_all(config: &PlaygroundConfig) -> Result<(Listeners, Addresses), StartError> {
    let own_pd = config.real_pd.is_empty().then_some(config.pd_addr);
    let (pd, pd_addr) = own_pd.map(|addr| listen("PD", addr)).transpose()?.unzip();
    let mut stores = Vec::new();
    let mut addresses = Vec::new();
    for at in 0..config.stores {
        let status = config.status_addr.map(|addr| above(addr, at));
        let (listeners, bound) = listen_store(above(config.store_addr, at), status)?;
        stores.push(listeners);
        addresses.push(bound);
    }
    let admin = config.admin_addr.map(|addr| listen("admin", addr));
    let addresses = Addresses {
        pd: pd_addr,
        stores: addresses,
    };
    let admin = admin.transpose()?;
    Ok((Listeners { pd, stores, admin }, addresses))
}

/// Serves on threads of their own until the handle asks to stop or is gone.
fn run(
    runtime: Runtime,
    parts: Arc<Parts>,
    listeners: Listeners,
    ends: Ends,
    stopped: oneshot::Receiver<()>,
) -> Result<JoinHandle<()>, StartError> {
    let admin = listeners.admin.map(|(listener, _)| listener);
    let serve = move || {
        let ended = runtime.block_on(async {
            tokio::select! {
                ended = parts.serve(listeners.pd, ends) => ended,
                ended = admin::serve(admin, parts.clone()) => ended,
                _ = stopped => Ok(()),
            }
        });
        if let Err(error) = ended {
            tracing::error!(%error, "the playground ended by itself");
        }
        parts.end();
        drop(parts);
        runtime.shutdown_timeout(SHUTDOWN_LIMIT);
    };
    std::thread::Builder::new()
        .name("playground-main".to_owned())
        .spawn(serve)
        .map_err(StartError::system("start a thread"))
}

impl Playground {
    /// Opens the data and serves. May be called inside or outside of a runtime; it blocks while
    /// the data directory is opened.
    pub fn start(config: PlaygroundConfig) -> Result<Self, StartError> {
        config.check()?;
        let (mut listeners, addresses) = listen_all(&config)?;
        std::fs::create_dir_all(&config.data_dir).map_err(|source| StartError::System {
            action: format!("create {}", config.data_dir.display()),
            source,
        })?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKERS)
            .thread_name("playground")
            .enable_all()
            .build()
            .map_err(StartError::system("start a runtime"))?;
        let (parts, ends) = match Parts::open(&config, &addresses, runtime.handle().clone()) {
            Ok(opened) => opened,
            Err(error) => {
                // The caller may be inside of a runtime, where one must not be waited for.
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let admin_addr = listeners.admin.as_ref().map(|(_, addr)| *addr);
        if let Err(error) = parts.start(std::mem::take(&mut listeners.stores)) {
            parts.end();
            runtime.shutdown_background();
            return Err(error);
        }
        let (stop, stopped) = oneshot::channel();
        let thread = run(runtime, parts.clone(), listeners, ends, stopped)?;
        Ok(Playground {
            admin_addr,
            parts,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// Where PD and etcd answer: the own ones, or the first of the real ones.
    pub fn pd_addr(&self) -> SocketAddr {
        self.parts.pd.addr()
    }

    /// Where each store answers, the first one first.
    pub fn addresses(&self) -> Vec<StoreAddress> {
        let servers = self.parts.servers().iter();
        servers.map(|server| server.address()).collect()
    }

    /// Where the first store answers.
    pub fn store_addr(&self) -> SocketAddr {
        self.parts.first().address().store
    }

    /// Where the first store's HTTP status answers.
    pub fn status_addr(&self) -> Option<SocketAddr> {
        self.parts.first().address().status
    }

    /// Where commands are taken over HTTP.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin_addr
    }

    /// Id of the cluster.
    pub fn cluster_id(&self) -> u64 {
        self.parts.pd.cluster_id()
    }

    /// The first store itself, for tests and demos that look inside or split regions.
    pub fn store(&self) -> &Arc<Store> {
        self.parts.first().store()
    }

    /// Every store, the first one first.
    pub fn stores(&self) -> Vec<Arc<Store>> {
        let servers = self.parts.servers().iter();
        servers.map(|server| server.store().clone()).collect()
    }

    /// Makes a store the leader of a region.
    pub fn transfer_leader(&self, region_id: u64, to: u64) -> Result<(), TransferError> {
        self.store().transfer_leader(region_id, to)
    }

    /// Stops a store in order: the others lead its regions before its connections end. Blocks.
    pub fn stop_store(&self, store_id: u64) -> Result<(), OutageError> {
        self.parts.stop_store(store_id)
    }

    /// Scales a store in: it is stopped in order, and PD has a tombstone of it. Blocks.
    pub fn remove_store(&self, store_id: u64) -> Result<(), OutageError> {
        self.parts.remove_store(store_id)
    }

    /// Why a store has ended by itself where TiKV would have panicked; none if it runs, or was taken down.
    pub fn panic_of(&self, store_id: u64) -> Option<String> {
        self.parts.server(store_id).ok()?.panic_reason()
    }

    /// Takes a store down while it leads. Blocks until its connections are gone and others lead.
    pub fn crash_store(&self, store_id: u64) -> Result<(), OutageError> {
        self.parts.crash_store(store_id)
    }

    /// Starts a store that is down, at its old addresses, after it has caught up. Blocks.
    pub fn start_store(&self, store_id: u64) -> Result<(), OutageError> {
        self.parts.start_store(store_id)
    }

    /// A fresh timestamp of PD.
    pub fn timestamp(&self) -> Result<pitr_format::Ts, TimestampError> {
        self.parts.pd.timestamp()
    }

    /// Splits a region at a user key inside of it; the parts in key order, the last with the old id.
    pub fn split_region(&self, region_id: u64, key: &[u8]) -> Result<Vec<Region>, SplitError> {
        self.store().split_region_at(region_id, key)
    }

    /// Merges a region into its neighbour; the neighbour as it is then.
    pub fn merge_regions(&self, source: u64, target: u64) -> Result<Region, MergeError> {
        self.store().merge(source, target)
    }

    /// Ends every connection and closes the data directory. Blocks until that is done.
    pub fn shutdown(self) {
        drop(self);
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            // A panic in there was reported by its thread already.
            let _ = thread.join();
        }
    }
}
