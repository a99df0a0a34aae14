//! The StorageLocation that another object names, with its credentials.

use std::fmt::Display;

use k8s_openapi::api::core::v1::Secret;
use pitr_encryption::{Keys, MasterKey};
use pitr_failure::{Code, Failure};
use pitr_storage::cloud::CloudAccess;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::api::{ApiError, KubernetesApi};
use crate::credentials::{cloud_access, write_private};
use crate::kinds::StorageLocation;
use crate::objects::pod::{KEY_FILE, MasterKeySource, StorageAccess};
use crate::problem::Problem;

/// A storage that can be given to a command.
#[derive(Clone, Debug)]
pub struct Location {
    /// Its URL.
    pub url: String,
    /// How pods get into it.
    pub access: StorageAccess,
    /// Changes with the data of that Secret.
    pub secret_version: String,
    /// Changes with every write to it. Earlier versions of the operator have stored a digest of this.
    pub secret_revision: String,
    /// The credentials for this process.
    pub clouds: CloudAccess,
}

impl Location {
    /// Reads the one with this name; the inner failure is that it, or its Secret, does not exist.
    pub async fn read(api: &KubernetesApi, name: &str) -> Result<Result<Self, Problem>, ApiError> {
        let next_step = "create it, with the URL of the archive";
        match api.require(name, next_step).await? {
            Ok(found) => Location::of(api, &found).await,
            Err(problem) => Ok(Err(problem)),
        }
    }

    /// One that needs no credentials.
    #[cfg(test)]
    pub fn without_credentials(url: &str) -> Self {
        Location {
            url: url.to_owned(),
            access: StorageAccess::default(),
            secret_version: String::new(),
            secret_revision: String::new(),
            clouds: CloudAccess::default(),
        }
    }

    /// Reads the credentials of a location.
    pub async fn of(
        api: &KubernetesApi,
        location: &StorageLocation,
    ) -> Result<Result<Self, Problem>, ApiError> {
        let spec = &location.spec;
        let secret = read_secret(api, spec.credentials.as_deref()).await?;
        Ok(secret.map(|secret| Location {
            url: spec.url.clone(),
            access: StorageAccess {
                credentials: spec.credentials.clone(),
                service_account: spec.service_account.clone(),
                master_key: spec
                    .master_key
                    .clone()
                    .map(MasterKeySource::Kms)
                    .or(spec.master_key_secret.clone().map(MasterKeySource::Secret)),
            },
            secret_version: secret.as_ref().map(version).unwrap_or_default(),
            secret_revision: secret.as_ref().map(revision).unwrap_or_default(),
            clouds: cloud_access(secret.as_ref()),
        }))
    }

    /// Whether it has a Secret, and `--send-credentials-to-tikv` would be accepted with that.
    pub fn has_keys_to_send(&self) -> bool {
        let storage = pitr_storage::backend_of_url(&self.url).unwrap_or_default();
        self.access.credentials.is_some() && self.clouds.why_no_keys(&storage).is_none()
    }

    /// The master key for this process. That of a Secret is in a file for as long as the directory exists.
    pub async fn keys(&self, api: &KubernetesApi) -> Result<(Keys, Option<TempDir>), Failure> {
        let (url, dir) = match &self.access.master_key {
            None => return Ok((Keys::default(), None)),
            Some(MasterKeySource::Kms(url)) => (url.clone(), None),
            Some(MasterKeySource::Secret(name)) => {
                let unusable = |what: &dyn Display| {
                    Failure::new(Code::BadKeyFile, format!("Secret {name:?}: {what}"))
                        .action(format!("store the master key in it as {KEY_FILE:?}"))
                };
                let secret = api.get::<Secret>(name).await;
                let key = secret
                    .map_err(|error| unusable(&error))?
                    .and_then(|secret| secret.data?.remove(KEY_FILE))
                    .ok_or_else(|| unusable(&"it has no master key"))?;
                let dir = tempfile::tempdir().map_err(|error| unusable(&error))?;
                let file = dir.path().join(KEY_FILE);
                write_private(&file, &key.0).map_err(|error| unusable(&error))?;
                (format!("local://{}", file.display()), Some(dir))
            }
        };
        Ok((
            Keys {
                masters: vec![MasterKey::parse(&url)?],
                clouds: self.clouds.clone(),
                ..Keys::default()
            },
            dir,
        ))
    }
}

/// Changes with the data of a Secret, and not with its labels or annotations.
pub fn version(secret: &Secret) -> String {
    let mut digest = Sha256::new();
    for (name, value) in secret.data.iter().flatten() {
        digest.update(format!("{name} {} ", value.0.len()));
        digest.update(&value.0);
    }
    hex::encode(digest.finalize())
}

fn revision(secret: &Secret) -> String {
    let metadata = &secret.metadata;
    let part = |part: &Option<String>| part.clone().unwrap_or_default();
    format!(
        "{} {}",
        part(&metadata.uid),
        part(&metadata.resource_version)
    )
}

/// Reads a Secret if one is named; the inner failure is that it does not exist.
pub async fn read_secret(
    api: &KubernetesApi,
    name: Option<&str>,
) -> Result<Result<Option<Secret>, Problem>, ApiError> {
    let Some(name) = name else {
        return Ok(Ok(None));
    };
    let next_step =
        "create it, for example with `kubectl create secret generic NAME --from-env-file FILE`";
    Ok(api.require(name, next_step).await?.map(Some))
}
