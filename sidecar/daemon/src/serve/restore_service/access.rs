//! Which storages and keys a caller can make the worker use.
//!
//! The worker's identity is used only with settings from its own configuration: a request contributes nothing but a folder below a configured
//! one. Everything else that a request names is opened without that identity.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pitr_encryption::{Keys, MasterKey};
use pitr_failure::{Code, Failure};
use pitr_format::place::overlap;
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::encryptionpb::master_key;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage};

use super::confined::{ConfinedDirectory, is_below};
use crate::config::Config;
use crate::storage::{copy_environment, environment_of};

pub(in crate::serve) struct Access {
    config: Config,
    directories: Arc<[PathBuf]>,
    buckets: Vec<(StorageBackend, CloudAccess)>,
    anonymous: CloudAccess,
}

impl Access {
    pub fn new(config: &Config) -> Result<Self, Failure> {
        let own = environment_of(&config.storage);
        let archives = config
            .restore
            .storages
            .iter()
            .chain(&config.storage.url)
            .map(|url| (url, own.clone()));
        let copy = config.copy.url.iter().map(|url| (url, copy_environment()));
        let (mut directories, mut buckets) = (Vec::new(), Vec::new());
        for (url, mut clouds) in archives.chain(copy) {
            let location = url.location()?.clone();
            match &location {
                Location::Local(path) => directories.push(path.clone()),
                Location::Cloud(cloud) => {
                    if let Some(path) = cloud.ca_path() {
                        clouds.network.ca_path = Some(path.to_owned());
                    }
                    buckets.push((location.to_backend()?, clouds));
                }
                Location::Memory(_) => {}
            }
        }
        Ok(Access {
            config: config.clone(),
            directories: directories.into(),
            buckets,
            anonymous: without_identity(&own),
        })
    }

    /// Opens the storage of a request for reading.
    pub fn open(&self, backend: &StorageBackend) -> Result<SharedStorage, Failure> {
        let location = Location::from_backend(backend)?;
        if let Location::Local(root) = &location {
            if !self.may_read(root) {
                return Err(denied(
                    "the directory is not below one that the worker may read",
                    location.uri(),
                ));
            }
            let inner = self.anonymous.open(&location)?;
            return Ok(Arc::new(ConfinedDirectory {
                inner,
                root: root.clone(),
                allowed: self.directories.clone(),
            }));
        }
        Ok(match (self.configured(backend), has_credentials(backend)) {
            (Some((_, clouds)), true) => without_identity(clouds).open(&location)?,
            (None, true) => self.anonymous.open(&location)?,
            (Some((own, clouds)), false) => clouds.open(&Location::from_backend(&own)?)?,
            (None, false) => {
                return Err(denied(
                    "the storage is not configured in the worker, and the request has no credentials for it",
                    location.uri(),
                ));
            }
        })
    }

    /// The worker's keys if the storage is a configured one, and the requested keys that a caller may name.
    pub fn keys(
        &self,
        backend: &StorageBackend,
        requested: Vec<MasterKey>,
    ) -> Result<Keys, Failure> {
        let is_configured = match Location::from_backend(backend)? {
            Location::Local(root) => self.may_read(&root),
            _ => self.configured(backend).is_some(),
        };
        let mut keys = Keys {
            clouds: self.anonymous.clone(),
            ..Keys::default()
        };
        if is_configured {
            keys = self
                .config
                .encryption
                .load(environment_of(&self.config.storage))?;
        }
        let mut ignored = None;
        for key in requested {
            if key.file().is_some_and(|file| self.may_read(file)) {
                keys.masters.push(key);
            } else if has_kms_credentials(&key) {
                keys.clouds = self.anonymous.clone();
                keys.masters.insert(0, key);
            } else {
                ignored = Some(key);
            }
        }
        match ignored {
            Some(key) if keys.is_empty() => Err(denied(
                "the master key is not configured in the worker for this storage",
                key.to_string(),
            )),
            _ => Ok(keys),
        }
    }

    fn may_read(&self, path: &Path) -> bool {
        is_below(path, &self.directories)
    }

    /// The settings of the configured storage that contains `requested`, with the requested folder.
    fn configured(&self, requested: &StorageBackend) -> Option<(StorageBackend, &CloudAccess)> {
        let folder = prefix_of(&mut requested.clone())?
            .trim_matches('/')
            .to_owned();
        if folder.split('/').any(|part| part == "..") {
            return None;
        }
        self.buckets
            .iter()
            .filter(|(own, _)| overlap(own, requested))
            .find_map(|(own, clouds)| {
                let mut own = own.clone();
                let configured = std::mem::replace(prefix_of(&mut own)?, folder.clone());
                Path::new(&folder)
                    .starts_with(configured.trim_matches('/'))
                    .then_some((own, clouds))
            })
    }
}

fn prefix_of(storage: &mut StorageBackend) -> Option<&mut String> {
    match storage.backend.as_mut()? {
        Backend::S3(s3) => Some(&mut s3.prefix),
        Backend::Gcs(gcs) => Some(&mut gcs.prefix),
        Backend::AzureBlobStorage(azure) => Some(&mut azure.prefix),
        _ => None,
    }
}

/// Whether a request has credentials that need nothing from this machine.
fn has_credentials(storage: &StorageBackend) -> bool {
    match &storage.backend {
        Some(Backend::S3(s3)) => is_set(&s3.access_key) && is_set(&s3.secret_access_key),
        // Other types refer to local files or to a metadata service.
        Some(Backend::Gcs(gcs)) => serde_json::from_str::<serde_json::Value>(&gcs.credentials_blob)
            .is_ok_and(|blob| {
                matches!(
                    blob["type"].as_str(),
                    Some("service_account" | "authorized_user")
                )
            }),
        Some(Backend::AzureBlobStorage(azure)) => {
            is_set(&azure.shared_key) || is_set(&azure.access_sig)
        }
        _ => false,
    }
}

fn has_kms_credentials(key: &MasterKey) -> bool {
    let Some(master_key::Backend::Kms(kms)) = key.config().backend else {
        return false;
    };
    // The credentials for Google's KMS are the path of a local file.
    kms.gcp_kms.is_none()
        && kms
            .aws_kms
            .is_some_and(|aws| is_set(&aws.access_key) && is_set(&aws.secret_access_key))
}

fn is_set(text: &str) -> bool {
    !text.trim().is_empty()
}

fn without_identity(own: &CloudAccess) -> CloudAccess {
    own.without_identity(
        "the worker does not use its own identity for an endpoint that a request names",
    )
}

fn denied(what: &str, object: String) -> Failure {
    Failure::new(Code::RestoreAccessDenied, what).at(object)
}
