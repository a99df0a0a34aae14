//! The life of a log task: it starts, is paused, is resumed, and stops.

pub mod already_running;
pub mod compact;
pub mod condition;
mod continued_archive;
pub mod flush;
pub mod flush_pace;
pub mod job_reports;
pub mod last_flush;
pub mod long_term;
pub mod lost_history;
pub mod move_out;
mod new_archive;
pub mod new_credentials;
pub mod notes;
pub mod pause;
pub mod plaintext;
pub mod reason;
pub mod restart;
pub mod resume;
pub mod start;
pub mod status;
pub mod stop;
mod take_over;
pub mod uncaptured_keys;

use pitr_cluster::tasks::Task;
use pitr_failure::{Advice, Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::pause_key::Pause;

use crate::preflight::{Exception, hazards, storage_contract};

/// Returns whether a log can be written into an archive now.
pub async fn can_write(archive: &SharedStorage) -> bool {
    storage_contract::require_writable(archive).await.is_ok()
}

/// The task with this name.
pub async fn find_task(cluster: &Cluster, name: &str) -> Result<Task, Failure> {
    let (tasks, _) = cluster.tasks.list().await?;
    let found = tasks.into_iter().find(|task| task.name == name);
    found.ok_or_else(|| not_registered(name))
}

/// Fails if pausing, resuming or stopping the task could abort a store, unless `exceptions` accept that.
async fn require_safe_change(
    cluster: &Cluster,
    task: &Task,
    exceptions: &[Exception],
) -> Result<(), Failure> {
    if exceptions.contains(&Exception::UnsafeVersion) {
        return Ok(());
    }
    hazards::refuse_unsafe_change(cluster, task).await
}

/// What to do about an archive in which the log cannot continue.
fn new_log_advice() -> Advice {
    advice![
        "start a new log with a snapshot in an empty storage: ",
        command!["serve", Cluster, Archive]
    ]
}

fn not_registered(task: &str) -> Failure {
    let what = format!("task {task:?} is not registered");
    Failure::new(Code::TaskNotFound, what)
}

/// How a task stands, as `pause` and `resume` want to know it.
struct Standing {
    /// What the archive can be restored to; the begin of the log before the first flush.
    checkpoint: Ts,
    /// The pause key, if there is one.
    pause: Option<Pause>,
}

impl Standing {
    /// Reads it from PD; fails if there is no such task.
    async fn of(cluster: &Cluster, name: &str) -> Result<Self, Failure> {
        let registration = cluster.tasks.registration(name).await?;
        let (info, _) = registration.ok_or_else(|| not_registered(name))?;
        let published = cluster.tasks.storage_checkpoints(name).await?;
        let start = Ts::new(info.start_ts);
        let pause = cluster.tasks.pause_value(name).await?;
        Ok(Standing {
            checkpoint: published.into_iter().map(|(_, ts)| ts).fold(start, Ts::max),
            pause: pause.map(|value| Pause::decode(&value)),
        })
    }
}
