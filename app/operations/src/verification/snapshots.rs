//! Reads snapshots completely, and compares each file with its SHA-256, its counts, its checksum and its summary.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use bytes::Bytes;
use futures::StreamExt;
use pitr_archive::fetch::FetchError;
use pitr_archive::inventory::Inventory;
use pitr_archive::stored::{Discard, StoredObject};
use pitr_archive::{Archive, Damage};
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::DamagedObject;
use pitr_format::object_name::snapshot_file;
use pitr_foundation::time;
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{BaseCheck, KnownFiles, check_base, summarize, unsummarized};
use pitr_restore_worker::{RestoreError, RestoreOptions};
use pitr_timeline::base::SnapshotState;
use pitr_timeline::snapshot_folders::{self, list_path};
use pitr_timeline::{Timeline, base, summary};
use schemars::JsonSchema;
use serde::Serialize;

/// The files of so many regions are read between two reports of the progress.
const REGIONS_PER_REPORT: usize = 32;
/// Regions that are summarized at the same time, each with one file on the disk.
const SUMMARIZED_AT_ONCE: usize = 4;
const WRONG_SUMMARY: &str = "the summary of a snapshot differs from its files";

/// Gets the bytes that were checked so far, and their total.
pub(crate) type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// What a check of every byte of a snapshot found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SnapshotCheck {
    /// Its moment.
    pub at: time::Shown,
    /// Files that are whole.
    pub files: u64,
    /// Values in them.
    pub values: u64,
    /// Their size.
    pub stored_bytes: u64,
    /// Whether all files are whole.
    pub is_whole: bool,
}

impl SnapshotCheck {
    pub(super) fn of(at: Ts, checked: &BaseCheck) -> Self {
        SnapshotCheck {
            at: time::show(at),
            files: checked.files,
            values: checked.values,
            stored_bytes: checked.bytes,
            is_whole: checked.problems.is_empty(),
        }
    }
}

/// What the check of some snapshots found.
pub(super) struct Findings {
    pub snapshots: Vec<SnapshotCheck>,
    pub damage: Vec<Damage>,
    /// A summary that differs from its files. It was removed if the storage allows that.
    pub wrong_summary: Option<Failure>,
}

/// Checks every snapshot that an archive should have. A file to which several refer is read once.
pub(super) async fn check_all(
    timeline: &Timeline,
    temp_dir: &Path,
    progress: Progress<'_>,
) -> Result<Findings, Failure> {
    let archive = timeline.archive();
    let options = RestoreOptions::rocks(temp_dir, archive.env().clone());
    let (mut snapshots, mut damage) = (Vec::new(), Vec::new());
    let listed = snapshot_folders::objects(archive.storage()).await?;
    let mut read = FilesRead::new(
        listed.iter().map(|listed| listed.object.size).sum(),
        progress,
    );
    let query = timeline.query(timeline.ranges(), None);
    let examined = Inventory::load_with(archive, &query, None, &listed)
        .await?
        .snapshots;
    for (at, folder) in base::expected(archive, &listed) {
        let broken = |object: String, what: &str| BaseCheck {
            problems: vec![Damage::new(object, what)],
            ..BaseCheck::default()
        };
        let state = examined
            .iter()
            .find(|snapshot| snapshot.folder == folder)
            .map(|snapshot| &snapshot.state);
        let checked = match (timeline.open_snapshot(&folder).await, state) {
            (Err(failure), Some(SnapshotState::Damaged(_)))
                if failure.code == Code::NoBackupMeta =>
            {
                broken(
                    list_path(&folder),
                    "the object is missing. If the snapshot was removed on purpose, truncate the log up to the next one",
                )
            }
            // It was removed on purpose.
            (Err(failure), _) if failure.code == Code::NoBackupMeta => continue,
            (Err(failure), _) if failure.code == Code::NotASnapshot => {
                broken(list_path(&folder), &failure.what)
            }
            (opened, _) => read.check(opened?, &options).await?,
        };
        snapshots.push(SnapshotCheck::of(at, &checked));
        damage.extend(checked.problems);
    }
    damage.sort();
    damage.dedup();
    Ok(Findings {
        snapshots,
        damage,
        wrong_summary: read.wrong_summary,
    })
}

/// Checks a snapshot that lies in a storage of its own.
pub(super) async fn check_alone(
    base: Base,
    options: &RestoreOptions,
    progress: Progress<'_>,
) -> Result<Findings, Failure> {
    let (at, mut read) = (base.ts, FilesRead::new(base.bytes(), progress));
    let checked = read.check(base, options).await?;
    Ok(Findings {
        snapshots: vec![SnapshotCheck::of(at, &checked)],
        damage: checked.problems,
        wrong_summary: read.wrong_summary,
    })
}

/// Checks one snapshot of an archive, and records the result. Returns the first damage. Without the key of an encrypted one, as in the
/// retention of a copy, only the SHA-256 of each file is compared.
pub(crate) async fn check_one(
    timeline: &Timeline,
    folder: &str,
    temp_dir: &Path,
) -> Result<Option<Damage>, Failure> {
    let (archive, env) = (timeline.archive(), timeline.archive().env());
    let (listed, _) = base::open_list(archive, folder).await?;
    let paths: HashSet<_> = listed
        .files
        .iter()
        .map(|file| listed.path_of(file))
        .collect();
    let mut damage = Vec::new();
    if listed.is_locked() && archive.storage().keys().is_none() {
        for file in &listed.files {
            damage.extend(compare_sha256(archive, folder, file).await?);
        }
    } else {
        drop(listed);
        // Summaries are left to `verify data`: comparing one means hashing every record.
        let snapshot = timeline.open_snapshot(folder).await?;
        let options = RestoreOptions::rocks(temp_dir, env.clone());
        damage = check_base(&snapshot, &options)
            .await
            .map_err(|error| restore_failure(&error, false, 0))?
            .problems;
    }
    let found = damaged_objects(&damage).collect();
    timeline
        .record_damage(|object| paths.contains(object), found)
        .await;
    Ok(damage.into_iter().next())
}

async fn compare_sha256(
    archive: &Archive,
    folder: &str,
    file: &File,
) -> Result<Option<Damage>, Failure> {
    match StoredObject::of_snapshot_file(folder, file)
        .read(archive.storage().as_ref(), archive.env(), &mut Discard)
        .await
    {
        Ok(()) => Ok(None),
        Err(FetchError::Damage(found)) => Ok(Some(found)),
        Err(error) => Err(error.into()),
    }
}

/// Damage in snapshots as the catalog records it.
pub(super) fn damaged_objects(damage: &[Damage]) -> impl Iterator<Item = DamagedObject> {
    damage.iter().map(|damage| DamagedObject {
        object: damage.object.clone(),
        what: damage.what.clone(),
        log_until: Ts::ZERO,
    })
}

/// The files that were checked.
pub(super) struct FilesRead<'a> {
    /// What is wrong with each, by path and SHA-256.
    results: HashMap<(String, Bytes), Option<Damage>>,
    /// The summary of the intact ones. A snapshot without a stored summary may share its files with one that has it.
    pub recomputed: KnownFiles,
    pub wrong_summary: Option<Failure>,
    bytes: u64,
    total_bytes: u64,
    progress: Progress<'a>,
}

impl<'a> FilesRead<'a> {
    pub fn new(total_bytes: u64, progress: Progress<'a>) -> Self {
        FilesRead {
            results: HashMap::new(),
            recomputed: summary::empty(),
            wrong_summary: None,
            bytes: 0,
            total_bytes,
            progress,
        }
    }

    /// Checks a snapshot, without reading these files again.
    pub async fn check(
        &mut self,
        mut base: Base,
        options: &RestoreOptions,
    ) -> Result<BaseCheck, Failure> {
        let files = std::mem::take(&mut base.files);
        let mut unread = files.clone();
        unread.retain(|file| !self.results.contains_key(&file_id(&base.folder, file)));
        let stored = summary::read(&base).await;
        for regions in unsummarized(&unread, &summary::empty()).chunks(REGIONS_PER_REPORT) {
            (self.progress)(self.bytes, self.total_bytes);
            let batch = regions.concat();
            base.files = self.recompute(&base, regions, options).await?;
            let checking = check_base(&base, options).await;
            let problems = checking
                .map_err(|error| restore_failure(&error, false, 0))?
                .problems;
            for file in &batch {
                let path = base.path_of(file);
                let damage = problems.iter().find(|damage| damage.object == path);
                self.results
                    .insert(file_id(&base.folder, file), damage.cloned());
            }
            self.bytes += batch.iter().map(|file| file.size).sum::<u64>();
        }
        if stored.contradicts(&self.recomputed) {
            tracing::warn!(folder = base.folder, "{WRONG_SUMMARY}");
            summary::remove(&base).await;
            self.wrong_summary = Some(wrong_summary(&base));
        }
        Ok(self.result_of(&base.folder, &files))
    }

    /// Like [`FilesRead::check`], for encrypted files whose key is not available.
    pub async fn check_sha256(
        &mut self,
        archive: &Archive,
        folder: &str,
        files: &[File],
    ) -> Result<BaseCheck, Failure> {
        for file in files {
            let id = file_id(folder, file);
            if self.results.contains_key(&id) {
                continue;
            }
            (self.progress)(self.bytes, self.total_bytes);
            let damage = compare_sha256(archive, folder, file).await?;
            self.results.insert(id, damage);
            self.bytes += file.size;
        }
        Ok(self.result_of(folder, files))
    }

    /// Adds up the results of files that were all checked.
    fn result_of(&self, folder: &str, files: &[File]) -> BaseCheck {
        let mut found = BaseCheck::default();
        for file in files {
            match &self.results[&file_id(folder, file)] {
                Some(damage) => found.problems.push(damage.clone()),
                None => {
                    found.files += 1;
                    found.values += file.total_kvs;
                    found.bytes += file.size;
                }
            }
        }
        found.problems.sort();
        found
    }

    /// Checks and summarizes the files of regions. Returns those of the regions with damage, which have to be checked one by one.
    async fn recompute(
        &self,
        base: &Base,
        regions: &[Vec<File>],
        options: &RestoreOptions,
    ) -> Result<Vec<File>, Failure> {
        let checks: Vec<_> = regions
            .iter()
            .map(|files| summarize(base, files, &self.recomputed, options))
            .collect();
        let mut checks = futures::stream::iter(checks).buffered(SUMMARIZED_AT_ONCE);
        let mut suspects = Vec::new();
        for files in regions {
            match checks.next().await {
                Some(Ok(())) => {}
                Some(Err(RestoreError::Damage(_))) | None => suspects.extend_from_slice(files),
                Some(Err(error)) => return Err(restore_failure(&error, false, 0)),
            }
        }
        Ok(suspects)
    }
}

fn file_id(folder: &str, file: &File) -> (String, Bytes) {
    (snapshot_file(folder, &file.name), file.sha256.clone())
}

fn wrong_summary(snapshot: &Base) -> Failure {
    let path = summary::path(&snapshot.folder);
    Failure::new(Code::ArchiveDamaged, WRONG_SUMMARY)
        .at(format!("{path} in {}", snapshot.storage.uri()))
        .effect("the data is intact, but a restore that uses the summary may fail or print a wrong `scan_digest`")
        .action("delete the object if it still exists, and run the command again")
}
