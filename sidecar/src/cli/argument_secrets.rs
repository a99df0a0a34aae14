//! Removes the credentials of the command line from errors.
//!
//! A URL that is parsed as a storage hides its own. One that lacks its flag, or follows another flag, is only text, which errors quote.

use std::ffi::OsString;

/// Parts of the names of URL parameters that hold credentials.
const SECRET_NAMES: [&str; 7] = [
    "secret",
    "token",
    "password",
    "sig",
    "access-key",
    "account-key",
    "encryption-key",
];

/// The texts to replace, each with its replacement.
#[derive(Default)]
pub(super) struct ArgumentSecrets(Vec<(String, String)>);

impl ArgumentSecrets {
    pub fn of(arguments: &[OsString]) -> Self {
        let mut found = Vec::new();
        for argument in arguments {
            let argument = argument.to_string_lossy();
            // A mistyped URL may lack its scheme.
            let url = argument
                .split_once("://")
                .map_or(&*argument, |(_, url)| url);
            let (place, query) = url.split_once('?').unwrap_or((url, ""));
            if let Some((user, _)) = place
                .rsplit_once('@')
                .filter(|(user, _)| argument.contains("://") && user.contains(':'))
            {
                found.push((format!("{user}@"), "redacted@".to_owned()));
            }
            for parameter in query.split('&') {
                let Some((name, value)) = parameter.split_once('=') else {
                    continue;
                };
                if !value.is_empty() && is_secret(name) {
                    found.push((parameter.to_owned(), format!("{name}=redacted")));
                } else if value
                    .rsplit_once('=')
                    .is_some_and(|(names, _)| is_secret(names))
                {
                    // A mistyped separator has left the next parameter in the value, which errors quote alone.
                    found.push((value.to_owned(), "redacted".to_owned()));
                }
            }
        }
        // One may be a part of another.
        found.sort_by_key(|(secret, _)| std::cmp::Reverse(secret.len()));
        ArgumentSecrets(found)
    }

    pub fn redact(&self, text: &str) -> String {
        let replace =
            |text: String, (secret, shown): &(String, String)| text.replace(secret, shown);
        self.0.iter().fold(text.to_owned(), replace)
    }
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_credentials_of_urls_are_replaced() {
        for (argument, shown) in [
            (
                "s3://b/p?region=r&access-key=AK&secret_access_key=a/b+c=",
                "s3://b/p?region=r&access-key=redacted&secret_access_key=redacted",
            ),
            ("--pd=s3://id:a/b@bucket", "--pd=s3://redacted@bucket"),
            (
                "azure://c?sas-token=sv=1&sig=abc",
                "azure://c?sas-token=redacted&sig=redacted",
            ),
            ("tikv://pd/v?key=/k.pem", "tikv://pd/v?key=/k.pem"),
            ("s3:/b?session-token=t", "s3:/b?session-token=redacted"),
            (
                "s3://b?region=r;secret-access-key=s",
                "s3://b?region=redacted",
            ),
            ("token=1", "token=1"),
            ("vol:/a@b", "vol:/a@b"),
        ] {
            let secrets = ArgumentSecrets::of(&[argument.into()]);
            assert_eq!(secrets.redact(argument), shown);
        }
    }
}
