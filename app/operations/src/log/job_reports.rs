//! The state of the background jobs of a task. The process that runs them records it in PD, so that every command and every other
//! process finds it. The record outlives the process: its successor continues it, and `status` names the settings to restart it with.

use std::fmt;

use pitr_authority::election::COORDINATORS;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::cluster::members::{Member, StoreStatus};
use pitr_foundation::storage::uri_of_task;
use pitr_foundation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The prefix of the records. `coordinator` or the ID of a store follows, and then the storage.
const JOBS: &str = "/tikv-pitr/v1/jobs/";
/// The name of the job that takes snapshots of the cluster.
pub const SNAPSHOT_JOB: &str = "cluster_snapshots";

/// One background job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobStatus {
    /// Its name, as in the label `work` of the metrics.
    pub name: String,
    /// The store whose sidecar runs it; absent for a job of the coordinator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_id: Option<u64>,
    /// When it last did its work, or found that there was none.
    pub last_success: Option<Shown>,
    /// Its last failure, even if it has succeeded since.
    pub last_failure: Option<JobFailure>,
    /// Failures since the last success.
    pub failures: u32,
    /// The start of its first attempt since the last success.
    pub due_since: Option<Shown>,
    /// Whether it keeps failing, or has been running for too long.
    pub overdue: bool,
}

/// A failure of a background job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobFailure {
    /// When it failed.
    pub at: Shown,
    /// The error code, such as `PITR1205`.
    pub code: String,
    /// What failed, and on which object.
    pub what: String,
    /// What to do.
    pub action: String,
}

impl JobFailure {
    /// Describes a failure at the time `at`.
    pub fn new(failure: &Failure, at: Shown) -> Self {
        let what = match failure.place.as_str() {
            "" => failure.what.clone(),
            place => format!("{} ({place})", failure.what),
        };
        JobFailure {
            at,
            code: failure.code.to_string(),
            what,
            action: failure.action.to_string(),
        }
    }
}

impl fmt::Display for JobFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = local_second(&self.at);
        write!(f, "{}: {} (at {at})", self.code, self.what)
    }
}

impl JobStatus {
    /// Returns the last failure, unless a success has followed it.
    pub fn current_failure(&self) -> Option<&JobFailure> {
        self.last_failure.as_ref().filter(|_| self.failures > 0)
    }

    /// Returns its name, with the store if it has one.
    pub fn title(&self) -> String {
        match self.store_id {
            Some(store) => format!("{} of store {store}", self.name),
            None => self.name.clone(),
        }
    }

    /// Describes why it is overdue.
    pub fn problem(&self) -> String {
        match (self.current_failure(), &self.due_since) {
            (Some(failure), _) => failure.to_string(),
            (None, Some(since)) => format!("it has not finished since {}", local_second(since)),
            (None, None) => "it has not finished".to_owned(),
        }
    }
}

impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let overdue = if self.overdue { "overdue, " } else { "" };
        write!(f, "{}: {overdue}", self.title())?;

        match &self.last_success {
            Some(at) => write!(f, "last success at {}", local_second(at))?,
            None => f.write_str("no success yet")?,
        }
        match &self.last_failure {
            Some(failure) => write!(f, "; last failure: {failure}"),
            None => Ok(()),
        }
    }
}

/// The process that recorded a time may be in another time zone.
fn local_second(at: &Shown) -> String {
    time::show(at.ts()).to_second()
}

/// The settings that the jobs of a task were given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSettings {
    /// The machine of the `serve` process that has or had them.
    pub host: String,
    /// The retention period; null if nothing is deleted.
    pub retention_seconds: Option<u64>,
}

impl JobSettings {
    /// Returns the retention period as a value of `--retention`.
    pub fn retention(&self) -> Option<String> {
        let seconds = self.retention_seconds?;
        let (size, unit) = [(24 * 3600, "d"), (3600, "h")]
            .into_iter()
            .find(|(size, _)| seconds.is_multiple_of(*size))
            .unwrap_or((1, "s"));
        Some(format!("{}{unit}", seconds / size))
    }
}

/// What one process records about its jobs for a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRecord {
    /// The start of the task. The record of an earlier task in the same storage is ignored.
    pub start_ts: u64,
    /// The ID of the process.
    pub daemon: String,
    /// The settings.
    pub settings: JobSettings,
    /// The jobs.
    pub jobs: Vec<JobStatus>,
}

impl JobRecord {
    /// Reads the record of a store's sidecar, or of the coordinator.
    pub async fn read(
        cluster: &Cluster,
        task: &Task,
        store_id: Option<u64>,
    ) -> Result<Option<Self>, Failure> {
        let found = cluster.etcd.get(key(task, store_id).as_bytes()).await?;
        Ok(found.and_then(|found| JobRecord::decode(&found.value, task)))
    }

    /// Replaces that record.
    pub async fn write(
        &self,
        cluster: &Cluster,
        task: &Task,
        store_id: Option<u64>,
    ) -> Result<(), Failure> {
        let value = serde_json::to_vec(self).map_err(Failure::internal)?;
        cluster.etcd.put(key(task, store_id), value).await?;
        Ok(())
    }

    fn decode(value: &[u8], task: &Task) -> Option<Self> {
        let record: JobRecord = serde_json::from_slice(value).ok()?;
        (record.start_ts == task.info.start_ts).then_some(record)
    }
}

fn key(task: &Task, store_id: Option<u64>) -> String {
    let runner = store_id.map_or("coordinator".to_owned(), |id| id.to_string());
    format!("{JOBS}{runner}/{}", uri_of_task(&task.info))
}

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

        let mut reports = JobReports::default();
        match (&leader, record_of(None)) {
            (None, Some(record)) => reports.job_settings = Some(record.settings),
            (Some(leader), Some(record)) if *leader == record.daemon => {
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
