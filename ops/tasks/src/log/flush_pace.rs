//! Chooses how often the stores flush a task. Each flush adds a meta, and `br restore point` lists and reads all that are retained.

use std::fmt;
use std::time::Duration;

use pitr_tikv::tikv_version::table::NO_FLUSH_NOW;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The interval of TiKV and of a sidecar, unless it is set.
pub const DEFAULT_FLUSH_SECONDS: u64 = 180;
const MIN_SECONDS: u64 = 5;
/// Beyond this, requests gain little: TiKV flushes after four fifths of its interval.
const MAX_REQUESTED_SECONDS: u64 = 120;
/// Each round overwrites the checkpoints and the catalog. Some MinIO releases refuse more than 10,000 versions of an object, and a
/// lifecycle rule needs up to two days to delete them.
const VERSIONED_SECONDS: u64 = 40;
/// A meta grows with the regions of its store, even if it is empty.
const META_BYTES_PER_SECOND: u64 = 16 << 10;

/// A log without a retention period is budgeted like one that retains this much, until it is older.
const ASSUMED_RETENTION_SECONDS: u64 = 14 * 24 * 3600;

/// Returns how many metas a storage should retain at most. `lists_from_name`: whether a probe has shown that for a server of Azure.
pub fn meta_budget(uri: &str, lists_from_name: bool) -> u64 {
    // Directories and older servers of Azure read all names for each partial listing.
    match uri.split_once("://") {
        Some(("azure" | "azblob", _)) if !lists_from_name => 20_000,
        Some(("s3" | "gcs" | "gs" | "azure" | "azblob", _)) => 1_500_000,
        _ => 250_000,
    }
}

/// The value of `log-backup.max-flush-interval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// None was given.
    Unset,
    /// `auto`.
    Auto,
    /// This many seconds.
    Fixed(u64),
}

/// The archive, or its copy.
#[derive(Clone, Copy, Debug)]
pub struct RetainedLog {
    /// See [`meta_budget`].
    pub budget: u64,
    /// How much log its settings retain; `None` if nothing is deleted.
    pub seconds: Option<u64>,
}

/// The sidecars, or the stores if they write the log.
#[derive(Clone, Copy, Debug)]
pub struct Writers {
    /// Their longest `log-backup.max-flush-interval`.
    pub seconds: u64,
    /// Whether all of them flush on request.
    pub takes_requests: bool,
}

/// The inputs of [`FlushPace::choose`].
#[derive(Clone, Debug)]
pub struct Facts {
    /// The setting of `serve`.
    pub setting: Setting,
    /// Who flushes.
    pub writers: Writers,
    /// The number of stores. One that flushes twice in a round counts twice.
    pub stores: u64,
    /// The average size of a recent meta.
    pub meta_bytes: u64,
    /// Whether the archive is in a versioned bucket of a server that may limit the versions of an object.
    pub may_limit_versions: bool,
    /// The archive and its copy.
    pub logs: Vec<RetainedLog>,
    /// The age of the oldest log. Pins or a failing job may retain more than the settings do.
    pub age_seconds: u64,
}

/// Why flushes are not more frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FlushLimit {
    /// This is the shortest automatic interval.
    Minimum,
    /// `log-backup.max-flush-interval` is set in `serve` or in TiKV.
    Setting,
    /// The number of retained metas.
    ObjectBudget,
    /// Much more log is retained than the settings ask for, and it has used up the budget of metas.
    OldLog,
    /// The size of the metas.
    MetaSize,
    /// The versions of an object that an S3-compatible server may allow.
    ObjectVersions,
    /// The archive or its copy has no retention period, and has grown old.
    NoRetention,
    /// A TiKV cannot flush on request.
    TikvVersion,
    /// Another version has chosen the interval.
    #[serde(other)]
    Unknown,
}

/// How often the stores flush a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FlushPace {
    /// The time between two flushes of a store.
    pub interval_seconds: u64,
    /// Whether the coordinator requests them. Otherwise each store follows its own interval.
    pub requested: bool,
    /// Why they are not more frequent.
    pub limited_by: FlushLimit,
    /// The shorter interval that would apply if it were set in every store or sidecar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted_seconds: Option<u64>,
}

impl FlushPace {
    /// The stores follow their own interval.
    pub fn unrequested(interval_seconds: u64, limited_by: FlushLimit) -> Self {
        FlushPace {
            interval_seconds,
            requested: false,
            limited_by,
            wanted_seconds: None,
        }
    }

    /// Chooses the pace.
    pub fn choose(facts: &Facts) -> Self {
        let own = facts.writers.seconds;
        let (wanted, limited_by) = match facts.setting {
            Setting::Fixed(seconds) => (seconds, FlushLimit::Setting),
            Setting::Unset if own != DEFAULT_FLUSH_SECONDS => (own, FlushLimit::Setting),
            Setting::Unset | Setting::Auto => within_budget(facts),
        };
        if wanted >= own {
            return Self::unrequested(
                own,
                if wanted > own {
                    FlushLimit::Setting
                } else {
                    limited_by
                },
            );
        }

        if facts.writers.takes_requests {
            return FlushPace {
                requested: true,
                ..Self::unrequested(wanted, limited_by)
            };
        }
        FlushPace {
            wanted_seconds: Some(wanted),
            ..Self::unrequested(own, FlushLimit::TikvVersion)
        }
    }
}

fn within_budget(facts: &Facts) -> (u64, FlushLimit) {
    let mut limits = vec![(
        facts.meta_bytes / META_BYTES_PER_SECOND,
        FlushLimit::MetaSize,
    )];
    if facts.may_limit_versions {
        limits.push((VERSIONED_SECONDS, FlushLimit::ObjectVersions));
    }
    for log in &facts.logs {
        let Some(seconds) = log.seconds else {
            // The interval grows with the age, so the number of metas grows only with its logarithm.
            let (seconds, limit) = match facts.age_seconds {
                ..=ASSUMED_RETENTION_SECONDS => {
                    (ASSUMED_RETENTION_SECONDS, FlushLimit::ObjectBudget)
                }
                age => (age, FlushLimit::NoRetention),
            };
            limits.push((
                facts.stores.saturating_mul(seconds).div_ceil(log.budget),
                limit,
            ));
            continue;
        };
        // A longer interval removes none of the metas that were written already, so it bounds their number only for a while.
        let budget_seconds = seconds.max(log.budget * MIN_SECONDS / facts.stores.max(1));
        if facts.age_seconds > budget_seconds.saturating_add(budget_seconds / 2) {
            return (DEFAULT_FLUSH_SECONDS, FlushLimit::OldLog);
        }
        let seconds = seconds.max(facts.age_seconds);
        limits.push((
            facts.stores.saturating_mul(seconds).div_ceil(log.budget),
            FlushLimit::ObjectBudget,
        ));
    }
    match limits.into_iter().max_by_key(|(seconds, _)| *seconds) {
        Some((seconds, limit)) if seconds > MAX_REQUESTED_SECONDS => (DEFAULT_FLUSH_SECONDS, limit),
        Some((seconds, limit)) if seconds > MIN_SECONDS => (seconds, limit),
        _ => (MIN_SECONDS, FlushLimit::Minimum),
    }
}

impl fmt::Display for FlushPace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "every {}",
            humantime::format_duration(Duration::from_secs(self.interval_seconds))
        )?;
        f.write_str(match self.limited_by {
            FlushLimit::Minimum | FlushLimit::Unknown => "",
            FlushLimit::Setting => ", as set by `log-backup.max-flush-interval`",
            FlushLimit::ObjectBudget => ", to limit the number of retained objects",
            FlushLimit::OldLog => {
                ", because pins or a failing job retain much more log than `--retention`"
            }
            FlushLimit::MetaSize => ", to limit the metadata of many regions",
            FlushLimit::ObjectVersions => ", to limit the versions of objects in this bucket",
            FlushLimit::NoRetention => {
                "; more often with `--retention`, and `--copy-retention` for a copy"
            }
            FlushLimit::TikvVersion => {
                let versions = NO_FLUSH_NOW.versions();
                return write!(
                    f,
                    ", because TiKV {versions} follows only its own `log-backup.max-flush-interval`"
                );
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(uri: &str, days: Option<u64>) -> RetainedLog {
        RetainedLog {
            budget: meta_budget(uri, false),
            seconds: days.map(|days| days * 24 * 3600),
        }
    }

    fn defaults() -> Facts {
        Facts {
            setting: Setting::Unset,
            writers: Writers {
                seconds: 180,
                takes_requests: true,
            },
            stores: 3,
            meta_bytes: 500,
            may_limit_versions: false,
            logs: vec![log("s3://b/p", Some(14))],
            age_seconds: 0,
        }
    }

    fn chosen(facts: &Facts) -> (u64, bool, FlushLimit) {
        let pace = FlushPace::choose(facts);
        (pace.interval_seconds, pace.requested, pace.limited_by)
    }

    #[test]
    fn the_interval_keeps_the_retained_metas_within_the_budget() {
        for (uri, stores, days, expected) in [
            ("s3://b/p", 3, 14, 5),
            ("gcs://b/p", 12, 37, 26),
            ("s3://b/p", 100, 14, 81),
            ("s3://b/p", 100, 37, 180),
            ("local:///p", 1, 14, 5),
            ("/p", 3, 14, 15),
            ("azure://b/p", 1, 14, 61),
        ] {
            let (seconds, requested, _) = chosen(&Facts {
                stores,
                logs: vec![log(uri, Some(days))],
                ..defaults()
            });
            assert_eq!(
                (seconds, requested),
                (expected, expected < 180),
                "{uri}, {stores} stores"
            );
        }
    }

    #[test]
    fn a_forgotten_pin_ends_the_requests() {
        const DAY: u64 = 24 * 3600;
        for (uri, stores) in [("s3://b/p", 3), ("s3://b/p", 100), ("/p", 1), ("/p", 3)] {
            let on_day = |day: u64| {
                chosen(&Facts {
                    stores,
                    logs: vec![log(uri, Some(14))],
                    age_seconds: day * DAY,
                    ..defaults()
                })
            };
            let requested = (0..365).map(on_day).filter(|(_, requested, _)| *requested);
            let metas: u64 = requested.map(|(seconds, ..)| stores * DAY / seconds).sum();
            assert!(metas < meta_budget(uri, false) * 3 / 2, "{uri}: {metas}");
            assert!(on_day(16).1, "an audit may delay retention");
            assert_eq!(on_day(365), (180, false, FlushLimit::OldLog));
        }
    }

    #[test]
    fn without_a_retention_period_it_grows_with_the_log() {
        let on_day = |day: u64| {
            chosen(&Facts {
                logs: vec![log("s3://b/p", None)],
                age_seconds: day * 24 * 3600,
                ..defaults()
            })
        };
        assert_eq!(on_day(28), (5, true, FlushLimit::Minimum));
        assert_eq!(on_day(100), (18, true, FlushLimit::NoRetention));
        assert_eq!(on_day(1000), (180, false, FlushLimit::NoRetention));
    }

    #[test]
    fn a_copy_and_large_metas_lengthen_it() {
        let with_copy = |days| Facts {
            logs: vec![log("s3://b/p", Some(14)), log("s3://c/p", days)],
            ..defaults()
        };
        assert_eq!(
            chosen(&with_copy(Some(97))),
            (17, true, FlushLimit::ObjectBudget)
        );
        assert_eq!(chosen(&with_copy(None)), (5, true, FlushLimit::Minimum));
        assert_eq!(
            chosen(&Facts {
                meta_bytes: 257_000,
                ..defaults()
            }),
            (15, true, FlushLimit::MetaSize)
        );
    }

    #[test]
    fn versions_lengthen_it_unless_it_is_set() {
        for (setting, expected) in [
            (Setting::Unset, (40, true, FlushLimit::ObjectVersions)),
            (Setting::Fixed(5), (5, true, FlushLimit::Setting)),
        ] {
            let facts = Facts {
                setting,
                may_limit_versions: true,
                ..defaults()
            };
            assert_eq!(chosen(&facts), expected);
        }
    }

    #[test]
    fn explicit_intervals_win() {
        use {FlushLimit as Limit, Setting::*};
        for (setting, seconds, expected) in [
            (Fixed(180), 180, (180, false, Limit::Setting)),
            (Fixed(10), 180, (10, true, Limit::Setting)),
            (Unset, 600, (600, false, Limit::Setting)),
            (Unset, 180, (5, true, Limit::Minimum)),
            (Auto, 30, (5, true, Limit::Minimum)),
        ] {
            let writers = Writers {
                seconds,
                takes_requests: true,
            };
            let facts = Facts {
                setting,
                writers,
                ..defaults()
            };
            assert_eq!(chosen(&facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn an_older_tikv_needs_its_own_setting() {
        let writers = Writers {
            seconds: 180,
            takes_requests: false,
        };
        let pace = FlushPace::choose(&Facts {
            writers,
            ..defaults()
        });
        assert_eq!((pace.requested, pace.wanted_seconds), (false, Some(5)));
        assert!(pace.to_string().contains("before 8.5.6"), "{pace}");
    }
}
