//! The environment variables that the clouds' own tools read.

use std::collections::BTreeMap;

use super::network::{Network, Proxies};
use super::{CloudAccess, Secret};

/// The variables that select an identity.
const IDENTITY_VARIABLES: [&str; 29] = [
    "AWS_CONFIG_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_DEFAULT_PROFILE",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_ENDPOINT_URL_STS",
    "AWS_PROFILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_AUTHORITY_HOST",
    "AZURE_CLIENT_CERTIFICATE_PATH",
    "AZURE_CLIENT_ID",
    "AZURE_CLIENT_SECRET",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_TENANT_ID",
    "AZURE_USERNAME",
    "CLOUDSDK_CONFIG",
    "GCE_METADATA_HOST",
    "GCE_METADATA_IP",
    "GCE_METADATA_ROOT",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "HOME",
    "IDENTITY_ENDPOINT",
    "IDENTITY_HEADER",
];

/// The variables that select the identity of a process, as they were read.
#[derive(Clone, Debug, Default)]
pub struct Variables(pub(super) BTreeMap<&'static str, Secret>);

impl Variables {
    /// Returns a variable that is not empty, without the line break that files and Kubernetes Secrets often add.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name)?.reveal().trim();
        (!value.is_empty()).then_some(value)
    }

    /// All that [`Variables::get`] returns, with their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .keys()
            .filter_map(|name| Some((*name, self.get(name)?)))
    }
}

impl CloudAccess {
    /// What the environment of a process offers. `variable` reads one, so that no library does.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Self {
        let text = |name: &str| {
            let value = variable(name)?.trim().to_owned();
            (!value.is_empty()).then_some(value)
        };
        let secret = |name| text(name).map(Secret::new);
        let variables = IDENTITY_VARIABLES
            .into_iter()
            .filter_map(|name| Some((name, Secret::new(variable(name)?))));
        Self {
            s3_access_key: secret("AWS_ACCESS_KEY_ID"),
            s3_secret_access_key: secret("AWS_SECRET_ACCESS_KEY"),
            s3_session_token: secret("AWS_SESSION_TOKEN"),
            s3_region: text("AWS_REGION").or_else(|| text("AWS_DEFAULT_REGION")),
            gcs_credentials: secret("GOOGLE_APPLICATION_CREDENTIALS_JSON"),
            azure_account: text("AZURE_STORAGE_ACCOUNT"),
            azure_key: secret("AZURE_STORAGE_KEY"),
            azure_sas: secret("AZURE_STORAGE_SAS_TOKEN"),
            variables: Variables(variables.collect()),
            network: Network {
                proxies: Some(Proxies::from_variables(&text)),
                ..Network::default()
            },
            ..Self::default()
        }
    }
}
