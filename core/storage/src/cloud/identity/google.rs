//! The identity of this process for Google: its "application default credentials".

use std::path::PathBuf;

use object_store::gcp::GoogleCloudStorageBuilder;
use pitr_proto::backup::Gcs;
use serde_json::Value;

use super::allow_machine;
use super::renewed::Renewed;
use crate::cloud::connect::{plain_client, unusable};
use crate::cloud::network::Network;
use crate::cloud::sendable::check_url;
use crate::cloud::{CloudAccess, Variables};

pub(in crate::cloud) const FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// The `type` of a credentials file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cloud) enum Kind {
    ServiceAccount,
    /// From `gcloud auth application-default login`.
    Login,
    /// Such as `external_account`, which names local files and the servers that receive their content.
    Other,
}

impl Kind {
    pub(in crate::cloud) fn of(text: &str) -> Result<Self, String> {
        let file: Value =
            serde_json::from_str(text).map_err(|_| "the Google credentials are not JSON")?;
        if let Some(url) = file["gcs_base_url"].as_str() {
            check_url("gcs_base_url in the credentials of Google", url)?;
        }
        Ok(match file["type"].as_str() {
            None | Some("service_account") => Self::ServiceAccount,
            Some("authorized_user") => Self::Login,
            Some(_) => Self::Other,
        })
    }
}

/// Where `gcloud` stores a login.
pub(super) fn login_file(variables: &Variables) -> Option<PathBuf> {
    let folder = variables.path("CLOUDSDK_CONFIG", ".config/gcloud")?;
    Some(folder.join("application_default_credentials.json"))
}

/// The content of the credentials file of this process.
pub(in crate::cloud) fn own_credentials(access: &CloudAccess) -> Result<Option<String>, String> {
    if let Some(text) = &access.gcs_credentials {
        return Ok(Some(text.reveal().trim().to_owned()));
    }
    let named = access.variables.get(FILE).map(PathBuf::from);
    let Some(file) = named.or_else(|| login_file(&access.variables).filter(|file| file.exists()))
    else {
        return Ok(None);
    };
    let text = pitr_env::secret_file::read(&file).and_then(pitr_format::text::decode);
    text.map(Some).map_err(|error| {
        format!(
            "cannot read the Google credentials in {}: {error}",
            file.display()
        )
    })
}

/// Gives a client the credentials of the place, or else those of the process.
pub(in crate::cloud) fn authorize(
    builder: GoogleCloudStorageBuilder,
    gcs: &Gcs,
    access: &CloudAccess,
    network: &Network,
) -> object_store::Result<GoogleCloudStorageBuilder> {
    let text = match &access.providers.google {
        _ if !gcs.credentials_blob.is_empty() => Some(gcs.credentials_blob.clone()),
        Some(provider) => return Ok(builder.with_credentials(provider.clone())),
        None => own_credentials(access).map_err(unusable)?,
    };
    let Some(text) = text else {
        return check_machine(access).map(|()| builder).map_err(unusable);
    };

    // Whoever wrote a task or a Secret must not be able to send the files of this machine elsewhere.
    let is_own_file = gcs.credentials_blob.is_empty() && access.gcs_credentials.is_none();
    match (Kind::of(&text).map_err(unusable)?, access.logins) {
        (Kind::ServiceAccount, _) => Ok(builder.with_service_account_key(text)),
        (_, None) => Err(unusable(
            "this program supports only the key of a Google service account, or the identity of the machine or pod",
        )),
        (Kind::Other, _) if !is_own_file => Err(unusable(format!(
            "Google credentials of this type are accepted only from the file that {FILE} names"
        ))),
        (_, Some(logins)) => {
            let issuer = logins.google(&text).map_err(unusable)?;
            let client = plain_client("http://", network, &access.limits)?;
            Ok(builder.with_credentials(Renewed::issued("Google".to_owned(), client, issuer)))
        }
    }
}

fn check_machine(access: &CloudAccess) -> Result<(), String> {
    allow_machine(access)?;
    let is_host = |value: &str| ::url::Url::parse(&format!("http://{value}/")).is_ok();
    ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"]
        .into_iter()
        .try_for_each(|name| access.variables.check_untrimmed(name, is_host))
}
