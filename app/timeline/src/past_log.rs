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
use pitr_foundation::cluster::Cluster;
use pitr_storage::SharedStorage;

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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_format::Ts;
    use pitr_format::object_name::MIGRATION_DIR;

    use super::*;
    use crate::fixture;
    use crate::recovery_window::ArchiveFacts;

    #[tokio::test]
    async fn only_restores_of_keys_and_times_of_the_log_bypass_it() {
        let storage = fixture::log(Ts::new(10), true, ("a".into(), "c".into())).await;
        fixture::set_checkpoint(&storage, Ts::new(100)).await;
        let notes = [
            (["b", "d"], 20, Some(30)),
            (["b", "c"], 40, None),
            (["c", "d"], 50, None),
            (["a", "b"], 5, Some(10)),
        ];
        for (at, (keys, begin, end)) in notes.into_iter().enumerate() {
            let note = Ingested {
                begin: Ts::new(begin),
                end: end.map(Ts::new),
                ranges: vec![(keys[0].into(), keys[1].into())],
                restore: format!("restore-{at}"),
            };
            ingest_notes::store(&storage, &note).await.unwrap();
        }
        let times = async || {
            let timeline = fixture::open(&storage).await;
            let found = ArchiveFacts::read(&timeline).await.unwrap().state.bypasses;
            let times = found.iter().map(|hole| (hole.from.tso, hole.to.tso));
            times.collect::<Vec<_>>()
        };
        assert_eq!(times().await, [(20, 30), (40, u64::MAX)]);
        let unreadable = format!("{MIGRATION_DIR}00000001_00000000000000AB.mgrt");
        let written = storage.put(&unreadable, Bytes::from_static(b"\xff").into());
        written.await.unwrap();
        assert_eq!(times().await, [(0, u64::MAX)]);
    }
}
