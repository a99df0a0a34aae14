//! Credentials and addresses as they can be sent. `object_store` panics on characters that fit into no header and on
//! addresses that are no URL, so both are checked before it sees them.
//!
//! Whitespace around a credential never belongs to it: files and Kubernetes Secrets mostly end with a line break.

use http::Uri;
use object_store::aws::AwsCredential;
use object_store::azure::AzureCredential;
use object_store::gcp::GcpCredential;

type Checked<T> = Result<T, String>;

/// Returns a text that goes into a header, without the whitespace around it.
pub(super) fn header_text(name: &str, text: &str) -> Checked<String> {
    let text = text.trim();
    if super::params::fits_header(text) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "{name} has a character that no HTTP header can carry: a control character, or one that is not ASCII"
    ))
}

/// Returns keys of AWS as requests are signed with them.
pub(super) fn aws_keys(
    key_id: &str,
    secret_key: &str,
    token: Option<&str>,
) -> Checked<AwsCredential> {
    // What stands there instead of bytes that are not UTF-8.
    if secret_key.contains(char::REPLACEMENT_CHARACTER) {
        return Err("the secret access key is not UTF-8".to_owned());
    }
    let token = token.map(|token| header_text("the session token", token));
    Ok(AwsCredential {
        key_id: header_text("the access key", key_id)?,
        secret_key: secret_key.trim().to_owned(),
        token: token.transpose()?.filter(|token| !token.is_empty()),
    })
}

/// Credentials that a service has issued.
pub(super) trait Sendable: std::fmt::Debug + Send + Sync + 'static {
    /// The parts that go into headers.
    fn in_headers(&self) -> Vec<&String>;

    fn check(&self) -> Checked<()> {
        let is_valid = self
            .in_headers()
            .iter()
            .all(|text| super::params::fits_header(text));
        is_valid
            .then_some(())
            .ok_or_else(|| "they have a character that no HTTP header can carry".to_owned())
    }
}

impl Sendable for AwsCredential {
    fn in_headers(&self) -> Vec<&String> {
        self.token.iter().chain([&self.key_id]).collect()
    }
}

impl Sendable for GcpCredential {
    fn in_headers(&self) -> Vec<&String> {
        vec![&self.bearer]
    }
}

impl Sendable for AzureCredential {
    fn in_headers(&self) -> Vec<&String> {
        match self {
            Self::BearerToken(token) => vec![token],
            _ => Vec::new(),
        }
    }
}

/// Fails unless requests can be sent to an address.
pub(super) fn check_url(name: &str, url: &str) -> Checked<()> {
    let is_url = ::url::Url::parse(url)
        .is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
    // The two libraries that a request passes through read addresses in different ways.
    let is_uri = url.parse::<Uri>().is_ok_and(|uri| uri.host().is_some());
    if is_url && is_uri {
        return Ok(());
    }
    let shown = crate::redact::scrub(url, &[]);
    Err(format!(
        "{name} is not an address that requests can be sent to: {shown:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whitespace_around_keys_is_ignored_and_what_no_header_carries_is_named() {
        let keys = aws_keys(" id\r\n", "s=/+\n", Some("t\n")).unwrap();
        let read = (&*keys.key_id, &*keys.secret_key, keys.token.as_deref());
        assert_eq!(read, ("id", "s=/+", Some("t")));
        assert_eq!(aws_keys("id", "s", Some("\n")).unwrap().token, None);
        for (keys, named) in [
            (aws_keys("i\nd", "s", None), "the access key"),
            (aws_keys("é", "s", None), "the access key"),
            (aws_keys("id", "s", Some("t\u{7f}")), "the session token"),
            (aws_keys("id", "s\u{fffd}", None), "the secret access key"),
        ] {
            let why = keys.unwrap_err();
            assert!(why.starts_with(named), "{why}");
        }
    }

    #[test]
    fn an_address_has_to_be_one_for_both_libraries() {
        for good in ["http://127.0.0.1:9000", "https://sts.example/a"] {
            assert_eq!(check_url("it", good), Ok(()));
        }
        for bad in [
            "sts.example",
            "http://bucket.127.0.0.1:9000",
            "http://mïnio:9000",
            "https://login.example/a b/token",
            "ftp://h/",
            "",
        ] {
            assert!(check_url("it", bad).is_err(), "{bad}");
        }
    }
}
