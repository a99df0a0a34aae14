//! How a process reaches clouds: its keys, identities and network.

use super::network::Network;
use super::{RequestLimits, Secret, Variables};
use crate::durable_file::Requires;
use crate::{Location, Result, SharedStorage};

/// The keys, identities and network of this process. Its keys are used where a place has none, and its identities where neither has.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[cfg_attr(not(feature = "cloud"), allow(dead_code))]
pub struct CloudAccess {
    /// `AWS_ACCESS_KEY_ID` and the two that belong to it.
    pub s3_access_key: Option<Secret>,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub s3_secret_access_key: Option<Secret>,
    /// `AWS_SESSION_TOKEN`.
    pub s3_session_token: Option<Secret>,
    /// `AWS_REGION`.
    pub s3_region: Option<String>,
    /// `GOOGLE_APPLICATION_CREDENTIALS_JSON`: the content of a file as `GOOGLE_APPLICATION_CREDENTIALS` names it, for Kubernetes Secrets.
    pub gcs_credentials: Option<Secret>,
    /// `AZURE_STORAGE_ACCOUNT`.
    pub azure_account: Option<String>,
    /// `AZURE_STORAGE_KEY`.
    pub azure_key: Option<Secret>,
    /// `AZURE_STORAGE_SAS_TOKEN`.
    pub azure_sas: Option<Secret>,
    /// Timeouts and retries.
    pub limits: RequestLimits,
    /// Your own sources of credentials.
    #[cfg(feature = "cloud")]
    pub providers: super::Providers,
    #[cfg(feature = "cloud")]
    #[doc(hidden)]
    pub logins: Option<&'static dyn super::Logins>,
    #[doc(hidden)]
    pub variables: Variables,
    /// If set, the identity of the machine is not used, and this is the error of a storage that would need it.
    pub machine_refusal: Option<String>,
    /// The region that the profile of AWS's tools names, for buckets of which nothing else says where they are.
    pub profile_region: Option<String>,
    /// The storage whose URL this process was given.
    pub(super) given_place: Option<Location>,
    /// The way out of this network.
    pub network: Network,
}

impl CloudAccess {
    /// Uses only the credentials of a place, over the same network. `refusal` is the error of a place without any.
    #[must_use]
    pub fn without_identity(&self, refusal: &str) -> Self {
        Self {
            #[cfg(feature = "cloud")]
            logins: self.logins,
            machine_refusal: Some(refusal.to_owned()),
            network: self.network.clone(),
            ..Self::default()
        }
    }

    #[cfg(feature = "cloud")]
    pub(super) fn without_machine(&self) -> Self {
        let mut access = self.clone();
        access
            .machine_refusal
            .get_or_insert_with(|| "there are no credentials".to_owned());
        access
    }

    /// Opens a place for reading and writing. A missing directory is no error: a write creates it.
    pub fn open(&self, place: &Location) -> Result<SharedStorage> {
        place.open_with(self, Requires::Nothing)
    }

    /// Opens a place for reading. A directory that does not exist is [`crate::StorageErrorKind::NotFound`], and a file in its place is
    /// [`crate::StorageErrorKind::InvalidConfig`]. A cloud reports that at the first call.
    pub fn open_existing(&self, place: &Location) -> Result<SharedStorage> {
        place.open_with(self, Requires::Root)
    }

    /// Opens an archive that was begun before, for reading and writing. Where it is a directory, nothing is written
    /// unless there is a `backupmeta` or a catalog in it: otherwise its disk is not mounted, and the write is
    /// [`crate::StorageErrorKind::NotFound`].
    pub fn open_archive(&self, place: &Location) -> Result<SharedStorage> {
        place.open_with(self, Requires::Archive)
    }
}
