//! Selects the identity of a process that has no keys, in the order of the clouds' own tools. `object_store` obtains the credentials,
//! except for those of [`Logins`].
//!
//! An incomplete setting is an error, because the next identity in the order is usually a broader one.

pub(super) mod aws;
pub(super) mod azure;
pub(super) mod google;
mod renewed;
mod role;

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::azure::AzureCredentialProvider;
use object_store::client::HttpClient;
use object_store::gcp::{GcpCredential, GcpCredentialProvider};
use pitr_proto::backup::storage_backend::Backend;

use super::{CloudAccess, Variables};

/// An embedder's own sources of credentials. Each replaces the environment for its cloud, but not the keys of a URL or a task.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Providers {
    /// For S3 and AWS KMS.
    pub aws: Option<AwsCredentialProvider>,
    /// For Google Cloud Storage and Cloud KMS.
    pub google: Option<GcpCredentialProvider>,
    /// For Azure Blob Storage.
    pub azure: Option<AzureCredentialProvider>,
}

/// The identities that `object_store` lacks. The program implements this, because the library for them needs a newer Rust than TiKV's.
pub trait Logins: Debug + Send + Sync {
    /// Reads the selected AWS profile. Returns `None` if none is named and the default profile has no credentials.
    fn aws_profile(&self, variables: &Variables) -> Result<Option<AwsProfile>, String>;

    /// The agent at `AWS_CONTAINER_CREDENTIALS_FULL_URI`.
    fn aws_container(&self, variables: &Variables) -> Arc<dyn Issuer<AwsCredential>>;

    /// The identity in a credentials file that is not the key of a service account.
    fn google(&self, file: &str) -> Result<Arc<dyn Issuer<GcpCredential>>, String>;
}

/// The credentials of an AWS profile.
pub enum AwsProfile {
    /// Keys in the file.
    Keys(AwsCredential),
    /// A role, single sign-on or a program.
    Issued(Arc<dyn Issuer<AwsCredential>>),
}

/// A service that issues temporary credentials.
#[async_trait]
pub trait Issuer<C>: Send + Sync {
    /// Returns new credentials and their lifetime.
    async fn issue(&self, client: &HttpClient) -> Result<(C, Duration), IssueError>;
}

/// Why no credentials were issued.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct IssueError {
    /// The cause.
    pub message: String,
    /// Whether another attempt would fail too.
    pub is_final: bool,
}

/// The files that may hold credentials of this process for a storage.
pub(super) fn files(backend: &Backend, variables: &Variables) -> Vec<PathBuf> {
    let named = |name| variables.get(name).map(PathBuf::from);
    let files = match backend {
        Backend::S3(_) => vec![
            named(aws::WEB_TOKEN_FILE),
            named(aws::CONTAINER_TOKEN_FILE),
            variables.aws_credentials_file(),
            variables.aws_config_file(),
        ],
        Backend::Gcs(_) => vec![named(google::FILE), google::login_file(variables)],
        _ => vec![named(azure::TOKEN_FILE)],
    };
    files.into_iter().flatten().collect()
}

impl Variables {
    /// Where `aws configure` stores keys.
    pub fn aws_credentials_file(&self) -> Option<PathBuf> {
        self.path("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")
    }

    /// Where `aws configure` stores settings.
    pub fn aws_config_file(&self) -> Option<PathBuf> {
        self.path("AWS_CONFIG_FILE", ".aws/config")
    }

    /// The profile that the environment names.
    pub fn aws_profile(&self) -> Option<&str> {
        self.get("AWS_PROFILE").or(self.get("AWS_DEFAULT_PROFILE"))
    }

    fn path(&self, name: &str, in_home: &str) -> Option<PathBuf> {
        let named = self.get(name).map(PathBuf::from);
        named.or_else(|| Some(Path::new(self.get("HOME")?).join(in_home)))
    }

    /// Returns variables that must be set together, or `None` if none of them is set.
    fn all<const N: usize>(&self, names: [&str; N]) -> Result<Option<[&str; N]>, String> {
        let (given, missing): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| self.get(name).is_some());
        match (given.is_empty(), missing.is_empty()) {
            (true, _) => Ok(None),
            (_, true) => Ok(Some(names.map(|name| self.get(name).unwrap_or_default()))),
            _ => Err(incomplete(&given.join(" and "), &missing.join(" and "))),
        }
    }

    /// Checks a variable that `object_store` reads itself, and on which it would panic.
    fn check_untrimmed(&self, name: &str, is_valid: fn(&str) -> bool) -> Result<(), String> {
        let is_plain = |value: &str| value.bytes().all(|byte| byte.is_ascii_graphic());
        match self.0.get(name).map(super::Secret::reveal) {
            Some(value) if !is_plain(value) || !is_valid(value) => Err(format!(
                "{name} cannot be used: it is empty or has invalid characters, such as a line break at its end"
            )),
            _ => Ok(()),
        }
    }
}

fn incomplete(given: &str, missing: &str) -> String {
    format!(
        "{given} is set in the environment, and {missing} is missing: set it too, or unset the first"
    )
}

/// Fails if the identity of the machine must not be used.
fn allow_machine(access: &CloudAccess) -> Result<(), String> {
    access.machine_refusal.clone().map_or(Ok(()), Err)
}
