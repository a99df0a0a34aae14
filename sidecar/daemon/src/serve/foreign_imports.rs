//! What BR and TiDB Lightning put into the cluster past a log. No log contains it, so the
//! archive has to say that these keys are missing, until a snapshot has them.
//!
//! Everything counts that they may have written ([`Ingested`]). From 8.5.5 on BR documents in the archive itself which tables
//! it restored, but only when it has ended, and only if one log runs. Readers join both notes to one gap
//! ([`PastLog`](pitr_archive::coverage::PastLog)).

use pitr_catalog::ingest_notes;
use pitr_cluster::tasks::Task;
use pitr_cluster::tasks::import_events::Import;
use pitr_failure::Failure;
use pitr_format::ingested::Ingested;
use pitr_format::{EncodedRange, Ts, tidb_keys};
use pitr_storage::SharedStorage;

/// Returns whether a log of these ranges has keys that these tools write.
pub fn is_affected(logged: &[EncodedRange]) -> bool {
    !written_parts(logged).is_empty()
}

/// The parts of the ranges of a log that these tools write.
fn written_parts(logged: &[EncodedRange]) -> Vec<EncodedRange> {
    let written =
        EncodedRange::of_user_keys(&[tidb_keys::all_databases(), tidb_keys::all_tables()]);
    logged
        .iter()
        .flat_map(|logged| written.iter().filter_map(|range| range.intersect(logged)))
        .collect()
}

/// Notes in the archive of a task that an import has been writing since `begin`. A note that is there stays as it is.
pub async fn note(
    archive: &SharedStorage,
    task: &Task,
    import: &Import,
    begin: Ts,
) -> Result<(), Failure> {
    let shared = written_parts(&task.encoded_ranges());
    let note = Ingested {
        begin,
        end: None,
        ranges: shared.iter().filter_map(EncodedRange::user_keys).collect(),
        restore: import.name().to_owned(),
    };
    ingest_notes::note_once(archive, note).await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_proto::backup::StreamBackupTaskInfo;

    use super::*;

    fn task(ranges: &[(&'static [u8], &'static [u8])]) -> Task {
        let range = |(start, end): &(&'static [u8], &'static [u8])| {
            (Bytes::from_static(start), Bytes::from_static(end))
        };
        Task {
            name: "t".to_owned(),
            info: StreamBackupTaskInfo::default(),
            ranges: ranges.iter().map(range).collect(),
            paused: false,
        }
    }

    #[test]
    fn only_logs_of_tables_are_affected() {
        let is_affected = |ranges| is_affected(&task(ranges).encoded_ranges());
        assert!(is_affected(&[(b"", b"")]));
        assert!(is_affected(&[(b"m", b"n"), (b"t", b"u")]));
        // JuiceFS volumes, also such as begin with the same letters.
        assert!(!is_affected(&[
            (b"team\xfd", b"team\xfe"),
            (b"mail\xfd", b"mail\xfe")
        ]));
    }

    #[tokio::test]
    async fn an_import_is_noted_once_and_two_of_one_moment_both() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        let everything = task(&[(b"", b"")]);
        let imports =
            ["1-7", "1-8"].map(|n| Import::new(format!("/tidb/brie/import/lightning/{n}")));
        let begin = Ts::new(100);
        for import in imports.iter().chain(&imports) {
            note(&archive, &everything, import, begin).await.unwrap();
        }
        let notes = ingest_notes::notes(&archive).await.unwrap();
        let names: Vec<_> = notes.iter().map(|note| note.restore.as_str()).collect();
        assert_eq!(names, ["1-8", "1-7"]);
        assert!(
            notes
                .iter()
                .all(|note| note.begin <= begin && note.ranges.len() == 2)
        );
    }
}
