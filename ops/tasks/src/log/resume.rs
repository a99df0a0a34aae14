//! Resuming a task: the sidecars read on from the checkpoint, as `br log resume` does. Refused when GC has removed what they
//! would have to read, unless the caller accepts the gap. A task that runs already stays as it is.

use std::time::Duration;

use pitr_authority::CheckpointPermit;
use pitr_buckets::storage;
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::keys;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::{Cluster, gc_holds};

use super::{Standing, find_task, not_registered, require_safe_change};
use crate::log::lost_history;
use crate::preflight::Exception;

/// GC stays held for so long, until the sidecars hold it themselves.
const RESUME_TTL: Duration = Duration::from_secs(1800);

/// A task that runs.
#[derive(Clone, Debug)]
pub struct Resumed {
    /// Its log is read on from here.
    pub checkpoint: Ts,
    /// The pause that ended; `None` if there was none.
    pub pause: Option<Pause>,
    /// Changes after this and up to the checkpoint are lost.
    pub lost_after: Option<Ts>,
}

/// Ends the pause of a task. `accept_gap`: also if GC has removed history that its log needs; the archive is reached by
/// these credentials then.
pub async fn resume(
    cluster: &Cluster,
    task: &str,
    accept_gap: Option<&CloudAccess>,
    exceptions: &[Exception],
) -> Result<Resumed, Failure> {
    keys::check_name(task)?;
    let standing = Standing::of(cluster, task).await?;
    let checkpoint = standing.checkpoint;
    let mut resumed = Resumed {
        checkpoint,
        pause: standing.pause,
        lost_after: None,
    };
    if resumed.pause.is_none() {
        return Ok(resumed);
    }
    require_safe_change(cluster, &find_task(cluster, task).await?, exceptions).await?;
    let gc = cluster.pd.gc_safe_point().await?;
    if is_history_lost(checkpoint, gc) {
        let Some(clouds) = accept_gap else {
            return Err(Failure::new(
                Code::HistoryGone,
                format!("GC passed the checkpoint of task {task:?} while it was paused"),
            )
            .at(format!(
                "checkpoint {}, GC safepoint {}",
                time::line(checkpoint),
                time::line(gc)
            ))
            .action(advice![
                command!["log resume", Cluster, "--task-name NAME --accept-gaps"],
                " continues the log in the same archive, with a gap up to now and a new snapshot"
            ]));
        };
        resumed.checkpoint = skip_gap(cluster, task, checkpoint, clouds).await?;
        resumed.lost_after = Some(checkpoint);
    }
    // A TiKV loads new credentials even during a pause, and would discard its unflushed changes at the resume.
    let registered = cluster.tasks.registration(task).await?;
    if registered.map(|(_, revision)| revision) != cluster.tasks.start_revision(task).await? {
        cluster.tasks.repeat_pause(task).await?;
    }
    if !cluster.tasks.resume(task).await? {
        resumed.pause = None;
        return Ok(resumed);
    }
    // The sidecars check it again, and report a gap if GC was faster.
    let id = gc_holds::pause_service(task);
    gc_holds::hold_after(&cluster.pd, &id, RESUME_TTL, resumed.checkpoint).await?;
    Ok(resumed)
}

/// Moves the checkpoint behind history that GC has removed.
async fn skip_gap(
    cluster: &Cluster,
    name: &str,
    checkpoint: Ts,
    clouds: &CloudAccess,
) -> Result<Ts, Failure> {
    let found = cluster.tasks.find(name).await?;
    let (task, registered) = found.ok_or_else(|| not_registered(name))?;
    let archive = storage::open_task(&task.info, clouds)?;
    let from = lost_history::skip(cluster, &archive, &task, checkpoint).await?;
    let permit = CheckpointPermit::of_paused_task(name, registered);
    Ok(permit.raise_global(&cluster.tasks, from).await?)
}
