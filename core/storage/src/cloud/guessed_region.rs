//! A region that only the profile of AWS's tools names is a guess: the bucket may be in another one. S3 says which one it
//! is, and then requests are signed for that one and sent to its host, as AWS's tools do.

use std::sync::OnceLock;

use http::{StatusCode, Uri};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpResponse};

use super::regions;

/// The digest of the body, which the signature covers.
const BODY_DIGEST: &str = "x-amz-content-sha256";

/// What S3 said about a bucket whose region was guessed.
#[derive(Debug, Default)]
pub(super) struct GuessedRegion(OnceLock<String>);

impl GuessedRegion {
    /// The real region, once it is known to be another one.
    pub(super) fn real(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    /// Reads a refusal. Returns the region if the bucket is not in the one that was asked.
    pub(super) fn learn(&self, asked: &str, answer: &HttpResponse) -> Option<&str> {
        let is_refusal = |status: StatusCode| !status.is_success() && !status.is_server_error();
        let real = answer.headers().get(regions::HEADER)?.to_str().ok()?;
        if real.is_empty() || real == asked || !is_refusal(answer.status()) {
            return None;
        }
        Some(self.0.get_or_init(|| real.to_owned()))
    }
}

/// Signs a request for another region, and addresses it to the host there.
pub(super) fn sign_for(
    region: &str,
    asked: &str,
    credential: &AwsCredential,
    mut request: HttpRequest,
) -> object_store::Result<HttpRequest> {
    let (old, new) = (regions::s3_domain(asked), regions::s3_domain(region));
    let uri = request.uri().to_string().replacen(&old, &new, 1);
    if let Ok(uri) = uri.parse::<Uri>() {
        *request.uri_mut() = uri;
    }
    let digest = request
        .headers()
        .get(BODY_DIGEST)
        .and_then(|digest| bytes_of_hex(digest.to_str().ok()?));
    let signer = AwsAuthorizer::new(credential, "s3", region);
    signer.try_authorize(&mut request, digest.as_deref())?;
    Ok(request)
}

fn bytes_of_hex(text: &str) -> Option<Vec<u8>> {
    let pairs = (0..text.len()).step_by(2);
    let bytes = pairs.map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok());
    bytes.collect()
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::cloud::http_client::request;

    fn answer(status: u16, region: &str) -> HttpResponse {
        let answer = http::Response::builder()
            .status(status)
            .header(regions::HEADER, region);
        answer.body(String::new().into()).unwrap()
    }

    #[test]
    fn only_a_refusal_with_another_region_says_that_the_guess_was_wrong() {
        let guess = GuessedRegion::default();
        for (status, region) in [(200, "eu-west-1"), (403, "us-east-1"), (503, "eu-west-1")] {
            assert_eq!(guess.learn("us-east-1", &answer(status, region)), None);
        }
        let real = guess.learn("us-east-1", &answer(301, "eu-west-1"));
        assert_eq!((real, guess.real()), (Some("eu-west-1"), Some("eu-west-1")));
    }

    #[test]
    fn a_request_goes_to_the_region_of_the_bucket_with_a_signature_for_it() {
        let keys = AwsCredential {
            key_id: "k".to_owned(),
            secret_key: "s".to_owned(),
            token: None,
        };
        let asked = "https://s3.us-east-1.amazonaws.com/bucket/a?x=1";
        let mut asked = request(Method::GET, asked).unwrap();
        let first = AwsAuthorizer::new(&keys, "s3", "us-east-1");
        first.try_authorize(&mut asked, None).unwrap();
        let sent = sign_for("cn-north-1", "us-east-1", &keys, asked).unwrap();
        let uri = "https://s3.cn-north-1.amazonaws.com.cn/bucket/a?x=1";
        assert_eq!(sent.uri().to_string(), uri);
        let signed = sent.headers()["authorization"].to_str().unwrap();
        assert!(signed.contains("/cn-north-1/s3/"), "{signed}");
        assert_eq!(bytes_of_hex("00ff1"), None);
        assert_eq!(bytes_of_hex("00ff").unwrap(), [0, 255]);
    }
}
