//! Connects the import service to the worker's access rules, disk limits and metrics.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pitr_encryption::{Keys, MasterKey};
use pitr_proto::backup::StorageBackend;
use pitr_restore_worker::service::policy::{ImportPolicy, Transfer};
use pitr_storage::SharedStorage;

use super::access::Access;
use super::limits::{FILE_BYTES, FILE_LIFETIME};
use crate::admin::import_metrics::ImportMetrics;

/// A download exists as it was fetched, decrypted and rewritten.
const COPIES: u64 = 3;

pub(super) struct WorkerPolicy {
    pub access: Arc<Access>,
    pub metrics: ImportMetrics,
    pub import_dir: PathBuf,
    /// What the log may need of the same disk.
    pub temp_file_quota: u64,
}

impl ImportPolicy for WorkerPolicy {
    fn open(&self, backend: &StorageBackend) -> Result<SharedStorage, String> {
        self.access
            .open(backend)
            .map_err(|failure| failure.one_line())
    }

    fn keys(&self, backend: &StorageBackend, requested: Vec<MasterKey>) -> Result<Keys, String> {
        self.access
            .keys(backend, requested)
            .map_err(|failure| failure.one_line())
    }

    fn admit_file(&self, bytes: u64) -> Result<(), String> {
        if bytes > FILE_BYTES {
            return Err(format!(
                "the file has {bytes} bytes, and the limit is {FILE_BYTES}"
            ));
        }
        let dir = self.import_dir.display();
        let disk =
            rustix::fs::statvfs(&self.import_dir).map_err(|error| format!("{dir}: {error}"))?;
        let free = disk.f_bavail * disk.f_frsize;
        let needed = bytes * COPIES + self.temp_file_quota.min(disk.f_blocks * disk.f_frsize / 20);
        if free < needed {
            return Err(format!(
                "disk space is not enough: {dir} has {free} bytes free, and {needed} are needed; ingest the downloaded files, or free up space"
            ));
        }
        Ok(())
    }

    fn file_lifetime(&self) -> Duration {
        FILE_LIFETIME
    }

    fn record(&self, transfer: Transfer, bytes: u64) {
        self.metrics.record(transfer, bytes);
    }
}
