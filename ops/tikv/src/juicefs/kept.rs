//! For how long the contents of deleted files can come back. The trash of the volume keeps them first, and its bucket may keep them afterwards.
//! The same holds for contents that JuiceFS replaces when it compacts a file.

use std::fmt;
use std::time::Duration;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_storage::cloud::{CloudAccess, Retention};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use super::bucket;
use crate::cluster::Cluster;
use crate::juicefs;

/// How long a bucket is asked.
const LIMIT: Duration = Duration::from_secs(5);
/// Seconds.
const DAY: u64 = 86_400;

/// How far back a volume must be restorable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The age of a log from which nothing is deleted automatically.
    Age(Duration),
    /// The retention period. It applies from the start, because deleted contents cannot be retained afterwards.
    Retention(Duration),
}

impl Reach {
    /// The days for which deleted contents are needed.
    pub fn days(self) -> u64 {
        match self {
            Reach::Age(age) => age.as_secs() / DAY,
            Reach::Retention(period) => period.as_secs().div_ceil(DAY),
        }
    }
}

/// What a volume keeps of deleted contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct KeptContents {
    /// Days for which they stay in the trash (`trash-days`).
    pub trash_days: u64,
    /// Whether the bucket keeps what JuiceFS deletes; null if that is not known.
    pub keeps_deleted: Option<bool>,
    /// Days for which the bucket keeps it; null if there is no limit, or if that is not known.
    pub kept_days: Option<u32>,
    /// Why nothing is known of the bucket; null if something is.
    pub problem: Option<String>,
}

impl KeptContents {
    /// Asks the bucket of a volume; `None` if the settings of the volume cannot be read now.
    pub async fn of_volume(
        cluster: &Cluster,
        volume: &str,
        now: Ts,
        clouds: &CloudAccess,
    ) -> Option<Self> {
        let setting = juicefs::setting(cluster, volume, now).await?;
        Some(Self::of_setting(&setting, clouds).await)
    }

    /// Asks the bucket of a volume with these settings.
    pub async fn of_setting(setting: &juicefs::Setting, clouds: &CloudAccess) -> Self {
        let retention = timeout(LIMIT, bucket::retention(setting, clouds))
            .await
            .map_err(|_| "it does not respond".to_owned())
            .and_then(|answer| answer.map_err(|failure: Failure| failure.what));
        let (keeps_deleted, kept_days, problem) = match retention {
            Ok(Retention::Nothing) => (Some(false), None, None),
            Ok(Retention::Days(days)) => (Some(true), Some(days), None),
            Ok(Retention::Unlimited) => (Some(true), None, None),
            Ok(Retention::Unknown) => (
                None,
                None,
                Some("it does not report this setting".to_owned()),
            ),
            Err(why) => (None, None, Some(why)),
        };
        KeptContents {
            trash_days: setting.trash_days,
            keeps_deleted,
            kept_days,
            problem,
        }
    }

    /// The earliest time whose contents still exist. The trash counts only since `configured_at`, the last change of the volume's
    /// settings, because it may have been shorter before.
    pub fn retained_from(&self, now: Ts, configured_at: Ts) -> Ts {
        let Some(bucket_days) = self.bucket_days() else {
            return Ts::ZERO;
        };
        let days_ago = |days: u64| {
            let ms = days.saturating_mul(DAY * 1_000);
            Ts::compose(now.physical_ms().saturating_sub(ms), 0)
        };
        let with_trash = days_ago(self.trash_days.saturating_add(bucket_days)).max(configured_at);
        with_trash.min(days_ago(bucket_days))
    }

    /// The days for which the bucket is known to retain deleted objects; `None` if there is no limit.
    fn bucket_days(&self) -> Option<u64> {
        if self.keeps_deleted == Some(true) {
            self.kept_days.map(u64::from)
        } else {
            Some(0)
        }
    }

    /// A sentence if the archive goes further back than the contents do.
    pub fn warning(&self, reach: Reach) -> Option<String> {
        let window = reach.days();
        let days = self.trash_days.saturating_add(self.bucket_days()?);
        if days > 0 && days >= window {
            return None;
        }
        let reach = match (reach, window) {
            (_, 0) => String::new(),
            (Reach::Retention(_), days) => {
                format!(", but the retention period needs {}", counted(days, "day"))
            }
            (Reach::Age(_), days) => format!(
                ", and the volume can be restored to {} ago",
                counted(days, "day")
            ),
        };
        Some(format!(
            "{self}{reach}: files from an earlier point in time would be restored without their contents"
        ))
    }
}

impl fmt::Display for KeptContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trash = counted(self.trash_days, "day");
        write!(
            f,
            "the contents of deleted files are retained for {trash} (`trash-days`), and "
        )?;
        match (self.keeps_deleted, self.kept_days, &self.problem) {
            (Some(true), Some(days), _) => write!(
                f,
                "the bucket retains them for {}",
                counted(days, "more day")
            ),
            (Some(true), None, _) => f.write_str("the bucket retains them after that"),
            (Some(false), ..) => f.write_str("the bucket does not retain them after that"),
            (None, _, problem) => {
                let problem = problem.as_deref().unwrap_or_default();
                write!(
                    f,
                    "whether the bucket retains them after that is unknown: {problem}"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_trash_does_not_bring_back_what_was_deleted_before() {
        let day = |day: u64| Ts::compose(day * DAY * 1_000, 0);
        let retained_from = |kept_days: Option<u32>, configured| {
            let kept = KeptContents {
                trash_days: 7,
                keeps_deleted: Some(kept_days.is_some()),
                kept_days,
                problem: None,
            };
            kept.retained_from(day(100), day(configured))
        };
        assert_eq!(retained_from(None, 10), day(93));
        assert_eq!(retained_from(None, 98), day(98));
        assert_eq!(retained_from(Some(30), 10), day(63));
        assert_eq!(retained_from(Some(30), 98), day(70));
    }

    #[test]
    fn contents_have_to_stay_for_as_long_as_the_archive_goes_back() {
        let warns = |trash_days, keeps_deleted, kept_days, window_days| {
            let kept = KeptContents {
                trash_days,
                keeps_deleted,
                kept_days,
                problem: None,
            };
            kept.warning(Reach::Age(Duration::from_secs(window_days * DAY)))
                .is_some()
        };
        assert!(warns(0, Some(false), None, 0));
        assert!(!warns(1, Some(false), None, 1));
        assert!(warns(1, Some(false), None, 2));
        assert!(warns(1, None, None, 2));
        assert!(!warns(1, Some(true), Some(30), 31));
        assert!(warns(1, Some(true), Some(30), 32));
        assert!(!warns(0, Some(true), None, 1000));
    }
}
