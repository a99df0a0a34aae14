//! Applies the [lineage check](pitr_archive::lineage) to a running cluster, and to a snapshot from outside of the archive.

use pitr_archive::Archive;
use pitr_archive::lineage::{History, Lineage, Witness, compare, evidence};
use pitr_archive::snapshots::Snapshot;
use pitr_archive::snapshots::head::Head;
use pitr_authority::claim::terms;
use pitr_authority::history;
use pitr_buckets::storage::url_of_task;
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::claim::Claim;
use pitr_format::place::is_same_place;
use pitr_notation::time;
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_restore_worker::base::Base;
use pitr_storage::{SharedStorage, backend_of_url};
use pitr_tikv::cluster::Cluster;

use super::catalog;
use super::snapshot_folders::{self, list_path};

/// What [`check_cluster`] has found, if nothing contradicts a common history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// A log of the cluster continues the archive.
    Continued,
    /// None does, or PD lacks the checkpoint that would show it.
    NotContradicted,
}

/// Fails if an archive, or a copy of one, has another history than this cluster. Every command and job that combines the two asks here.
///
/// A clone has the terms of its original, but another address. A rolled-back cluster has both, but an older checkpoint: PD has each
/// checkpoint before the archive does.
pub async fn check_cluster(
    cluster: &Cluster,
    archive: &SharedStorage,
) -> Result<Relation, Failure> {
    terms::refuse_others(&*cluster.pd, &cluster.etcd, archive).await?;

    let uri = archive.uri();
    let (tasks, _) = cluster.tasks.list().await?;
    if let Some(task) = tasks.iter().find(|task| writes_to(&task.info, &uri)) {
        history::check(&cluster.tasks, archive, task).await?;
        Ok(Relation::Continued)
    } else if history::left_by_stop(&cluster.tasks, &uri).await?.is_some() {
        history::refuse_to_continue(&cluster.tasks, archive, false).await?;
        Ok(Relation::NotContradicted)
    } else {
        Box::pin(check_copy(cluster, archive, &tasks)).await
    }
}

/// [`check_cluster`] for a sidecar that writes the log of `task`, and has made the whole check when it began. As before a flush, only
/// the checkpoint of its own store is read, unless that is suspicious.
pub async fn check_store(
    cluster: &Cluster,
    archive: &SharedStorage,
    task: &Task,
    store_id: u64,
) -> Result<(), Failure> {
    terms::refuse_others(&*cluster.pd, &cluster.etcd, archive).await?;
    Ok(history::check_store(&cluster.tasks, archive, task, store_id).await?)
}

/// Whether [`check_cluster`] has found another history, and did not merely fail to compare.
pub fn is_other_history(failure: &Failure) -> bool {
    matches!(failure.code, Code::HistoryForked | Code::ArchiveHeld)
}

/// The URI of an open storage lacks options such as the Azure account, so the task's are dropped too.
pub fn writes_to(task: &StreamBackupTaskInfo, uri: &str) -> bool {
    match (backend_of_url(&url_of_task(task)), backend_of_url(uri)) {
        (Ok(own), Ok(other)) => is_same_place(&own, &other),
        _ => false,
    }
}

/// PD has no record of this storage, so it is compared with the log that it was copied from, or with all logs if that is unknown.
async fn check_copy(
    cluster: &Cluster,
    copy: &SharedStorage,
    tasks: &[Task],
) -> Result<Relation, Failure> {
    let archive = catalog::open(copy).await?;
    let archived = History::of(&archive);
    let mut own = History::of_cluster(&terms::own(&cluster.etcd).await?, &archived);
    own.cluster_id = Some(cluster.pd.cluster_id());
    let lineage = compare(&own, &archived, Witness::Unavailable);

    let mut logs: Vec<_> = tasks.iter().collect();
    let mut stopped_at = None;
    if let Some(copy) = &archive.catalog().copy {
        stopped_at = history::left_by_stop(&cluster.tasks, &copy.source).await?;
        let is_source = |task: &&Task| writes_to(&task.info, &copy.source);
        if stopped_at.is_some() || logs.iter().any(is_source) {
            logs.retain(is_source);
        }
    }

    let mut checkpoints = Vec::new();
    for task in logs {
        checkpoints.push(cluster.tasks.global_checkpoint(&task.name).await?);
    }
    let is_reached = checkpoints
        .iter()
        .any(|checkpoint| *checkpoint >= archive.info.log_max);
    // A task that has no checkpoint at the moment may be the one that wrote the copy.
    let is_end_known =
        (stopped_at.is_some() || !checkpoints.is_empty()) && !checkpoints.contains(&None);
    let is_rolled_back = is_end_known && !is_reached && stopped_at < archive.info.log_max;

    if is_rolled_back || matches!(lineage, Lineage::ForkedAt(_)) {
        let what = "no log of this cluster continues the history of the archive";
        Err(Failure::new(Code::HistoryForked, what).at(&archive.info.uri))
    } else if is_reached && lineage.is_one_history() {
        Ok(Relation::Continued)
    } else {
        Ok(Relation::NotContradicted)
    }
}

/// Fails if the log does not continue a snapshot. `home` is the archive that contains the snapshot, if any.
///
/// Other PD addresses suggest a clone, but do not prove one. With `accept_gaps`, that doubt is returned instead of a failure.
pub async fn check_snapshot(
    base: &Base,
    home: Option<&Archive>,
    log: &Archive,
    accept_gaps: bool,
) -> Result<Option<String>, Failure> {
    let (at, folder) = (base.ts, snapshot_folders::of_whole(base.ts));
    if log.catalog().is_foreign(&folder) {
        let what = "a take-over has removed the snapshot, because a clone of the cluster wrote it";
        return Err(other_history(what, at, log));
    }
    if is_in_catalog(base, &folder, log).await? {
        return Ok(None);
    }
    let Some(home) = home else {
        return check_snapshot_origin(base, None, log, accept_gaps).await;
    };

    let mut recorded = evidence::record(home, at, None).await?;
    recorded.last_snapshot = None;
    let what = match evidence::compare_recorded(&recorded, log).await? {
        Lineage::ForkedAt(fork) => format!(
            "the snapshot and the log have different histories after {}",
            time::line(fork)
        ),
        Lineage::Unknown => {
            "nothing shows that the snapshot and the log have the same history".to_owned()
        }
        // A cluster may have had several logs, but a clone starts a log of its own too.
        Lineage::Other => return check_snapshot_origin(base, Some(home), log, accept_gaps).await,
        _ => return Ok(None),
    };
    Err(other_history(what, at, log))
}

/// The time alone does not identify a snapshot: a clone can back up the same time, and its PD begins with the same timestamps.
async fn is_in_catalog(base: &Base, folder: &str, log: &Archive) -> Result<bool, Failure> {
    let recorded = Snapshot::of_catalog(log, base.ts, folder);
    if recorded.list_digest.is_none() {
        return Ok(false);
    }
    let list = snapshot_folders::read_optional(&base.storage, &list_path(&base.folder)).await?;
    Ok(list.is_some_and(|list| recorded.decode_list(&list).is_ok()))
}

/// A snapshot that shares no flush with the log is compared as a running cluster is: by the addresses of its PD.
async fn check_snapshot_origin(
    base: &Base,
    home: Option<&Archive>,
    log: &Archive,
    accept_gaps: bool,
) -> Result<Option<String>, Failure> {
    // That has an error of its own when the restore is planned.
    if History::of(log).cluster_id != Some(base.cluster_id) {
        return Ok(None);
    }

    let head = Head::read(&base.storage, &base.folder).await?;
    let recorded = head.map(|head| head.pd).filter(|pd| !pd.is_empty());
    let origin = recorded.or_else(|| Some(home?.claim()?.pd.clone()));
    let (Some(origin), Some(claim)) = (origin, log.claim()) else {
        tracing::warn!(
            snapshot = base.storage.uri(),
            "cannot tell whether the snapshot was taken of a clone of the logged cluster"
        );
        return Ok(None);
    };
    if claim.is_of_pd(&origin) || had_addresses(log, claim, &origin, base.ts).await {
        return Ok(None);
    }

    let what = format!(
        "the snapshot may be that of a clone: it was taken at the PD {}, and the log was written at {}",
        origin.join(","),
        claim.pd.join(",")
    );
    if accept_gaps {
        return Ok(Some(what));
    }
    Err(other_history(what, base.ts, log).action(
        "omit `--snapshot`, or specify a snapshot of the logged cluster. If that cluster has only moved to other addresses, add \
         `--accept-gaps`: the snapshot is then used, but the result is not verified",
    ))
}

/// Returns whether a snapshot in the archive shows that the logged cluster had one of these PD addresses at or after `since`. An earlier
/// one shows nothing, because the cluster may have handed the log over to its clone, and still be running.
async fn had_addresses(log: &Archive, claim: &Claim, addresses: &[String], since: Ts) -> bool {
    let catalog = log.catalog();
    for entry in &catalog.snapshots {
        if entry.at < since || catalog.is_foreign(&entry.folder) {
            continue;
        }
        let Ok(Some(head)) = Head::read(log.storage(), &entry.folder).await else {
            continue;
        };

        let earlier = Claim {
            pd: head.pd,
            ..claim.clone()
        };
        if earlier.is_of_pd(addresses) {
            return true;
        }
    }
    false
}

fn other_history(what: impl Into<String>, snapshot: Ts, log: &Archive) -> Failure {
    Failure::new(Code::HistoryForked, what)
        .at(format!(
            "{}, and the snapshot of {}",
            log.info.uri,
            time::line(snapshot)
        ))
        .effect("nothing was written")
        .action("omit `--snapshot`, or specify the archive that contains the snapshot with `-s`")
}

#[cfg(test)]
mod tests {
    use pitr_storage::Location;

    use super::*;

    #[test]
    fn a_task_is_found_by_the_uri_of_its_open_storage() {
        for url in [
            "azure://c/prod?account-name=a",
            "s3://b/prod?region=eu-west-1&endpoint=http://minio:9000&access-key=a&secret-access-key=b",
            "gcs://b/prod",
            "/backup/prod",
        ] {
            let task = StreamBackupTaskInfo {
                storage: Some(backend_of_url(url).unwrap()),
                ..StreamBackupTaskInfo::default()
            };
            let uri = Location::parse(url).unwrap().uri();
            assert!(writes_to(&task, &uri), "{url}");
            assert!(!writes_to(&task, &uri.replace("prod", "test")), "{url}");
        }
    }
}
