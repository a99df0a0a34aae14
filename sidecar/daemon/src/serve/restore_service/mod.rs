//! The restore worker: TiKV's `ImportSST` service on `restore.addr`.
//!
//! ```text
//! admission → ImportService → store        the TiKV next to this process, through Raft
//!               │           └ OwnRocksDb   or the directory in `restore.to`
//!               └ policy → access          the storages and keys that callers may use
//! ```
//!
//! The worker has its own threads, connections and memory budget, so a restore cannot starve the log.

mod access;
mod admission;
mod confined;
mod limits;
mod policy;
mod store;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pitr_archive::Env;
use pitr_budget::MemoryBudget;
use pitr_cluster::tls::Security;
use pitr_failure::{Code, Failure};
use pitr_proto::metapb;
use pitr_restore::import_gate::ImportGate;
use pitr_restore::workers::{self, Host, WorkerService};
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::service::ImportService;
use pitr_restore_worker::service::destination::Destination;
use pitr_restore_worker::service::own_rocksdb::OwnRocksDb;
use pitr_tikv::cluster::Cluster;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tonic::service::Routes;

use super::reporting::Reports;
use super::startup::startup_retry::retry_step;
use super::startup::{self, addresses, listeners, memory, store_clients};
use crate::config::Config;
use crate::serve::stop::stopped;
use access::Access;
use admission::Admission;
use limits::Memory;
use policy::WorkerPolicy;
use store::StoreDestination;

/// Added to the nice value of the worker's threads.
const NICENESS: i32 = 5;
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The worker of a store.
#[derive(Clone)]
pub(in crate::serve) struct Worker {
    pub cluster: Cluster,
    pub store: metapb::Store,
    /// Where other machines reach it.
    pub address: String,
    pub access: Arc<Access>,
    pub env: Env,
    pub temp_dir: PathBuf,
}

impl Worker {
    /// The service to which `restore point` hands partitions.
    fn partition_service(&self) -> WorkerService {
        let access = Arc::clone(&self.access);
        WorkerService::new(Host {
            cluster: self.cluster.clone(),
            env: self.env.clone(),
            temp_dir: self.temp_dir.clone(),
            storage_timeout: workers::STORAGE_TIMEOUT,
            open_archive: Arc::new(move |backend| {
                let storage = access.open(backend)?;
                Ok(access.keys(backend, Vec::new())?.open(storage))
            }),
        })
    }
}

/// A worker whose port is bound. Callers wait until it runs.
pub(super) struct RestoreService {
    listener: TcpListener,
    config: Config,
    security: Security,
    reports: Reports,
    access: Arc<Access>,
    memory: Memory,
    env: Env,
    stop: watch::Receiver<bool>,
}

impl RestoreService {
    /// Binds the port, if one is configured.
    pub fn bind(
        config: &Config,
        security: &Security,
        reports: &Reports,
        stop: watch::Receiver<bool>,
    ) -> Result<Option<Self>, Failure> {
        let Some(addr) = config.restore.addr else {
            return Ok(None);
        };
        let listener = TcpListener::bind(addr).map_err(|error| {
            listeners::bind_failure("the restore worker", addr, &error)
                .action("choose a free address of this machine with `--restore-addr`")
        })?;
        listener.set_nonblocking(true).map_err(Failure::internal)?;
        let memory = Memory(config.restore.memory_budget.get());
        Ok(Some(RestoreService {
            listener,
            config: config.clone(),
            security: security.clone(),
            reports: reports.clone(),
            access: Arc::new(Access::new(config)?),
            memory,
            env: Env::system(MemoryBudget::new(memory.data())),
            stop,
        }))
    }

    /// Serves on threads of its own until the process stops.
    pub async fn run(self) -> Result<(), Failure> {
        let (sender, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name("restore".to_owned());
        thread
            .spawn(move || drop(sender.send(self.run_blocking())))
            .map_err(Failure::internal)?;
        ended.await.map_err(Failure::internal)?
    }

    fn run_blocking(self) -> Result<(), Failure> {
        // On Linux this affects only the calling thread, and those that it starts.
        if cfg!(target_os = "linux")
            && self.config.restore.to.is_none()
            && let Err(error) = rustix::process::nice(NICENESS)
        {
            tracing::warn!(%error, "restores run with the same priority as the log");
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .thread_name("restore")
            .enable_all()
            .build()
            .map_err(Failure::internal)?;
        let result = match self.config.restore.directory() {
            Some(directory) => runtime.block_on(self.with_rocksdb(directory)),
            None => runtime.block_on(self.beside_store()),
        };
        runtime.shutdown_timeout(STOP_TIMEOUT);
        result
    }

    async fn with_rocksdb(&self, directory: &Path) -> Result<(), Failure> {
        let unusable = |what: String| {
            Failure::of_path(Code::BadTargetDirectory, directory, what).action(
                "pass `--restore-to` a new directory, or a RocksDB that no other process has open",
            )
        };
        let has_files = directory.read_dir().is_ok_and(|entries| {
            entries
                .flatten()
                .any(|entry| entry.file_name() != "lost+found")
        });
        // A first start that was killed may have left only the latter.
        if has_files
            && !["CURRENT", "LOG"]
                .iter()
                .any(|name| directory.join(name).exists())
        {
            return Err(unusable(
                "the directory is not empty, and contains no RocksDB".to_owned(),
            ));
        }
        let engine = RocksEngine::open_bounded(directory, self.memory.rocksdb())
            .map_err(|error| unusable(error.to_string()))?;
        let routes = self.import_routes(OwnRocksDb::new(engine), directory)?;
        self.reports.board.update(|page| page.waiting_for.clear());
        self.serve(routes, &self.security).await
    }

    async fn beside_store(&self) -> Result<(), Failure> {
        let (config, mut stop) = (&self.config, self.stop.clone());
        let connect = || async {
            let cluster = Cluster::connect(&config.pd_endpoints, &self.security).await?;
            let store = startup::store::find(&cluster, config).await?;
            Ok((cluster, store))
        };
        let (cluster, store) = tokio::select! {
            connected = retry_step("the store of the restore worker", |_| {}, connect) => connected?,
            () = stopped(&mut stop) => return Ok(()),
        };
        let security = store_clients::of_store(config, &self.security, &store).await;
        let locked_dir = memory::restore_directory(config, store.id)?;
        let bound = self.listener.local_addr().map_err(Failure::internal)?;
        let worker = Worker {
            address: addresses::advertised_restore(config, &store.address, bound),
            cluster,
            store,
            access: Arc::clone(&self.access),
            env: self.env.clone(),
            temp_dir: locked_dir.path().to_owned(),
        };
        // The log of this process must go on.
        if let Err(error) = security.check_server(Some(&worker.address)) {
            tracing::warn!("restores cannot use this worker, because {error}");
        }
        let gate = Arc::new(ImportGate::new(
            worker.cluster.clone(),
            config.allow_unsafe_version,
        ));
        let destination = StoreDestination::new(&worker, Arc::clone(&gate), stop)?;
        let routes = self
            .import_routes(destination, &worker.temp_dir)?
            .add_service(worker.partition_service());
        tokio::spawn(workers::announce(
            worker.cluster,
            worker.store.id,
            worker.address,
        ));
        let result = tokio::select! {
            result = self.serve(routes, &security) => result,
            () = gate.release_when_idle() => Ok(()),
        };
        // Without PD, the registration ends with its lease.
        let _ = timeout(STOP_TIMEOUT, gate.release()).await;
        result
    }

    fn import_routes(
        &self,
        destination: impl Destination,
        directory: &Path,
    ) -> Result<Routes, Failure> {
        let (import_dir, metrics) = (directory.join("import"), &self.reports.metrics.import);
        let policy = WorkerPolicy {
            access: Arc::clone(&self.access),
            metrics: metrics.clone(),
            import_dir: import_dir.clone(),
            temp_file_quota: self.config.temp_file_quota.get(),
        };
        let service = ImportService::with_policy(
            Arc::new(destination),
            Arc::new(policy),
            &import_dir,
            self.memory.import_limits(),
            self.env.clone(),
        )
        .map_err(|error| Failure::of_path(Code::BadConfig, &import_dir, error))?;
        tokio::spawn(service.upkeep());
        Ok(Routes::new(Admission::server(
            service,
            self.memory,
            metrics.clone(),
        )))
    }

    async fn serve(&self, routes: Routes, security: &Security) -> Result<(), Failure> {
        let listener = self
            .listener
            .try_clone()
            .and_then(tokio::net::TcpListener::from_std)
            .map_err(Failure::internal)?;
        let addr = listener.local_addr().map_err(Failure::internal)?;
        tracing::info!(%addr, "the restore worker is up");
        let mut stop = self.stop.clone();
        tokio::select! {
            ended = axum::serve(security.listen(listener), routes.into_axum_router()) => ended.map_err(Failure::internal),
            () = stopped(&mut stop) => Ok(()),
        }
    }
}
