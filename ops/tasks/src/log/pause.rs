//! Pausing a task: the sidecars stop tailing and the checkpoint stays, as `br log pause` does. GC is held for as long as
//! the caller says. A task that somebody has paused already stays so, and GC is held for the whole time from now on.

use std::time::Duration;

use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::keys;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::{Cluster, gc_holds};

use super::{Standing, find_task, require_safe_change};
use crate::preflight::Exception;

/// The pause by which the coordinator repairs a store can begin or end between the read and the write of an attempt.
const ATTEMPTS: usize = 5;

/// A task that is paused.
#[derive(Clone, Debug)]
pub struct Paused {
    /// The archive can be restored up to here.
    pub checkpoint: Ts,
    /// PD keeps only what is after this ts, which is not below the checkpoint: GC may have passed it already.
    pub kept_after: Option<Ts>,
    /// What the pause key says.
    pub pause: Pause,
    /// Somebody had paused it before.
    pub was_paused: bool,
}

/// Pauses it, and has GC keep for `gc_ttl` what it still has to read.
pub async fn pause(
    cluster: &Cluster,
    task: &str,
    gc_ttl: Duration,
    message: Option<&str>,
    exceptions: &[Exception],
) -> Result<Paused, Failure> {
    keys::check_name(task)?;
    for _ in 1..ATTEMPTS {
        match try_pause(cluster, task, gc_ttl, message, exceptions).await {
            Err(failure) if matches!(failure.code, Code::AlreadyPaused | Code::NotPaused) => {}
            result => return result,
        }
    }
    try_pause(cluster, task, gc_ttl, message, exceptions).await
}

async fn try_pause(
    cluster: &Cluster,
    task: &str,
    gc_ttl: Duration,
    message: Option<&str>,
    exceptions: &[Exception],
) -> Result<Paused, Failure> {
    let standing = Standing::of(cluster, task).await?;
    if standing.pause.is_none() {
        require_safe_change(cluster, &find_task(cluster, task).await?, exceptions).await?;
    }
    let checkpoint = standing.checkpoint;
    let id = gc_holds::pause_service(task);
    let reached = gc_holds::hold_after(&cluster.pd, &id, gc_ttl, checkpoint).await?;
    let paused = |pause, was_paused| Paused {
        checkpoint,
        kept_after: is_history_lost(checkpoint, reached).then_some(reached),
        pause,
        was_paused,
    };
    let is_wanted = |pause: &Pause| !pause.is_error();
    if let Some(earlier) = standing.pause.clone().filter(is_wanted) {
        return Ok(paused(earlier, true));
    }
    let pause = Pause::by_us(message);
    let value = pause.encode().map_err(Failure::internal)?;
    // A pause after a failure may be ended by the coordinator, one that somebody asks for is not.
    let has_changed = if standing.pause.is_some() {
        cluster.tasks.replace_pause(task, value).await?
    } else {
        cluster.tasks.pause(task, value).await?
    };
    if has_changed {
        return Ok(paused(pause, false));
    }
    // Somebody was faster: stopped, paused or resumed it.
    let meanwhile = |code, what: &str| {
        let what = format!("task {task:?} was {what} by another process at the same time");
        Err(Failure::new(code, what))
    };
    match Standing::of(cluster, task).await?.pause {
        Some(earlier) if is_wanted(&earlier) => Ok(paused(earlier, true)),
        Some(_) => meanwhile(Code::AlreadyPaused, "paused"),
        None => meanwhile(Code::NotPaused, "resumed"),
    }
}
