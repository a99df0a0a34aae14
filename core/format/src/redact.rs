//! Decides which parts of a URL are credentials. Storages, addresses, settings and command lines are all shown by this one rule.

/// The options of storage and key URLs that may be shown. All others are hidden, so that an unforeseen one does not leak.
const PUBLIC_OPTIONS: [&str; 17] = [
    "access-tier",
    "account-name",
    "acl",
    "ca-path",
    "credentials",
    "credentials-file",
    "endpoint",
    "external-id",
    "force-path-style",
    "object-lock-enabled",
    "predefined-acl",
    "provider",
    "region",
    "role-arn",
    "sse",
    "sse-kms-key-id",
    "storage-class",
];

/// The options of a metadata URL of JuiceFS: paths, names and an interval.
const JUICEFS_OPTIONS: [&str; 5] = ["ca", "cert", "gc-interval", "key", "verify-cn"];

/// Returns whether an option of a URL may be shown. `name` and `value` are decoded.
pub fn is_public_option(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    // A user may have typed the credentials themselves in place of their file.
    let is_path = value.starts_with('/') || value.ends_with(".json");
    if name.starts_with("credentials") && !is_path {
        return false;
    }
    // An endpoint can have a password or a signature, and a mistyped separator leaves the next option in the value.
    let may_have_secret = value.contains(['@', '?', '=', ';', '&', '{', '"', '\n']);
    PUBLIC_OPTIONS.contains(&name.as_str()) && !may_have_secret
}

/// Splits a text after its scheme. A mistyped URL may lack one, although an option has a URL as its value.
fn split_scheme(text: &str) -> (&str, &str) {
    let end = text
        .find("://")
        .filter(|end| !text[..*end].contains(['?', '@']));
    text.split_at(end.map_or(0, |end| end + 3))
}

/// Returns the secrets in a text that was meant to be a URL, each with its replacement. The text need not be valid.
pub fn secrets_in(text: &str) -> Vec<(String, String)> {
    let mut secrets = Vec::new();
    let (scheme, rest) = split_scheme(text);
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    // A password may contain a question mark. In a query, an at sign follows an equals sign.
    let has_query = query
        .split('@')
        .next()
        .is_some_and(|start| start.contains('='));
    let with_user = if has_query { place } else { rest };
    if let Some((user, _)) = with_user.rsplit_once('@') {
        if !scheme.is_empty() && user.contains(':') {
            secrets.push((format!("{user}@"), "redacted@".to_owned()));
        }
    }
    for option in query.split('&') {
        let Some((name, value)) = option.split_once('=') else {
            continue;
        };
        let is_of_juicefs = scheme.ends_with("tikv://") && JUICEFS_OPTIONS.contains(&name);
        if value.is_empty() || is_of_juicefs || is_public_option(name, value) {
            continue;
        }
        secrets.push((option.to_owned(), format!("{name}=redacted")));
        // A mistyped separator has left the next option in the value, which errors quote alone.
        if value.trim_end_matches('=').contains('=') {
            secrets.push((value.to_owned(), "redacted".to_owned()));
        }
    }
    secrets
}

/// Returns an address without its user part and its query. A password may contain anything, so it ends only at the last `@`.
pub fn redact_address(address: &str) -> String {
    let (scheme, rest) = split_scheme(address);
    let (user, rest) = match rest.rsplit_once('@') {
        // The at sign is in a query, or a password has these characters. Nothing after it is known to be the host.
        Some((before, _)) if before.contains('?') && before.contains('=') => ("redacted", ""),
        Some((_, host)) => ("redacted@", host),
        None => ("", rest),
    };
    match rest.split_once('?') {
        Some((place, _)) => format!("{scheme}{user}{place}?…"),
        None => format!("{scheme}{user}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_shows_neither_a_password_nor_a_query() {
        for (address, shown) in [
            ("pd:2379", "pd:2379"),
            ("s3:/b?secret-access-key=s&endpoint=http://h", "s3:/b?…"),
            ("root:s@pd,http://pd", "redacted@pd,http://pd"),
            ("http://a@b:1/x@y", "http://redacted@y"),
            ("http://root:a?b@pd:2379", "http://redacted@pd:2379"),
            ("s3://bucket?secret-access-key=s", "s3://bucket?…"),
            ("s3://bucket?secret-access-key=a@b", "s3://redacted"),
        ] {
            assert_eq!(redact_address(address), shown);
        }
    }
}
