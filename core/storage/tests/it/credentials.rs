//! Credentials and settings as people get them: with the line break of the file that they come from, cut off, in another
//! encoding. Each is used as it was meant, or refused with its name; none ends the process. Every service here is on this
//! machine, and the address of each is given first: those of the machine itself are never asked.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pitr_storage::cloud::{CloudAccess, Secret};
use pitr_storage::{Location, Result, StorageErrorKind};

use crate::clouds::scripted::Scripted;
use crate::clouds::{BUCKET, CloudServer, Dialect, azure, gcs, impatient, s3};

/// What may stand in a value that was copied or read in a wrong way.
const STRANGE: [&str; 10] = [
    "\n",
    "a\nb",
    "a\u{0}b",
    "a\u{7f}",
    "é",
    "\u{fffd}",
    "a b",
    "\"<>{}|^`\\",
    "%zz",
    "#?&=",
];

type Settings = BTreeMap<&'static str, String>;

/// What a process finds in these variables, and in none of this one.
fn access(variables: &Settings) -> CloudAccess {
    let mut access = CloudAccess::from_variables(&|name| variables.get(name).cloned());
    access.limits.max_retries = 0;
    access.limits.retry_timeout = impatient().limits.retry_timeout;
    access
}

async fn write(url: &str, access: &CloudAccess) -> Result<()> {
    let storage = access.open(&Location::parse(url)?)?;
    storage.put("a", "x".into()).await
}

/// A URL with its options escaped.
fn url(scheme: &str, options: &Settings) -> String {
    let escaped = |value: &str| utf8_percent_encode(value, NON_ALPHANUMERIC).to_string();
    let options = options
        .iter()
        .map(|(name, value)| format!("{name}={}", escaped(value)));
    let options: Vec<_> = options.collect();
    format!("{scheme}://{BUCKET}/p?{}", options.join("&"))
}

fn settings<const N: usize>(pairs: [(&'static str, &str); N]) -> Settings {
    let pairs = pairs.into_iter();
    pairs
        .map(|(name, value)| (name, value.to_owned()))
        .collect()
}

/// For each setting in turn, the others as they should be.
fn with_strange(good: &Settings) -> impl Iterator<Item = (&'static str, Settings)> {
    good.keys().flat_map(move |name| {
        STRANGE.into_iter().flat_map(move |strange| {
            [strange.to_owned(), format!("{}{strange}", good[name])].map(|value| {
                let mut changed = good.clone();
                changed.insert(name, value);
                (*name, changed)
            })
        })
    })
}

/// Kubernetes Secrets and files mostly end with a line break.
#[tokio::test]
async fn whitespace_around_a_credential_is_ignored_in_the_environment_and_in_urls() {
    let s3_server = CloudServer::start(Dialect::S3).await;
    let azure_server = CloudServer::start(Dialect::Azure).await;
    let azure_place = format!("{}/{}", azure_server.endpoint, azure::ACCOUNT);
    for (scheme, endpoint, names, values) in [
        (
            "s3",
            &s3_server.endpoint,
            [
                ("AWS_ACCESS_KEY_ID", "access-key"),
                ("AWS_SECRET_ACCESS_KEY", "secret-access-key"),
            ],
            [s3::KEY_ID.to_owned(), s3::SECRET.to_owned()],
        ),
        (
            "azure",
            &azure_place,
            [
                ("AZURE_STORAGE_ACCOUNT", "account-name"),
                ("AZURE_STORAGE_KEY", "account-key"),
            ],
            [azure::ACCOUNT.to_owned(), azure::key()],
        ),
        (
            "azure",
            &azure_place,
            [
                ("AZURE_STORAGE_ACCOUNT", "account-name"),
                ("AZURE_STORAGE_SAS_TOKEN", "sas-token"),
            ],
            [azure::ACCOUNT.to_owned(), azure::SAS.to_owned()],
        ),
    ] {
        let values = values.map(|value| format!(" {value}\r\n"));
        let (mut variables, mut options) = (Settings::new(), settings([("endpoint", endpoint)]));
        let place = url(scheme, &options);
        for ((variable, option), value) in names.into_iter().zip(values) {
            variables.insert(variable, value.clone());
            options.insert(option, value);
        }
        write(&place, &access(&variables)).await.unwrap();
        let own = url(scheme, &options);
        write(&own, &access(&Settings::new())).await.unwrap();
    }
}

#[tokio::test]
async fn a_credential_that_cannot_be_sent_is_refused_by_its_name() {
    let server = CloudServer::start(Dialect::S3).await;
    let place = url("s3", &settings([("endpoint", &server.endpoint)]));
    for (name, named) in [
        ("AWS_ACCESS_KEY_ID", "the access key"),
        ("AWS_SESSION_TOKEN", "the session token"),
    ] {
        let mut variables = settings([
            ("AWS_ACCESS_KEY_ID", s3::KEY_ID),
            ("AWS_SECRET_ACCESS_KEY", s3::SECRET),
        ]);
        variables.insert(name, "canary42\nand another line".to_owned());
        let error = write(&place, &access(&variables)).await.unwrap_err();
        assert_eq!(error.kind, StorageErrorKind::InvalidConfig, "{error}");
        assert!(error.detail.contains(named), "{error}");
        assert!(!error.to_string().contains("canary42"), "{error}");
    }
    assert_eq!(server.requests(), 0);
}

#[tokio::test]
async fn no_option_of_a_url_ends_the_process() {
    let service = Scripted::start(|_| StatusCode::FORBIDDEN.into_response()).await;
    let endpoint = &*service.endpoint;
    // Without usable keys, requests for an identity go here.
    let variables = settings([
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ENDPOINT_URL_STS", endpoint),
        ("IDENTITY_ENDPOINT", endpoint),
    ]);
    let mut access = access(&variables);
    access.gcs_credentials = Some(Secret::new(gcs::account_key().to_owned()));
    let s3 = settings([
        ("endpoint", endpoint),
        ("access-key", "k"),
        ("secret-access-key", "s"),
        ("session-token", "t"),
        ("region", "r"),
        ("storage-class", "STANDARD"),
        ("sse", "aws:kms"),
        ("sse-kms-key-id", "i"),
        ("provider", "p"),
        ("force-path-style", "true"),
    ]);
    let mut role = s3.clone();
    role.extend(settings([("role-arn", "r"), ("external-id", "e")]));
    let gcs = settings([("endpoint", endpoint), ("storage-class", "STANDARD")]);
    let azure_key = settings([
        ("endpoint", endpoint),
        ("account-name", "a"),
        ("account-key", "c2VjcmV0"),
        ("access-tier", "Hot"),
    ]);
    let mut azure_sas = azure_key.clone();
    azure_sas.remove("account-key");
    azure_sas.insert("sas-token", "sv=1&sig=x".to_owned());
    for (scheme, good) in [
        ("s3", s3),
        ("s3", role),
        ("gcs", gcs),
        ("azure", azure_key),
        ("azure", azure_sas),
    ] {
        for (name, options) in with_strange(&good) {
            // An address of which nothing is left would be another service's.
            if name != "endpoint" || options[name].starts_with(endpoint) {
                let _ = write(&url(scheme, &options), &access).await;
            }
        }
    }
}

#[tokio::test]
async fn no_variable_ends_the_process() {
    let service = Scripted::start(|_| StatusCode::FORBIDDEN.into_response()).await;
    let endpoint = &*service.endpoint;
    let guards = settings([
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ENDPOINT_URL_STS", endpoint),
        ("IDENTITY_ENDPOINT", endpoint),
    ]);
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    std::fs::write(&token, "t").unwrap();
    let token = token.to_str().unwrap();
    let aws = url("s3", &settings([("endpoint", endpoint)]));
    let azure = url("azure", &settings([("endpoint", endpoint)]));
    for (place, good) in [
        (
            &aws,
            settings([
                ("AWS_ACCESS_KEY_ID", "k"),
                ("AWS_SECRET_ACCESS_KEY", "s"),
                ("AWS_SESSION_TOKEN", "t"),
                ("AWS_REGION", "r"),
            ]),
        ),
        (
            &aws,
            settings([
                ("AWS_ENDPOINT_URL_STS", endpoint),
                ("AWS_ROLE_ARN", "r"),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", token),
                ("AWS_ROLE_SESSION_NAME", "s"),
            ]),
        ),
        (
            &aws,
            settings([
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", endpoint),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
            ]),
        ),
        (
            &azure,
            settings([
                ("AZURE_STORAGE_ACCOUNT", "a"),
                ("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=x"),
            ]),
        ),
        (
            &azure,
            settings([
                ("AZURE_STORAGE_ACCOUNT", "a"),
                ("AZURE_STORAGE_KEY", "c2VjcmV0"),
            ]),
        ),
        (
            &azure,
            settings([
                ("AZURE_STORAGE_ACCOUNT", "a"),
                ("AZURE_AUTHORITY_HOST", endpoint),
                ("AZURE_TENANT_ID", "t"),
                ("AZURE_CLIENT_ID", "c"),
                ("AZURE_CLIENT_SECRET", "s"),
            ]),
        ),
        (
            &azure,
            settings([
                ("AZURE_STORAGE_ACCOUNT", "a"),
                ("IDENTITY_ENDPOINT", endpoint),
                ("AZURE_CLIENT_ID", "c"),
            ]),
        ),
    ] {
        for (name, variables) in with_strange(&good) {
            let is_address = good[name] == endpoint;
            if is_address && !variables[name].starts_with(endpoint) {
                continue;
            }
            let mut all = guards.clone();
            all.extend(variables);
            let _ = write(place, &access(&all)).await;
        }
    }
}

/// What a service lends is no better than what a person types.
#[tokio::test]
async fn no_answer_of_a_service_that_lends_credentials_ends_the_process() {
    for strange in STRANGE {
        let lent = format!("k{strange}");
        let keys = serde_json::json!({
            "AccessKeyId": lent, "SecretAccessKey": lent, "Token": lent, "Expiration": "2099-01-01T00:00:00Z",
        });
        let service = Scripted::start(move |_| keys.to_string().into_response()).await;
        let endpoint = &*service.endpoint;
        let agent = settings([
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", endpoint),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/dev/null"),
        ]);
        let _ = write(
            &url("s3", &settings([("endpoint", endpoint)])),
            &access(&agent),
        )
        .await;
    }
}
