//! Damages a retained file or makes it unreadable. The jobs must find that within the time that the manual states.

use std::ops::Range;

use pitr_catalog::{catalog, snapshot_folders};
use pitr_failure::Failure;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, MetaName, ROOT_DIR};
use rand::RngExt;

use super::losses::{Loss, Lost};
use super::{DAY, DataFile, Run, WEEK, later};
use crate::oracle::Interval;
use crate::steps::Harm;
use crate::storage::ReadFault;
use crate::{Invariant, Violation};

/// A file whose damage the catalog does not have yet.
pub(super) struct DamagedFile {
    path: String,
    /// Its positions in the list of losses.
    losses: Range<usize>,
}

pub(super) fn names_any(failure: &Failure, files: &[DamagedFile]) -> bool {
    let text = failure.to_string();
    files.iter().any(|file| text.contains(&file.path))
}

impl Run<'_> {
    /// Changes a bit, unless a `fault` makes the file unreadable.
    pub(super) async fn damage_file(
        &mut self,
        kind: DataFile,
        number: u8,
        fault: Option<ReadFault>,
    ) {
        // So that the newest file is one that no job has read. The second flush commits an open transaction, and the third is empty.
        let flushes = if kind == DataFile::EmptyMeta { 3 } else { 1 };
        for _ in 0..flushes {
            self.flush().await;
        }
        let mut files = self.files_of(kind);
        if files.is_empty() {
            return;
        }
        let (path, times) = files.swap_remove(usize::from(number) % files.len());
        match fault {
            Some(fault) => {
                let mut contents = self.world.storage.contents();
                contents.unreadable.insert(path.clone(), fault);
            }
            None => {
                let place = self.rng.random();
                let place = if self.is_unused_byte(&path, place) {
                    0
                } else {
                    place
                };
                self.world.harm(&path, Harm::Changed, place);
            }
        }

        let limit = match kind {
            // A pending audit or deletion may delay its read by a day.
            DataFile::Snapshot => WEEK + DAY,
            _ if self.since(times.up_to) < DAY / 2 && self.last_turn < times.up_to => DAY,
            _ => WEEK,
        };
        let deadline = later(self.now(), limit);
        if kind == DataFile::Snapshot {
            let mut snapshots = self.intact_snapshots().into_iter();
            let previous = snapshots.rfind(|at| *at < times.up_to);
            self.losses
                .replace_origin(times.up_to, previous.unwrap_or(self.world.start));
        }
        let first = self.losses.0.len();
        let mut add = |what, times| {
            self.losses.0.push(Loss {
                what,
                times,
                deadline,
            });
        };
        if kind == DataFile::Snapshot {
            add(Lost::SnapshotFile, times);
        }
        // The snapshot may have no predecessor that replaces it.
        add(Lost::LogFile, times);
        let losses = first..self.losses.0.len();
        self.damaged_files.push(DamagedFile { path, losses });
    }

    /// The note of a sidecar's meta repeats the path of a log file for BR's truncation. No reader uses that, and no checksum covers it.
    fn is_unused_byte(&self, path: &str, place: u16) -> bool {
        if self.year.setup.is_written_by_tikv || !path.starts_with(META_DIR) {
            return false;
        }
        let contents = self.world.storage.contents();
        let bytes = &contents.objects[path].bytes;
        let last = |bytes: &[u8], text: &str| {
            bytes
                .windows(text.len())
                .rposition(|it| it == text.as_bytes())
        };
        let Some(end) = last(bytes, LOG_SUFFIX) else {
            return false;
        };
        let start = last(&bytes[..end], ROOT_DIR);
        let position = usize::from(place) % bytes.len();
        start.is_some_and(|start| (start..end + LOG_SUFFIX.len()).contains(&position))
    }

    /// Returns the retained files with the times that depend on them, the newest first.
    fn files_of(&self, kind: DataFile) -> Vec<(String, Interval)> {
        let snapshots = self.intact_snapshots();
        let times_of = |path: &String| match kind {
            // Sorted parts have the same suffix, but are only a cache.
            DataFile::Log if path.starts_with(ROOT_DIR) && path.ends_with(LOG_SUFFIX) => {
                self.world.commits_by_object.get(path).copied()
            }
            // A restore reads it from the start of its oldest transaction on.
            DataFile::Meta if path.starts_with(META_DIR) => {
                let commits = self.world.commits_by_object.get(path)?;
                let begin =
                    Some(MetaName::parse(path).ok()?.min_begin_ts).filter(|begin| !begin.is_zero());
                let after = begin.map_or(commits.after, |begin| commits.after.min(begin.prev()));
                Some(Interval::new(after, commits.up_to))
            }
            DataFile::EmptyMeta
                if MetaName::parse(path).is_ok_and(|name| name.is_marked_empty()) =>
            {
                self.world.commits_by_object.get(path).copied()
            }
            DataFile::Snapshot if path.ends_with(".sst") => {
                let mut times = snapshots.iter();
                let at = times.find(|at| path.starts_with(&snapshot_folders::of_whole(**at)))?;
                Some(Interval::new(at.prev(), *at))
            }
            _ => None,
        };

        let contents = self.world.storage.contents();
        let intact = contents.objects.keys().filter(|path| {
            !contents.harmed.contains_key(*path) && !contents.unreadable.contains_key(*path)
        });
        let mut files: Vec<_> = intact
            .filter_map(|path| Some((path.clone(), times_of(path)?)))
            .collect();
        files.sort_by_key(|(_, times)| std::cmp::Reverse(times.up_to));
        files
    }

    /// The fault ends when the file is recorded as damaged, or has expired.
    pub(super) async fn check_damaged_files(&mut self) -> Result<(), Violation> {
        if self.damaged_files.is_empty() {
            return Ok(());
        }
        let archive = catalog::open(&self.world.shared()).await.ok();
        let now = self.now();
        for file in std::mem::take(&mut self.damaged_files) {
            let is_retained = self
                .world
                .storage
                .contents()
                .objects
                .contains_key(&file.path);
            let is_recorded = archive
                .as_ref()
                .is_some_and(|archive| archive.catalog().is_damaged(&file.path));
            if is_retained && !is_recorded {
                if now >= self.losses.0[file.losses.start].deadline {
                    return Invariant::DamageIsFound
                        .violated(format!("no job has recorded {}", file.path));
                }
                self.damaged_files.push(file);
                continue;
            }

            for loss in &mut self.losses.0[file.losses] {
                loss.deadline = now;
            }
            self.report.found_files += u64::from(is_retained);
            self.last_fault = now;
        }
        Ok(())
    }
}
