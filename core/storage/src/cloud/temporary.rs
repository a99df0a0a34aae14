//! Credentials in a URL that end by themselves. A log runs for months, so whoever starts one is warned.

use std::time::SystemTime;

use jiff::Timestamp;
use percent_encoding::percent_decode_str;
use pitr_proto::backup::storage_backend::Backend;

use super::CloudLocation;

/// Credentials of a place that will not do for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TemporaryKeys {
    /// When they end; AWS's do not say.
    pub end: Option<SystemTime>,
}

impl CloudLocation {
    /// The place's own credentials, if they end by themselves and nobody renews them.
    pub fn temporary_keys(&self) -> Option<TemporaryKeys> {
        match &self.backend {
            Backend::S3(s3) if !s3.session_token.is_empty() => Some(TemporaryKeys { end: None }),
            Backend::AzureBlobStorage(azure) => {
                let end = system_time(end_of_sas(&azure.access_sig)?);
                Some(TemporaryKeys { end })
            }
            _ => None,
        }
    }
}

/// Times before 1970 become 1970. The conversion of `jiff` needs its feature `std`.
pub(super) fn system_time(time: Timestamp) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(time.as_duration().try_into().unwrap_or_default())
}

/// The end that a shared access signature names (`se=`). One that refers to a policy of the container has none.
pub(super) fn end_of_sas(sas: &str) -> Option<Timestamp> {
    let mut parameters = sas.trim_start_matches('?').split('&');
    let end = parameters.find_map(|parameter| parameter.strip_prefix("se="))?;
    let end = percent_decode_str(end).decode_utf8().ok()?;
    match end.contains('T') {
        true => end.parse().ok(),
        false => format!("{end}T00:00:00Z").parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_access_signature_says_when_it_ends() {
        let end = |sas: &str| end_of_sas(sas).map(|end| end.to_string());
        for (sas, expected) in [
            (
                "?sv=1&se=2026-12-31T23%3A59%3A59Z&sig=x",
                "2026-12-31T23:59:59Z",
            ),
            ("se=2026-12-31T23:59Z", "2026-12-31T23:59:00Z"),
            ("se=2026-12-31", "2026-12-31T00:00:00Z"),
        ] {
            assert_eq!(end(sas).as_deref(), Some(expected), "{sas}");
        }
        assert_eq!(end("sv=1&si=policy&sig=x"), None);
        assert_eq!(end(""), None);
    }
}
