//! Waits until an archive has everything that was committed before a time, and judges whether that time can be restored.

use std::time::Duration;

use pitr_archive::Env;
use pitr_archive::verdict::Grade;
use pitr_catalog::{Timeline, catalog, doubts};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::ArchiveFacts;
use pitr_recovery_window::present::Present;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;

/// Requests flushes until the archive covers `at`, and returns the end of its log.
pub async fn reach(
    cluster: &Cluster,
    storage: &SharedStorage,
    at: Ts,
    limit: Duration,
) -> Result<Ts, Failure> {
    let archive = catalog::open(storage).await?;
    let present = Present::of_cluster(&archive, cluster).await?;
    // A task with an end time needs no flush after it.
    match archive.info.log_max {
        Some(end) if end >= at && present.ended().is_some() => Ok(end),
        _ => present.wait(at, limit).await,
    }
}

/// Fails with the exit code of a restore to `at`, unless that would be exact. Like `status`, it relies on the recorded results of checks.
pub async fn require_exact(storage: &SharedStorage, at: Ts) -> Result<(), Failure> {
    let timeline = Timeline::open(storage.clone(), Env::default()).await?;
    let archive = Box::pin(ArchiveFacts::read(&timeline)).await?;
    let mut facts = archive.inventory.facts;
    // Unless `serve` takes the snapshots, they may be in another storage.
    if facts.origins().next().is_none() && archive.state.snapshot_interval.is_none() {
        facts.starts_empty = true;
    }

    let verdict = facts.judge(at);
    let Some((grade, gap)) = verdict.findings().first() else {
        return Ok(());
    };
    let (code, result) = match grade {
        Grade::Exact => return Ok(()),
        Grade::Unproven => (Code::Unproven, "is not verified"),
        Grade::Inexact => (Code::RestoredAroundGaps, "differs from the cluster"),
        Grade::Refused => (Code::ArchiveIncomplete, "is refused"),
    };
    Err(Failure::new(code, doubts::describe(gap))
        .at(storage.uri())
        .effect(format!(
            "the log has reached {}, but a restore to that time {result}",
            time::line(at)
        ))
        .action(doubts::remedy(gap)))
}
