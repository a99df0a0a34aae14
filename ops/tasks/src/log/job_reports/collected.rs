//! Collects the records of the running processes into one report for a task.

use pitr_authority::election::COORDINATORS;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::members::{Member, StoreStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::abandoned;
use super::record::{JOBS, JobRecord, key, lock_key};
use super::status::{DisabledChecks, JobSettings, JobStatus};
use crate::log::flush_pace::FlushPace;

/// The `serve` process that is elected to coordinate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ElectedProcess {
    /// Its machine; empty if that is not known.
    pub host: String,
    /// The address of its admin pages; empty if that is not known.
    pub address: String,
}

/// Who runs the jobs of a task, with which settings, and with which results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobReports {
    /// The process that coordinates the task; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<ElectedProcess>,
    /// The settings of the jobs, also after their process has ended; absent if the coordinator has not recorded them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_settings: Option<JobSettings>,
    /// The jobs of all running processes, and those that are overdue because their process is gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobStatus>,
}

impl JobReports {
    /// Reads the reports. `stores` and `coordinators` are the running processes.
    pub async fn read(
        cluster: &Cluster,
        task: &Task,
        stores: &[StoreStatus],
        coordinators: &[Member],
    ) -> Result<Self, Failure> {
        let (candidates, _) = cluster.etcd.get_prefix(COORDINATORS.as_bytes()).await?;
        let leader = candidates
            .iter()
            .min_by_key(|candidate| candidate.create_revision)
            .map(|leader| String::from_utf8_lossy(&leader.value).into_owned());
        let (records, _) = cluster.etcd.get_prefix(JOBS.as_bytes()).await?;
        let record_of = |store_id| {
            let key = key(task, store_id);
            let found = records.iter().find(|record| record.key == key)?;
            JobRecord::decode(&found.value, task)
        };

        let lock_name = lock_key(task);
        let lock = records.iter().find(|record| record.key == lock_name);

        let mut reports = JobReports::default();
        if let Some(record) = record_of(None) {
            let is_running = lock.is_some_and(|lock| lock.value == record.daemon);
            reports =
                JobReports::of_record(record, is_running, &key(task, None), time::local_now());
        }

        for store in stores {
            if let Some(sidecar) = &store.sidecar
                && let Some(record) = record_of(Some(store.store_id))
                && record.daemon == sidecar.daemon
            {
                reports.jobs.extend(record.jobs);
            }
        }

        reports.coordinator = leader.map(|leader| {
            let sidecars = stores.iter().filter_map(|store| store.sidecar.as_ref());
            sidecars
                .chain(coordinators)
                .find(|member| member.daemon == leader)
                .map(|member| ElectedProcess {
                    host: member.host.clone(),
                    address: member.address.clone(),
                })
                .unwrap_or_default()
        });
        Ok(reports)
    }

    /// A record stays in place if no process follows its own.
    fn of_record(record: JobRecord, is_running: bool, key: &str, now: Ts) -> Self {
        let jobs = if is_running {
            record.jobs
        } else {
            abandoned::overdue_jobs(&record, key, now)
        };

        JobReports {
            coordinator: None,
            job_settings: Some(record.settings),
            jobs,
        }
    }

    /// Describes the coordinator.
    pub fn coordinator_line(&self) -> String {
        match &self.coordinator {
            Some(process) if process.host.is_empty() => "elected, address unknown".to_owned(),
            Some(process) => format!("{} on host {}", process.address, process.host),
            None => "no `serve` process is elected".to_owned(),
        }
    }

    /// Says which checks of the log a setting has turned off. That may be intended, so it is no warning.
    pub fn disabled_checks(&self) -> Option<&'static str> {
        let settings = self.job_settings.as_ref().filter(|_| self.has_jobs())?;
        Some(match settings.disabled_checks? {
            DisabledChecks::AllButAudit => {
                "nothing checks this log, and only a new snapshot audits it, while `verify-restore-interval` is 0s"
            }
            DisabledChecks::All => {
                "nothing checks or audits this log while `verify-restore-interval` is 0s"
            }
        })
    }

    /// Appends to `text` which checks of the log do not run, and why.
    pub fn with_missing_checks(&self, text: &str) -> String {
        let unreported =
            "no process reports checks or audits of this log, which need a running `serve`";
        match self
            .disabled_checks()
            .or((!self.has_jobs()).then_some(unreported))
        {
            Some(missing) => format!("{text}; {missing}"),
            None => text.to_owned(),
        }
    }

    fn has_jobs(&self) -> bool {
        self.jobs.iter().any(|job| job.store_id.is_none())
    }

    /// Returns how often the stores flush, if that is known and a coordinator runs.
    pub fn flush_pace(&self) -> Option<FlushPace> {
        self.coordinator
            .as_ref()
            .and(self.job_settings.as_ref()?.flush_pace)
    }

    /// Describes the retention period, if it is known.
    pub fn retention_line(&self) -> Option<String> {
        let period = self.job_settings.as_ref()?.retention();
        Some(period.unwrap_or_else(|| "not set, so nothing is deleted".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::status::fixture::report;
    use crate::status::health::{self, Cause, LAG_LIMIT, TaskFacts};

    fn minute(minute: u64) -> Ts {
        Ts::compose(1_800_000_000_000 + minute * 60_000, 0)
    }

    /// The first job succeeded at minute 0, and each further one a minute later.
    fn reports(names: &[&str], is_running: bool, now: u64) -> JobReports {
        let jobs = names.iter().zip(0..).map(|(name, at)| JobStatus {
            name: (*name).to_owned(),
            last_success: Some(time::show(minute(at))),
            ..JobStatus::default()
        });
        let record = JobRecord {
            settings: JobSettings {
                host: "alpha".to_owned(),
                retention_seconds: Some(7 * 24 * 3600),
                ..JobSettings::default()
            },
            jobs: jobs.collect(),
            ..JobRecord::default()
        };
        JobReports::of_record(record, is_running, "/the/key", minute(now))
    }

    #[test]
    fn jobs_without_a_process_are_overdue_an_hour_after_the_last_activity_of_any() {
        let overdue = |is_running, now| {
            let reports = reports(&["retention", "index"], is_running, now);
            assert_eq!(reports.retention_line().as_deref(), Some("7d"));
            reports.jobs.iter().filter(|job| job.overdue).count()
        };

        assert_eq!(overdue(false, 61), 0);
        assert_eq!(overdue(false, 62), 2);
        assert_eq!(overdue(true, 62), 0);
    }

    #[test]
    fn jobs_without_a_process_are_one_warning_that_says_how_to_end_it() {
        let mut task = report(5.0, None).remove(0);
        task.job_reports = reports(&["retention", "index"], false, 62);

        let facts = TaskFacts::of_report(&task);
        let mut causes = health::assess(&facts, LAG_LIMIT);
        causes.retain(|cause| matches!(cause, Cause::JobOverdue(_)));
        assert_eq!(causes.len(), 1);

        let text = format!("{}; {}", causes[0], causes[0].action(&facts));
        for part in ["no process has reported", "host alpha", "/the/key"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn checks_that_do_not_run_are_named_with_their_setting() {
        let text = |names: &[&str], disabled| {
            let mut reports = reports(names, true, 0);
            reports.job_settings.as_mut().unwrap().disabled_checks = disabled;
            reports.with_missing_checks("never")
        };

        assert_eq!(text(&["check"], None), "never");
        assert!(
            text(&["check"], Some(DisabledChecks::AllButAudit))
                .contains("only a new snapshot audits it")
        );
        assert!(
            text(&["index"], Some(DisabledChecks::All)).contains("`verify-restore-interval` is 0s")
        );
        assert!(text(&[], None).starts_with("never; no process reports"));
    }
}
