//! Archives in object stores: Amazon S3 and what speaks its protocol, Google Cloud Storage, Azure
//! Blob Storage.
//!
//! A place is held as the message that a task in PD carries (`backup.S3`, `backup.GCS`,
//! `backup.AzureBlobStorage`), because that is what BR, TiKV and this project hand to each other:
//! `url` makes it from a URL with BR's parameters, `connect` opens it, `storage` keeps the
//! promises of [`crate::Storage`] on it. Environment variables are the binary's business: it passes
//! what it found as [`CloudAccess`], which fills what the place leaves open.
//!
//! `identity` selects the credentials, `live` replaces them while a storage is open, and `lending` passes them to the TiKVs. `refusal`
//! interprets errors.
//!
//! Invariant: no secret of a place or of the access is in any `Debug`, `Display` or error
//! ([`crate::redact`]).

mod access;
#[cfg(feature = "cloud")]
mod answers;
#[cfg(feature = "cloud")]
mod connect;
mod connection_pool;
mod credentials;
#[cfg(feature = "cloud")]
mod guessed_region;
#[cfg(feature = "cloud")]
mod http_client;
#[cfg(feature = "cloud")]
mod identity;
#[cfg(feature = "cloud")]
mod kms;
#[cfg(feature = "cloud")]
mod lending;
mod limits;
#[cfg(feature = "cloud")]
mod listing;
#[cfg(feature = "cloud")]
mod live;
// Without a cloud its settings are read, and nobody connects.
#[cfg_attr(not(feature = "cloud"), allow(dead_code))]
mod network;
#[cfg(feature = "cloud")]
mod object_history;
mod object_lock;
mod params;
#[cfg(feature = "cloud")]
mod refusal;
#[cfg(feature = "cloud")]
mod regions;
#[cfg(feature = "cloud")]
mod response;
#[cfg(feature = "cloud")]
mod self_signed;
#[cfg(feature = "cloud")]
mod sendable;
#[cfg(feature = "cloud")]
mod storage;
mod temporary;
mod url;
mod variables;

use std::fmt;
use std::path::{Path, PathBuf};

use percent_encoding::utf8_percent_encode;
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;

pub use crate::redact::Secret;
pub use access::CloudAccess;
#[doc(hidden)]
pub use connection_pool::ConnectionPool;
pub use credentials::{has_credentials, without_credentials};
#[cfg(feature = "cloud")]
pub use identity::Providers;
#[cfg(feature = "cloud")]
#[doc(hidden)]
pub use identity::{AwsProfile, IssueError, Issuer, Logins};
#[cfg(feature = "cloud")]
pub use kms::{Kms, KmsError};
#[cfg(feature = "cloud")]
pub use lending::without_login;
pub use limits::RequestLimits;
pub use network::{Network, Proxies};
#[cfg(feature = "cloud")]
pub use object_history::{ListedObject, ObjectHistory, Retention, Visibility};
pub use object_lock::with_write_checksums;
pub use temporary::TemporaryKeys;
pub(crate) use url::parse;
#[doc(hidden)]
pub use variables::Variables;

use crate::error::{Context, StorageErrorKind};
use crate::location::IN_PATH;
use crate::{Result, SharedStorage};

/// A bucket or container, a prefix in it, and how it is reached.
#[derive(Clone, PartialEq)]
pub struct CloudLocation {
    backend: Backend,
    /// Of the URL; no task has it.
    ca_path: Option<PathBuf>,
    /// The URL's source of the Google credentials in `backend`.
    credentials_file: Option<PathBuf>,
}

impl fmt::Debug for CloudLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CloudLocation({})", self.uri())
    }
}

impl CloudLocation {
    /// Takes the message of a task over; local directories are none of a cloud's.
    pub(crate) fn from_backend(backend: &Backend) -> Result<Self> {
        let place = Self {
            backend: backend.clone(),
            ca_path: None,
            credentials_file: None,
        };
        let uri = place.uri();
        let context = Context::open(&uri);
        place.check().map_err(|why| {
            let why = crate::redact::scrub(&why, &place.secrets());
            context.fail(StorageErrorKind::InvalidConfig, why)
        })?;
        Ok(place)
    }

    /// The message for a task, with the credentials that the URL named.
    pub(crate) fn to_backend(&self) -> StorageBackend {
        StorageBackend {
            backend: Some(self.reloaded().backend),
        }
    }

    /// The same place with the present content of its credentials file, unless that is being written.
    fn reloaded(&self) -> Self {
        let mut place = self.clone();
        if let (Backend::Gcs(gcs), Some(file)) = (&mut place.backend, &self.credentials_file) {
            match pitr_env::secret_file::read(file).and_then(pitr_format::text::decode) {
                Ok(text) if text.trim_end().ends_with('}') => gcs.credentials_blob = text,
                _ => {}
            }
        }
        place
    }

    /// Scheme, bucket, prefix and endpoint.
    pub fn uri(&self) -> String {
        let (scheme, bucket, prefix, endpoint) = match &self.backend {
            Backend::S3(s3) => ("s3", &s3.bucket, &s3.prefix, &s3.endpoint),
            Backend::Gcs(gcs) => ("gcs", &gcs.bucket, &gcs.prefix, &gcs.endpoint),
            Backend::AzureBlobStorage(azure) => {
                ("azure", &azure.bucket, &azure.prefix, &azure.endpoint)
            }
            _ => return "(no cloud storage)".to_owned(),
        };
        let mut uri = format!("{scheme}://{}", utf8_percent_encode(bucket, IN_PATH));
        let prefix = prefix.trim_matches('/');
        if !prefix.is_empty() {
            uri.push('/');
            uri.extend(utf8_percent_encode(prefix, IN_PATH));
        }
        if !endpoint.is_empty() {
            uri.push_str("?endpoint=");
            uri.push_str(&crate::redact::scrub(&without_user(endpoint), &[]));
        }
        uri
    }

    /// What the bucket keeps of deleted objects.
    #[cfg(feature = "cloud")]
    pub fn history(&self, access: &CloudAccess) -> Result<ObjectHistory> {
        ObjectHistory::open(self, access)
    }

    /// Returns whether the bucket gave an object a version when it was last written. Unlike the settings of the bucket, this needs only
    /// the permission to read the object.
    #[cfg(feature = "cloud")]
    pub async fn is_versioned(&self, access: &CloudAccess, path: &str) -> Result<bool> {
        storage::CloudStorage::new(self, access)?
            .is_versioned(path)
            .await
    }

    /// Returns whether the server can begin a listing at a name. `existing` is the name of any object.
    #[cfg(feature = "cloud")]
    pub async fn lists_from_name(&self, access: &CloudAccess, existing: &str) -> Result<bool> {
        storage::CloudStorage::new(self, access)?
            .lists_from_name(existing)
            .await
    }

    /// Fills in the region of a bucket in S3 whose URL names none: the one of the process, or else the one that the
    /// server tells. A task carries it, so that no process needs an environment for it.
    #[cfg(feature = "cloud")]
    pub async fn settle_region(&mut self, access: &CloudAccess) {
        let network = connect::network_of(self, access);
        if let Backend::S3(s3) = &mut self.backend {
            if s3.region.is_empty() {
                s3.region = connect::region_to_settle(s3, access, network).await;
            }
        }
    }

    /// The authority that the URL names. No task has it: whoever else uses the place has to be told.
    pub fn ca_path(&self) -> Option<&Path> {
        self.ca_path.as_deref()
    }

    /// Opens it with the identity of the machine where neither place nor `access` has another one. Nothing is sent:
    /// whether the bucket exists shows at the first call.
    #[cfg(feature = "cloud")]
    pub(crate) fn open_with(&self, access: &CloudAccess) -> Result<SharedStorage> {
        let opened = storage::live::LiveStorage::open(self, Vec::new(), access)?;
        Ok(std::sync::Arc::new(opened))
    }

    /// A build without the clients of clouds reads and writes their places, and opens none.
    #[cfg(not(feature = "cloud"))]
    pub(crate) fn open_with(&self, _: &CloudAccess) -> Result<SharedStorage> {
        let uri = self.uri();
        let context = Context::open(&uri);
        let why = "this build has no cloud storages: it needs the feature `cloud`";
        Err(context.fail(StorageErrorKind::InvalidConfig, why))
    }

    pub(crate) fn secrets(&self) -> Vec<Secret> {
        let all = match &self.backend {
            Backend::S3(s3) => vec![
                &s3.access_key,
                &s3.secret_access_key,
                &s3.session_token,
                &s3.external_id,
            ],
            Backend::Gcs(gcs) => vec![&gcs.credentials_blob],
            Backend::AzureBlobStorage(azure) => vec![&azure.shared_key, &azure.access_sig],
            _ => Vec::new(),
        };
        all.into_iter().cloned().map(Secret::new).collect()
    }

    /// Refuses what this build would not do as asked.
    fn check(&self) -> std::result::Result<(), String> {
        match &self.backend {
            Backend::S3(s3) => params::check_s3(s3),
            Backend::Gcs(gcs) => params::check_gcs(gcs),
            Backend::AzureBlobStorage(azure) => params::check_azure(azure),
            _ => Err("this is not a cloud storage".to_owned()),
        }
    }
}

/// An endpoint with a user is refused, and the refusal names it: without what stands before the host,
/// which may hold any character.
fn without_user(endpoint: &str) -> String {
    match (endpoint.rsplit_once('@'), endpoint.split_once("://")) {
        (Some((_, host)), Some((scheme, _))) => format!("{scheme}://{host}"),
        (Some((_, host)), None) => host.to_owned(),
        (None, _) => endpoint.to_owned(),
    }
}
