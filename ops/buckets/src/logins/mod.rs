//! The cloud identities that `object_store` lacks: AWS profiles and Google's logins. `reqsign` implements them, and needs a newer Rust than
//! the libraries may use.

mod context;
mod profile;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use object_store::aws::AwsCredential;
use object_store::client::HttpClient;
use object_store::gcp::GcpCredential;
use pitr_storage::cloud::{AwsProfile, CloudAccess, IssueError, Issuer, Logins, Secret, Variables};
use pitr_storage::redact::scrub;
use reqsign_aws_v4::ECSCredentialProvider;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, ErrorKind, ProvideCredential};
use reqsign_google::{AuthorizedUserCredentialProvider, StaticCredentialProvider};
use serde_json::Value;

use self::context::Host;
use self::profile::Profile;

/// For credentials without an end, such as those of a program.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(3600);
/// A `credential_process` may wait for input that never comes.
const TIMEOUT: Duration = Duration::from_secs(120);

/// [`CloudAccess::from_variables`] with all identities.
pub fn cloud_access(variable: &dyn Fn(&str) -> Option<String>) -> CloudAccess {
    let mut access = CloudAccess::from_variables(variable);
    access.logins = Some(&Reqsign);
    access.profile_region = Profile::read(&access.variables)
        .ok()
        .and_then(|profile| profile.region());
    access
}

#[derive(Debug)]
struct Reqsign;

impl Logins for Reqsign {
    fn aws_profile(&self, variables: &Variables) -> Result<Option<AwsProfile>, String> {
        profile::credentials(variables)
    }

    fn aws_container(&self, variables: &Variables) -> Arc<dyn Issuer<AwsCredential>> {
        let mut host = Host::new(variables);
        // As in AWS's tools, the file takes precedence.
        if host
            .variables
            .contains_key("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
        {
            host.variables.remove("AWS_CONTAINER_AUTHORIZATION_TOKEN");
        }
        Login::new(ECSCredentialProvider::new(), host.context(), "")
    }

    fn google(&self, file: &str) -> Result<Arc<dyn Issuer<GcpCredential>>, String> {
        let context = Host::default().context();
        let json: Value = serde_json::from_str(file).unwrap_or_default();
        match json["type"].as_str().unwrap_or_default() {
            "external_account" | "impersonated_service_account" => Ok(Login::new(
                StaticCredentialProvider::new(file),
                context,
                file,
            )),
            "authorized_user" => {
                let user = serde_json::from_str(file).map_err(
                    |_| "the Google login needs a client ID, a client secret and a refresh token",
                )?;
                let mut provider = AuthorizedUserCredentialProvider::new(user);
                if let Some(url) = json["token_uri"].as_str() {
                    provider = provider
                        .with_token_uri(url)
                        .map_err(|error| error.to_string())?;
                }
                Ok(Login::new(provider, context, file))
            }
            other => Err(format!(
                "Google credentials of type {other:?} are not supported"
            )),
        }
    }
}

/// A provider of `reqsign`.
struct Login<P> {
    provider: P,
    context: Context,
    /// What an error must not repeat.
    secret: Secret,
}

impl<P: ProvideCredential> Login<P> {
    fn new(provider: P, context: Context, secret: &str) -> Arc<Self> {
        Arc::new(Self {
            provider,
            context,
            secret: Secret::new(secret.to_owned()),
        })
    }

    async fn provide(&self, client: &HttpClient) -> Result<P::Credential, IssueError> {
        let context = self.context.clone().with_http_send(context::Http {
            client: client.clone(),
            sts_endpoint: self.context.env_var("AWS_ENDPOINT_URL_STS"),
        });
        let provided =
            tokio::time::timeout(TIMEOUT, self.provider.provide_credential(&context)).await;
        let provided = provided.map_err(IssueError::of)?.map_err(|error| {
            let may_pass = error.is_retryable()
                || matches!(error.kind(), ErrorKind::RateLimited | ErrorKind::Unexpected);
            IssueError {
                message: scrub(
                    &pitr_failure::chain(&error),
                    std::slice::from_ref(&self.secret),
                ),
                is_final: !may_pass,
            }
        })?;
        provided.ok_or_else(nothing_issued)
    }
}

fn nothing_issued() -> IssueError {
    IssueError {
        message: "none were issued".to_owned(),
        is_final: true,
    }
}

fn lifetime(end: Option<Timestamp>) -> Duration {
    end.map_or(DEFAULT_LIFETIME, |end| {
        end.as_system_time()
            .duration_since(SystemTime::now())
            .unwrap_or_default()
    })
}

#[async_trait]
impl<P: ProvideCredential<Credential = reqsign_aws_v4::Credential>> Issuer<AwsCredential>
    for Login<P>
{
    async fn issue(&self, client: &HttpClient) -> Result<(AwsCredential, Duration), IssueError> {
        let issued = self.provide(client).await?;
        let keys = AwsCredential {
            key_id: issued.access_key_id,
            secret_key: issued.secret_access_key,
            token: issued.session_token,
        };
        Ok((keys, lifetime(issued.expires_in)))
    }
}

#[async_trait]
impl<P: ProvideCredential<Credential = reqsign_google::Credential>> Issuer<GcpCredential>
    for Login<P>
{
    async fn issue(&self, client: &HttpClient) -> Result<(GcpCredential, Duration), IssueError> {
        let issued = self.provide(client).await?;
        let token = issued.token().ok_or_else(nothing_issued)?;
        let bearer = token.access_token().to_owned();
        Ok((GcpCredential { bearer }, lifetime(token.expires_at())))
    }
}
