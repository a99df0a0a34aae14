//! `log start` into an empty storage. Called by [`super::start`].

use pitr_authority::history;
use pitr_catalog::archive;
use pitr_failure::Failure;
use pitr_format::start_probe::StartProbe;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::{Cluster, scan};

use super::notes::Note;
use super::plaintext::encryption_at_rest::{LOG_CHOICES, require_choice};
use super::start::{Inspection, Request, Started, hold_gc};
use crate::preflight::{Exception, storage_contract};

/// Writes the head of a new archive. `is_locked`: an interrupted start has left its lock.
pub(super) async fn begin(
    cluster: &Cluster,
    request: &Request,
    storage: &SharedStorage,
    inspection: &mut Inspection,
    is_locked: bool,
    started: &mut Started,
) -> Result<StartProbe, Failure> {
    let backend = request.storage_url.location()?.to_backend()?;
    require_choice(cluster, &backend, request.storage_url.keys(), LOG_CHOICES).await?;
    for (requirement, result) in storage_contract::probe(storage).await? {
        inspection.preflight.require(requirement, result)?;
    }
    let preflight = &mut inspection.preflight;
    hold_gc(cluster, preflight, &request.task, started.start_ts).await?;
    if is_locked {
        request.record_single_writer(storage).await?;
    } else {
        archive::claim(storage, preflight.accepts(Exception::SingleWriter)).await?;
    }
    let earlier = history::left_by_stop(&cluster.tasks, &started.storage).await?;
    if earlier.is_some() {
        started.notes.push(Note::ArchiveGone);
    }
    history::begin_anew(&cluster.tasks, &started.storage).await?;
    let is_empty = scan::is_empty(cluster, &request.ranges, started.start_ts).await?;
    started.ranges_were_empty = Some(is_empty);
    if !is_empty {
        started.notes.push(Note::OlderData);
    }
    let probe = StartProbe {
        task: request.task.clone(),
        start_ts: started.start_ts,
        empty: is_empty,
        ranges: request.ranges.clone(),
    };
    let cluster_id = cluster.pd.cluster_id();
    archive::create(storage, cluster_id, &inspection.cluster_version, &probe).await?;
    Ok(probe)
}
