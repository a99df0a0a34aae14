//! What a sidecar says of itself on `/status.json`: written by the daemon, read by the verbs that ask it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use pitr_cluster::tls::Standing;
use pitr_coordinator::CoordinatorStatus;
use pitr_notation::time;
use pitr_tikv::cluster::members::StoreStatus;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::task_state::{HeldBy, MemberTask, TaskState, TikvLog};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cluster_findings::ClusterFindings;
use super::copies::CopyStatus;
use crate::log::condition::TaskCondition;
use crate::volumes::logged::VolumeFault;

/// One task on this store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskStatus {
    /// Name of the task.
    pub name: String,
    /// Where it stands.
    #[serde(flatten)]
    pub state: TaskState,
    /// Its storage, without credentials.
    pub storage: String,
    /// Begin of its log.
    pub start_ts: u64,
    /// Restorable up to here (the value of this store's `.ts` object), if any was published.
    pub checkpoint: Option<time::Shown>,
    /// PD's time at the last flush minus the checkpoint.
    pub lag_seconds: Option<f64>,
    /// Effective GC safepoint when it was last read.
    pub gc_safe_point: Option<u64>,
    /// Records taken over from the store since the sidecar started.
    pub events: u64,
    /// Bytes of log made durable since the sidecar started.
    pub bytes: u64,
    /// Flushes that became durable since the sidecar started.
    pub flushes: u64,
    /// Bytes of rows that are not flushed yet, in memory or on disk.
    pub buffered_bytes: u64,
    /// Bytes that this process has reserved in memory, for all tasks.
    #[serde(default)]
    pub memory_used_bytes: u64,
    /// Bytes that may be in memory.
    pub memory_budget_bytes: u64,
    /// Records a second, over the last seconds.
    pub events_per_second: f64,
    /// End of the last flush that became durable (RFC 3339, UTC).
    pub last_flush: Option<String>,
    /// What holds the checkpoint, when it lags more than flushing explains.
    pub held_by: Option<HeldBy>,
    /// The change stream and its regions, once they are followed.
    pub tracking: Option<RegionStatus>,
    /// The state of its archive and its jobs.
    #[serde(flatten)]
    pub condition: TaskCondition,
    /// When the archive was last read, or that last failed; absent before the first attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_read_at: Option<time::Shown>,
    /// The second copy that `serve` maintains, as it was when the archive was last read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyStatus>,
    /// Whether the log had a checkpoint when the archive was last read; absent before it was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_flushed: Option<bool>,
    /// Who paused it, when and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Pause>,
    /// For how long it is being loaded already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loading_seconds: Option<u64>,
    /// When what fails is tried again (RFC 3339, UTC), if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt: Option<String>,
    /// Stores where TiKV writes the log itself, if this process coordinates that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tikv_logs: Vec<TikvLog>,
    /// What PD and the stores say about it, in the process that has asked them.
    #[serde(skip)]
    pub cluster: ClusterFindings,
    /// When the last successful reading of `cluster` and `job_reports` began; until there is one, when the first attempt did.
    #[serde(skip)]
    pub cluster_read_at: Option<time::Shown>,
    /// The first of its JuiceFS volumes that retains its contents too briefly, in the coordinator.
    #[serde(skip)]
    pub volume_fault: Option<VolumeFault>,
}

impl Deref for TaskStatus {
    type Target = TaskCondition;

    fn deref(&self) -> &TaskCondition {
        &self.condition
    }
}

impl DerefMut for TaskStatus {
    fn deref_mut(&mut self) -> &mut TaskCondition {
        &mut self.condition
    }
}

/// Regions of a task on this store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegionStatus {
    /// Stores whose regions are followed here: the own one, and those whose sidecars are gone.
    #[serde(default)]
    pub stores: Vec<u64>,
    /// Number of regions by state: `scanning`, `verifying` (scan complete, GC is being checked),
    /// `live`, `waiting` (for a scan), `failing` (within the last minutes) and `lost` (to GC).
    pub regions: BTreeMap<String, u64>,
    /// Ends of subscriptions in this session, by kind.
    pub ended: BTreeMap<String, u64>,
    /// Why the last one ended.
    pub last_end: Option<String>,
    /// What the stream holds.
    pub stream: StreamStatus,
}

/// Bytes of changes that are not with the observer yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StreamStatus {
    /// Waiting in memory.
    pub queued_bytes: u64,
    /// Waiting on disk.
    pub queued_disk_bytes: u64,
    /// Rows of unfinished transactions, in memory or on disk.
    pub unfinished_bytes: u64,
    /// Memory that these take.
    pub unfinished_memory_bytes: u64,
}

impl TaskStatus {
    /// A task that has just been seen.
    pub fn new(name: &str, start_ts: u64, state: TaskState) -> Self {
        TaskStatus {
            name: name.to_owned(),
            state,
            start_ts,
            ..TaskStatus::default()
        }
    }

    /// One line: from when to when a restore would work.
    fn window(&self) -> String {
        let Some(window) = &self.archive.recoverable else {
            return format!("{}: nothing can be restored yet", self.name);
        };
        let base = if window.needs_full_copy {
            ", with an external snapshot"
        } else {
            ""
        };
        let proof = match &self.archive.last_proof {
            Some(proof) => format!("{}, {} at {}", proof.verb, proof.outcome, proof.at),
            None => "never".to_owned(),
        };
        let stretches: Vec<_> = self
            .archive
            .window()
            .stretches()
            .iter()
            .map(|(from, to)| format!("from {} to {}", time::show(*from), time::show(*to)))
            .collect();
        if stretches.is_empty() {
            return format!(
                "{}: nothing can be restored without a loss; last check: {proof}",
                self.name
            );
        }
        format!(
            "{}: can be restored {}{base}; last check: {proof}",
            self.name,
            stretches.join(", and ")
        )
    }
}

/// The whole page.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SidecarStatus {
    /// Version of the binary.
    pub version: String,
    /// The cluster, once PD answered.
    pub cluster_id: Option<u64>,
    /// The store that is tailed, once PD named it.
    pub store_id: Option<u64>,
    /// Id of this process, made anew at each start; it stands in the store's key in PD's etcd.
    #[serde(default)]
    pub daemon: String,
    /// What start-up or the task list waits for; empty when all is well.
    pub waiting_for: String,
    /// Tasks by name; a list in JSON.
    #[serde(with = "as_list")]
    #[schemars(with = "Vec<TaskStatus>")]
    pub tasks: BTreeMap<String, TaskStatus>,
    /// Who coordinates the checkpoints; null where the sidecar does not stand for election.
    #[serde(default)]
    pub coordinator: Option<CoordinatorStatus>,
    /// Every store of the cluster and its sidecar, as last read from PD.
    #[serde(default)]
    pub stores: Vec<StoreStatus>,
    /// Why changes cannot wait on the disk for temporary files; absent if they can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub temp_disk_problem: Option<String>,
    /// Our certificate; null without TLS.
    #[serde(default)]
    pub certificate: Option<CertificateStatus>,
}

/// How the certificate stands that this process shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// When it ends (RFC 3339, UTC).
    pub ends_at: String,
    /// How often changed files were taken since the start.
    pub reloads: u64,
    /// Why the files that are there now are not used; empty when they are.
    pub problem: String,
}

impl From<Standing> for CertificateStatus {
    fn from(standing: Standing) -> Self {
        CertificateStatus {
            ends_at: time::utc_second(standing.not_after),
            reloads: standing.reloads,
            problem: standing.complaint.unwrap_or_default(),
        }
    }
}

mod as_list {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::TaskStatus;

    pub fn serialize<S: Serializer>(
        tasks: &BTreeMap<String, TaskStatus>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(tasks.values())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<String, TaskStatus>, D::Error> {
        let tasks = Vec::<TaskStatus>::deserialize(deserializer)?;
        Ok(tasks
            .into_iter()
            .map(|task| (task.name.clone(), task))
            .collect())
    }
}

impl SidecarStatus {
    /// The tasks as the sidecar publishes them in PD.
    pub fn member_tasks(&self) -> Vec<MemberTask> {
        let tasks = self.tasks.values().map(|task| MemberTask {
            name: task.name.clone(),
            state: task.state.clone(),
            held_by: task.held_by.clone(),
            stores: task
                .tracking
                .as_ref()
                .map_or(Vec::new(), |tracking| tracking.stores.clone()),
            tikv_logs: task.tikv_logs.clone(),
            snapshot_problem: task.snapshot_problem.clone(),
            settings_problem: task.settings_problem.clone(),
        });
        tasks.collect()
    }

    /// Whether it can do its work: PD is known and every task is loaded or told why it is not.
    pub fn readiness(&self) -> Result<(), String> {
        if !self.waiting_for.is_empty() {
            return Err(format!("waiting for {}", self.waiting_for));
        }
        let mut loading = self
            .tasks
            .values()
            .filter(|task| task.state == TaskState::Loading);
        match loading.next() {
            Some(task) => Err(format!("task {} is being loaded", task.name)),
            None => Ok(()),
        }
    }

    /// Returns the age of the oldest reading of an archive; `None` before the first.
    pub fn archive_age(&self) -> Option<Duration> {
        self.age(|task| task.archive_read_at.as_ref())
    }

    /// Returns the age of the oldest reading of PD and the stores; `None` before the first attempt.
    pub fn cluster_age(&self) -> Option<Duration> {
        self.age(|task| task.cluster_read_at.as_ref())
    }

    fn age(&self, read_at: fn(&TaskStatus) -> Option<&time::Shown>) -> Option<Duration> {
        let times = self.tasks.values().filter_map(read_at);
        let oldest = times.map(time::Shown::ts).min()?;
        Some(time::lag(time::local_now(), oldest))
    }

    /// A line for each task: from when to when its archive can be restored, and who last made sure of it.
    pub fn windows(&self) -> String {
        let lines = self.tasks.values().map(|task| task.window() + "\n");
        lines.collect()
    }
}
