//! The tasks of a cluster and how far their logs reach. The JSON members are those of
//! `br log status --json` (pingcap/tidb `br/pkg/stream/stream_status.go`) and some of ours.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use futures::stream::{StreamExt, TryStreamExt, iter};
use pitr_archive::open::{Archive, ArchiveInfo};
use pitr_authority::archive_identity;
use pitr_authority::history::FORK_CODE;
use pitr_buckets::storage;
pub use pitr_capture::broken_task::GAP_CODE;
use pitr_catalog::Timeline;
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::Task;
use pitr_coordinator::pacing::COORDINATOR_ID;
use pitr_failure::{Advice, Code, Failure, NextCommand, advice, command};
use pitr_format::Ts;
use pitr_format::object_name::BACKUP_META;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_recovery_window::{ArchiveFacts, RecoverableReport, RecoveryWindow, Stretch};
use pitr_retention::pinned::PinnedData;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{SharedStorage, StorageError};
use pitr_tikv::cluster::members::{self, StoreStatus};
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::raw_keys::{self, RawKeys};
use pitr_tikv::cluster::task_state::{StateOnStore, TaskOnStore, TaskState};
use pitr_tikv::cluster::{Cluster, reachability};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::log::condition::TaskCondition;
use crate::log::job_reports::JobReports;
use crate::log::long_term::LongTermStatus;
use crate::log::reason::Reason;
use crate::preflight::hazards::{self, Hazard};
use crate::preflight::own_log_backup::OwnLogs;
use crate::preflight::prefix_overlap::first_key;

/// How long a store is waited for.
const STORE_PATIENCE: Duration = Duration::from_secs(2);
/// Timeout for the state of an archive: a dozen calls, one after the other.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough to list some million files of snapshots.
const LISTING_TIMEOUT: Duration = Duration::from_secs(1200);
/// Tasks that are looked at a time.
const AT_A_TIME: usize = 16;

/// One task.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskReport {
    /// Its name.
    pub name: String,
    /// Whether the cluster has no other task, so that commands need no name.
    #[serde(skip)]
    pub is_only: bool,
    /// Begin of its log.
    pub start_ts: u64,
    /// BR's "no end"; never enforced.
    pub end_ts: u64,
    /// `NORMAL`, `PAUSE` or `ERROR`.
    pub status: &'static str,
    /// For display only: the ranges decide.
    pub table_filter: Vec<String>,
    /// Its key ranges, hex.
    pub ranges: Vec<String>,
    /// The same for people.
    #[serde(skip)]
    pub shown_ranges: String,
    /// Whether there are keys in them now; null if that could not be seen.
    pub has_keys: Option<bool>,
    /// What to say if there are none and some are to be expected.
    #[serde(skip)]
    pub note_of_no_keys: Option<String>,
    /// RawKV data that `log start` found in its regions; absent if it found none, or if the task's storage does
    /// not answer here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw_keys: Option<RawKeys>,
    /// The state of its archive and its jobs.
    #[serde(flatten)]
    pub condition: TaskCondition,
    /// A running process that cannot read the archive.
    #[serde(skip)]
    pub older_serve: Option<String>,
    /// Why the archive still has an older format.
    #[serde(skip)]
    pub pending_migration: Option<String>,
    /// All moments that can be restored from the archive alone, in stretches: what `recoverable` promises without the gaps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restorable: Vec<Stretch>,
    /// Whether there was data before the log began. The log does not hold it, so a restore needs a full copy too, taken
    /// after the log began. Absent if the task's storage does not answer here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs_full_copy: Option<bool>,
    /// Where the log begins since it was truncated; absent if it never was, or if the task's storage does not answer here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated_to: Option<time::Shown>,
    /// What each store has published.
    pub progress: Vec<StoreProgress>,
    /// Where it stands on each store, as the sidecars say.
    pub stores: Vec<TaskOnStore>,
    /// Its storage, without credentials.
    pub storage: String,
    /// BR's `checkpoint[global]`: what the archive can be restored to.
    pub checkpoint: u64,
    /// The same in all forms.
    pub checkpoint_time: time::Shown,
    /// The checkpoint in PD; the archive's follows it.
    pub central_global: Option<u64>,
    /// PD's time minus the checkpoint; 0 once the log has reached its end.
    pub lag_seconds: f64,
    /// What stores reported.
    pub last_errors: Vec<StoreError>,
    /// Who paused the task, when and why; null when it is not paused.
    pub extra_pause_information: Option<Pause>,
    /// Whether GC removed history after the checkpoint while the task was paused: it cannot be resumed.
    pub lost_history: bool,
    /// How the task can crash a store or expose data; absent if nothing is known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hazards: Vec<Hazard>,
}

impl Deref for TaskReport {
    type Target = TaskCondition;

    fn deref(&self) -> &TaskCondition {
        &self.condition
    }
}

impl DerefMut for TaskReport {
    fn deref_mut(&mut self) -> &mut TaskCondition {
        &mut self.condition
    }
}

impl TaskReport {
    /// Which moments can be restored.
    pub fn window(&self) -> RecoveryWindow {
        self.archive.window()
    }

    /// The same as a sentence.
    pub fn window_sentence(&self) -> String {
        let checkpoint = (self.checkpoint > self.start_ts).then_some(&self.checkpoint_time);
        self.window().sentence(checkpoint)
    }

    /// One note for each hazard, with its remedy.
    pub fn hazard_notes(&self) -> impl Iterator<Item = String> {
        self.hazards
            .iter()
            .map(|hazard| format!("task {}: {hazard}", self.name))
    }

    /// A note on an archive that still has an older format.
    pub fn migration_note(&self) -> Option<String> {
        let pending = self.pending_migration.as_ref()?;
        Some(format!("task {}: {pending}", self.name))
    }

    /// Whether the archive reaches the end that the log was started with. Then it needs nothing more.
    pub fn is_finished(&self) -> bool {
        self.end_ts != 0 && self.checkpoint >= self.end_ts
    }

    /// A line about a pause that has lasted for too long.
    pub fn note_of_lost_history(&self) -> Option<Advice> {
        self.lost_history.then(|| {
            let note = format!(
                "note: GC has passed the checkpoint while the task was paused. The archive remains restorable up to {}; ",
                self.checkpoint_time.local
            );
            advice![note, command!["log resume", Cluster, "--task-name NAME --accept-gaps"], " continues the log from now, with a new snapshot"]
        })
    }

    /// A line about data that no log holds.
    pub fn note_of_older_data(&self) -> Option<Advice> {
        let is_whole = |window: &RecoverableReport| !window.needs_full_copy;
        let has_base = self.archive.recoverable.as_ref().is_some_and(is_whole);
        if let (Some(at), Some(false)) = (
            &self.truncated_to,
            self.archive.recoverable.as_ref().map(is_whole),
        ) {
            return Some(advice![
                format!(
                    "note: the log was truncated to {}, and there is no snapshot since: nothing can be restored without an \
                 external snapshot. ",
                    at.local
                ),
                NextCommand::snapshot_create(),
                " takes one; if the archive had snapshots before, the sidecars do so within minutes"
            ]);
        }
        (self.needs_full_copy == Some(true) && !has_base).then(|| {
            advice![
                "note: the log holds changes only. To protect older data, take a snapshot: ",
                NextCommand::snapshot_create()
            ]
        })
    }
}

/// What a store has published.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StoreProgress {
    store_id: u64,
    checkpoint: u64,
}

/// The last error of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StoreError {
    store_id: u64,
    last_error: LastError,
}

impl StoreError {
    /// Returns the store that has recorded it.
    pub fn store_id(&self) -> u64 {
        self.store_id
    }

    /// Returns its code and its whole message.
    pub fn text(&self) -> String {
        let error = &self.last_error;
        format!("{} {}", error.error_code, error.error_message)
    }

    /// Like its [`Display`](fmt::Display), without debug output.
    pub fn short_line(&self) -> String {
        self.line(&Reason::of(&self.text()).to_string())
    }

    fn line(&self, text: &str) -> String {
        let at = time::show(Ts::compose(self.last_error.happen_at, 0)).to_second();
        format!("[store={}]: {text} (at {at})", self.store_id)
    }

    /// Whether GC has removed history that the store needed.
    pub(crate) fn is_gap(&self) -> bool {
        self.last_error.error_code == GAP_CODE
    }

    /// Whether the archive holds another history, so that the task cannot be resumed.
    pub(crate) fn is_fork(&self) -> bool {
        self.last_error.error_code == FORK_CODE
    }

    /// Returns the failure if this error reports a fork or lost history.
    pub(crate) fn broken_history(&self, task: &TaskReport) -> Option<Failure> {
        let what = &self.last_error.error_message;
        let failure = match self.last_error.error_code.as_str() {
            FORK_CODE => Failure::new(Code::HistoryForked, what),
            GAP_CODE => Failure::new(Code::HistoryGone, what).effect(format!(
                "the archive can be restored up to {} only",
                task.checkpoint
            )),
            _ => return None,
        };
        Some(failure.at(format!("task {}, store {}", task.name, self.store_id)))
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line(&self.text()))
    }
}

/// An error as it stands in PD.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LastError {
    happen_at: u64,
    error_code: String,
    error_message: String,
}

/// The tasks as they stand in PD, all or the one that is named.
pub async fn tasks(
    cluster: &Cluster,
    stores: &[StoreStatus],
    wanted: Option<&str>,
    clouds: &CloudAccess,
) -> Result<Vec<TaskReport>, Failure> {
    let (mut tasks, _) = cluster.tasks.list().await?;
    let is_only = tasks.len() == 1;
    tasks.retain(|task| wanted.is_none_or(|name| name == task.name));
    let now = cluster.now().await?;
    let safe_point = cluster.pd.gc_safe_point().await?;
    let tikvs = cluster.tikv_stores().await?;
    let unreachable = reachability::find_unreachable(&tikvs).await;
    let coordinators = members::coordinators(&cluster.etcd).await?;
    let own_logs = match tasks.is_empty() {
        true => None,
        false => Some(OwnLogs::read(cluster, stores).await?),
    };
    let mut described = Vec::new();
    for task in tasks {
        let job_reports = JobReports::read(cluster, &task, stores, &coordinators).await?;
        let start_ts = Ts::new(task.info.start_ts);
        let snapshot_problem = members::snapshot_problem(stores, &coordinators, &task.name);
        let settings_problem = members::settings_problem(stores, &coordinators, &task.name);
        let mut stores = members::task_on_stores(stores, &task.name);
        let mut coordinated = coordinators
            .iter()
            .flat_map(|member| &member.tasks)
            .filter(|one| one.name == task.name);
        let lock = coordinated.find_map(|one| one.held_by.as_ref());
        for on in &mut stores {
            // If TiKV writes the log, only the coordinator knows what blocks it.
            on.held_by = on.held_by.take().or_else(|| lock.cloned());
            on.tikv_problem = unreachable.get(&on.store_id).cloned();
            if let Some(own_logs) = &own_logs {
                on.state = own_logs.state(&task.name, start_ts, on);
            }
        }
        let condition = TaskCondition {
            snapshot_problem,
            settings_problem,
            job_reports,
            ..TaskCondition::default()
        };
        let report = describe(
            cluster,
            task,
            stores,
            condition,
            (now, safe_point),
            is_only,
            clouds,
        );
        described.push(report);
    }
    // Each waits for its storage and for stores, which may be down: all at once they do not add up.
    let found: Vec<_> = iter(described).buffered(AT_A_TIME).try_collect().await?;
    match wanted {
        Some(name) if found.is_empty() => Err(super::not_registered(name)),
        _ => Ok(found),
    }
}

/// What the status of a task shows of its archive.
pub struct ArchiveReading {
    /// What the archive records about itself.
    pub info: ArchiveInfo,
    /// What it can restore.
    pub facts: ArchiveFacts,
    /// What pins retain outside the retention period.
    pub pinned: Option<PinnedData>,
    archive: Archive,
}

impl ArchiveReading {
    /// Reads an archive. The error is the reason why it cannot be read.
    pub async fn read(
        storage: Result<SharedStorage, StorageError>,
        limit: Duration,
    ) -> Result<Self, String> {
        ArchiveReading::read_with(storage, None, limit).await
    }

    /// Like [`ArchiveReading::read`]. With `newest_store`, the log ends at the checkpoint of that store, and no other one is read.
    pub async fn read_with(
        storage: Result<SharedStorage, StorageError>,
        newest_store: Option<u64>,
        limit: Duration,
    ) -> Result<Self, String> {
        let opening = async {
            let (storage, env) = (storage?, Default::default());
            let timeline = match newest_store {
                Some(id) => Timeline::of(Archive::open_for_store(storage, env, id).await?).await?,
                None => Timeline::open(storage, env).await?,
            };
            if timeline.info().backup_meta.is_none() {
                archive_identity::check_presence(timeline.storage()).await?;
            }
            Ok::<_, Failure>(timeline)
        };
        let late =
            |limit: Duration| format!("the storage did not answer within {} s", limit.as_secs());
        let timeline = timeout(limit, opening)
            .await
            .map_err(|_| late(limit))?
            .map_err(|failure| failure.what)?;

        let reading = async {
            Ok::<_, Failure>(ArchiveReading {
                info: timeline.info().clone(),
                facts: ArchiveFacts::read(&timeline).await?,
                pinned: PinnedData::read(timeline.archive()).await?,
                archive: timeline.archive().clone(),
            })
        };
        // Listing the snapshots takes a request for every thousand files, so it may continue while the storage responds.
        let unresponsive = async {
            loop {
                sleep(limit / 2).await;
                if timeout(limit / 2, timeline.storage().head(BACKUP_META))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        };
        tokio::select! {
            read = timeout(LISTING_TIMEOUT, reading) => read.map_err(|_| late(LISTING_TIMEOUT))?.map_err(|failure| failure.what),
            () = unresponsive => Err(late(limit)),
        }
    }

    /// Records the result of a reading. After a failure, the facts of the previous one remain.
    pub fn record(
        read: Result<Self, String>,
        long_term: LongTermStatus,
        condition: &mut TaskCondition,
    ) {
        condition.archive_problem = read.as_ref().err().cloned();
        if let Ok(read) = read {
            condition.archive = read.facts.state;
            condition.pinned = read.pinned;
            condition.long_term = long_term;
        }
    }

    /// Reads the long-term states. This is a separate step, because every sidecar reads the rest periodically.
    pub async fn long_term(&self, limit: Duration) -> LongTermStatus {
        LongTermStatus::read(&self.archive, limit).await
    }
}

/// How far a task is, and whether it is paused or has failed.
pub(crate) struct StateInPd {
    progress: Vec<(u64, Ts)>,
    checkpoint: Ts,
    pause: Option<Pause>,
    pub errors: Vec<StoreError>,
    /// Whether GC has passed the checkpoint during a pause.
    pub lost_history: bool,
}

impl StateInPd {
    /// `safe_point` must have been read before: GC may follow a checkpoint that advances meanwhile.
    pub async fn read(cluster: &Cluster, task: &Task, safe_point: Ts) -> Result<Self, Failure> {
        let progress = cluster.tasks.storage_checkpoints(&task.name).await?;
        let errors = cluster.tasks.last_errors(&task.name).await?;
        let pause = cluster.tasks.pause_value(&task.name).await?;

        let start = Ts::new(task.info.start_ts);
        let checkpoint = progress.iter().map(|(_, ts)| *ts).fold(start, Ts::max);
        let is_unfinished = checkpoint < task.end_ts();
        Ok(StateInPd {
            progress,
            checkpoint,
            lost_history: pause.is_some()
                && is_unfinished
                && is_history_lost(checkpoint, safe_point),
            pause: pause.map(|value| Pause::decode(&value)),
            errors: errors
                .into_iter()
                .map(|(store_id, error)| StoreError {
                    store_id,
                    last_error: LastError {
                        happen_at: error.happen_at,
                        error_code: error.error_code,
                        error_message: error.error_message,
                    },
                })
                .collect(),
        })
    }
}

async fn describe(
    cluster: &Cluster,
    task: Task,
    stores: Vec<TaskOnStore>,
    mut condition: TaskCondition,
    (now, safe_point): (Ts, Ts),
    is_only: bool,
    clouds: &CloudAccess,
) -> Result<TaskReport, Failure> {
    let StateInPd {
        progress,
        checkpoint,
        pause,
        errors,
        lost_history,
    } = StateInPd::read(cluster, &task, safe_point).await?;
    let central = cluster.tasks.global_checkpoint(&task.name).await?;
    let has_keys = holds_keys(cluster, &task.ranges, now).await;
    let opened = storage::open_archive_of(&task.info, clouds);
    let (hazards, looked, raw_keys) = tokio::join!(
        hazards_of(cluster, &task),
        ArchiveReading::read(opened.clone(), ARCHIVE_TIMEOUT),
        raw_keys::kept_of_task(opened.as_ref()),
    );
    let hazards = hazards?;
    let long_term = match &looked {
        Ok(read) => read.long_term(ARCHIVE_TIMEOUT).await,
        Err(_) => LongTermStatus::default(),
    };
    let older_serve = match &looked {
        Ok(read) => Box::pin(pitr_catalog::upgrade::locked_out(cluster, &read.archive)).await?,
        Err(_) => None,
    };
    let pending_migration = match &looked {
        Ok(read) => Box::pin(pitr_catalog::upgrade::pending(cluster, &read.archive)).await?,
        Err(_) => None,
    };
    let info = looked.as_ref().ok().map(|read| read.info.clone());
    ArchiveReading::record(looked, long_term, &mut condition);
    let needs_full_copy = info
        .as_ref()
        .and_then(|info| Some(!info.start_probe.as_ref()?.empty));
    let fails =
        |store: &TaskOnStore| matches!(store.state, StateOnStore::Known(TaskState::Failing { .. }));
    Ok(TaskReport {
        name: task.name.clone(),
        is_only,
        start_ts: task.info.start_ts,
        end_ts: task.info.end_ts,
        status: match &pause {
            _ if !errors.is_empty() => "ERROR",
            Some(pause) if pause.is_error() => "ERROR",
            Some(_) => "PAUSE",
            None if stores.iter().any(fails) => "ERROR",
            None => "NORMAL",
        },
        table_filter: task.info.table_filter.clone(),
        ranges: task.ranges.iter().map(ranges::show).collect(),
        shown_ranges: ranges::show_all_as_text(&task.ranges),
        has_keys,
        note_of_no_keys: note_of_no_keys(&task.ranges, has_keys),
        raw_keys,
        restorable: condition.archive.window().restorable(),
        condition,
        older_serve,
        pending_migration,
        needs_full_copy,
        truncated_to: info
            .map(|info| info.truncate_safepoint)
            .filter(|safepoint| !safepoint.is_zero())
            .map(time::show),
        progress: progress
            .iter()
            .filter(|(store_id, _)| *store_id != COORDINATOR_ID)
            .map(|(store_id, ts)| StoreProgress {
                store_id: *store_id,
                checkpoint: ts.get(),
            })
            .collect(),
        stores,
        storage: storage::url_of_task(&task.info),
        checkpoint: checkpoint.get(),
        checkpoint_time: time::show(checkpoint),
        central_global: central.map(Ts::get),
        lag_seconds: time::lag(now.min(task.end_ts()), checkpoint).as_secs_f64(),
        last_errors: errors,
        lost_history,
        extra_pause_information: pause,
        hazards,
    })
}

/// Returns the hazards of the stores' versions and of RawKV clients, and the plaintext that was found in an encrypted archive.
pub(crate) async fn hazards_of(cluster: &Cluster, task: &Task) -> Result<Vec<Hazard>, Failure> {
    let mut found = hazards::of_task(cluster, task).await?;
    found.extend(super::plaintext::hazard(cluster, task).await?);
    found.extend(crate::preflight::raw_writes::hazard(cluster, task).await?);
    Ok(found)
}

/// Whether any key is visible in the ranges. Where no store answers soon nothing is known: the status of the tasks
/// is PD's to tell, and must not wait for one.
pub(crate) async fn holds_keys(cluster: &Cluster, ranges: &[RawRange], now: Ts) -> Option<bool> {
    let client = cluster.kv();
    let first = timeout(STORE_PATIENCE, first_key(&client, ranges, now)).await;
    Some(first.ok()?.ok()?.is_some())
}

/// A note on ranges without a key, as a mistyped prefix has them. A new cluster is empty, and its log can begin so.
pub(super) fn note_of_no_keys(ranges: &[RawRange], has_keys: Option<bool>) -> Option<String> {
    let wanted = has_keys == Some(false) && !ranges.iter().any(ranges::is_everything);
    wanted.then(|| {
        format!(
            "the ranges of the task contain no keys ({}): if you expect data there, check the ranges",
            ranges::show_all_as_text(ranges)
        )
    })
}

#[cfg(test)]
pub mod fixture;

#[cfg(test)]
mod tests {
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_listing_of_snapshots_is_no_outage() {
        let archive = crate::fixture::log(Ts::new(1), true, ranges::everything()).await;
        for (slow_prefix, expected) in [
            ("bases/", None),
            ("", Some("the storage did not answer within 10 s")),
        ] {
            let slow = Rule::always(Call::List, Fault::Delay(ARCHIVE_TIMEOUT * 20))
                .on_names(move |name| name.starts_with(slow_prefix));
            let storage = FaultyStorage::new(archive.clone(), FaultPlan::none().with(slow));

            let read = ArchiveReading::read(Ok(storage.clone()), ARCHIVE_TIMEOUT).await;

            assert_eq!(read.err().as_deref(), expected);
            assert!(storage.counters().delays > 0);
        }
    }
}
