//! Whether an archive holds the history of this cluster.
//!
//! When the disks of PD and TiKV are set back to an older copy, the archive is not. A restore would then bring back rows that the
//! cluster no longer has, among those that were written since. Checkpoints show it: PD's is raised first and the archive's
//! (`<store>.ts`) after it, so an archive is never ahead of the PD that its log was written for. PD's clock shows nothing, because it
//! continues from the current time.
//!
//! `log stop` removes the checkpoint of a task. So PD keeps how far the log of each archive may reach: [`ARCHIVES`]`<storage>` →
//! `Kept`. Archives without that key are continued, as those of older versions.

use pitr_cluster::etcd::{EtcdError, compare, op};
use pitr_cluster::tasks::{Task, TaskRegistry, keys};
use pitr_format::place::is_same_place;
use pitr_format::{Ts, checkpoint_ts, object_name};
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_proto::mvccpb::KeyValue;
use pitr_storage::{Location, SharedStorage, StorageError, empty_if_oversized};
use serde::{Deserialize, Serialize};

use crate::claim::terms;
use crate::error::AuthorityError;
use crate::stored_checkpoints::StoredCheckpoints;

/// What PD keeps of each archive: its storage → JSON.
pub const ARCHIVES: &str = "/tikv-pitr/v1/archive/";
/// The error code under which a sidecar tells PD that the archive holds another history.
pub const FORK_CODE: &str = "PITR:Fork";

/// What PD keeps of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    /// Nothing that was written for this PD before the state began has a later checkpoint.
    checkpoint: u64,
    state: State,
    /// Where the archive stood when it turned out to hold another history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    archive: Option<u64>,
}

impl Kept {
    /// Whether the archive of a log that begins at `start_ts` holds another history. One that begins later than
    /// the archive reached is another archive in the same place.
    fn is_forked(&self, start_ts: Ts) -> bool {
        let reached = self.archive.unwrap_or(u64::MAX);
        self.state == State::Forked && start_ts.get() <= reached
    }
}

/// What may have happened to the archive since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum State {
    /// Nothing: `log stop` has ended the log.
    Stopped,
    /// A task continues it.
    Running,
    /// It turned out to hold another history. No log continues it, whatever the checkpoints say later.
    Forked,
}

/// Fails if the archive of a task that runs holds another history; then PD remembers it.
pub async fn check(
    tasks: &TaskRegistry,
    storage: &SharedStorage,
    task: &Task,
) -> Result<(), AuthorityError> {
    checked(tasks, storage, task).await.map(drop)
}

/// [`check`], which returns the checkpoints of the archive.
pub(crate) async fn checked(
    tasks: &TaskRegistry,
    storage: &SharedStorage,
    task: &Task,
) -> Result<StoredCheckpoints, AuthorityError> {
    // In this order: what stands in the archive stood in PD before.
    let mut stored = StoredCheckpoints::read(storage, Ts::new(task.info.start_ts)).await?;
    let uri = storage.uri();
    let kept = read(tasks, &uri).await?;
    let known = kept.map_or(Ts::ZERO, |kept| Ts::new(kept.checkpoint));
    let own = own_checkpoint(tasks, task).await?;
    let known = known.max(own.unwrap_or(Ts::ZERO));
    stored.compare_with_pd(tasks, task, known).await?;
    let reached = stored.reached();
    if kept.is_some_and(|kept| kept.is_forked(Ts::new(task.info.start_ts))) {
        return Err(forked(uri, reached, known));
    }
    if own.is_none() {
        return Ok(stored);
    }
    let note = |state, archive| Kept {
        checkpoint: known.get(),
        state,
        archive,
    };
    if reached > known {
        // The checkpoint of a task goes with it.
        must_be_registered(tasks, task).await?;
        let kept = note(State::Forked, Some(reached.get()));
        write(tasks, &uri, &kept, task).await?;
        return Err(forked(uri, reached, known));
    }
    // From now on its checkpoint rises, and another tool may remove the task without a note of where it ended.
    if kept.is_some_and(|kept| kept.state != State::Running) {
        write(tasks, &uri, &note(State::Running, None), task).await?;
    }
    Ok(stored)
}

/// Gives up the archive of a log that ran while PD was set back: it holds what the cluster no longer has, whatever the checkpoints
/// say by now. Notes that in PD, and returns the error to report.
pub async fn give_up(tasks: &TaskRegistry, storage: &SharedStorage, task: &Task) -> AuthorityError {
    let noted = async {
        let reached = checkpoint(storage).await?;
        let known = own_checkpoint(tasks, task)
            .await?
            .unwrap_or(Ts::new(task.info.start_ts));
        must_be_registered(tasks, task).await?;
        let kept = Kept {
            checkpoint: known.get(),
            state: State::Forked,
            archive: Some(reached.max(known).get()),
        };
        write(tasks, &storage.uri(), &kept, task).await?;
        Ok::<_, AuthorityError>(reached)
    };
    match noted.await {
        Ok(reached) => AuthorityError::SetBack {
            uri: storage.uri(),
            reached,
        },
        Err(error) => error,
    }
}

async fn must_be_registered(tasks: &TaskRegistry, task: &Task) -> Result<(), AuthorityError> {
    match tasks.registration(&task.name).await? {
        Some((info, _)) if info == task.info => Ok(()),
        _ => Err(AuthorityError::TaskReplaced),
    }
}

/// Fails if the checkpoint that a store has in the archive was written for another PD. Cheap enough for each flush.
pub async fn check_store(
    tasks: &TaskRegistry,
    storage: &SharedStorage,
    task: &Task,
    store_id: u64,
) -> Result<(), AuthorityError> {
    let path = object_name::checkpoint_path(store_id);
    let reached = read_checkpoint(storage, &path).await?;
    check_reached(tasks, storage, task, reached).await
}

/// Fails if an archive that is known to have reached this checkpoint holds another history.
pub async fn check_reached(
    tasks: &TaskRegistry,
    storage: &SharedStorage,
    task: &Task,
    reached: Ts,
) -> Result<(), AuthorityError> {
    let kept = read(tasks, &storage.uri()).await?;
    let is_forked = kept.is_some_and(|kept| kept.is_forked(Ts::new(task.info.start_ts)));
    match own_checkpoint(tasks, task).await? {
        // Another task may have written it for this PD: the whole check knows.
        Some(known) if reached > known || is_forked => check(tasks, storage, task).await,
        _ => Ok(()),
    }
}

/// Fails if a log must not continue an archive. `same_history`: the operator knows that another tool wrote there for
/// this cluster, which leaves no note of where it ended.
pub async fn refuse_to_continue(
    tasks: &TaskRegistry,
    storage: &SharedStorage,
    same_history: bool,
) -> Result<(), AuthorityError> {
    let (reached, uri) = (checkpoint(storage).await?, storage.uri());
    let Some(kept) = read(tasks, &uri).await? else {
        return Ok(());
    };
    let known = Ts::new(kept.checkpoint);
    match kept.state {
        State::Stopped if reached <= known => Ok(()),
        // The task was removed by another tool, which leaves nothing to compare with.
        State::Running => Ok(()),
        State::Stopped | State::Forked if same_history => {
            continue_from(tasks, &uri, reached.max(known)).await
        }
        State::Stopped => Err(AuthorityError::Forked {
            uri,
            reached,
            known,
            was_stopped: true,
        }),
        State::Forked => Err(forked(uri, reached, known)),
    }
}

/// Forgets the earlier archive in this place: a new one begins there.
pub async fn begin_anew(tasks: &TaskRegistry, uri: &str) -> Result<(), AuthorityError> {
    terms::forget(tasks.etcd(), uri).await?;
    for kv in spellings(tasks, uri).await? {
        tasks.etcd().delete(&kv.key).await?;
    }
    Ok(())
}

/// Up to where the log reaches that this cluster wrote into an archive before its task was stopped, if PD knows it.
pub async fn left_by_stop(tasks: &TaskRegistry, uri: &str) -> Result<Option<Ts>, AuthorityError> {
    let kept = read(tasks, uri).await?;
    Ok(kept.map(|kept| Ts::new(kept.checkpoint)))
}

/// The archive is that of this cluster again, up to `checkpoint`.
pub async fn continue_from(
    tasks: &TaskRegistry,
    uri: &str,
    checkpoint: Ts,
) -> Result<(), AuthorityError> {
    let kept = Kept {
        checkpoint: checkpoint.get(),
        state: State::Stopped,
        archive: None,
    };
    Ok(tasks.etcd().put(key(uri), encode(&kept)).await.map(drop)?)
}

/// Removes a task from PD, where its last checkpoint stays for [`refuse_to_continue`].
pub async fn stop(tasks: &TaskRegistry, name: &str) -> Result<(), AuthorityError> {
    let found = tasks.registration(name).await?;
    let task = found.and_then(|(info, _)| Some((uri_of(&info)?, info.start_ts)));
    let Some((uri, start_ts)) = task else {
        return Ok(tasks.stop(name).await?);
    };
    let before = read(tasks, &uri).await?;
    let leave = |global: Option<Ts>| {
        let kept = match before {
            Some(kept) if kept.is_forked(Ts::new(start_ts)) => kept,
            _ => Kept {
                checkpoint: global
                    .map_or(0, Ts::get)
                    .max(start_ts)
                    .max(before.map_or(0, |kept| kept.checkpoint)),
                state: State::Stopped,
                archive: None,
            },
        };
        (key(&uri), encode(&kept))
    };
    Ok(tasks.stop_leaving(name, leave).await?)
}

/// Up to where the log of a task can be published, as PD has it. `None` where the checkpoint is gone and what rests on
/// it is not: a TiDB that hears late of the end of an earlier task removes that of the next one too (pingcap/tidb
/// `br/pkg/streamhelper/advancer.go`). The next flush brings it back, so that says nothing.
async fn own_checkpoint(tasks: &TaskRegistry, task: &Task) -> Result<Option<Ts>, AuthorityError> {
    let global = tasks.global_checkpoint(&task.name).await?;
    if global.is_none() {
        let published = tasks.storage_checkpoints(&task.name).await?;
        if !published.is_empty() {
            return Ok(None);
        }
    }
    let start_ts = Ts::new(task.info.start_ts);
    Ok(Some(global.unwrap_or(start_ts).max(start_ts)))
}

/// The largest checkpoint in an archive; zero without any. Fails if the archive is closed.
pub async fn checkpoint(storage: &SharedStorage) -> Result<Ts, AuthorityError> {
    Ok(StoredCheckpoints::read(storage, Ts::ZERO).await?.reached())
}

/// Zero if there is none, or if the bytes are none.
async fn read_checkpoint(storage: &SharedStorage, path: &str) -> Result<Ts, StorageError> {
    match empty_if_oversized(storage.get(path).await) {
        Ok(bytes) => Ok(checkpoint_ts::decode(&bytes).unwrap_or(Ts::ZERO)),
        Err(error) if error.is_not_found() => Ok(Ts::ZERO),
        Err(error) => Err(error),
    }
}

fn uri_of(info: &StreamBackupTaskInfo) -> Option<String> {
    let location = Location::from_backend(info.storage.as_ref()?);
    location.ok().map(|location| location.uri())
}

fn key(uri: &str) -> String {
    format!("{ARCHIVES}{uri}")
}

fn encode(kept: &Kept) -> Vec<u8> {
    // A number and a name cannot fail to become JSON.
    serde_json::to_vec(kept).unwrap_or_default()
}

/// What was kept last. A value that is not understood counts as none: it is that of a later version.
async fn read(tasks: &TaskRegistry, uri: &str) -> Result<Option<Kept>, EtcdError> {
    let all = spellings(tasks, uri).await?;
    let last = all.into_iter().max_by_key(|kv| kv.mod_revision);
    Ok(last.and_then(|kv| serde_json::from_slice(&kv.value).ok()))
}

/// The keys of one archive: each is named as its storage was spelled then.
async fn spellings(tasks: &TaskRegistry, uri: &str) -> Result<Vec<KeyValue>, EtcdError> {
    let place = |uri: &str| pitr_storage::backend_of_url(uri).ok();
    let own = place(uri);
    let is_own = |kv: &KeyValue| {
        let name = kv.key.strip_prefix(ARCHIVES.as_bytes()).unwrap_or_default();
        let name = String::from_utf8_lossy(name);
        let other = || place(&name).zip(own.as_ref());
        name == uri || other().is_some_and(|(other, own)| is_same_place(&other, own))
    };
    let (mut all, _) = tasks.etcd().get_prefix(ARCHIVES.as_bytes()).await?;
    all.retain(is_own);
    Ok(all)
}

/// For a task that runs: what stands there once it was stopped is not touched.
async fn write(tasks: &TaskRegistry, uri: &str, kept: &Kept, task: &Task) -> Result<(), EtcdError> {
    let runs = vec![compare::exists(keys::info(&task.name))];
    let put = vec![op::put(key(uri), encode(kept))];
    tasks.etcd().txn(runs, put).await.map(drop)
}

fn forked(uri: String, reached: Ts, known: Ts) -> AuthorityError {
    AuthorityError::Forked {
        uri,
        reached,
        known,
        was_stopped: false,
    }
}
