//! Keys that an agent beside a container hands out: ECS's, or that of EKS Pod Identity.

use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use http::header::{AUTHORIZATION, HeaderValue};
use object_store::aws::AwsCredential;
use object_store::client::HttpClient;

use super::access::Token;
use super::answers::{refused, text_of, unanswered};
use super::http_client::request;
use super::lender::Lender;
use super::sendable::aws_keys;
use super::sts::lasts;
use crate::redact::Secret;

#[derive(Debug)]
pub(super) struct Agent {
    pub(super) client: HttpClient,
    pub(super) url: String,
    pub(super) token: Option<Token>,
}

#[async_trait]
impl Lender for Agent {
    type Credential = AwsCredential;

    async fn lend(&self) -> object_store::Result<(AwsCredential, Duration)> {
        let mut asked = request(Method::GET, &self.url)?;
        let token = self.token().await?;
        if let Some(token) = &token {
            let value = HeaderValue::from_str(token.reveal())
                .map_err(|_| refused(&self.url, "the token is not text".to_owned()))?;
            asked.headers_mut().insert(AUTHORIZATION, value);
        }
        let answer = self
            .client
            .execute(asked)
            .await
            .map_err(|error| unanswered(&self.url, &error))?;
        let secrets: Vec<_> = token.into_iter().collect();
        let text = text_of(answer, &self.url, &secrets).await?;
        let keys: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        let part = |name| keys[name].as_str();
        let (Some(key_id), Some(secret_key)) = (part("AccessKeyId"), part("SecretAccessKey"))
        else {
            return Err(refused(&self.url, "the answer has no keys".to_owned()));
        };
        let credential =
            aws_keys(key_id, secret_key, part("Token")).map_err(|why| refused(&self.url, why))?;
        Ok((credential, lasts(keys["Expiration"].as_str())))
    }
}

impl Agent {
    async fn token(&self) -> object_store::Result<Option<Secret>> {
        match &self.token {
            None => Ok(None),
            Some(Token::Text(token)) => Ok(Some(Secret::new(token.reveal().trim().to_owned()))),
            Some(Token::File(file)) => match super::access::read_token(file).await {
                Ok(token) => Ok(Some(Secret::new(token.trim().to_owned()))),
                Err(error) => {
                    let why = format!("cannot read the token in {}: {error}", file.display());
                    Err(refused(&self.url, why))
                }
            },
        }
    }
}
