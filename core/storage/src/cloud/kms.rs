//! The key management services of AWS and Google, which create and decrypt the keys that wrap data keys.
//!
//! `object_store` signs the requests and renews the credentials, so a KMS is reached with the same identities, proxies and certificate
//! authorities as a bucket.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpRequest};
use object_store::gcp::GcpCredentialProvider;
use pitr_format::Class;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{Gcs, S3};
use pitr_proto::encryptionpb::MasterKeyKms;
use serde_json::{Value, json};

use super::identity::{self, IssueError};
use super::live::{Live, Verdict};
use super::response::{ErrorResponse, shorten};
use super::{CloudAccess, Secret, connect, http_client, regions};
use crate::error::with_causes;
use crate::redact::scrub;

/// That of TiKV.
const TIMEOUT: Duration = Duration::from_secs(10);
/// `object_store` only provides credentials for a bucket. No request goes there.
const PLACEHOLDER_BUCKET: &str = "kms";

/// Why a KMS did not do what was asked. The text has no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct KmsError {
    /// Whether another attempt may succeed.
    pub class: Class,
    message: String,
    /// The service's name for the error.
    code: Option<String>,
}

impl KmsError {
    /// Whether the service reports that another key encrypted the ciphertext.
    pub fn is_other_key(&self) -> bool {
        [
            "IncorrectKeyException",
            "InvalidCiphertextException",
            "INVALID_ARGUMENT",
        ]
        .contains(&self.code.as_deref().unwrap_or_default())
    }
}

/// One key of a KMS.
pub struct Kms(Live<Client>);

struct Client {
    client: HttpClient,
    endpoint: String,
    key_id: String,
    service: Service,
    secrets: Vec<Secret>,
}

enum Service {
    Aws {
        credentials: AwsCredentialProvider,
        region: String,
    },
    Google(GcpCredentialProvider),
}

impl Kms {
    /// Sends nothing yet. Credentials in `key` take precedence over those of the process.
    pub fn open(key: &MasterKeyKms, access: &CloudAccess) -> Result<Self, KmsError> {
        let mut access = access.clone();
        access.limits.request_timeout = TIMEOUT;
        let google_file = key.gcp_kms.as_ref().map(|google| &google.credential);
        if let Some(file) = google_file.filter(|file| !file.is_empty()) {
            access.gcs_credentials = None;
            access.providers.google = None;
            access
                .variables
                .0
                .insert(identity::google::FILE, Secret::new(file.clone()));
        }
        let cloud = match key.vendor.as_str() {
            "" | "aws" => Backend::S3(S3::default()),
            _ => Backend::Gcs(Gcs::default()),
        };
        let mut files = identity::files(&cloud, &access.variables);
        files.extend(access.network.ca_path.clone());
        let key = key.clone();
        Live::open(&access, files, move |access| Client::new(&key, access)).map(Kms)
    }

    /// Returns a new key of 32 bytes and its ciphertext. `random` becomes that key where the service does not generate one.
    pub async fn generate_key(&self, random: [u8; 32]) -> Result<(Vec<u8>, Vec<u8>), KmsError> {
        let call = |client: Arc<Client>| async move { client.generate_key(random).await };
        self.0.call(call, verdict).await
    }

    /// Decrypts what [`Kms::generate_key`] or TiKV got for this key.
    pub async fn decrypt(&self, ciphertext: &[u8]) -> Result<Vec<u8>, KmsError> {
        Ok(self.decrypt_and_identify(ciphertext).await?.0)
    }

    /// Like [`Kms::decrypt`], and also returns the ARN of the key if the service is AWS. With an empty key ID, AWS uses the key that the
    /// ciphertext names.
    pub async fn decrypt_and_identify(
        &self,
        ciphertext: &[u8],
    ) -> Result<(Vec<u8>, Option<String>), KmsError> {
        let call = |client: Arc<Client>| async move { client.decrypt(ciphertext).await };
        self.0.call(call, verdict).await
    }
}

/// AWS refuses credentials with the status 400 and one of many codes.
fn verdict<T>(result: &Result<T, KmsError>) -> Verdict {
    match result {
        Err(error) if error.class == Class::Retry => Verdict::Unknown,
        Err(error) if !error.is_other_key() => Verdict::Refused,
        _ => Verdict::Accepted,
    }
}

impl Client {
    fn new(key: &MasterKeyKms, access: &CloudAccess) -> Result<Self, KmsError> {
        let given = key.aws_kms.clone().unwrap_or_default();
        let own = [
            Some(Secret::new(given.secret_access_key.clone())),
            access.s3_secret_access_key.clone(),
            access.s3_session_token.clone(),
        ];
        let secrets: Vec<_> = own.into_iter().flatten().collect();
        let unusable = |error: object_store::Error| KmsError {
            class: Class::Permanent,
            message: scrub(&shorten(&error.to_string()), &secrets),
            code: None,
        };
        let (service, default_endpoint) = match key.vendor.as_str() {
            "" | "aws" => {
                let place = S3 {
                    bucket: PLACEHOLDER_BUCKET.to_owned(),
                    region: key.region.clone(),
                    access_key: given.access_key,
                    secret_access_key: given.secret_access_key,
                    ..S3::default()
                };
                let store =
                    connect::aws(&place, access, access.network.clone()).map_err(unusable)?;
                let service = Service::Aws {
                    credentials: store.credentials().clone(),
                    region: key.region.clone(),
                };
                (
                    service,
                    regions::sts(&key.region).replacen("://sts.", "://kms.", 1),
                )
            }
            "gcp" | "gcp_v2" => {
                let place = Gcs {
                    bucket: PLACEHOLDER_BUCKET.to_owned(),
                    ..Gcs::default()
                };
                let store =
                    connect::google(&place, access, access.network.clone()).map_err(unusable)?;
                (
                    Service::Google(store.credentials().clone()),
                    "https://cloudkms.googleapis.com".to_owned(),
                )
            }
            other => {
                let message = format!("the KMS vendor {other:?} is not supported");
                return Err(KmsError {
                    class: Class::Permanent,
                    message,
                    code: None,
                });
            }
        };
        let endpoint = match key.endpoint.trim_end_matches('/') {
            "" => default_endpoint,
            own => own.to_owned(),
        };
        let client =
            connect::plain_client(&endpoint, &access.network, &access.limits).map_err(unusable)?;
        Ok(Client {
            client,
            endpoint,
            key_id: key.key_id.trim_end_matches('/').to_owned(),
            service,
            secrets,
        })
    }

    async fn generate_key(&self, random: [u8; 32]) -> Result<(Vec<u8>, Vec<u8>), KmsError> {
        match self.service {
            Service::Aws { .. } => {
                let answer = self
                    .call(
                        "GenerateDataKey",
                        json!({"KeyId": self.key_id, "KeySpec": "AES_256"}),
                    )
                    .await?;
                Ok((
                    self.field(&answer, "Plaintext")?,
                    self.field(&answer, "CiphertextBlob")?,
                ))
            }
            Service::Google(_) => {
                let answer = self
                    .call(
                        "encrypt",
                        json!({"plaintext": BASE64_STANDARD.encode(random)}),
                    )
                    .await?;
                Ok((random.to_vec(), self.field(&answer, "ciphertext")?))
            }
        }
    }

    async fn decrypt(&self, ciphertext: &[u8]) -> Result<(Vec<u8>, Option<String>), KmsError> {
        let encoded = BASE64_STANDARD.encode(ciphertext);
        let (action, body, field) = match self.service {
            Service::Aws { .. } if self.key_id.is_empty() => {
                ("Decrypt", json!({"CiphertextBlob": encoded}), "Plaintext")
            }
            Service::Aws { .. } => (
                "Decrypt",
                json!({"KeyId": self.key_id, "CiphertextBlob": encoded}),
                "Plaintext",
            ),
            Service::Google(_) => ("decrypt", json!({"ciphertext": encoded}), "plaintext"),
        };
        let answer = self.call(action, body).await?;
        let arn = answer["KeyId"].as_str().map(str::to_owned);
        Ok((self.field(&answer, field)?, arn))
    }

    async fn call(&self, action: &str, body: Value) -> Result<Value, KmsError> {
        let request = self.request(action, &body).await.map_err(|error| {
            let error = IssueError::of(error);
            self.error(class_of(!error.is_final), &shorten(&error.message))
        })?;
        let unanswered = |error: object_store::client::HttpError| {
            self.error(Class::Retry, &shorten(&with_causes(&error)))
        };
        let answer = self.client.execute(request).await.map_err(unanswered)?;
        let status = answer.status();
        let bytes = answer.into_body().bytes().await.map_err(unanswered)?;
        if status.is_success() {
            return Ok(serde_json::from_slice(&bytes).unwrap_or_default());
        }
        let response = ErrorResponse::new(Some(status), &String::from_utf8_lossy(&bytes));
        let error = self.error(
            class_of(response.may_pass()),
            &format!("{action} failed: {response}"),
        );
        Err(KmsError {
            code: response.code,
            ..error
        })
    }

    async fn request(&self, action: &str, body: &Value) -> object_store::Result<HttpRequest> {
        let header = |value: String| {
            HeaderValue::try_from(value).map_err(|error| object_store::Error::Generic {
                store: "KMS",
                source: error.into(),
            })
        };
        let (url, content_type) = match self.service {
            Service::Aws { .. } => (format!("{}/", self.endpoint), "application/x-amz-json-1.1"),
            Service::Google(_) => (
                format!("{}/v1/{}:{action}", self.endpoint, self.key_id),
                "application/json",
            ),
        };
        let mut request = http_client::request(Method::POST, &url)?;
        request
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        *request.body_mut() = body.to_string().into();
        match &self.service {
            Service::Aws {
                credentials,
                region,
            } => {
                request
                    .headers_mut()
                    .insert("x-amz-target", header(format!("TrentService.{action}"))?);
                let keys = credentials.get_credential().await?;
                AwsAuthorizer::new(&keys, "kms", region).try_authorize(&mut request, None)?;
            }
            Service::Google(credentials) => {
                let token = credentials.get_credential().await?;
                request
                    .headers_mut()
                    .insert(AUTHORIZATION, header(format!("Bearer {}", token.bearer))?);
            }
        }
        Ok(request)
    }

    fn field(&self, answer: &Value, name: &str) -> Result<Vec<u8>, KmsError> {
        let decoded = answer[name]
            .as_str()
            .and_then(|text| BASE64_STANDARD.decode(text).ok());
        decoded.ok_or_else(|| self.error(Class::Permanent, &format!("its answer has no `{name}`")))
    }

    fn error(&self, class: Class, what: &str) -> KmsError {
        let what = scrub(what, &self.secrets);
        KmsError {
            class,
            message: format!("the KMS at {}: {what}", super::without_user(&self.endpoint)),
            code: None,
        }
    }
}

fn class_of(may_pass: bool) -> Class {
    if may_pass {
        Class::Retry
    } else {
        Class::Permanent
    }
}
