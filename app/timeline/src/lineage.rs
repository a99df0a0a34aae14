//! Applies the [lineage check](pitr_archive::lineage) to a running cluster, and to a snapshot from outside of the archive.

use std::time::Duration;

use pitr_archive::Archive;
use pitr_archive::lineage::{History, Lineage, Witness, compare, evidence};
use pitr_authority::claim::{ClaimObserver, ClaimState, terms};
use pitr_failure::Code;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::time;

use super::snapshot_folders;

/// Compares a cluster with an archive, or with a copy of one.
pub async fn of_cluster(cluster: &Cluster, archive: &Archive) -> Result<Lineage, Failure> {
    let archived = History::of(archive);
    let mut own = History::of_cluster(&terms::own(&cluster.etcd).await?, &archived);
    own.cluster_id = Some(cluster.pd.cluster_id());
    // A clone has the terms of its original, but another address. A rolled-back cluster has both, but an older checkpoint: PD has each
    // checkpoint before the archive does.
    let holder = ClaimObserver::default().judge(
        archive.claim(),
        &cluster.pd.member_urls(),
        None,
        Duration::ZERO,
    );
    let mut logged = None;
    for task in cluster.tasks.list().await?.0 {
        let checkpoint = cluster.tasks.global_checkpoint(&task.name).await?;
        logged = logged
            .max(checkpoint)
            .max(Some(Ts::new(task.info.start_ts)));
    }
    let is_writer = holder != ClaimState::OtherPd && logged >= archive.info.log_max;
    let witness = if is_writer {
        Witness::Unavailable
    } else {
        Witness::Absent
    };
    Ok(compare(&own, &archived, witness))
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
        .action("omit `--base`, or specify the archive that contains the snapshot with `-s`"))
}
