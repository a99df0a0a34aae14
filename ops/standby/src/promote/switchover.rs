//! The part of a planned switch that asks the source.

use std::iter;
use std::time::Duration;

use futures::TryStreamExt;
use pitr_catalog::Timeline;
use pitr_cluster::kv::complement;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_tikv::cluster::flush;
use tokio::time::{sleep, timeout};

use super::{PromoteOptions, refusal};
use crate::cluster::{Bypass, Change, Readings, SourceCluster};
use crate::compare::show_key;
use crate::state::State;
use crate::{Source, Standby, clients};

/// The proof holds without it, but a client that is still running is more likely to be noticed.
const MIN_IDLE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(500);
const FLUSH_PAUSE_SECONDS: u64 = 2;

pub(super) fn lossy(reason: &str) -> Failure {
    refusal(
        format!("the standby cannot take over without a loss: {reason}"),
        advice![
            "wait until ",
            command!["standby status", Cluster],
            " reports no problem, and run the command again"
        ],
    )
}

/// Returns a time that the archive has reached, and after which the source has not written. A dry run waits too, because nothing else
/// shows that the log advances.
pub(super) async fn wait_for_last_write(
    standby: &Standby,
    state: &State,
    source: &Source,
    origin: &dyn SourceCluster,
    options: &PromoteOptions,
    counts: &mut Readings,
) -> Result<Ts, Failure> {
    let since = origin.now().await?;
    let idle = async {
        sleep(MIN_IDLE).await;
        // A stopped client may have left locks, which also block the log.
        let (keys, now) = (state.log.keys(), origin.now().await?);
        if !options.dry_run {
            match origin.find_change(&keys, since, now).await? {
                None => return Ok(now),
                Some(Change::Lock(_)) => origin.resolve_dead_locks(&keys).await?,
                Some(Change::Commit(_)) => {}
            }
        }
        prove_idle(origin, state, since).await
    };
    tokio::try_join!(
        check_coverage(origin, state, counts),
        idle,
        wait_until_archived(standby, state, source, origin, since, options.timeout)
    )?;
    Ok(since)
}

/// Returns the present time of the source, or fails if a key of the log has changed after `since`.
pub(super) async fn prove_idle(
    origin: &dyn SourceCluster,
    state: &State,
    since: Ts,
) -> Result<Ts, Failure> {
    let now = origin.now().await?;
    match origin.find_change(&state.log.keys(), since, now).await? {
        None => Ok(now),
        Some(change) => Err(refusal(
            format!(
                "clients still write to the source: {}",
                clients::describe(&change, since, now)
            ),
            "stop all clients of the source, including JuiceFS mounts, and run the command again",
        )),
    }
}

/// Returns the reasons why the log may not have all data of the source. Fails if it certainly lacks a change of its keys.
pub(super) async fn check_coverage(
    origin: &dyn SourceCluster,
    state: &State,
    counts: &mut Readings,
) -> Result<Vec<String>, Failure> {
    let mut limits = Vec::new();
    match origin.find_bypass(&state.archive, counts).await? {
        Bypass::None => {}
        Bypass::Unknown(why) => limits.push(format!(
            "a recent range delete or import in the source may be missing, because {why}"
        )),
        Bypass::Pending => {
            return Err(refusal(
                "a range delete or an import in the source has bypassed its log",
                advice![
                    "wait until ",
                    command!["standby status", Cluster],
                    " shows that the standby has reloaded, and run the command again"
                ],
            ));
        }
    }
    let now = origin.now().await?;
    for unlogged in complement(state.log.keys()) {
        if let Some((key, _)) = origin
            .scan(unlogged, now)
            .try_next()
            .await?
            .unwrap_or_default()
            .first()
        {
            limits.push(format!(
                "the source has keys that its log does not cover, such as {}",
                show_key(key)
            ));
            break;
        }
    }
    Ok(limits)
}

pub(super) fn require_cluster(origin: &dyn SourceCluster, state: &State) -> Result<(), Failure> {
    let (found, wanted) = (origin.id(), state.log.cluster_id);
    if found == wanted {
        return Ok(());
    }
    let what =
        format!("`--source-pd` is cluster {found}, but the standby follows cluster {wanted}");
    Err(Failure::new(Code::WrongCluster, what)
        .effect("the standby was not promoted")
        .action("specify the PD of the source"))
}

/// Fails unless the cluster writes the archive. Otherwise the archive need not have its earlier writes.
pub(super) async fn require_writer(
    origin: &dyn SourceCluster,
    state: &State,
    timeline: &Timeline,
) -> Result<(), Failure> {
    require_cluster(origin, state)?;
    if origin.writes_to(timeline.archive()).await? {
        return Ok(());
    }
    Err(refusal(
        "the cluster of `--source-pd` does not write this archive, so the standby may lack its data",
        advice!["if that cluster is a clone, specify the PD of the source. Otherwise, ", command!["status", Cluster], " on it shows whether its log was stopped or taken over; continue the log, and run the command again"],
    ).at(&timeline.info().uri))
}

/// Ends the wait early if it cannot succeed, because the clients are stopped meanwhile.
async fn wait_for_stopped_log(origin: &dyn SourceCluster, state: &State) -> Failure {
    let mut was_stopped = false;
    loop {
        sleep(MIN_IDLE).await;

        // If the source does not answer, the timeout decides.
        let answer = origin.why_log_is_stopped(&state.log.keys()).await;
        let reason = answer.ok().flatten();

        // A single finding may be a restart, or a change of the coordinator.
        let is_repeated = std::mem::replace(&mut was_stopped, reason.is_some());
        if let Some(reason) = reason.filter(|_| is_repeated) {
            return refusal(
                format!("the log of the source does not advance: {reason}"),
                advice![
                    command!["status", Cluster],
                    " on the source shows how to continue its log. Then run the command again"
                ],
            );
        }
    }
}

/// Waits until the archive has everything that the source has committed up to `at`.
async fn wait_until_archived(
    standby: &Standby,
    state: &State,
    source: &Source,
    origin: &dyn SourceCluster,
    at: Ts,
    limit: Duration,
) -> Result<(), Failure> {
    let archived = async {
        while standby.open(source).await?.info().log_max < Some(at) {
            sleep(POLL).await;
        }
        Ok(())
    };
    // The clients are stopped, so every second counts. Stores whose flushes fail are not asked.
    let pauses = iter::once(0).chain(iter::repeat(FLUSH_PAUSE_SECONDS));
    let flushing = flush::repeat_after(pauses, || origin.flush());
    let waiting = async {
        tokio::select! {
            biased;
            archived = archived => archived,
            stopped = wait_for_stopped_log(origin, state) => Err(stopped),
            never = flushing => match never {},
        }
    };
    timeout(limit, waiting).await.unwrap_or_else(|_| {
        Err(Failure::new(Code::NotPromoted, format!("the archive has not reached {} in time", time::line(at)))
            .at(source.storage.uri())
            .action(advice![command!["status", Cluster], " on the source shows what blocks its log. Without `--source-pd`, the standby is promoted with what the \
                 archive has"]))
    })
}
