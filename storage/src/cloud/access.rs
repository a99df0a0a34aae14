//! How a process reaches clouds: its keys, identities and network.

use std::path::PathBuf;

use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;

use super::network::Network;
use super::{RequestLimits, Secret};
use crate::durable_file::Requires;
use crate::{Location, Result, SharedStorage};

/// The keys, identities and network of this process. Its keys are used where a place has none, and its identities where neither has.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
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
    /// For S3.
    pub aws: AwsIdentity,
    /// For Azure.
    pub azure: AzureIdentity,
    /// For Google Cloud Storage.
    pub google: GoogleIdentity,
    /// The region that the profile of AWS's tools names, for buckets of which nothing else says where they are.
    pub profile_region: Option<String>,
    /// The storage whose URL this process was given.
    pub(super) given_place: Option<Location>,
    /// `AWS_ENDPOINT_URL_STS`: where roles are assumed, instead of at the host of the region.
    pub sts_endpoint: Option<String>,
    /// The way out of this network.
    pub network: Network,
}

/// Who this process is for AWS.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum AwsIdentity {
    /// The machine's, from its metadata service.
    #[default]
    Machine,
    /// That of a pod's service account, which may take a role.
    WebToken {
        /// `AWS_WEB_IDENTITY_TOKEN_FILE`; read anew each time, because it is replaced within the hour.
        token_file: PathBuf,
        /// `AWS_ROLE_ARN`.
        role_arn: String,
        /// `AWS_ROLE_SESSION_NAME`.
        session_name: Option<String>,
    },
    /// That of a container, from an agent beside it (ECS, EKS Pod Identity).
    Container {
        /// Where the agent answers.
        url: String,
        /// What it wants to see.
        token: Option<Token>,
    },
    /// A profile of the file that AWS's tools keep.
    Profile {
        /// `AWS_SHARED_CREDENTIALS_FILE`, or `AWS_CONFIG_FILE` if that has the keys.
        file: PathBuf,
        /// `AWS_PROFILE`, or `default`.
        name: String,
    },
    /// None that could be used, and why. It is told when a storage needs one.
    Unusable(String),
}

/// Who this process is for Azure.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum AzureIdentity {
    /// The machine's, from its metadata service.
    Machine {
        /// `AZURE_CLIENT_ID`: which one, where it has several.
        client_id: Option<String>,
        /// `IDENTITY_ENDPOINT`: where the service answers, if not at its usual address.
        endpoint: Option<String>,
    },
    /// An application of Entra ID.
    Application {
        /// `AZURE_CLIENT_ID`.
        client_id: String,
        /// `AZURE_TENANT_ID`.
        tenant_id: String,
        /// `AZURE_AUTHORITY_HOST`, for clouds of their own.
        authority_host: Option<String>,
        /// `AZURE_CLIENT_SECRET`, or `AZURE_FEDERATED_TOKEN_FILE`.
        proof: Token,
    },
    /// None that could be used, and why. It is told when a storage needs one.
    Unusable(String),
}

impl Default for AzureIdentity {
    fn default() -> Self {
        Self::Machine {
            client_id: None,
            endpoint: None,
        }
    }
}

/// Who this process is for Google.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum GoogleIdentity {
    /// The machine's, or that of the pod, from the metadata service.
    #[default]
    Machine,
    /// The one in a file as `gcloud` writes it; `GOOGLE_APPLICATION_CREDENTIALS` names it.
    File(PathBuf),
    /// None that could be used, and why. It is reported when a storage needs one.
    Unusable(String),
}

/// What proves an identity.
#[derive(Clone, Debug)]
pub enum Token {
    /// The token itself.
    Text(Secret),
    /// A file that holds it, read anew each time.
    File(PathBuf),
}

impl CloudAccess {
    /// Gives a place without credentials the keys that this process has, for others to whom the place is sent: what BR
    /// does unless it is told `--send-credentials-to-tikv=false`. Those of a profile stay here, and so do keys that a service
    /// lends for a while.
    pub fn lend_keys(&self, place: &mut StorageBackend) -> std::io::Result<()> {
        let reveal = |secret: &Option<Secret>| {
            let secret = secret.as_ref().map(|secret| secret.reveal().trim());
            secret.unwrap_or_default().to_owned()
        };
        match &mut place.backend {
            Some(Backend::S3(s3)) if s3.access_key.is_empty() => {
                s3.access_key = reveal(&self.s3_access_key);
                s3.secret_access_key = reveal(&self.s3_secret_access_key);
                s3.session_token = reveal(&self.s3_session_token);
            }
            Some(Backend::Gcs(gcs)) if gcs.credentials_blob.is_empty() => {
                gcs.credentials_blob = match (&self.gcs_credentials, &self.google) {
                    (None, GoogleIdentity::File(file)) => {
                        pitr_env::secret_file::read(file).and_then(pitr_format::text::decode)?
                    }
                    (given, _) => reveal(given),
                };
            }
            Some(Backend::AzureBlobStorage(azure))
                if azure.shared_key.is_empty() && azure.access_sig.is_empty() =>
            {
                azure.access_sig = reveal(&self.azure_sas);
                azure.shared_key = reveal(&self.azure_key);
                if azure.account_name.is_empty() {
                    azure.account_name = self.azure_account.clone().unwrap_or_default();
                }
            }
            _ => {}
        }
        Ok(())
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

/// Reads a token that the platform renews in a file.
#[cfg(feature = "cloud")]
pub(super) async fn read_token(file: &std::path::Path) -> std::io::Result<String> {
    let file = file.to_owned();
    let read = move || pitr_env::secret_file::read(&file).and_then(pitr_format::text::decode);
    tokio::task::spawn_blocking(read).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend_of_url;

    fn lent(url: &str) -> Backend {
        let variable = |name: &str| {
            let value = match name {
                "AWS_ACCESS_KEY_ID" | "AZURE_STORAGE_ACCOUNT" => "id",
                "AWS_SECRET_ACCESS_KEY" | "AZURE_STORAGE_KEY" => "own",
                _ => return None,
            };
            Some(value.to_owned())
        };
        let mut place = backend_of_url(url).unwrap();
        let access = CloudAccess::from_variables(&variable);
        access.lend_keys(&mut place).unwrap();
        place.backend.unwrap()
    }

    #[test]
    fn keys_of_the_process_go_where_the_url_has_none() {
        let s3 = |url| match lent(url) {
            Backend::S3(s3) => (s3.access_key, s3.secret_access_key),
            other => panic!("{other:?}"),
        };
        assert_eq!(s3("s3://b/p"), ("id".to_owned(), "own".to_owned()));
        let named = s3("s3://b/p?access-key=k&secret-access-key=s");
        assert_eq!(named, ("k".to_owned(), "s".to_owned()));
        match lent("azure://b/p") {
            Backend::AzureBlobStorage(azure) => {
                assert_eq!((&*azure.account_name, &*azure.shared_key), ("id", "own"));
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(lent("/p"), backend_of_url("/p").unwrap().backend.unwrap());
    }
}
