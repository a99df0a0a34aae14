//! What callers of the import service may read and store.

use std::time::Duration;

use pitr_encryption::{Keys, MasterKey};
use pitr_proto::backup::StorageBackend;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage};

use super::sweep;

/// A step in which the service moves data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transfer {
    /// An SST file or a log slice was read from a storage.
    Download,
    /// A batch of changes was written.
    Apply,
    /// Files were ingested.
    Ingest,
}

/// The rules of the process that runs the service. Errors are sent to the caller.
pub trait ImportPolicy: Send + Sync + 'static {
    /// Opens the storage that a request names.
    fn open(&self, backend: &StorageBackend) -> Result<SharedStorage, String>;

    /// The keys for the log in that storage, given the master keys that the request names.
    fn keys(&self, backend: &StorageBackend, requested: Vec<MasterKey>) -> Result<Keys, String>;

    /// Checks that a file of this size may be stored. Called repeatedly while the file grows.
    fn admit_file(&self, _bytes: u64) -> Result<(), String> {
        Ok(())
    }

    /// The time after which a file that nobody ingests is removed.
    fn file_lifetime(&self) -> Duration {
        sweep::OLD
    }

    /// Counts a completed step.
    fn record(&self, _transfer: Transfer, _bytes: u64) {}
}

/// TiKV's policy: callers may use every file and the identity of the process.
pub(super) struct Unrestricted(pub CloudAccess);

impl ImportPolicy for Unrestricted {
    fn open(&self, backend: &StorageBackend) -> Result<SharedStorage, String> {
        Location::from_backend(backend)
            .and_then(|place| self.0.open(&place))
            .map_err(|error| error.to_string())
    }

    fn keys(&self, _: &StorageBackend, masters: Vec<MasterKey>) -> Result<Keys, String> {
        Ok(Keys {
            masters,
            clouds: self.0.clone(),
            ..Keys::default()
        })
    }
}
