//! Collects the records of the running processes into one report for a task.

use pitr_authority::election::COORDINATORS;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::cluster::members::{Member, StoreStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::record::{JOBS, JobRecord, key, lock_key};
use super::status::{JobSettings, JobStatus};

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
    /// The jobs of all running processes.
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
        match (&leader, record_of(None)) {
            (None, Some(record)) => reports.job_settings = Some(record.settings),
            (_, Some(record)) if lock.is_some_and(|lock| lock.value == record.daemon) => {
                reports.job_settings = Some(record.settings);
                reports.jobs = record.jobs;
            }
            // A coordinator of an older version leaves the record of its predecessor in place.
            _ => {}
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

    /// Describes the coordinator.
    pub fn coordinator_line(&self) -> String {
        match &self.coordinator {
            Some(process) if process.host.is_empty() => "elected, address unknown".to_owned(),
            Some(process) => format!("{} on host {}", process.address, process.host),
            None => "no `serve` process is elected".to_owned(),
        }
    }

    /// Describes the retention period, if it is known.
    pub fn retention_line(&self) -> Option<String> {
        let period = self.job_settings.as_ref()?.retention();
        Some(period.unwrap_or_else(|| "not set, so nothing is deleted".to_owned()))
    }
}
