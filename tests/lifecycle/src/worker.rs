//! The restore worker of a target cluster.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_restore::store_access::StoreAccess;
use pitr_restore::workers::{self, Host, WorkerService, WorkerSource};
use pitr_storage::{Location, SharedStorage};
use pitr_tikv::cluster::Cluster;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

pub(crate) struct Worker {
    /// A storage of the model has no URL that could be opened.
    archive: Arc<Mutex<Option<SharedStorage>>>,
    _runtime: Runtime,
}

impl Worker {
    /// Returns when PD has its address.
    pub fn start(pd: &[String], temp_dir: &Path) -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let archive: Arc<Mutex<Option<SharedStorage>>> = Arc::default();
        let current = archive.clone();
        runtime.block_on(async {
            let cluster = Cluster::connect(pd, &Default::default()).await.unwrap();
            let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())
                .unwrap()
                .with_nodelay(Some(true));
            let address = incoming.local_addr().unwrap().to_string();
            let service = WorkerService::new(Host {
                cluster: cluster.clone(),
                env: Default::default(),
                temp_dir: temp_dir.to_owned(),
                storage_timeout: workers::STORAGE_TIMEOUT,
                open_archive: Arc::new(move |_| Ok(current.lock().clone().unwrap())),
            });
            tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
            tokio::spawn(workers::announce(cluster.clone(), 1, address));
            while workers::addresses(&cluster).await.unwrap().is_empty() {}
        });
        Worker {
            archive,
            _runtime: runtime,
        }
    }

    /// Returns the option with which a restore of `archive` uses this worker.
    pub fn source(&self, archive: SharedStorage) -> WorkerSource {
        *self.archive.lock() = Some(archive);
        let backend = Location::Local("/model".into()).to_backend().unwrap();
        WorkerSource {
            archive: StoreAccess::new(backend, &Default::default(), None).unwrap(),
            accept_gaps: false,
            accept_destroyed: false,
        }
    }
}
