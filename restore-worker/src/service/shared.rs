//! The state that all calls of the import service share.

use std::sync::Arc;

use pitr_env::Env;

use crate::service::cache::SliceCache;
use crate::service::cipher;
use crate::service::destination::Destination;
use crate::service::error::ImportError;
use crate::service::import_dir::ImportDir;
use crate::service::mode::Mode;
use crate::service::policy::ImportPolicy;
use crate::service::speed::SpeedLimits;
use crate::service::storages::Storages;

/// Bounds of the service.
#[derive(Clone, Debug)]
pub struct ImportLimits {
    /// Plaintext bytes of slices that are kept although no call uses them.
    pub cache_bytes: u64,
    /// Largest slice, stored or decompressed.
    pub max_slice_bytes: u64,
    /// Bytes of changes that are written to the engine at once (TiKV: half of a raft entry).
    pub write_bytes: usize,
}

impl Default for ImportLimits {
    fn default() -> Self {
        ImportLimits {
            cache_bytes: 256 << 20,
            max_slice_bytes: 1 << 30,
            write_bytes: 4 << 20,
        }
    }
}

/// What calls share.
pub(super) struct Shared<H> {
    pub env: Env,
    pub host: Arc<H>,
    pub dir: Arc<ImportDir>,
    pub policy: Arc<dyn ImportPolicy>,
    pub cache: SliceCache,
    pub storages: Storages,
    pub master_keys: cipher::MasterKeyCache,
    pub speed: SpeedLimits,
    pub mode: Mode,
    pub limits: ImportLimits,
}

impl<H: Destination> Shared<H> {
    /// Calls the destination on a blocking thread.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&H) -> T + Send + 'static,
    ) -> Result<T, ImportError> {
        let host = Arc::clone(&self.host);
        let result = self.env.unblock(move || call(&host)).await;
        result.map_err(|e| ImportError::Engine(e.to_string()))
    }

    pub(super) async fn sweep_files(&self) {
        let (dir, host) = (Arc::clone(&self.dir), Arc::clone(&self.host));
        let now = self.env.clock.wall();
        let lifetime = self.policy.file_lifetime();
        let sweep = move || dir.sweep(now, lifetime, |region| host.epoch_of(region));
        match self.env.unblock(sweep).await {
            Ok(Ok(0)) => {}
            Ok(Ok(removed)) => tracing::info!(removed, "import directory swept"),
            Ok(Err(error)) => tracing::warn!(%error, "import directory not swept"),
            Err(error) => tracing::warn!(%error, "import directory not swept"),
        }
    }
}
