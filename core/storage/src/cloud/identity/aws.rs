//! The identity of this process for AWS.

use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider,
};
use pitr_proto::backup::S3;

use super::renewed::Renewed;
use super::role::Role;
use super::{AwsProfile, Issuer, allow_machine, incomplete};
use crate::cloud::connect::{client_options, plain_client, retries, unusable};
use crate::cloud::http_client::{Connector, Protocol};
use crate::cloud::network::Network;
use crate::cloud::sendable::{aws_keys, check_url};
use crate::cloud::{CloudAccess, Secret, regions};

pub(super) const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
pub(super) const CONTAINER_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
pub(in crate::cloud) const CONTAINER_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
const CONTAINER_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
/// The name of our sessions in AWS's logs.
pub(super) const SESSION_NAME: &str = "tikv-pitr";

/// Where credentials come from. The first field of the last two names the source in errors.
pub(in crate::cloud) enum Source {
    Keys(AwsCredential),
    Embedder(AwsCredentialProvider),
    Login(String, Arc<dyn Issuer<AwsCredential>>),
    /// A provider of `object_store`, with its settings.
    Library(String, Vec<(Key, String)>),
}

impl Source {
    /// The keys of the place, or else the identity of the process.
    pub(in crate::cloud) fn of(s3: &S3, access: &CloudAccess) -> Result<Self, String> {
        if !s3.access_key.is_empty() {
            let token = Some(s3.session_token.as_str());
            return aws_keys(&s3.access_key, &s3.secret_access_key, token).map(Self::Keys);
        }
        if let Some(provider) = &access.providers.aws {
            return Ok(Self::Embedder(provider.clone()));
        }
        if let Some(keys) = keys_in_environment(access)? {
            return Ok(Self::Keys(keys));
        }

        let variables = &access.variables;
        if let Some([file, role]) = variables.all([WEB_TOKEN_FILE, "AWS_ROLE_ARN"])? {
            let session = variables.get("AWS_ROLE_SESSION_NAME");
            let settings = [
                (Key::WebIdentityTokenFile, file),
                (Key::RoleArn, role),
                (Key::RoleSessionName, session.unwrap_or(SESSION_NAME)),
            ];
            return Ok(Self::library(role, settings));
        }
        if let Some(source) = Self::of_profile(access)? {
            return Ok(source);
        }
        if let Some(source) = Self::of_container(access)? {
            return Ok(source);
        }
        Self::of_machine(access)
    }

    fn library<const N: usize>(name: &str, settings: [(Key, &str); N]) -> Self {
        let settings = settings.map(|(key, value)| (key, value.to_owned()));
        Self::Library(name.to_owned(), settings.into())
    }

    fn of_profile(access: &CloudAccess) -> Result<Option<Self>, String> {
        let variables = &access.variables;
        let Some(logins) = access.logins else {
            let file = variables.aws_credentials_file();
            if variables.aws_profile().is_some() || file.is_some_and(|file| file.exists()) {
                return Err("this program does not read AWS profiles: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
            }
            return Ok(None);
        };
        let name = format!(
            "the AWS profile {:?}",
            variables.aws_profile().unwrap_or("default")
        );
        Ok(match logins.aws_profile(variables)? {
            Some(AwsProfile::Keys(keys)) => {
                let keys = aws_keys(&keys.key_id, &keys.secret_key, keys.token.as_deref());
                Some(Self::Keys(
                    keys.map_err(|why| format!("{name} cannot be used: {why}"))?,
                ))
            }
            Some(AwsProfile::Issued(issuer)) => Some(Self::Login(name, issuer)),
            None => None,
        })
    }

    fn of_container(access: &CloudAccess) -> Result<Option<Self>, String> {
        let variables = &access.variables;
        if let Some(path) = variables.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            let settings = [(Key::ContainerCredentialsRelativeUri, path)];
            return Ok(Some(Self::library("the agent of ECS", settings)));
        }
        let Some(url) = variables.get(CONTAINER_URL) else {
            variables.all([CONTAINER_TOKEN, CONTAINER_URL])?;
            variables.all([CONTAINER_TOKEN_FILE, CONTAINER_URL])?;
            return Ok(None);
        };
        check_url(CONTAINER_URL, url)?;
        if !may_receive_token(url) {
            return Err(format!(
                "{CONTAINER_URL} would send a token to another host without encryption: use https"
            ));
        }
        // `object_store` supports only a token file, and only without a line break.
        if let Some(logins) = access.logins {
            return Ok(Some(Self::Login(
                url.to_owned(),
                logins.aws_container(variables),
            )));
        }
        let file = variables.get(CONTAINER_TOKEN_FILE);
        let file = file.ok_or_else(|| incomplete(CONTAINER_URL, CONTAINER_TOKEN_FILE))?;
        let settings = [
            (Key::ContainerCredentialsFullUri, url),
            (Key::ContainerAuthorizationTokenFile, file),
        ];
        Ok(Some(Self::library(url, settings)))
    }

    fn of_machine(access: &CloudAccess) -> Result<Self, String> {
        const NAME: &str = "the metadata service of this machine";
        const ENDPOINT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
        allow_machine(access)?;
        let disabled = access.variables.get("AWS_EC2_METADATA_DISABLED");
        if disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err(
                "there are no credentials in the storage URL or the environment, and AWS_EC2_METADATA_DISABLED prevents using those \
                 of the machine"
                    .to_owned(),
            );
        }
        let Some(url) = access.variables.get(ENDPOINT) else {
            return Ok(Self::library(NAME, []));
        };
        check_url(ENDPOINT, url)?;
        Ok(Self::library(
            NAME,
            [(Key::MetadataEndpoint, url.trim_end_matches('/'))],
        ))
    }

    /// The provider that signs requests for a place, under its role if it names one.
    pub(in crate::cloud) fn into_provider(
        self,
        s3: &S3,
        region: &str,
        access: &CloudAccess,
        network: &Network,
    ) -> object_store::Result<AwsCredentialProvider> {
        // The network of the process reaches STS in its own region, if any.
        let region = access.s3_region.as_deref().unwrap_or(region);
        let sts = access.variables.get("AWS_ENDPOINT_URL_STS");
        let sts = sts.map_or_else(|| regions::sts(region), str::to_owned);
        let own: AwsCredentialProvider = match self {
            Self::Keys(keys) => Arc::new(StaticCredentialProvider::new(keys)),
            Self::Embedder(provider) => provider,
            // Agents and metadata services have no TLS.
            Self::Login(name, issuer) => Renewed::issued(
                name,
                plain_client("http://", network, &access.limits)?,
                issuer,
            ),
            Self::Library(name, settings) => {
                if settings.iter().any(|(key, _)| *key == Key::RoleArn) {
                    check_url("the endpoint of STS", &sts).map_err(unusable)?;
                }
                let allows_http = sts.starts_with("http://");
                let builder = AmazonS3Builder::new()
                    .with_bucket_name("unused")
                    .with_config(Key::StsEndpoint, &sts)
                    .with_client_options(client_options("", &access.limits))
                    .with_retry(retries(&access.limits))
                    .with_http_connector(Connector::plain(network, Protocol::Sts { allows_http }));
                let builder = settings.into_iter().fold(builder, |builder, (key, value)| {
                    builder.with_config(key, value)
                });
                Renewed::cached(name, builder.build()?.credentials().clone())
            }
        };
        if s3.role_arn.is_empty() {
            return Ok(own);
        }

        let client = plain_client(&sts, network, &access.limits)?;
        let role = Role {
            endpoint: sts,
            region: region.to_owned(),
            arn: s3.role_arn.clone(),
            external_id: s3.external_id.clone(),
            caller: own,
        };
        Ok(Renewed::issued(s3.role_arn.clone(), client, Arc::new(role)))
    }
}

fn keys_in_environment(access: &CloudAccess) -> Result<Option<AwsCredential>, String> {
    const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
    const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
    let token = access.s3_session_token.as_ref().map(Secret::reveal);
    match (&access.s3_access_key, &access.s3_secret_access_key, token) {
        (Some(key_id), Some(secret), _) => {
            aws_keys(key_id.reveal(), secret.reveal(), token).map(Some)
        }
        (Some(_), None, _) => Err(incomplete(KEY_ID, SECRET)),
        (None, Some(_), _) => Err(incomplete(SECRET, KEY_ID)),
        (None, None, Some(_)) => Err(incomplete("AWS_SESSION_TOKEN", KEY_ID)),
        (None, None, None) => Ok(None),
    }
}

/// The rule of AWS's tools: without encryption, only this machine and the agents of ECS and EKS may.
fn may_receive_token(url: &str) -> bool {
    const AGENTS: [&str; 4] = [
        "localhost",
        "169.254.170.2",
        "169.254.170.23",
        "[fd00:ec2::23]",
    ];
    ::url::Url::parse(url).is_ok_and(|url| match url.host() {
        _ if url.scheme() == "https" => true,
        Some(::url::Host::Ipv4(ip)) if ip.is_loopback() => true,
        Some(::url::Host::Ipv6(ip)) if ip.is_loopback() => true,
        _ => url.host_str().is_some_and(|host| AGENTS.contains(&host)),
    })
}
