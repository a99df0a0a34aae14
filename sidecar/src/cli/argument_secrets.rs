//! Removes the credentials of the command line from errors.
//!
//! A URL that is parsed as a storage hides its own. One that lacks its flag, or follows another flag, is only text, which errors quote.

use std::ffi::OsString;

use pitr_format::redact::secrets_in;

/// The texts to replace, each with its replacement.
#[derive(Default)]
pub(super) struct ArgumentSecrets(Vec<(String, String)>);

impl ArgumentSecrets {
    pub fn of(arguments: &[OsString]) -> Self {
        let mut found = Vec::new();
        for argument in arguments {
            found.extend(secrets_in(&argument.to_string_lossy()));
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
            ("tikv://pd/v?password=s", "tikv://pd/v?password=redacted"),
            (
                "s3:/b?access-key=k&endpoint=http://h",
                "s3:/b?access-key=redacted&endpoint=http://h",
            ),
            ("s3:/b?session-token=t", "s3:/b?session-token=redacted"),
            (
                "s3://b?region=r;secret-access-key=s",
                "s3://b?region=redacted",
            ),
            ("s3://b?unforeseen=s", "s3://b?unforeseen=redacted"),
            ("token=1", "token=1"),
            ("vol:/a@b", "vol:/a@b"),
        ] {
            let secrets = ArgumentSecrets::of(&[argument.into()]);
            assert_eq!(secrets.redact(argument), shown);
        }
    }
}
