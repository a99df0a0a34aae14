//! `log start` into the archive of a log that was stopped, which continues from its end. Called by [`super::start`].

use pitr_archive::open::ArchiveInfo;
use pitr_authority::{AuthorityError, history};
use pitr_catalog::{archive, catalog, ingest_notes};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::{ranges, time};
use pitr_restore::last::LastRestore;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;

use super::notes::Note;
use super::start::{Inspection, Request, Started, hold_gc};
use super::{new_log_advice, take_over};
use crate::preflight::storage_contract;

/// Makes sure that the archive can be continued, and moves the begin of the task to its end.
pub(super) async fn resume(
    cluster: &Cluster,
    request: &Request,
    storage: &SharedStorage,
    inspection: &mut Inspection,
    mut info: ArchiveInfo,
    started: &mut Started,
) -> Result<(), Failure> {
    inspection.preflight.continue_log();
    inspect(cluster, request, storage, &info, started).await?;
    // A storage that does not answer is no reason to stop: the log was written there before.
    if let Ok(outcomes) = storage_contract::probe(storage).await {
        for (requirement, result) in outcomes {
            inspection.preflight.require(requirement, result)?;
        }
    }
    request.record_single_writer(storage).await?;
    let (task, take_over) = (&request.task, request.take_over);
    let settled = take_over::settle(cluster, storage, task, take_over, request.same_history);
    if let Some(note) = settled.await? {
        started.notes.push(Note::Text(note));
        // The archive ends earlier now.
        info = archive::info(storage.as_ref()).await?;
        begin_at_end(cluster, request, &info, started)?;
    }
    history::refuse_to_continue(&cluster.tasks, storage, request.same_history).await?;
    let preflight = &mut inspection.preflight;
    hold_gc(cluster, preflight, &request.task, started.start_ts).await?;
    archive::write_lost_head(storage, &info, inspection.cluster_version.clone()).await
}

/// The part of [`resume`] that changes nothing, and that does not need the log to be stopped.
pub(super) async fn inspect(
    cluster: &Cluster,
    request: &Request,
    storage: &SharedStorage,
    info: &ArchiveInfo,
    started: &mut Started,
) -> Result<(), Failure> {
    let archive = catalog::open(storage).await?;
    if archive.catalog().copy.is_some() {
        return Err(Failure::new(
            Code::NotACopy,
            "the storage contains a copy of an archive, in which no log can continue",
        )
        .at(&info.uri)
        .effect("nothing was changed")
        .action(new_log_advice()));
    }
    if let Some(reached) = archive.closed_at() {
        let uri = info.uri.clone();
        return Err(AuthorityError::Closed { uri, reached }.into());
    }
    begin_at_end(cluster, request, info, started)?;
    for restore in LastRestore::read_all(cluster).await? {
        let began = Ts::new(restore.began_ts);
        // An earlier one leaves no gap in the log that is retained.
        if restore.concerns(&request.ranges)
            && began >= info.truncate_safepoint
            && !ingest_notes::has_note(storage, began).await?
        {
            refuse_restored_since(info, &restore)?;
        }
    }
    Ok(())
}

fn begin_at_end(
    cluster: &Cluster,
    request: &Request,
    info: &ArchiveInfo,
    started: &mut Started,
) -> Result<(), Failure> {
    let own = cluster.pd.cluster_id();
    if let Some(meta) = &info.backup_meta
        && meta.cluster_id != own
    {
        return Err(AuthorityError::OtherCluster {
            uri: info.uri.clone(),
            found: meta.cluster_id,
            own,
        }
        .into());
    }
    // The new task would record its ranges as those of the whole log.
    if info.log_max.is_some() {
        catalog::require_known_ranges(info)?;
    }
    if let Some(begun) = info.logged_ranges()
        && begun != request.ranges
    {
        let old: Vec<_> = begun.iter().map(ranges::show).collect();
        return Err(Failure::new(
            Code::OtherRanges,
            "the archive was started with different key ranges",
        )
        .at(format!("{}: {}", info.uri, old.join(" ")))
        .effect("nothing was changed; keys of the new ranges would be missing from the start of the log")
        .action("specify the same ranges, or another storage"));
    }
    let end = info.log_max.unwrap_or(Ts::ZERO).max(info.log_min());
    if request.start.is_some() && started.start_ts != end {
        started.notes.push(Note::ContinuedFrom(end));
    }
    started.start_ts = end;
    started.restarted = true;
    Ok(())
}

/// No log has what a restore ingests, so an archive that was begun before one lacks it.
fn refuse_restored_since(info: &ArchiveInfo, last: &LastRestore) -> Result<(), Failure> {
    let begin = info.backup_meta.as_ref().map_or(Ts::ZERO, |m| m.start_ts);
    let restored = Ts::new(last.began_ts);
    if restored <= begin {
        return Ok(());
    }
    let what = format!(
        "{} was restored into the cluster at {}, after the archive was started",
        last.archive,
        time::line(restored)
    );
    Err(Failure::new(Code::RestoredSince, what).at(&info.uri))
}
