//! A log whose history GC has removed continues after the gap, in the same archive. The gap is recorded in the catalog before the
//! checkpoint passes it, so it is never offered. A new snapshot has all data of the cluster, so later times can be restored again.

use std::time::Duration;

use pitr_buckets::storage;
use pitr_capture::broken_task;
use pitr_catalog::{catalog, findings, lineage};
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::time;
use pitr_snapshots::request::{read, require_snapshot};
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::{Cluster, gc_holds};

use super::status::GAP_CODE;

/// How long GC is held at the new begin, until the writers of the log hold it.
const HOLD_TTL: Duration = Duration::from_secs(1800);

/// Prepares the log of a task to continue although GC has removed changes after `checkpoint`. Returns from when on: GC is
/// held there. The caller moves the checkpoint.
///
/// Refused if the archive holds another history than the cluster, which shows only as long as the checkpoint stands; and after
/// the end of the task, because the archive would claim to reach it.
pub async fn skip(
    cluster: &Cluster,
    archive: &SharedStorage,
    task: &Task,
    checkpoint: Ts,
) -> Result<Ts, Failure> {
    lineage::check_cluster(cluster, archive).await?;
    let from = cluster.now().await?;
    if from >= task.end_ts() {
        let end = time::line(task.end_ts());
        let what = format!(
            "the log was set to end at {end}, so it cannot continue after the lost history"
        );
        return Err(Failure::new(Code::HistoryGone, what));
    }
    let id = gc_holds::pause_service(&task.name);
    let reached = gc_holds::hold_after(&cluster.pd, &id, HOLD_TTL, from).await?;
    let gc = cluster.pd.gc_safe_point().await?.max(reached);
    if is_history_lost(from, gc) {
        let what = gc_holds::note_of_future(from, gc)
            .unwrap_or_else(|| "cannot set a GC safepoint at PD's current time".to_owned());
        return Err(Failure::new(Code::HistoryGone, what));
    }
    record(archive, checkpoint, from).await?;
    let uri = storage::uri_of_task(&task.info);
    require_snapshot(cluster, &uri, from, describe(checkpoint)).await?;
    Ok(from)
}

/// Returns whether PD has a report that the log of a task lacks history.
pub async fn is_reported(cluster: &Cluster, task: &Task) -> Result<bool, Failure> {
    let errors = cluster.tasks.last_errors(&task.name).await?;
    Ok(errors.iter().any(|(_, error)| error.error_code == GAP_CODE))
}

/// The latest checkpoint that a report in PD names as passed by GC.
async fn reported_checkpoint(cluster: &Cluster, task: &Task) -> Result<Option<Ts>, Failure> {
    let errors = cluster.tasks.last_errors(&task.name).await?;
    Ok(errors
        .iter()
        .filter(|(_, error)| error.error_code == GAP_CODE)
        .filter_map(|(_, error)| broken_task::checkpoint_of(&error.error_message))
        .max())
}

/// Calls [`skip`] for lost history that the checkpoint has already passed, unless the archive has that gap. The advancer of TiDB or BR
/// raises the checkpoint of TiKV's own log without recording one.
///
/// Without `lost_after`, the report in PD identifies the gap. If that is not recorded, it starts no later than where the seals end: the
/// coordinator checks the GC safepoint before each seal.
pub async fn ensure_recorded(
    cluster: &Cluster,
    archive: &SharedStorage,
    task: &Task,
    lost_after: Option<Ts>,
) -> Result<(), Failure> {
    let opened = catalog::open(archive).await?;
    let (lost_after, gap_start) = match lost_after {
        Some(checkpoint) => (checkpoint, checkpoint),
        None => {
            let start_ts = Ts::new(task.info.start_ts);
            let sealed = opened.catalog().seals.until.max(start_ts);
            let reported = reported_checkpoint(cluster, task).await?.unwrap_or(sealed);
            (reported, reported.min(sealed))
        }
    };

    let is_recorded = opened.catalog().findings().iter().any(|finding| {
        finding.kind == FindingKind::HistoryLost && (finding.from..finding.to).contains(&lost_after)
    });
    if !is_recorded {
        skip(cluster, archive, task, gap_start).await?;
    }
    Ok(())
}

/// Records that the log lacks the changes after `checkpoint` and up to `from`.
pub async fn record(archive: &SharedStorage, checkpoint: Ts, from: Ts) -> Result<(), Failure> {
    let finding = Finding::new(
        FindingKind::HistoryLost,
        (checkpoint, from),
        describe(checkpoint),
    );
    findings::record(&catalog::open(archive).await?, &[finding]).await
}

fn describe(checkpoint: Ts) -> String {
    format!("GC removed changes after {}", time::line(checkpoint))
}

/// What an operator should know of the archives of these tasks.
pub async fn notes(cluster: &Cluster, tasks: &[Task]) -> Result<Vec<String>, Failure> {
    let mut notes = Vec::new();
    for task in tasks {
        let uri = storage::uri_of_task(&task.info);
        if let Some((due, _)) = read(cluster, &uri).await? {
            notes.push(format!(
                "task {}: {}. The log continues; `serve` takes a new snapshot, and points in time after that can \
                 be restored again",
                task.name, due.reason
            ));
        }
    }
    Ok(notes)
}
