//! Merges the settings of the processes that have `-s` for one archive, toward keeping more. Only one of them runs the jobs.
//!
//! A process without a setting has no opinion on it. Periods and counts are merged by their maximum, the intervals and the rate
//! limit of snapshots by their minimum. Work that needs credentials of another process is not taken over, but reported.

use std::net::SocketAddr;

use pitr_catalog::states::{PolicyChange, Unit};
use pitr_cluster::tasks::Task;
use pitr_notation::{size, time};
use pitr_tasks::log::job_reports::{ConfiguredWork, JobSettings};
use serde::{Deserialize, Serialize};

use super::upkeep::Upkeep;
use crate::config::{Config, Interval, StorageUrl};

/// What one process asks for. It is announced in PD, so it has no credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::serve) struct Settings {
    pub host: String,
    /// Its status address, unless the system chooses the port.
    pub address: Option<SocketAddr>,
    pub retention_seconds: Option<u64>,
    /// Weeks, months and years.
    keep: [Option<u32>; 3],
    timezone: Option<String>,
    pub copy: Option<String>,
    pub copy_retention_seconds: Option<u64>,
    br_backups: Option<String>,
    /// Whether `br-backups` is `none`.
    pub ignores_br: bool,
    derives_snapshots: bool,
    verifies: bool,
    pub snapshot_interval: Option<Interval>,
    pub snapshot_schedule: Option<String>,
    pub snapshot_rate_limit: Option<u64>,
    pub flush_interval: Option<Interval>,
}

impl Settings {
    /// Returns `None` if the process has no `-s` for the task.
    pub fn of(config: &Config, task: &Task, host: String) -> Option<Self> {
        // There is no `..`, so that a new setting does not compile until it is merged or declared local.
        let Config {
            status_addr,
            retention,
            keep_weekly,
            keep_monthly,
            keep_yearly,
            keep_timezone,
            copy,
            br_backups,
            given_flush_interval,
            snapshot_from_archive_after,
            snapshot_schedule,
            // These depend on other settings, so their methods are used.
            snapshot_interval: _,
            snapshot_rate_limit: _,
            verify_restore_interval: _,
            derived: _,
            // These concern only this process, its role or the whole cluster.
            pd_endpoints: _,
            source: _,
            task_name: _,
            allow_unsafe_version: _,
            store_id: _,
            store_address: _,
            advertise_status_addr: _,
            front_status_addr: _,
            store_status_addr: _,
            log_backup_addr: _,
            advertise_log_backup_addr: _,
            relay: _,
            coordinator: _,
            pause_lag_limit: _,
            lock_standstill: _,
            unlogged_check_interval: _,
            claim_renewal: _,
            job_cpu_limit: _,
            restore_time_limit: _,
            lag_limit: _,
            memory_budget: _,
            temp_path: _,
            temp_file_quota: _,
            log_backup: _,
            log_sorting: _,
            gc_driver: _,
            security: _,
            storage: _,
            encryption: _,
            restore: _,
            is_standstill_given: _,
            is_sorting_given: _,
            duration_warnings: _,
        } = config;
        config.protects(task).then(|| Settings {
            host,
            address: Some(*status_addr).filter(|address| address.port() != 0),
            retention_seconds: retention.map(|period| period.get().as_secs()),
            keep: [*keep_weekly, *keep_monthly, *keep_yearly],
            timezone: keep_timezone.clone(),
            copy: copy.url.clone().map(String::from),
            copy_retention_seconds: copy.retention.map(|period| period.get().as_secs()),
            br_backups: br_backups_url(config).cloned().map(String::from),
            ignores_br: br_backups.is_some() && br_backups_url(config).is_none(),
            snapshot_interval: config.given_snapshot_interval(),
            snapshot_schedule: snapshot_schedule.as_ref().map(ToString::to_string),
            snapshot_rate_limit: config.snapshot_rate(),
            flush_interval: *given_flush_interval,
            derives_snapshots: snapshot_from_archive_after.is_some(),
            verifies: !config.verify_restore_interval_of(task).is_zero(),
        })
    }

    /// Identifies the process that asks for the retention period of these merged settings.
    pub fn retention_owner(&self, own: &Settings, others: &[Settings]) -> String {
        let mut all = [own].into_iter().chain(others);
        let owner = all.find(|it| it.retention_seconds == self.retention_seconds);
        let Settings { host, address, .. } = owner.unwrap_or(own);
        address.map_or(host.clone(), |address| format!("{host} {address}"))
    }

    /// Returns whether the two differ only in their process.
    pub fn agrees_with(&self, other: &Settings) -> bool {
        Settings {
            host: other.host.clone(),
            address: other.address,
            ..self.clone()
        } == *other
    }

    pub fn policy(&self) -> PolicyChange {
        PolicyChange::raising(self.keep, self.timezone.as_deref())
    }

    /// Returns the settings that this process applies, and what it reports of all.
    pub fn merge(&self, others: &[Settings]) -> (Settings, JobSettings) {
        let merged = others.iter().fold(self.clone(), Settings::merged_with);
        let mut report = JobSettings {
            host: self.host.clone(),
            retention_seconds: merged.retention_seconds,
            ..JobSettings::default()
        };
        let all = || [self].into_iter().chain(others);
        for (position, (job, applied)) in merged.flags().into_iter().enumerate() {
            let mut asked =
                all().filter_map(|it| Some((it.flags().swap_remove(position).1?, &it.host)));
            let first = asked
                .clone()
                .min_by_key(|(flag, _)| Some(flag) != applied.as_ref());
            let Some((setting, host)) = first else {
                continue;
            };
            if let Some((other, other_host)) = asked.find(|(flag, _)| *flag != setting) {
                report.conflicts.push(format!("the settings conflict: `{setting}` on host {host} applies, not `{other}` on host {other_host}"));
            }
            report.configured.extend(job.map(|job| ConfiguredWork {
                job: job.label().to_owned(),
                setting,
                host: host.clone(),
            }));
        }
        (merged, report)
    }

    fn merged_with(self, other: &Settings) -> Settings {
        let limits = [self.snapshot_rate_limit, other.snapshot_rate_limit];
        let of_same_copy = other
            .copy_retention_seconds
            .filter(|_| other.copy == self.copy);
        Settings {
            retention_seconds: self.retention_seconds.max(other.retention_seconds),
            keep: std::array::from_fn(|unit| self.keep[unit].max(other.keep[unit])),
            timezone: self.timezone.or(other.timezone.clone()),
            copy_retention_seconds: self.copy_retention_seconds.max(of_same_copy),
            ignores_br: self.ignores_br || other.ignores_br,
            snapshot_interval: shorter([self.snapshot_interval, other.snapshot_interval]),
            snapshot_schedule: self.snapshot_schedule.or(other.snapshot_schedule.clone()),
            snapshot_rate_limit: limits.into_iter().flatten().min(),
            flush_interval: shorter([self.flush_interval, other.flush_interval]),
            // Work that needs the credentials or the resources of the other process is reported as missing.
            copy: self.copy,
            br_backups: self.br_backups,
            derives_snapshots: self.derives_snapshots,
            verifies: self.verifies,
            host: self.host,
            address: self.address,
        }
    }

    /// Returns the configured work that these settings do not start.
    pub(super) fn missing(&self, report: &JobSettings) -> Vec<(Upkeep, ConfiguredWork)> {
        let unset = self.flags().into_iter().filter(|(_, flag)| flag.is_none());
        let find = |job: Upkeep| {
            Some((
                job,
                report
                    .configured
                    .iter()
                    .find(|it| it.job == job.label())?
                    .clone(),
            ))
        };
        unset.filter_map(|(job, _)| find(job?)).collect()
    }

    /// Returns what a process without `-s` reports: the work of its predecessor. Version 0.3.0 recorded only the period.
    pub fn inherit(mut previous: JobSettings) -> JobSettings {
        if previous.configured.is_empty() {
            let known = Settings {
                host: previous.host,
                retention_seconds: previous.retention_seconds,
                ..Settings::default()
            };
            return known.merge(&[]).1;
        }
        previous.conflicts.clear();
        previous
    }

    /// Each setting as users write it, with the job that it starts.
    fn flags(&self) -> Vec<(Option<Upkeep>, Option<String>)> {
        let flag = |name: &str, value: Option<String>| value.map(|value| format!("{name} {value}"));
        let period = |name, seconds: Option<u64>| flag(name, seconds.map(time::period));
        let switch = |name: &str, is_set: bool| is_set.then(|| name.to_owned());
        let mut flags = vec![
            (
                Some(Upkeep::Retention),
                period("--retention", self.retention_seconds),
            ),
            (
                Some(Upkeep::Copy),
                self.copy.as_deref().map(JobSettings::copy_setting),
            ),
            (
                Some(Upkeep::BrBackups),
                flag("br-backups =", self.br_backups.clone()),
            ),
            (
                Some(Upkeep::Snapshots),
                switch("snapshot-from-archive-after", self.derives_snapshots),
            ),
            (
                Some(Upkeep::Verification),
                switch("verify-restore-interval", self.verifies),
            ),
            (
                None,
                period("--copy-retention", self.copy_retention_seconds),
            ),
            (
                None,
                flag("snapshot-schedule =", self.snapshot_schedule.clone()),
            ),
            (None, flag("--keep-timezone", self.timezone.clone())),
            (
                None,
                flag(
                    "snapshot-interval =",
                    self.snapshot_interval.map(String::from),
                ),
            ),
            (
                None,
                flag(
                    "snapshot-rate-limit =",
                    self.snapshot_rate_limit.map(size::bytes),
                ),
            ),
        ];
        for (unit, count) in Unit::ALL.into_iter().zip(self.keep) {
            flags.push((
                None,
                count.map(|count| format!("--keep-{} {count}", unit.rule())),
            ));
        }
        flags
    }
}

/// Returns `br-backups`, unless it is `none`: the only valid value that is no location.
pub(super) fn br_backups_url(config: &Config) -> Option<&StorageUrl> {
    config
        .br_backups
        .as_ref()
        .filter(|url| url.location().is_ok())
}

/// A fixed interval is a promise, which `auto` would not keep.
fn shorter(intervals: [Option<Interval>; 2]) -> Option<Interval> {
    intervals
        .into_iter()
        .flatten()
        .min_by_key(|interval| (*interval == Interval::Auto, *interval))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_settings() -> Vec<Settings> {
        let mut all = Vec::new();
        for days in [None, Some(7), Some(90)] {
            for monthly in [None, Some(3), Some(12)] {
                for copy in [None, Some("local:///a"), Some("local:///b")] {
                    all.push(Settings {
                        host: format!("host-{}", all.len()),
                        retention_seconds: days.map(|days: u64| days * 86_400),
                        keep: [None, monthly, None],
                        copy: copy.map(str::to_owned),
                        ..Settings::default()
                    });
                }
            }
        }
        all
    }

    #[test]
    fn another_process_never_shortens_anything_and_its_work_is_done_or_reported() {
        for own in all_settings() {
            for other in all_settings() {
                let (merged, report) = own.merge(std::slice::from_ref(&other));
                for asked in [&own, &other] {
                    assert!(merged.retention_seconds >= asked.retention_seconds);
                    assert!(merged.policy().monthly >= asked.keep[1]);
                }
                let reported = format!("{:?} {:?}", report.conflicts, merged.missing(&report));
                if let Some(url) = other.copy.filter(|url| Some(url) != own.copy.as_ref()) {
                    assert!(reported.contains(&url), "{reported}");
                }
                let periods = own.retention_seconds.zip(other.retention_seconds);
                assert_eq!(
                    reported.contains("--retention"),
                    periods.is_some_and(|(a, b)| a != b)
                );
            }
        }
    }

    #[test]
    fn the_most_frequent_snapshots_and_the_lowest_rate_apply_in_any_order() {
        let settings = |interval: Option<&str>, snapshot_rate_limit| Settings {
            snapshot_interval: interval.map(|text| text.to_owned().try_into().unwrap()),
            snapshot_rate_limit,
            ..Settings::default()
        };
        for (first, second, applied) in [
            (None, Some("auto"), "auto"),
            (None, Some("6h"), "6h"),
            (Some("auto"), Some("3d"), "3d"),
            (Some("1d"), Some("6h"), "6h"),
        ] {
            let both = [settings(first, Some(5)), settings(second, Some(3))];
            for (own, other) in [(0, 1), (1, 0)] {
                let (merged, report) = both[own].merge(&both[other..=other]);
                assert_eq!(merged, settings(Some(applied), Some(3)));
                assert_eq!(report.conflicts.len(), 1 + usize::from(first.is_some()));
            }
        }
    }

    #[test]
    fn a_successor_without_settings_reports_the_period_of_an_older_version() {
        let previous = serde_json::from_str(r#"{"host":"a","retention_seconds":86400}"#).unwrap();
        let missing = Settings::default().missing(&Settings::inherit(previous));
        assert_eq!(missing.len(), 1);
        assert_eq!(missing[0].1.setting, "--retention 1d");
    }
}
