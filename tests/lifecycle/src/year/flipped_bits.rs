//! Changes a bit in a retained file, which the jobs must find within the time that the manual states.

use pitr_catalog::{catalog, snapshot_folders};
use pitr_format::Ts;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR, ROOT_DIR};
use rand::RngExt;

use super::losses::{Loss, Lost};
use super::{DAY, DataFile, Run, WEEK, later};
use crate::oracle::Interval;
use crate::steps::Harm;
use crate::{Invariant, Violation};

pub(super) struct FlippedBit {
    path: String,
    deadline: Ts,
}

impl Run<'_> {
    pub(super) fn flip_bit(&mut self, kind: DataFile, number: u8) {
        let mut files = self.files_of(kind);
        if files.is_empty() {
            return;
        }
        let (path, times) = files.swap_remove(usize::from(number) % files.len());
        self.world.harm(&path, Harm::Changed, self.rng.random());

        let limit = match kind {
            // A pending audit or deletion may delay its read by a day.
            DataFile::Snapshot => WEEK + DAY,
            _ if self.since(times.up_to) < DAY / 2 && self.last_turn < times.up_to => DAY,
            _ => WEEK,
        };
        let deadline = later(self.now(), limit);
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
        self.flipped = Some(FlippedBit { path, deadline });
    }

    /// Returns the retained files with the times that depend on them, the newest first.
    fn files_of(&self, kind: DataFile) -> Vec<(String, Interval)> {
        let snapshots = self.intact_snapshots();
        let times_of = |path: &String| match kind {
            // Sorted parts have the same suffix, but are only a cache.
            DataFile::Log if path.starts_with(ROOT_DIR) && path.ends_with(LOG_SUFFIX) => {
                self.world.commits_by_object.get(path).copied()
            }
            DataFile::Meta if path.starts_with(META_DIR) => {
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
        let intact = contents
            .objects
            .keys()
            .filter(|path| !contents.harmed.contains_key(*path));
        let mut files: Vec<_> = intact
            .filter_map(|path| Some((path.clone(), times_of(path)?)))
            .collect();
        files.sort_by_key(|(_, times)| std::cmp::Reverse(times.up_to));
        files
    }

    /// The fault ends when the file is recorded as damaged, or has expired.
    pub(super) async fn check_flipped_bit(&mut self) -> Result<(), Violation> {
        let Some(FlippedBit { path, deadline }) = &self.flipped else {
            return Ok(());
        };
        let is_retained = self.world.storage.contents().objects.contains_key(path);
        let archive = catalog::open(&self.world.shared()).await;
        if is_retained && !archive.is_ok_and(|archive| archive.catalog().is_damaged(path)) {
            if self.now() < *deadline {
                return Ok(());
            }
            return Invariant::DamageIsFound.violated(format!("no job has read {path}"));
        }

        let (deadline, now) = (*deadline, self.now());
        for loss in self
            .losses
            .0
            .iter_mut()
            .filter(|loss| loss.deadline == deadline)
        {
            loss.deadline = now;
        }
        self.report.found_bits += u64::from(is_retained);
        self.flipped = None;
        self.last_fault = now;
        Ok(())
    }
}
