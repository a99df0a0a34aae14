//! `[copy]`.

use pitr_buckets::storage::is_inside;
use pitr_retention::period::MIN_PERIOD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ByteSize, ConfigError, RETENTION_RULE, Span, StorageUrl, at_least, refuse};

/// `[copy]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct CopyConfig {
    /// Maintain a second copy of the archive in this storage (`--copy-to`). The coordinator does it with up to an eighth of
    /// `memory-budget`. Variables such as `TIKV_PITR_COPY_AWS_ACCESS_KEY_ID` give it separate credentials. Use the same value on every
    /// sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub url: Option<StorageUrl>,
    /// How far back the copy must be restorable (`--copy-retention`); at least 1h. Without it, nothing is deleted from the copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Span>,
    /// Pause between two passes of the copy; at least 1s.
    pub interval: Span,
    /// Average bytes per second that are copied. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<ByteSize>,
}

impl Default for CopyConfig {
    fn default() -> Self {
        CopyConfig {
            url: None,
            retention: None,
            interval: Span::from_secs(60),
            rate_limit: None,
        }
    }
}

impl CopyConfig {
    pub(super) fn check(&self, archive: Option<&StorageUrl>) -> Result<(), ConfigError> {
        at_least("copy.interval", self.interval, Span::from_secs(1))?;
        if let Some(period) = self.retention.filter(|period| period.get() < MIN_PERIOD) {
            return refuse("copy.retention", period, RETENTION_RULE);
        }
        let Some(url) = &self.url else {
            return Ok(());
        };
        super::check_url(url, "copy.url")?;
        let copy = String::from(url.clone());
        match archive.cloned().map(String::from) {
            None => refuse(
                "copy.url",
                copy,
                "needs `storage.url` (`-s`), which names the archive to copy",
            ),
            Some(archive)
                if archive == copy || is_inside(&archive, &copy) || is_inside(&copy, &archive) =>
            {
                refuse(
                    "copy.url",
                    copy,
                    "the copy and the archive must not contain each other",
                )
            }
            Some(_) => Ok(()),
        }
    }
}
