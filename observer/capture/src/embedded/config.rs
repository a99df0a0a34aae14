//! The settings of a store that embeds the library.

use std::net::SocketAddr;
use std::sync::Arc;

use pitr_cluster::tls::Security;
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage, StorageError};

use crate::{CaptureError, Settings};

/// Opens the storage of a task, with its keys.
pub type OpenStorage =
    Arc<dyn Fn(&StreamBackupTaskInfo) -> Result<SharedStorage, StorageError> + Send + Sync>;

/// The input of [`join`](crate::join).
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The client addresses of PD.
    pub pd_endpoints: Vec<String>,
    /// The ID of this store in PD.
    pub store_id: u64,
    /// The address of the LogBackup service, which the coordinator must reach. Port 0 chooses a free port.
    pub listen: SocketAddr,
    /// Its `host:port` for the coordinator. Default: the host of the store in PD, with the port of the service.
    pub advertise: Option<String>,
    /// The certificates of the cluster. Default: none.
    pub security: Security,
    /// Flushes and threads.
    pub settings: Settings,
    /// Default: [`task_storage`] with the default cloud access.
    pub open_storage: OpenStorage,
}

impl Config {
    /// Returns the defaults for a store.
    pub fn new(pd_endpoints: Vec<String>, store_id: u64, listen: SocketAddr) -> Self {
        Config {
            pd_endpoints,
            store_id,
            listen,
            advertise: None,
            security: Security::default(),
            settings: Settings::default(),
            open_storage: task_storage(CloudAccess::default()),
        }
    }

    pub(super) fn check(&self) -> Result<(), CaptureError> {
        let settings = &self.settings;
        let rules = [
            (
                !self.pd_endpoints.is_empty(),
                "`pd_endpoints` must not be empty",
            ),
            (self.store_id > 0, "`store_id` must be positive"),
            (
                !settings.flush_interval.is_zero(),
                "`flush_interval` must be positive",
            ),
            (
                !settings.claim_renewal.is_zero(),
                "`claim_renewal` must be positive",
            ),
            (
                settings.file_size_limit > 0,
                "`file_size_limit` must be positive",
            ),
            (
                (1..=64).contains(&settings.threads),
                "`threads` must be between 1 and 64",
            ),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(CaptureError::Config(rule)),
            None => Ok(()),
        }
    }
}

/// Opens the storage that a task names, with the keys that it names.
///
/// Buckets need the feature `cloud`, and keys need `encryption`. Otherwise such a task fails, and nothing is written for it.
pub fn task_storage(clouds: CloudAccess) -> OpenStorage {
    Arc::new(move |task| {
        let backend = task.storage.clone().unwrap_or_default();
        let archive = clouds.open_archive(&Location::from_backend(&backend)?)?;
        with_keys(archive, task, &clouds)
    })
}

#[cfg(feature = "encryption")]
fn with_keys(
    archive: SharedStorage,
    task: &StreamBackupTaskInfo,
    clouds: &CloudAccess,
) -> Result<SharedStorage, StorageError> {
    match pitr_observer::pitr_encryption::Keys::of_task(task, clouds) {
        Ok(keys) => Ok(keys.open(archive)),
        Err(error) => Err(unusable_keys(&archive, error.to_string())),
    }
}

#[cfg(not(feature = "encryption"))]
fn with_keys(
    archive: SharedStorage,
    task: &StreamBackupTaskInfo,
    _: &CloudAccess,
) -> Result<SharedStorage, StorageError> {
    if pitr_cluster::tasks::is_encrypted(task) {
        let detail = "the task is encrypted; build `pitr-capture` with the feature `encryption`";
        return Err(unusable_keys(&archive, detail.to_owned()));
    }
    Ok(archive)
}

fn unusable_keys(archive: &SharedStorage, detail: String) -> StorageError {
    StorageError {
        kind: pitr_storage::StorageErrorKind::InvalidConfig,
        cause: pitr_storage::Cause::Other,
        action: "open",
        path: String::new(),
        uri: archive.uri(),
        detail,
    }
}
