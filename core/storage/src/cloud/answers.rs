//! What the refusals of clouds mean where their status alone would mislead: keys that have ended, and buckets in
//! another region. [`super::http_client`] lets every refusal pass here before `object_store` sees it.

use http::{HeaderMap, StatusCode};

use super::regions;
use super::response::element;

/// Who gave the keys that requests are signed with; it decides who can give better ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeysOf {
    /// The URL, or the task that was started with it.
    Place,
    /// The environment of this process.
    Process,
    /// A service that lends them and renews them.
    Service,
}

impl KeysOf {
    /// What to do about keys that have ended.
    pub(super) fn advice_when_ended(self) -> &'static str {
        match self {
            Self::Place => {
                "the temporary credentials for the storage have expired: get new ones; for a running log, run `log \
                 start` again with the new URL"
            }
            Self::Process => {
                "the temporary credentials of this process have expired: replace them, or give it a role, whose credentials \
                 are renewed automatically"
            }
            Self::Service => {
                "the credentials have expired, although they were renewed in time according to this machine's clock: \
                 check the clock"
            }
        }
    }
}

/// How S3 and what speaks its protocol call keys that were good until a while ago.
const ENDED: [&str; 4] = [
    "ExpiredToken",
    "ExpiredTokenException",
    "RequestExpired",
    "TokenRefreshRequired",
];
/// How a server says that it does not know the keys. MinIO forgets temporary ones when they end.
const UNKNOWN: &str = "InvalidAccessKeyId";
/// How S3 says that a bucket is elsewhere.
const ELSEWHERE: [&str; 4] = [
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
    "PermanentRedirect",
    "TemporaryRedirect",
];

/// What S3 means by an answer, and the status under which that is understood. `are_temporary`: the request was signed with
/// keys that end.
pub(super) fn meaning_of_s3(
    status: StatusCode,
    headers: &HeaderMap,
    body: &str,
    region: &str,
    (keys, are_temporary): (KeysOf, bool),
) -> Option<(StatusCode, String)> {
    let word = element(body, "Code").unwrap_or_default();
    if ENDED.contains(&word) || are_temporary && word == UNKNOWN {
        return Some((StatusCode::FORBIDDEN, keys.advice_when_ended().to_owned()));
    }
    if !status.is_redirection() && !ELSEWHERE.contains(&word) {
        return None;
    }
    let told = headers
        .get(regions::HEADER)
        .and_then(|told| told.to_str().ok());
    let real = told.or_else(|| element(body, "Region"));
    let real = real.filter(|real| !real.is_empty() && *real != region)?;
    let what =
        format!("the bucket is in {real}, and {region} was asked; give region={real} in the URL");
    Some((StatusCode::BAD_REQUEST, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meaning(status: u16, region: Option<&'static str>, body: &str) -> Option<(u16, String)> {
        let mut headers = HeaderMap::new();
        if let Some(region) = region {
            headers.insert(regions::HEADER, region.parse().unwrap());
        }
        let status = StatusCode::from_u16(status).unwrap();
        let keys = (KeysOf::Place, true);
        let told = meaning_of_s3(status, &headers, body, "us-east-1", keys);
        told.map(|(status, text)| (status.as_u16(), text))
    }

    #[test]
    fn keys_that_have_ended_are_a_refusal_whatever_the_status() {
        for (status, word) in [
            (400, "ExpiredToken"),
            (403, "RequestExpired"),
            (403, "InvalidAccessKeyId"),
        ] {
            let body = format!("<Error><Code>{word}</Code></Error>");
            let (status, text) = meaning(status, None, &body).unwrap();
            assert_eq!(status, 403);
            assert!(text.contains("have expired"), "{text}");
        }
        let named = "<Error><Code>NoSuchKey</Code><Key>ExpiredToken</Key></Error>";
        assert_eq!(meaning(404, None, named), None);
        // Keys without an end were mistyped, or withdrawn.
        let unknown = "<Error><Code>InvalidAccessKeyId</Code></Error>";
        let (status, keys) = (StatusCode::FORBIDDEN, (KeysOf::Place, false));
        assert_eq!(
            meaning_of_s3(status, &HeaderMap::new(), unknown, "r", keys),
            None
        );
    }

    #[test]
    fn the_region_of_the_bucket_is_named_if_it_is_another_one() {
        let malformed =
            "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>";
        for told in [
            meaning(400, None, malformed),
            meaning(301, Some("eu-west-1"), ""),
        ] {
            let (status, text) = told.unwrap();
            assert_eq!(status, 400);
            assert!(text.contains("give region=eu-west-1"), "{text}");
        }
        // A 403 for another reason, with the header that S3 sends with every answer.
        let denied = "<Error><Code>AccessDenied</Code></Error>";
        assert_eq!(meaning(403, Some("eu-west-1"), denied), None);
        assert_eq!(meaning(301, Some("us-east-1"), ""), None);
    }
}
