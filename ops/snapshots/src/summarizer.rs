//! Completes the [summaries](summary) of the snapshots of an archive, newest first, in steps that survive a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use pitr_archive::Archive;
use pitr_archive::snapshots::Snapshot;
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::snapshot_folders::list_path;
use pitr_catalog::{Timeline, summary};
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{KnownFiles, summarize, summarize_with_version, unsummarized};
use pitr_restore_worker::{RestoreError, RestoreOptions};
use pitr_storage::{Location, SharedStorage};

use super::key_parts::{self, KeyPart};

/// What one process has done so far.
#[derive(Clone, Debug, Default)]
pub struct Summarizer {
    /// The folders in which nothing is left to do.
    finished: BTreeMap<String, State>,
    /// The folder of the last step, and the first key of the files that it did not reach. Files that get no entry are thus not read in
    /// every step.
    position: Option<(String, Bytes)>,
    /// The folders whose last step has not succeeded. The others go first.
    failed: BTreeSet<String>,
}

/// A snapshot whose summary may be incomplete.
#[derive(Debug)]
pub struct Pending {
    /// Its folder.
    pub folder: String,
    state: State,
}

/// What would have to change for a snapshot to need more work.
#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    list_digest: Option<String>,
    damaged_objects: usize,
    summary_size: Option<u64>,
}

impl Summarizer {
    /// The newest snapshot that needs a [step](Summarizer::step). One whose step has failed waits until the others have had their turn.
    pub async fn next(
        &mut self,
        storage: &SharedStorage,
        catalog: &Catalog,
    ) -> Result<Option<Pending>, Failure> {
        let folders = folders(catalog);
        self.finished.retain(|folder, _| folders.contains(folder));
        let mut retry: Option<Pending> = None;
        for (age, folder) in folders.into_iter().enumerate() {
            let finished = self.finished.get(&folder);
            // A restore may have removed or replaced the summary. Only the newest one is worth a request each time.
            let summary_size = match finished {
                Some(_) if age == 0 => summary_size(storage, &folder).await?,
                _ => finished.and_then(|state| state.summary_size),
            };
            let state = State {
                list_digest: catalog
                    .snapshot(&folder)
                    .and_then(|entry| entry.list_digest.clone()),
                damaged_objects: catalog.damage.len(),
                summary_size,
            };
            if finished == Some(&state) {
                continue;
            }
            // It counts as failed until its step ends.
            if self.failed.insert(folder.clone()) {
                return Ok(Some(Pending { folder, state }));
            }
            retry.get_or_insert(Pending { folder, state });
        }
        self.failed = retry.iter().map(|retry| retry.folder.clone()).collect();
        Ok(retry)
    }

    /// Returns whether the next [step](Summarizer::step) for a snapshot continues an earlier one.
    pub fn has_begun(&self, pending: &Pending) -> bool {
        self.position
            .as_ref()
            .is_some_and(|(folder, _)| *folder == pending.folder)
    }

    /// Reads about `max_bytes` of the files that the summary of a snapshot lacks, and stores it. Damage is recorded in the catalog.
    pub async fn step(
        &mut self,
        timeline: &Timeline,
        Pending { folder, mut state }: Pending,
        max_bytes: u64,
        temp_dir: &Path,
    ) -> Result<(), Failure> {
        let position = self.position.take().filter(|(known, _)| *known == folder);
        let from = position.map(|(_, key)| key).unwrap_or_default();
        let next = match open(timeline, &folder).await? {
            Some(snapshot) => extend(timeline, &snapshot, &from, max_bytes, temp_dir).await?,
            None => None,
        };
        self.failed.remove(&folder);
        if let Some(next) = next {
            self.position = Some((folder, next));
        } else {
            state.summary_size = summary_size(timeline.storage(), &folder).await?;
            self.finished.insert(folder, state);
        }
        Ok(())
    }
}

/// The finished snapshots that restores may use, newest first.
fn folders(catalog: &Catalog) -> Vec<String> {
    let mut entries: Vec<_> = catalog.snapshots.iter().collect();
    entries.retain(|entry| entry.list_digest.is_some() && !catalog.is_foreign(&entry.folder));
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.at));
    entries.iter().map(|entry| entry.folder.clone()).collect()
}

async fn summary_size(storage: &SharedStorage, folder: &str) -> Result<Option<u64>, Failure> {
    let found = storage.head(&summary::path(folder)).await?;
    Ok(found.map(|object| object.size))
}

/// Summarizes files from a key on. Returns the key at which the next step begins, if one is needed.
async fn extend(
    timeline: &Timeline,
    snapshot: &Base,
    from: &Bytes,
    max_bytes: u64,
    temp_dir: &Path,
) -> Result<Option<Bytes>, Failure> {
    let archive = timeline.archive();
    let known = load(archive, snapshot, from.is_empty()).await?;
    let mut groups = unsummarized(&snapshot.files, &known);
    groups.retain(|group| group[0].start_key >= from);
    let (options, watch) = (
        RestoreOptions::rocks(temp_dir, archive.env().clone()),
        Watch::of(archive).await?,
    );
    let (mut bytes, mut result) = (0, Ok(None));
    for group in groups {
        if bytes >= max_bytes {
            result = Ok(Some(group[0].start_key.clone()));
            break;
        }
        bytes += group.iter().map(|file| file.size).sum::<u64>();
        if let Err(error) = read_group(snapshot, &group, &known, &options).await {
            result = Err(report(timeline, &watch, error).await);
            break;
        }
    }
    store(snapshot, &known, result == Ok(None)).await?;
    result
}

/// Restores do not rely on the versions of files in a directory, because a store may see other files under the same path.
async fn read_group(
    snapshot: &Base,
    group: &[File],
    known: &KnownFiles,
    options: &RestoreOptions,
) -> Result<(), RestoreError> {
    match Location::parse(&snapshot.storage.uri()) {
        Ok(Location::Local(_)) => summarize(snapshot, group, known, options).await,
        _ => summarize_with_version(snapshot, group, known, options).await,
    }
}

/// Returns `None` for a snapshot that needs no summary.
async fn open(timeline: &Timeline, folder: &str) -> Result<Option<Base>, Failure> {
    let archive = timeline.archive();
    let snapshot = match timeline
        .open_snapshot(&Snapshot::of_catalog(archive, Ts::ZERO, folder))
        .await
    {
        // It was deleted meanwhile, or its list is damaged, which `status` reports.
        Err(failure) if matches!(failure.code, Code::NoBackupMeta | Code::NotASnapshot) => {
            return Ok(None);
        }
        opened => opened?,
    };
    // Restores avoid it, so the older snapshots matter more. A repair makes it pending again.
    let is_damaged = snapshot
        .files
        .iter()
        .any(|file| archive.catalog().is_damaged(&snapshot.path_of(file)));
    Ok((!is_damaged).then_some(snapshot))
}

/// `adopts`: whether to add what other snapshots know of the same files.
async fn load(archive: &Archive, snapshot: &Base, adopts: bool) -> Result<KnownFiles, Failure> {
    let known = summary::load(snapshot, &snapshot.folder).await?;
    if adopts && !unsummarized(&snapshot.files, &known).is_empty() {
        for other in sharing_files(archive, &snapshot.folder) {
            known.adopt(&summary::load(snapshot, &other).await?, &snapshot.files);
        }
    }
    Ok(known)
}

async fn store(snapshot: &Base, known: &KnownFiles, is_complete: bool) -> Result<(), Failure> {
    // Retention may have deleted the snapshot meanwhile.
    if known.has_more()
        && snapshot
            .storage
            .head(&list_path(&snapshot.folder))
            .await?
            .is_some()
    {
        summary::store(snapshot, known).await?;
        if is_complete {
            tracing::info!(folder = snapshot.folder, "a snapshot was summarized");
        }
    }
    Ok(())
}

/// Divides the files that the summary of a snapshot lacks, for [`read_part`].
pub async fn missing_parts(
    timeline: &Timeline,
    folder: &str,
    min_bytes: u64,
) -> Result<Vec<KeyPart>, Failure> {
    let Some(snapshot) = open(timeline, folder).await? else {
        return Ok(Vec::new());
    };
    let known = load(timeline.archive(), &snapshot, true).await?;
    Ok(key_parts::of_files(
        &unsummarized(&snapshot.files, &known).concat(),
        min_bytes,
    ))
}

/// Returns the summary of a part in its stored form, in hex. It is empty if it is too large for PD; a [step](Summarizer::step) then
/// reads those files.
pub async fn read_part(
    timeline: &Timeline,
    folder: &str,
    keys: &KeyPart,
    temp_dir: &Path,
) -> Result<String, Failure> {
    const MAX_BYTES: usize = 64 << 10;

    let (archive, found) = (timeline.archive(), summary::empty());
    let watch = Watch::of(archive).await?;
    let Some(mut snapshot) = open(timeline, folder).await? else {
        return Ok(String::new());
    };
    snapshot.files.retain(|file| keys.has(file));
    let options = RestoreOptions::rocks(temp_dir, archive.env().clone());
    for group in unsummarized(&snapshot.files, &load(archive, &snapshot, true).await?) {
        if let Err(error) = read_group(&snapshot, &group, &found, &options).await {
            return Err(report(timeline, &watch, error).await);
        }
    }
    let encoded = summary::encode(&snapshot, &found)?;
    Ok(if encoded.len() <= MAX_BYTES {
        hex::encode(encoded)
    } else {
        String::new()
    })
}

/// Adds the results of [`read_part`] to the stored summary.
pub async fn add_parts(
    timeline: &Timeline,
    folder: &str,
    parts: &[(KeyPart, String)],
) -> Result<(), Failure> {
    let Some(snapshot) = open(timeline, folder).await? else {
        return Ok(());
    };
    let known = load(timeline.archive(), &snapshot, true).await?;
    for (keys, encoded) in parts {
        if let Some(found) = hex::decode(encoded)
            .ok()
            .and_then(|bytes| summary::decode(&snapshot, &bytes))
        {
            let files: Vec<_> = snapshot
                .files
                .iter()
                .filter(|file| keys.has(file))
                .cloned()
                .collect();
            known.adopt(&found, &files);
        }
    }
    store(
        &snapshot,
        &known,
        unsummarized(&snapshot.files, &known).is_empty(),
    )
    .await
}

/// The other snapshots that have some of the same files.
fn sharing_files(archive: &Archive, folder: &str) -> Vec<String> {
    let catalog = archive.catalog();
    let homes = |folder: &str| {
        let uses = catalog.snapshot(folder).map(|entry| entry.uses.clone());
        [uses.unwrap_or_default(), vec![folder.to_owned()]].concat()
    };
    let own = homes(folder);
    let mut others = folders(catalog);
    others.retain(|other| other != folder && homes(other).iter().any(|home| own.contains(home)));
    others
}

/// Records damage, so that restores avoid the snapshot and `serve` replaces it. What a truncation has deleted is not damage.
async fn report(timeline: &Timeline, watch: &Watch, error: RestoreError) -> Failure {
    let failure = watch.explain(restore_failure(&error, false, 0)).await;
    match &error {
        RestoreError::Damage(damage) => timeline.report_failure(damage, &failure).await,
        RestoreError::Storage(error) => drop(timeline.report_if_unreadable(error).await),
        _ => {}
    }
    failure
}

#[cfg(test)]
mod tests {
    use pitr_format::Ts;
    use pitr_format::catalog::SnapshotEntry;

    use super::*;

    #[tokio::test]
    async fn a_snapshot_whose_step_fails_does_not_keep_older_ones_waiting() {
        let mut catalog = Catalog::default();
        for at in [1, 2] {
            catalog.put_snapshot(SnapshotEntry {
                at: Ts::new(at),
                folder: format!("bases/{at}/"),
                list_digest: Some("digest".to_owned()),
                ..SnapshotEntry::default()
            });
        }
        let (storage, mut summarizer) = (crate::fixture::storage(), Summarizer::default());
        for expected in ["bases/2/", "bases/1/", "bases/2/", "bases/1/"] {
            let pending = summarizer.next(&storage, &catalog).await.unwrap();
            assert_eq!(pending.unwrap().folder, expected);
        }
    }
}
