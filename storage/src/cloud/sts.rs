//! Roles of AWS: keys for an hour, from its Security Token Service (`AssumeRole`, `AssumeRoleWithWebIdentity` of the
//! public API reference).

use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::HttpClient;

use super::answers::{element, refused, text_of, unanswered};
use super::http_client::form;
use super::lender::Lender;
use super::sendable::aws_keys;
use crate::redact::Secret;

/// What every role allows.
const LASTS: Duration = Duration::from_secs(3600);
/// How sessions are called in AWS's logs, if nobody says.
const SESSION: &str = "tikv-pitr";

/// Where roles are assumed.
pub(super) struct Sts {
    pub(super) client: HttpClient,
    pub(super) endpoint: String,
    pub(super) region: String,
}

/// A role, and why it is ours.
pub(super) struct Role {
    pub(super) sts: Sts,
    pub(super) arn: String,
    pub(super) session_name: Option<String>,
    pub(super) proof: Proof,
}

pub(super) enum Proof {
    /// Keys of somebody who may assume it, and the word that the role's owner wants to hear.
    Keys {
        of: AwsCredentialProvider,
        external_id: String,
    },
    /// A token of a provider whom the role trusts.
    WebToken(PathBuf),
}

impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Role({} at {})", self.arn, self.sts.endpoint)
    }
}

#[async_trait]
impl Lender for Role {
    type Credential = AwsCredential;

    async fn lend(&self) -> object_store::Result<(AwsCredential, Duration)> {
        let session = self.session_name.as_deref().unwrap_or(SESSION);
        let seconds = LASTS.as_secs().to_string();
        let mut fields = vec![
            ("Version", "2011-06-15"),
            ("RoleArn", &self.arn),
            ("RoleSessionName", session),
            ("DurationSeconds", &seconds),
        ];
        let mut secrets = Vec::new();
        let asked = match &self.proof {
            Proof::Keys { of, external_id } => {
                fields.push(("Action", "AssumeRole"));
                if !external_id.is_empty() {
                    fields.push(("ExternalId", external_id));
                }
                let keys = of.get_credential().await?;
                let mut asked = form(&self.sts.endpoint, &fields)?;
                let signer = AwsAuthorizer::new(&keys, "sts", &self.sts.region);
                signer.try_authorize(&mut asked, None)?;
                asked
            }
            Proof::WebToken(file) => {
                let token = super::access::read_token(file).await.map_err(|error| {
                    let why = format!("cannot read the token in {}: {error}", file.display());
                    refused(&self.arn, why)
                })?;
                fields.push(("Action", "AssumeRoleWithWebIdentity"));
                fields.push(("WebIdentityToken", token.trim()));
                let asked = form(&self.sts.endpoint, &fields)?;
                secrets.push(Secret::new(token.trim().to_owned()));
                asked
            }
        };
        let answer = self
            .sts
            .client
            .execute(asked)
            .await
            .map_err(|error| unanswered(&self.sts.endpoint, &error))?;
        let text = text_of(answer, &self.arn, &secrets).await?;
        let part = |name| element(&text, name);
        let (Some(key_id), Some(secret_key), Some(token)) = (
            part("AccessKeyId"),
            part("SecretAccessKey"),
            part("SessionToken"),
        ) else {
            return Err(refused(&self.arn, "the answer has no keys".to_owned()));
        };
        let credential =
            aws_keys(key_id, secret_key, Some(token)).map_err(|why| refused(&self.arn, why))?;
        Ok((credential, lasts(element(&text, "Expiration"))))
    }
}

/// How long keys are good for that end at a given time (RFC 3339).
pub(super) fn lasts(expiration: Option<&str>) -> Duration {
    let end = expiration.and_then(|end| super::temporary::system_time(end.parse().ok()?));
    let left = end.map(|end| end.duration_since(SystemTime::now()));
    left.map_or(LASTS, Result::unwrap_or_default)
}
