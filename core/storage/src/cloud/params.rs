//! Which settings of a place this build can honour. Whatever it cannot honour is refused: an object
//! that is written with another protection than asked for is worse than none.
//!
//! Called for places from URLs and for those from tasks alike.

use pitr_proto::backup::{AzureBlobStorage, Gcs, S3};

type Checked = Result<(), String>;

/// See [`super::CloudLocation::from_backend`].
pub(super) fn check_s3(s3: &S3) -> Checked {
    check_place(&s3.bucket, &s3.prefix, &s3.endpoint)?;
    if s3.access_key.is_empty() != s3.secret_access_key.is_empty() {
        return Err("access-key and secret-access-key must be specified together".into());
    }
    if !s3.session_token.is_empty() && s3.access_key.is_empty() {
        return Err("session-token needs access-key and secret-access-key".into());
    }
    if !s3.external_id.is_empty() && s3.role_arn.is_empty() {
        return Err("external-id needs role-arn".into());
    }
    if !s3.profile.is_empty() {
        return Err("profile is not supported: give the keys of the profile".into());
    }
    if !matches!(s3.acl.as_str(), "" | "private") {
        return Err(
            "acl is not supported, except private: set the object ownership of the bucket".into(),
        );
    }
    match (s3.sse.as_str(), s3.sse_kms_key_id.is_empty()) {
        ("" | "AES256", true) | ("aws:kms" | "aws:kms:dsse", _) => {}
        ("" | "AES256", false) => return Err("sse-kms-key-id needs sse=aws:kms".into()),
        (_, _) => return Err("sse must be AES256, aws:kms or aws:kms:dsse".into()),
    }
    check_headers(&[
        ("storage-class", &s3.storage_class),
        ("sse-kms-key-id", &s3.sse_kms_key_id),
        ("region", &s3.region),
    ])
}

/// See [`super::CloudLocation::from_backend`].
pub(super) fn check_gcs(gcs: &Gcs) -> Checked {
    check_place(&gcs.bucket, &gcs.prefix, &gcs.endpoint)?;
    if !gcs.predefined_acl.is_empty() {
        return Err("predefined-acl is not supported: set it as the bucket's default".into());
    }
    check_headers(&[("storage-class", &gcs.storage_class)])
}

/// See [`super::CloudLocation::from_backend`].
pub(super) fn check_azure(azure: &AzureBlobStorage) -> Checked {
    check_place(&azure.bucket, &azure.prefix, &azure.endpoint)?;
    if !azure.shared_key.is_empty() && azure.account_name.is_empty() {
        return Err("account-key needs account-name".into());
    }
    if !azure.encryption_scope.is_empty() {
        return Err(
            "encryption-scope is not supported: set it as the default of the container".into(),
        );
    }
    if azure.encryption_key.is_some() {
        return Err(
            "encryption-key is not supported: use an encryption scope or account key".into(),
        );
    }
    check_headers(&[
        ("access-tier", &azure.storage_class),
        ("account-name", &azure.account_name),
    ])
}

/// Whether a text can stand in a header as it is.
pub(super) fn fits_header(text: &str) -> bool {
    text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

fn check_headers(settings: &[(&str, &str)]) -> Checked {
    match settings.iter().find(|(_, value)| !fits_header(value)) {
        None => Ok(()),
        Some((name, _)) => Err(format!(
            "{name} has control characters, or some that are not ASCII"
        )),
    }
}

fn check_place(bucket: &str, prefix: &str, endpoint: &str) -> Checked {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if bucket.is_empty() || !bucket.chars().all(plain) {
        return Err("the bucket name may contain only letters, digits, '-', '_' and '.'".into());
    }
    let prefix = prefix.trim_matches('/');
    let bad = |part: &str| part.is_empty() || part == "." || part == "..";
    if !prefix.is_empty() && prefix.split('/').any(bad) {
        return Err("the prefix must not have an empty part, '.' or '..'".into());
    }
    if prefix.chars().any(char::is_control) || prefix.contains('\\') {
        return Err("the prefix must not contain control characters or backslashes".into());
    }
    if endpoint.is_empty() {
        return Ok(());
    }
    let Ok(url) = ::url::Url::parse(endpoint) else {
        return Err("endpoint is not a URL; write it with http:// or https://".into());
    };
    if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
        return Err("endpoint must be an http:// or https:// URL with a host".into());
    }
    let has_user = !url.username().is_empty() || url.password().is_some();
    if has_user || url.query().is_some() || url.fragment().is_some() {
        return Err("endpoint must not have a user, a query or a fragment".into());
    }
    Ok(())
}
