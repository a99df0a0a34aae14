//! Reads snapshots of any kind completely, and compares each file with its SHA-256, its counts, its checksum and its summary.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use pitr_archive::fetch::FetchError;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::stored::{Discard, StoredObject};
use pitr_archive::{Damage, Env};
use pitr_catalog::snapshot_folders::list_path;
use pitr_catalog::states::{State, store};
use pitr_catalog::{Timeline, base, summary};
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::object_name::snapshot_file;
use pitr_notation::time;
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{KnownFiles, check_base, summarize, unsummarized};
use pitr_restore_worker::{RestoreError, RestoreOptions};
use pitr_snapshots::key_parts::KeyPart;
use schemars::JsonSchema;
use serde::Serialize;

/// The files of so many regions are read between two reports of the progress.
const REGIONS_PER_REPORT: usize = 32;
/// Regions that are summarized at the same time, each with one file on the disk.
const SUMMARIZED_AT_ONCE: usize = 4;
const WRONG_SUMMARY: &str = "the summary of a snapshot differs from its files";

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
    fn of(at: Ts, intact: &[&File], is_whole: bool) -> Self {
        SnapshotCheck {
            at: time::show(at),
            files: intact.len() as u64,
            values: intact.iter().map(|file| file.total_kvs).sum(),
            stored_bytes: intact.iter().map(|file| file.size).sum(),
            is_whole,
        }
    }
}

/// Reads snapshots, and a file that several share only once.
pub struct SnapshotReader<'a> {
    options: RestoreOptions,
    /// What is wrong with each file, by path and SHA-256.
    results: HashMap<(String, Bytes), Option<Damage>>,
    /// The long-term states that were read.
    states: Vec<Arc<State>>,
    bytes: u64,
    /// Gets the bytes that were read so far.
    pub progress: &'a (dyn Fn(u64) + Sync),
    /// Only the files that begin here are read.
    pub keys: KeyPart,
    /// Whether summaries are computed and compared, which means hashing every record.
    pub summarizes: bool,
    /// Whether a missing key is an error. Otherwise, as in a copy, only the SHA-256 of each encrypted file is compared.
    pub needs_key: bool,
    /// The summary of the intact files. A snapshot without a stored summary may share its files with one that has it.
    pub recomputed: KnownFiles,
    /// The damaged objects.
    pub damage: BTreeSet<Damage>,
    /// A summary that differs from its files. It was removed if the storage allows that.
    pub wrong_summary: Option<Failure>,
}

impl SnapshotReader<'_> {
    /// Creates a reader that keeps its scratch files in `temp_dir`.
    pub fn new(env: &Env, temp_dir: &Path) -> Self {
        SnapshotReader {
            options: RestoreOptions::rocks(temp_dir, env.clone()),
            results: HashMap::new(),
            states: Vec::new(),
            bytes: 0,
            progress: &|_| (),
            keys: KeyPart::default(),
            summarizes: true,
            needs_key: false,
            recomputed: summary::empty(),
            damage: BTreeSet::new(),
            wrong_summary: None,
        }
    }

    /// Checks a snapshot of an archive, and returns its files with the result.
    pub async fn read(
        &mut self,
        timeline: &Timeline,
        snapshot: &Snapshot,
    ) -> Result<(Vec<File>, SnapshotCheck), Failure> {
        let storage = timeline.storage();
        let opened = if self.needs_key || storage.keys().is_some() {
            timeline.open_snapshot(snapshot).await
        } else {
            let list = base::read_list(storage, snapshot).await;
            list.map(|list| {
                Base::of_list(
                    storage,
                    &snapshot.folder,
                    list,
                    None,
                    timeline.tables.clone(),
                )
            })
        };
        let is_damage = |code| match code {
            Code::NoBackupMeta => snapshot.damage().is_some(),
            other => matches!(other, Code::NotASnapshot | Code::ArchiveDamaged),
        };
        let checked = match opened {
            Err(failure) if is_damage(failure.code) => {
                let missing = snapshot
                    .damage()
                    .filter(|_| failure.code == Code::NoBackupMeta);
                self.damage.insert(Damage::new(
                    list_path(&snapshot.folder),
                    missing.unwrap_or(&failure.what),
                ));
                (Vec::new(), SnapshotCheck::of(snapshot.at, &[], false))
            }
            opened => Box::pin(self.check(opened?)).await?,
        };
        self.states.extend(snapshot.long_term.clone());
        Ok(checked)
    }

    /// Checks long-term states. It leaves out those in an archive tier, and those that a truncation removes meanwhile.
    pub async fn read_states(
        &mut self,
        timeline: &Timeline,
        states: &[State],
    ) -> Result<Vec<SnapshotCheck>, Failure> {
        let mut checks = Vec::new();
        for state in states {
            let before = self.damage.clone();
            match self.read(timeline, &Snapshot::of_state(state)).await {
                Ok((_, check))
                    if check.is_whole || store::contains(timeline.storage(), state).await? =>
                {
                    checks.push(check)
                }
                Ok(_) => self.damage = before,
                Err(failure) if failure.code == Code::ObjectArchived => {
                    let at = time::line(state.at);
                    tracing::warn!(
                        at,
                        "a long-term state is in an archive tier, and was not verified"
                    );
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(checks)
    }

    /// Records in the archive what is damaged, and what is intact again. Returns the former.
    pub async fn record(&self, timeline: &Timeline, now: Ts) -> Result<Vec<Damage>, Failure> {
        let paths: HashSet<_> = self.results.keys().map(|(path, _)| path.as_str()).collect();
        let found: Vec<_> = self.damage.iter().cloned().collect();
        timeline
            .report_reads(|path| paths.contains(path), &self.states, &found, now)
            .await?;
        Ok(found)
    }

    /// Checks the files of an opened snapshot.
    pub async fn check(&mut self, mut base: Base) -> Result<(Vec<File>, SnapshotCheck), Failure> {
        let is_locked = base.is_locked();
        let mut files = std::mem::take(&mut base.files);
        files.retain(|file| self.keys.has(file));
        let mut unread = files.clone();
        unread.retain(|file| !self.results.contains_key(&file_id(&base.folder, file)));
        for regions in unsummarized(&unread, &summary::empty()).chunks(REGIONS_PER_REPORT) {
            (self.progress)(self.bytes);
            let batch = regions.concat();
            let mut problems = if is_locked {
                compare_sha256(&base, &batch, &self.options.env).await?
            } else {
                base.files = if self.summarizes {
                    self.recompute(&base, regions).await?
                } else {
                    batch.clone()
                };
                let checked = check_base(&base, &self.options).await;
                checked
                    .map_err(|error| restore_failure(&error, false, 0))?
                    .problems
            };
            problems.extend(lengthened(&base, &batch).await?);
            for file in &batch {
                let id = file_id(&base.folder, file);
                let damage = problems.iter().find(|damage| damage.object == id.0);
                self.results.insert(id, damage.cloned());
                self.bytes += file.size;
            }
        }
        if self.summarizes && !is_locked && summary::read(&base).await.contradicts(&self.recomputed)
        {
            tracing::warn!(folder = base.folder, "{WRONG_SUMMARY}");
            summary::remove(&base).await;
            self.wrong_summary = Some(wrong_summary(&base));
        }
        let damage_of = |file: &File| self.results[&file_id(&base.folder, file)].clone();
        self.damage.extend(files.iter().filter_map(damage_of));
        let intact: Vec<_> = files.iter().filter(|it| damage_of(it).is_none()).collect();
        let check = SnapshotCheck::of(base.ts, &intact, intact.len() == files.len());
        Ok((files, check))
    }

    /// Checks and summarizes the files of regions. Returns those of the regions with damage, which have to be checked one by one.
    async fn recompute(&self, base: &Base, regions: &[Vec<File>]) -> Result<Vec<File>, Failure> {
        let checks: Vec<_> = regions
            .iter()
            .map(|files| summarize(base, files, &self.recomputed, &self.options))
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

pub(super) async fn compare_sha256(
    base: &Base,
    files: &[File],
    env: &Env,
) -> Result<Vec<Damage>, Failure> {
    let (storage, mut found) = (base.storage.as_ref(), Vec::new());
    for file in files {
        let object = StoredObject::of_snapshot_file(&base.folder, file);
        match object.read(storage, env, &mut Discard).await {
            Err(FetchError::Damage(damage)) => found.push(damage),
            read => read?,
        }
    }
    Ok(found)
}

/// Our readers ignore appended bytes, but a store that fetches the file does not.
pub(super) async fn lengthened(base: &Base, files: &[File]) -> Result<Vec<Damage>, Failure> {
    let paths: Vec<_> = files.iter().map(|file| base.path_of(file)).collect();
    let mut found = Vec::new();
    for batch in paths.chunks(2 * REGIONS_PER_REPORT) {
        found.extend(try_join_all(batch.iter().map(|path| base.storage.head(path))).await?);
    }
    let longer = files.iter().zip(found).filter_map(|(file, found)| {
        let found = found.filter(|found| file.size > 0 && found.size > file.size)?;
        let what = format!("it has {} bytes instead of {}", found.size, file.size);
        Some(Damage::new(base.path_of(file), what))
    });
    Ok(longer.collect())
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
