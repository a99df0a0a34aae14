//! Data that the log lacks: BR put it into the cluster without passing through the log, or other tools removed it from the log.
//! The archive has notes about both, so that `status` does not need to read the metas, and so that the coordinator takes a
//! snapshot with the missing data. Who writes them: [`crate::ingest_notes`] for our own restores, the coordinator for tools that it
//! saw at work, and BR itself.

use pitr_archive::coverage::PastLog;
use pitr_cluster::tasks::imports;
use pitr_env::SystemClock;
use pitr_failure::Failure;
use pitr_format::ingested::Ingested;
use pitr_format::ingested_ssts::is_of_br;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;

use super::ingest_notes;

/// Reads the notes of an archive.
pub async fn read(archive: &SharedStorage) -> Result<PastLog, Failure> {
    Ok(PastLog::read(archive.as_ref(), &SystemClock::new()).await?)
}

/// Notes the end of restores by BR that were cut off, once nothing is restored any more. The notes of the coordinator
/// usually have the end already.
pub async fn end_cut_off(cluster: &Cluster, archive: &SharedStorage) -> Result<(), Failure> {
    let mut open = read(archive).await?.ingested;
    open.retain(|note| is_of_br(note) && note.end.is_none());
    if open.is_empty() || !imports::running(&cluster.etcd).await?.0.is_empty() {
        return Ok(());
    }
    let now = cluster.now().await?;
    for note in open {
        let ended = Ingested {
            end: Some(now),
            ..note
        };
        ingest_notes::store(archive, &ended).await?;
    }
    Ok(())
}
