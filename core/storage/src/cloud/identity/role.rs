//! Assumes the `role-arn` of a URL or a task. `object_store` cannot, and `reqsign` refuses the ARNs and regions of other servers than AWS's.

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use http::Method;
use http::header::{CONTENT_TYPE, HeaderValue};
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpRequest};

use super::aws::SESSION_NAME;
use super::{IssueError, Issuer};
use crate::cloud::http_client::request;
use crate::cloud::response::{ErrorResponse, element};
use crate::cloud::temporary::system_time;

/// Every role allows this.
const LIFETIME: Duration = Duration::from_secs(3600);

pub(super) struct Role {
    pub(super) endpoint: String,
    pub(super) region: String,
    pub(super) arn: String,
    pub(super) external_id: String,
    pub(super) caller: AwsCredentialProvider,
}

impl Role {
    async fn signed_request(&self) -> object_store::Result<HttpRequest> {
        let caller = self.caller.get_credential().await?;
        let mut form = ::url::form_urlencoded::Serializer::new(String::new());
        form.extend_pairs([
            ("Action", "AssumeRole"),
            ("Version", "2011-06-15"),
            ("RoleArn", &self.arn),
            ("RoleSessionName", SESSION_NAME),
            ("DurationSeconds", &LIFETIME.as_secs().to_string()),
        ]);
        if !self.external_id.is_empty() {
            form.append_pair("ExternalId", &self.external_id);
        }
        let mut request = request(Method::POST, &self.endpoint)?;
        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        request.headers_mut().insert(CONTENT_TYPE, form_type);
        *request.body_mut() = form.finish().into();
        AwsAuthorizer::new(&caller, "sts", &self.region).try_authorize(&mut request, None)?;
        Ok(request)
    }
}

#[async_trait]
impl Issuer<AwsCredential> for Role {
    async fn issue(&self, client: &HttpClient) -> Result<(AwsCredential, Duration), IssueError> {
        let request = self.signed_request().await.map_err(IssueError::of)?;
        let response = client.execute(request).await.map_err(IssueError::of)?;
        let status = response.status();
        let body = response.into_body().bytes().await.map_err(IssueError::of)?;
        let body = String::from_utf8_lossy(&body);
        if !status.is_success() {
            return Err(ErrorResponse::new(Some(status), &body).into());
        }

        let field = |name| {
            element(&body, name)
                .map(str::to_owned)
                .ok_or_else(|| IssueError {
                    message: format!("the response has no {name}"),
                    is_final: true,
                })
        };
        let keys = AwsCredential {
            key_id: field("AccessKeyId")?,
            secret_key: field("SecretAccessKey")?,
            token: Some(field("SessionToken")?),
        };
        let end = element(&body, "Expiration").and_then(|end| system_time(end.parse().ok()?));
        let left = end.map(|end| end.duration_since(SystemTime::now()).unwrap_or_default());
        Ok((keys, left.unwrap_or(LIFETIME)))
    }
}
