//! The record of the jobs in PD. It outlives its process: the successor continues it, and `status` names the settings to restart it with.

use pitr_buckets::storage::uri_of_task;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};

use super::status::{JobSettings, JobStatus};

/// The prefix of the records. `coordinator` for the jobs of the whole archive, `lock` or the ID of a store follows, and then the storage.
pub(super) const JOBS: &str = "/tikv-pitr/v1/jobs/";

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

    /// Removes the records of all processes for a task that was stopped.
    pub async fn remove_all(cluster: &Cluster, task: &Task) -> Result<(), Failure> {
        let (records, _) = cluster.etcd.get_prefix(JOBS.as_bytes()).await?;
        let uri = uri_of_task(&task.info);
        for record in records {
            let key = String::from_utf8_lossy(&record.key[JOBS.len()..]);
            // The lock goes with the lease of its holder.
            if matches!(key.split_once('/'), Some((runner, storage)) if runner != "lock" && storage == uri)
            {
                cluster.etcd.delete(&record.key).await?;
            }
        }
        Ok(())
    }

    pub(super) fn decode(value: &[u8], task: &Task) -> Option<Self> {
        let record: JobRecord = serde_json::from_slice(value).ok()?;
        (record.start_ts == task.info.start_ts).then_some(record)
    }
}

/// Returns the key that has the ID of the process which runs the jobs of a task's archive.
pub fn lock_key(task: &Task) -> String {
    format!("{JOBS}lock/{}", uri_of_task(&task.info))
}

pub(super) fn key(task: &Task, store_id: Option<u64>) -> String {
    let runner = store_id.map_or("coordinator".to_owned(), |id| id.to_string());
    format!("{JOBS}{runner}/{}", uri_of_task(&task.info))
}
