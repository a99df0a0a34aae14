//! `import_sstpb.ImportSST` over an [`Engine`](crate::engine::Engine): the calls that a restore driver makes on a store.
//!
//! Served: `Upload`, `Download`, `BatchDownload`, `SetDownloadSpeedLimit`, `Ingest`, `MultiIngest`,
//! `Apply`, `ClearFiles`, `SwitchMode`. The forms of answers are those of TiKV (tikv/tikv
//! `src/import/sst_service.rs`, `src/import/ingest.rs`); where TiKV accepts in silence what it
//! cannot have meant, this service refuses: see [`apply`] and `download`.
//!
//! The owner of the store implements [`ImportHost`], serves [`ImportService::calls`] or, with tonic, `into_server`, and
//! runs [`ImportService::upkeep`] beside it.

pub mod apply;
mod cache;
mod calls;
pub mod cipher;
pub mod destination;
mod disk;
mod download;
pub mod error;
#[cfg(feature = "grpc")]
mod grpc;
pub mod host;
pub mod import_dir;
mod ingest;
mod mode;
#[cfg(feature = "rocks")]
pub mod own_rocksdb;
pub mod policy;
mod renamed_key;
pub(crate) mod shared;
mod slices;
mod speed;
mod storages;
mod sweep;
mod turns;
mod upload;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pitr_env::Env;

use crate::service::shared::Shared;
use cache::SliceCache;
pub use calls::{CallError, ImportCalls};
use destination::Destination;
pub use error::ImportError;
pub use host::{ImportHost, RegionError, Replica, WriteFailure};
pub use import_dir::{ImportDir, ImportDirError};
pub use ingest::ingest_checked;
use mode::Mode;
use policy::{ImportPolicy, Unrestricted};
pub use shared::ImportLimits;
use speed::SpeedLimits;
use storages::Storages;

/// How often caches are looked through (TiKV: the same).
const TICK: Duration = Duration::from_secs(10);

/// The gRPC service.
pub struct ImportService<H> {
    shared: Arc<Shared<H>>,
}

impl<H: ImportHost> ImportService<H> {
    /// A service that keeps files in `import_dir` (created if missing) and reserves what it holds
    /// in memory from the budget of `env`; when that has no room, the store answers "busy".
    pub fn new(
        host: Arc<H>,
        import_dir: &Path,
        limits: ImportLimits,
        env: Env,
    ) -> Result<Self, ImportDirError> {
        let policy = Arc::new(Unrestricted(host.cloud_identity()));
        Self::with_policy(host, policy, import_dir, limits, env)
    }
}

impl<H: Destination> ImportService<H> {
    /// Like [`ImportService::new`], for callers that may read only what `policy` allows.
    pub fn with_policy(
        host: Arc<H>,
        policy: Arc<dyn ImportPolicy>,
        import_dir: &Path,
        limits: ImportLimits,
        env: Env,
    ) -> Result<Self, ImportDirError> {
        Ok(ImportService {
            shared: Arc::new(Shared {
                host,
                dir: Arc::new(ImportDir::open(import_dir, Arc::clone(&env.random))?),
                cache: SliceCache::new(&env, limits.cache_bytes),
                storages: Storages::new(Arc::clone(&env.clock), Arc::clone(&policy)),
                master_keys: cipher::MasterKeyCache::default(),
                policy,
                speed: SpeedLimits::new(Arc::clone(&env.clock)),
                mode: Mode::new(Arc::clone(&env.clock)),
                limits,
                env,
            }),
        })
    }

    /// Where uploaded files lie.
    pub fn dir(&self) -> Arc<ImportDir> {
        Arc::clone(&self.shared.dir)
    }

    /// Returns the calls of the service, for a host with its own gRPC library.
    pub fn calls(&self) -> ImportCalls<H> {
        ImportCalls(Arc::clone(&self.shared))
    }

    /// Gives back what is unused: cached slices and clients, import mode after its time, stale
    /// files. Never ends; runs beside the server.
    pub fn upkeep(&self) -> impl Future<Output = ()> + Send + 'static + use<H> {
        let shared = Arc::clone(&self.shared);
        async move {
            let clock = Arc::clone(&shared.env.clock);
            let mut swept: Option<Duration> = None;
            loop {
                shared.cache.sweep();
                shared.storages.sweep();
                shared.mode.tick(shared.host.as_ref());
                let now = clock.now();
                if swept.is_none_or(|at| now.saturating_sub(at) >= sweep::EVERY) {
                    swept = Some(now);
                    shared.sweep_files().await;
                }
                clock.sleep(TICK).await;
            }
        }
    }
}
