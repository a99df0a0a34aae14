//! `[copy]`.

use pitr_foundation::storage::is_inside;
use pitr_operations::retention::period::MIN_PERIOD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ByteSize, ConfigError, RETENTION_RULE, Span, StorageUrl};

/// `[copy]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct CopyConfig {
    /// The storage of the second copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub url: Option<StorageUrl>,
    /// How far back the copy can be restored; `None`: nothing is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Span>,
    /// The pause between two passes.
    pub interval: Span,
    /// Bytes that are copied in a second.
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
        let refuse = |key, value: String, rule| Err(ConfigError::Value { key, value, rule });
        if self.interval < Span::from_secs(1) {
            return refuse("copy.interval", self.interval.to_string(), "at least 1s");
        }
        if let Some(period) = self.retention.filter(|period| period.get() < MIN_PERIOD) {
            return refuse("copy.retention", period.to_string(), RETENTION_RULE);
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
