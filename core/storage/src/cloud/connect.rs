//! A place and what the process brings along become a client of `object_store`. Called by
//! [`super::storage::CloudStorage::open`].
//!
//! Credentials are, in this order, those of the place, keys of the options, the identity of the process. Only a
//! process that has none of its own asks for that of the machine.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{AzureBlobStorage, Gcs, S3};

use super::answers::KeysOf;
use super::guessed_region::GuessedRegion;
use super::http_client::{self, Connector, Protocol, SasEnd};
use super::identity::aws::Source;
use super::listing::Listing;
use super::network::Network;
use super::object_history::{AzureContainer, Connected, GoogleBucket, S3Bucket};
use super::sendable::{check_url, header_text};
use super::temporary::end_of_sas;
use super::{CloudAccess, CloudLocation, RequestLimits, Secret, identity, object_lock, regions};

type Store = Arc<dyn ObjectStore>;

/// Longer than the intervals of flushes and periodic reads. A connection that is dropped silently does not last that long: the HTTP
/// client sends TCP keepalive probes every 15 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// A client, and what must never be shown.
pub(super) struct Connection {
    pub(super) store: Store,
    pub(super) listing: Listing,
    pub(super) secrets: Vec<Secret>,
    /// For each object that is written; empty = the bucket's default.
    pub(super) storage_class: String,
}

/// Everything that was given and could show up in a message. What services lend is kept out of answers where they
/// come in ([`super::http_client`]).
pub(super) fn secrets_of(place: &CloudLocation, access: &CloudAccess) -> Vec<Secret> {
    let mut secrets = place.secrets();
    let given = [
        &access.s3_access_key,
        &access.s3_secret_access_key,
        &access.s3_session_token,
        &access.gcs_credentials,
        &access.azure_key,
        &access.azure_sas,
    ];
    secrets.extend(given.into_iter().flatten().cloned());
    for name in [identity::aws::CONTAINER_TOKEN, identity::azure::SECRET] {
        secrets.extend(access.variables.0.get(name).cloned());
    }
    // Those of a profile.
    if let Backend::S3(s3) = &place.backend {
        if let Ok(Source::Keys(keys)) = Source::of(s3, access) {
            secrets.extend(
                keys.token
                    .into_iter()
                    .chain([keys.secret_key])
                    .map(Secret::new),
            );
        }
    }
    secrets
}

/// Builds the client; the caller takes care of what an error may show.
pub(super) fn connect(
    place: &CloudLocation,
    access: &CloudAccess,
) -> object_store::Result<Connection> {
    let network = network_of(place, access);
    let ((store, pages), prefix, storage_class) = match &place.backend {
        Backend::S3(s3) => (
            both(aws(s3, access, network)?),
            &s3.prefix,
            &s3.storage_class,
        ),
        Backend::Gcs(gcs) => (
            both(google(gcs, access, network)?),
            &gcs.prefix,
            &gcs.storage_class,
        ),
        Backend::AzureBlobStorage(azure) => (
            both(microsoft(azure, access, network)?.build()?),
            &azure.prefix,
            &azure.storage_class,
        ),
        _ => {
            return Err(object_store::Error::NotSupported {
                source: "no cloud storage".into(),
            });
        }
    };
    let prefix = Path::parse(prefix.trim_matches('/'))?;
    let is_azure = matches!(place.backend, Backend::AzureBlobStorage(_));
    let listing = Listing::new(pages, &prefix, is_azure);
    let store: Store = if prefix.is_root() {
        store
    } else {
        Arc::new(PrefixStore::new(store, prefix))
    };
    Ok(Connection {
        store,
        listing,
        secrets: secrets_of(place, access),
        storage_class: storage_class.clone(),
    })
}

/// The network of the process; an authority of the URL wins.
pub(super) fn network_of(place: &CloudLocation, access: &CloudAccess) -> Network {
    let mut network = access.network.clone();
    if place.ca_path.is_some() {
        network.ca_path.clone_from(&place.ca_path);
    }
    network
}

/// One client, for objects and for pages of listings.
fn both<T: ObjectStore + PaginatedListStore>(client: T) -> (Store, Arc<dyn PaginatedListStore>) {
    let client = Arc::new(client);
    (Arc::clone(&client) as Store, client)
}

/// An identity or a setting that cannot be used, reported when it is needed.
pub(super) fn unusable(why: impl Into<String>) -> object_store::Error {
    object_store::Error::Generic {
        store: "credentials",
        source: why.into().into(),
    }
}

/// The region of a bucket whose place names none.
fn region_of<'a>(s3: &'a S3, access: &'a CloudAccess) -> &'a str {
    let named = region_that_was_named(s3, access);
    named
        .or_else(|| guessed_region(s3, access))
        .unwrap_or(regions::DEFAULT)
        .trim()
}

fn region_that_was_named<'a>(s3: &'a S3, access: &'a CloudAccess) -> Option<&'a str> {
    let own = Some(&*s3.region).filter(|region| !region.is_empty());
    own.or(access.s3_region.as_deref())
}

/// The region of the profile, for Amazon's own buckets: other servers have regions of their own.
fn guessed_region<'a>(s3: &S3, access: &'a CloudAccess) -> Option<&'a str> {
    let profile = access.profile_region.as_deref();
    profile.filter(|_| s3.endpoint.is_empty())
}

/// See [`CloudLocation::settle_region`].
pub(super) async fn region_to_settle(s3: &S3, access: &CloudAccess, network: Network) -> String {
    if let Some(region) = &access.s3_region {
        return region.clone();
    }
    let connector = s3_connector(s3, access, network, KeysOf::Service);
    let endpoint = match &*s3.endpoint {
        "" => regions::s3(regions::DEFAULT),
        own => own.to_owned(),
    };
    let client = client_options(&endpoint, &access.limits);
    let told = regions::of_bucket(&endpoint, &s3.bucket, &connector, &client).await;
    told.or_else(|| guessed_region(s3, access).map(str::to_owned))
        .unwrap_or_else(|| regions::DEFAULT.to_owned())
}

/// A connector for S3; its credentials are set once they are known.
fn s3_connector(s3: &S3, access: &CloudAccess, network: Network, keys: KeysOf) -> Connector {
    Connector {
        is_for_objects: true,
        network,
        protocol: Protocol::S3(Arc::new(http_client::S3 {
            region: region_of(s3, access).to_owned(),
            guessed: match region_that_was_named(s3, access) {
                Some(_) => None,
                None => guessed_region(s3, access).map(|_| GuessedRegion::default()),
            },
            keys,
            credentials: OnceLock::new(),
        })),
    }
}

/// A client for requests that `object_store` has no calls for.
pub(super) fn history(
    place: &CloudLocation,
    access: &CloudAccess,
) -> object_store::Result<Connected> {
    let network = network_of(place, access);
    let client = |endpoint: &str| plain_client(endpoint, &network, &access.limits);
    match &place.backend {
        Backend::S3(s3) => Ok(Connected {
            client: client(&s3.endpoint)?,
            service: Box::new(S3Bucket {
                store: aws(s3, access, network.clone())?,
                region: region_of(s3, access).to_owned(),
            }),
        }),
        Backend::Gcs(gcs) => {
            let endpoint = match google_base(gcs) {
                "" => "https://storage.googleapis.com",
                base => base,
            };
            Ok(Connected {
                client: client(endpoint)?,
                service: Box::new(GoogleBucket {
                    credentials: google(gcs, access, network.clone())?.credentials().clone(),
                    endpoint: endpoint.to_owned(),
                    bucket: gcs.bucket.clone(),
                }),
            })
        }
        Backend::AzureBlobStorage(azure) => {
            let account = azure_account(azure, access).cloned().unwrap_or_default();
            let endpoint = match azure.endpoint.trim_end_matches('/') {
                "" => format!("https://{account}.blob.core.windows.net"),
                own => own.to_owned(),
            };
            Ok(Connected {
                client: client(&endpoint)?,
                service: Box::new(AzureContainer {
                    credentials: microsoft(azure, access, network.clone())?
                        .build()?
                        .credentials()
                        .clone(),
                    account,
                    endpoint,
                    container: azure.bucket.clone(),
                }),
            })
        }
        _ => Err(unusable("no cloud storage")),
    }
}

/// A client that neither signs requests nor interprets answers: its refusals are read by who asks.
pub(super) fn plain_client(
    endpoint: &str,
    network: &Network,
    limits: &RequestLimits,
) -> object_store::Result<HttpClient> {
    Connector::plain(network, Protocol::Other).connect(&client_options(endpoint, limits))
}

pub(super) fn aws(
    s3: &S3,
    access: &CloudAccess,
    network: Network,
) -> object_store::Result<AmazonS3> {
    let source = Source::of(s3, access).map_err(unusable)?;
    let keys = match source {
        Source::Keys(_) if s3.role_arn.is_empty() && s3.access_key.is_empty() => KeysOf::Process,
        Source::Keys(_) if s3.role_arn.is_empty() => KeysOf::Place,
        _ => KeysOf::Service,
    };
    let connector = s3_connector(s3, access, network, keys);
    let builder = aws_builder(s3, access, &connector)?;
    let provider = source.into_provider(s3, region_of(s3, access), access, &connector.network)?;
    let store = builder.with_credentials(provider).build()?;
    if let Protocol::S3(signs) = &connector.protocol {
        let _ = signs.credentials.set(store.credentials().clone());
    }
    Ok(store)
}

fn aws_builder(
    s3: &S3,
    access: &CloudAccess,
    connector: &Connector,
) -> object_store::Result<AmazonS3Builder> {
    let region = &header_text("the region", region_of(s3, access)).map_err(unusable)?;
    let endpoint = s3_endpoint(s3, region);
    let host = endpoint.clone().unwrap_or_else(|| s3_host(s3, region));
    check_url("the endpoint of the bucket", &host).map_err(unusable)?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&s3.bucket)
        .with_region(region)
        .with_virtual_hosted_style_request(!s3.force_path_style)
        // One request an object is what every compatible server understands.
        .with_disable_bulk_delete(true)
        .with_client_options(client_options(&s3.endpoint, &access.limits))
        .with_http_connector(connector.clone())
        .with_retry(retries(&access.limits));
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    // Buckets with object lock refuse writes without a checksum. It is the one that is signed anyway; other servers
    // than Amazon's get it only when asked to, because some take no header that they do not know.
    if object_lock::is_amazon(s3) || s3.object_lock_enabled {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let encryption = [
        ("aws_server_side_encryption", &s3.sse),
        ("aws_sse_kms_key_id", &s3.sse_kms_key_id),
    ];
    for (key, value) in encryption {
        if !value.is_empty() {
            builder = builder.with_config(key.parse::<AmazonS3ConfigKey>()?, value);
        }
    }
    Ok(builder)
}

/// `object_store` wants the bucket in the host itself where paths do not begin with it, and no slash
/// at the end. It knows the hosts of the usual regions only.
fn s3_endpoint(s3: &S3, region: &str) -> Option<String> {
    let endpoint = match &*s3.endpoint {
        "" if regions::is_usual(region) => return None,
        "" => regions::s3(region),
        own => own.trim_end_matches('/').to_owned(),
    };
    Some(match endpoint.split_once("://") {
        Some((scheme, host)) if !s3.force_path_style => {
            format!("{scheme}://{}.{host}", s3.bucket)
        }
        _ => endpoint,
    })
}

/// Where `object_store` sends requests if it is given no endpoint.
fn s3_host(s3: &S3, region: &str) -> String {
    let endpoint = regions::s3(region);
    if s3.force_path_style {
        return endpoint;
    }
    endpoint.replacen("://", &format!("://{}.", s3.bucket), 1)
}

pub(super) fn google(
    gcs: &Gcs,
    access: &CloudAccess,
    network: Network,
) -> object_store::Result<GoogleCloudStorage> {
    let connector = Connector {
        is_for_objects: true,
        network: network.clone(),
        protocol: Protocol::Other,
    };
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&gcs.bucket)
        .with_client_options(client_options(&gcs.endpoint, &access.limits))
        .with_http_connector(connector)
        .with_retry(retries(&access.limits));
    if !gcs.endpoint.is_empty() {
        let base = google_base(gcs);
        check_url("the endpoint", base).map_err(unusable)?;
        builder = builder.with_base_url(base);
    }
    identity::google::authorize(builder, gcs, access, &network)?.build()
}

/// BR's endpoint is that of the JSON API; `object_store` speaks the XML API beside it.
fn google_base(gcs: &Gcs) -> &str {
    let endpoint = gcs.endpoint.trim_end_matches('/');
    endpoint.strip_suffix("/storage/v1").unwrap_or(endpoint)
}

fn azure_account<'a>(azure: &'a AzureBlobStorage, access: &'a CloudAccess) -> Option<&'a String> {
    let own = Some(&azure.account_name).filter(|account| !account.is_empty());
    own.or(access.azure_account.as_ref())
}

fn microsoft(
    azure: &AzureBlobStorage,
    access: &CloudAccess,
    network: Network,
) -> object_store::Result<MicrosoftAzureBuilder> {
    let mut builder = MicrosoftAzureBuilder::new()
        .with_container_name(&azure.bucket)
        .with_client_options(client_options(&azure.endpoint, &access.limits))
        .with_retry(retries(&access.limits));
    if let Some(account) = azure_account(azure, access) {
        let account = header_text("the name of the storage account", account).map_err(unusable)?;
        if azure.endpoint.is_empty() {
            let host = format!("https://{account}.blob.core.windows.net");
            check_url("the storage account", &host).map_err(unusable)?;
        }
        builder = builder.with_account(account);
    }
    if !azure.endpoint.is_empty() {
        check_url("the endpoint", &azure.endpoint).map_err(unusable)?;
        builder = builder.with_endpoint(azure.endpoint.trim_end_matches('/').to_owned());
    }
    let own = !azure.shared_key.is_empty() || !azure.access_sig.is_empty();
    let given = |own_value: &str, offered: &Option<Secret>| {
        if own {
            (!own_value.is_empty()).then(|| own_value.trim().to_owned())
        } else {
            offered
                .as_ref()
                .map(|secret| secret.reveal().trim().to_owned())
        }
    };
    let mut ended = None;
    if let Some(sas) = given(&azure.access_sig, &access.azure_sas) {
        let keys = if own { KeysOf::Place } else { KeysOf::Process };
        ended = end_of_sas(&sas).map(|at| SasEnd { at, keys });
        let sas = sas.trim_start_matches('?').to_owned();
        builder = builder.with_config(AzureConfigKey::SasKey, sas);
    } else if let Some(key) = given(&azure.shared_key, &access.azure_key) {
        builder = builder.with_access_key(key);
    }
    let builder = builder.with_http_connector(Connector {
        is_for_objects: true,
        network,
        protocol: Protocol::Azure { ended },
    });
    match &access.providers.azure {
        Some(provider) if !own => Ok(builder.with_credentials(provider.clone())),
        _ if own || access.azure_sas.is_some() || access.azure_key.is_some() => Ok(builder),
        _ => identity::azure::authorize(builder, access),
    }
}

pub(super) fn client_options(endpoint: &str, limits: &RequestLimits) -> ClientOptions {
    let scheme = endpoint.split_once("://").map_or("", |(scheme, _)| scheme);
    ClientOptions::new()
        // Only where the endpoint says so.
        .with_allow_http(scheme.eq_ignore_ascii_case("http"))
        .with_timeout(limits.request_timeout)
        .with_connect_timeout(limits.connect_timeout)
        .with_pool_idle_timeout(IDLE_TIMEOUT)
}

pub(super) fn retries(limits: &RequestLimits) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            max_backoff: Duration::from_secs(10),
            ..Default::default()
        },
        max_retries: limits.max_retries,
        retry_timeout: limits.retry_timeout,
    }
}

#[cfg(test)]
mod tests {
    use object_store::ClientConfigKey;

    use super::*;

    #[test]
    fn only_an_endpoint_that_says_so_is_spoken_to_without_encryption() {
        for (endpoint, allowed) in [
            ("HTTP://h:9000", "true"),
            ("https://h", "false"),
            ("", "false"),
        ] {
            let options = client_options(endpoint, &RequestLimits::default());
            let allows = options.get_config_value(&ClientConfigKey::AllowHttp);
            assert_eq!(allows.as_deref(), Some(allowed), "{endpoint}");
        }
    }

    /// Seen as the settings reach the client: nothing is sent.
    #[test]
    fn buckets_of_other_partitions_are_asked_at_their_own_hosts() {
        let endpoint = |region: &str, force_path_style, endpoint: &str| {
            let s3 = S3 {
                bucket: "b".to_owned(),
                region: region.to_owned(),
                endpoint: endpoint.to_owned(),
                force_path_style,
                ..S3::default()
            };
            let access = CloudAccess::default();
            let connector = s3_connector(&s3, &access, Network::default(), KeysOf::Place);
            let builder = aws_builder(&s3, &access, &connector).unwrap();
            assert_eq!(
                builder.get_config_value(&AmazonS3ConfigKey::Region),
                Some(region.to_owned())
            );
            builder.get_config_value(&AmazonS3ConfigKey::Endpoint)
        };
        let china = "https://s3.cn-north-1.amazonaws.com.cn";
        assert_eq!(endpoint("cn-north-1", true, "").as_deref(), Some(china));
        assert_eq!(
            endpoint("cn-north-1", false, "").as_deref(),
            Some("https://b.s3.cn-north-1.amazonaws.com.cn")
        );
        assert_eq!(endpoint("eu-west-1", true, ""), None);
        let own = "http://10.0.0.9:9000";
        assert_eq!(endpoint("cn-north-1", true, own).as_deref(), Some(own));
    }
}
