//! Informs running logs of a restore next to live data.
//!
//! No log has what a restore ingests. So before the first file comes, each log that covers the keys gets a note in its archive
//! ([`Ingested`]): a restore from there knows that these keys are missing, until a snapshot has them. The coordinator takes
//! one soon ([`snapshot_wanted`]).

use std::collections::BTreeSet;

use pitr_buckets::storage;
use pitr_cluster::tasks::import_events::Import;
use pitr_cluster::tasks::{Task, imports};
use pitr_env::SystemClock;
use pitr_failure::Failure;
use pitr_format::ingested::Ingested;
use pitr_format::ingested_ssts::is_of_br;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_storage::SharedStorage;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;

use super::catalog;

/// A log whose archive has a note of the restore.
pub struct NotedLog {
    /// The name of the task.
    pub task: String,
    archive: SharedStorage,
}

/// Leaves a note in the archive of every log that covers `keys`. `restore`: the name under which the restore is registered.
pub async fn inform_logs(
    tasks: &[Task],
    clouds: &CloudAccess,
    keys: RawRange,
    begin: Ts,
    restore: &str,
) -> Result<Vec<NotedLog>, Failure> {
    let ranges = vec![keys];
    let encoded = EncodedRange::of_user_keys(&ranges);
    let note = Ingested {
        begin,
        end: None,
        ranges,
        restore: restore.to_owned(),
    };
    let mut noted = Vec::new();
    for task in tasks.iter().filter(|task| task.logs_any_of(&encoded)) {
        let archive = storage::open_archive_of(&task.info, clouds)?;
        store(&archive, &note).await.map_err(|failure| {
            let what = format!(
                "cannot record the restore in the archive of the log {:?}: {}",
                task.name, failure.what
            );
            Failure { what, ..failure }.effect("nothing was written to the cluster")
        })?;
        noted.push(NotedLog {
            task: task.name.clone(),
            archive,
        });
    }
    Ok(noted)
}

/// Notes that `keys` are not changed past the logs any more, also by interrupted runs of the same restore.
pub async fn end_notes_of(logs: &[NotedLog], keys: &RawRange, end: Ts) -> Result<(), Failure> {
    for log in logs {
        for mut note in notes(&log.archive).await? {
            if note.ranges == [keys.clone()] {
                end_note(&log.archive, &mut note, end).await?;
            }
        }
    }
    Ok(())
}

/// Adds a note, or its end.
pub async fn store(archive: &SharedStorage, note: &Ingested) -> Result<(), Failure> {
    let opened = catalog::open(archive).await?;
    let recorded = catalog::record(&opened, |catalog| catalog.put_gap(note)).await;
    recorded.map(drop)
}

/// Adds the note of a restore that may have been noted before. Its begin is moved back where another note has it.
pub async fn note_once(archive: &SharedStorage, mut note: Ingested) -> Result<(), Failure> {
    let existing = notes(archive).await?;
    if existing.iter().any(|other| other.restore == note.restore) {
        return Ok(());
    }
    while existing.iter().any(|other| other.begin == note.begin) {
        note.begin = note.begin.prev();
    }
    store(archive, &note).await
}

/// The notes of an archive, without those of restores by BR ([`crate::past_log`]).
pub async fn notes(archive: &SharedStorage) -> Result<Vec<Ingested>, Failure> {
    let stored = pitr_archive::catalog::read(archive.as_ref(), &SystemClock::new()).await?;
    let mut notes = stored.catalog.gaps;
    notes.retain(|note| !is_of_br(note));
    notes.sort_by_key(|note| note.begin);
    Ok(notes)
}

/// Ends a note if it is open.
async fn end_note(archive: &SharedStorage, note: &mut Ingested, end: Ts) -> Result<(), Failure> {
    if note.end.is_none() {
        note.end = Some(end);
        store(archive, note).await?;
    }
    Ok(())
}

/// Whether the archive has a note of a restore that began at this time.
pub async fn has_note(archive: &SharedStorage, begin: Ts) -> Result<bool, Failure> {
    Ok(notes(archive).await?.iter().any(|note| note.begin == begin))
}

/// When the last restore past the log ended, if no snapshot of the archive is younger. While one runs there is nothing to do
/// yet; one that died is noted as ended.
pub async fn snapshot_wanted(
    cluster: &Cluster,
    archive: &SharedStorage,
) -> Result<Option<Ts>, Failure> {
    // A restore registers before it leaves a note. In the other order, one that has just begun would be taken for dead, and the
    // snapshot would have a part of what it writes.
    let mut notes = notes(archive).await?;
    if notes.is_empty() {
        return Ok(None);
    }
    let (keys, _) = imports::running(&cluster.etcd).await?;
    let running: BTreeSet<_> = keys
        .into_iter()
        .map(|key| Import::new(key).name().to_owned())
        .collect();
    let now = cluster.now().await?;
    for note in &mut notes {
        if !running.contains(&note.restore) {
            end_note(archive, note, now).await?;
        }
    }
    if notes.iter().any(|note| note.end.is_none()) {
        return Ok(None);
    }
    let last = notes.iter().filter_map(|note| note.end).max();
    let newest = catalog::newest(archive).await?;
    Ok(last.filter(|last| newest.is_none_or(|newest| newest < *last)))
}
