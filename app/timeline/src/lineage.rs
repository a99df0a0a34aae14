//! Applies the [lineage check](pitr_archive::lineage) to a running cluster, and to a snapshot from outside of the archive.

use pitr_archive::Archive;
use pitr_archive::lineage::{History, Lineage, Witness, compare, evidence};
use pitr_authority::claim::terms;
use pitr_authority::history;
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::place::is_same_place;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::time;
use pitr_storage::SharedStorage;

use super::{catalog, snapshot_folders};

/// Fails unless an archive, or a copy of one, has the history of this cluster. Every command and job that combines the two asks here.
///
/// A clone has the terms of its original, but another address. A rolled-back cluster has both, but an older checkpoint: PD has each
/// checkpoint before the archive does.
pub async fn check_cluster(cluster: &Cluster, archive: &SharedStorage) -> Result<(), Failure> {
    terms::refuse_others(&*cluster.pd, &cluster.etcd, archive).await?;

    let uri = archive.uri();
    let (tasks, _) = cluster.tasks.list().await?;
    if let Some(task) = tasks.iter().find(|task| writes_to(task, &uri)) {
        Ok(history::check(&cluster.tasks, archive, task).await?)
    } else if history::left_by_stop(&cluster.tasks, &uri).await?.is_some() {
        Ok(history::refuse_to_continue(&cluster.tasks, archive, false).await?)
    } else {
        Box::pin(check_copy(cluster, archive, &tasks)).await
    }
}

/// Whether [`check_cluster`] has found another history, and did not merely fail to compare.
pub fn is_other_history(failure: &Failure) -> bool {
    matches!(failure.code, Code::HistoryForked | Code::ArchiveHeld)
}

fn writes_to(task: &Task, uri: &str) -> bool {
    match (&task.info.storage, pitr_storage::backend_of_url(uri)) {
        (Some(own), Ok(other)) => is_same_place(own, &other),
        _ => false,
    }
}

/// PD has no record of this storage, so it is compared with all logs of the cluster.
async fn check_copy(
    cluster: &Cluster,
    copy: &SharedStorage,
    tasks: &[Task],
) -> Result<(), Failure> {
    let archive = catalog::open(copy).await?;
    let archived = History::of(&archive);
    let mut own = History::of_cluster(&terms::own(&cluster.etcd).await?, &archived);
    own.cluster_id = Some(cluster.pd.cluster_id());

    let mut logged = None;
    for task in tasks {
        let checkpoint = cluster.tasks.global_checkpoint(&task.name).await?;
        logged = logged
            .max(checkpoint)
            .max(Some(Ts::new(task.info.start_ts)));
    }

    let is_reached = logged >= archive.info.log_max;
    if is_reached && compare(&own, &archived, Witness::Unavailable).is_one_history() {
        return Ok(());
    }
    let what = "no log of this cluster continues the history of the archive";
    Err(Failure::new(Code::HistoryForked, what).at(&archive.info.uri))
}

/// Fails if the log does not continue the snapshot of the time `at`. `home` is the archive that contains the snapshot, if any: a
/// snapshot by itself identifies only its cluster.
pub async fn check_snapshot(at: Ts, home: Option<&Archive>, log: &Archive) -> Result<(), Failure> {
    let folder = snapshot_folders::of_whole(at);
    let what = match home {
        _ if log.catalog().is_foreign(&folder) => {
            "a take-over has removed the snapshot, because a clone of the cluster wrote it"
                .to_owned()
        }
        Some(home) if log.catalog().snapshot(&folder).is_none() => {
            let mut recorded = evidence::record(home, at, None).await?;
            recorded.last_snapshot = None;
            match evidence::compare_recorded(&recorded, log).await? {
                Lineage::ForkedAt(fork) => format!(
                    "the snapshot and the log have different histories after {}",
                    time::line(fork)
                ),
                Lineage::Unknown => {
                    "nothing shows that the snapshot and the log have the same history".to_owned()
                }
                // A cluster may have had several logs.
                _ => return Ok(()),
            }
        }
        _ => return Ok(()),
    };
    Err(Failure::new(Code::HistoryForked, what)
        .at(format!(
            "{}, and the snapshot of {}",
            log.info.uri,
            time::line(at)
        ))
        .effect("nothing was written")
        .action("omit `--snapshot`, or specify the archive that contains the snapshot with `-s`"))
}
