//! Bounds an archive by the data that was written since the snapshot that the start of its retention period needs.

use std::collections::HashMap;

use pitr_catalog::snapshot_folders::{folder_of, list_path, of_whole};
use pitr_format::Ts;
use pitr_format::object_name::{LOG_SUFFIX, META_DIR};
use pitr_format::sorted_part::SORTED_DIR;

use super::{LONG_STEP, PROTECTION_LIMIT, Run, earlier};
use crate::storage::ModelStorage;
use crate::{Invariant, Violation};

/// For the catalog, the claim, seals, the index and all other objects that are no data. They must not grow with the age of an archive.
/// A second copy stores its catalog eight times, each with the heads of about ten snapshots.
const OVERHEAD_BYTES: usize = 64 << 10;
/// While damaged snapshots keep older ones from expiring, the catalogs have more heads than that.
const USUAL_SNAPSHOTS: usize = 10;
const HEAD_BYTES: usize = 4 << 10;
/// The catalogs retain a limited number of findings and range deletes beyond their log, for long-term states.
const LOSS_BYTES: usize = 1 << 9;

/// When each object with data was first seen in the archive, and its size.
#[derive(Default)]
pub(super) struct Writes(HashMap<String, (Ts, usize)>);

impl Writes {
    fn add_new(&mut self, storage: &ModelStorage, now: Ts) {
        for (path, object) in &storage.contents().objects {
            let is_data = path.ends_with(LOG_SUFFIX)
                || path.starts_with(META_DIR)
                || path.starts_with(SORTED_DIR)
                || folder_of(path).is_some();
            if is_data {
                let first = (now, object.bytes.len());
                self.0.entry(path.clone()).or_insert(first);
            }
        }
    }

    fn bytes_since(&self, time: Ts) -> usize {
        let writes = self.0.values().filter(|(at, _)| *at >= time);
        writes.map(|(_, bytes)| bytes).sum()
    }

    fn snapshots_since(&self, time: Ts) -> usize {
        let is_list =
            |path: &str| folder_of(path).is_some_and(|(_, folder)| list_path(&folder) == path);
        let writes = self.0.iter();
        writes
            .filter(|(path, (at, _))| *at >= time && is_list(path))
            .count()
    }

    fn is_older(&self, path: &str, time: Ts) -> bool {
        self.0.get(path).is_some_and(|(at, _)| *at < time)
    }
}

impl Run<'_> {
    /// If snapshots follow the need, the archive retains the two newest, whatever its period is.
    pub(super) fn check_two_snapshots(&self) -> Result<(), Violation> {
        // After a loss, the one that takes the place of a damaged snapshot may be gone already.
        if !self.year.snapshots_by_need || !self.losses.0.is_empty() {
            return Ok(());
        }
        let objects = &self.world.storage.contents().objects;
        for at in self.intact_snapshots().into_iter().rev().take(2) {
            if !objects.contains_key(&list_path(&of_whole(at))) {
                return Invariant::NothingPromisedIsDeleted
                    .violated(format!("the snapshot of {at} is gone"));
            }
        }
        Ok(())
    }

    pub(super) fn check_size(&mut self) -> Result<(), Violation> {
        self.writes.add_new(&self.world.storage, self.now());

        let snapshots = self.intact_snapshots();
        // What has expired since the last round waits for the audit of a new snapshot, which reads the one that remains.
        let awaits_audit =
            self.year.snapshots_by_need && snapshots.last() > Some(&self.previous_turn);
        let judged_at = if awaits_audit {
            self.previous_turn
        } else {
            self.now()
        };
        // The job runs once an hour.
        let start = earlier(judged_at, self.retention() + PROTECTION_LIMIT);
        let mut needed = snapshots.iter().copied().rfind(|at| *at <= start);
        if self.year.snapshots_by_need {
            // The two newest remain. The deletion of the third waits for the audit in the next round.
            let mut audited = snapshots
                .iter()
                .rev()
                .filter(|at| **at < self.previous_turn);
            needed = needed.min(audited.nth(1).copied());
        }
        // The flush before a snapshot may have the values of later commits.
        let oldest = needed.map_or(Ts::ZERO, |at| earlier(at, LONG_STEP + PROTECTION_LIMIT));
        let more_heads = self
            .writes
            .snapshots_since(oldest)
            .saturating_sub(USUAL_SNAPSHOTS);
        let bound = self.writes.bytes_since(oldest)
            + OVERHEAD_BYTES
            + more_heads * HEAD_BYTES
            + self.losses.0.len() * LOSS_BYTES;

        for (name, storage) in [
            ("the archive", &self.world.storage),
            ("the copy", &self.world.second_copy),
        ] {
            let objects = &storage.contents().objects;
            let size: usize = objects.values().map(|object| object.bytes.len()).sum();
            let share = size as f64 / bound as f64;
            self.report.largest_size = share.max(self.report.largest_size);
            if !self.is_settled() {
                continue;
            }

            self.report.largest_settled_size = share.max(self.report.largest_settled_size);
            if let Some(path) = objects
                .keys()
                .find(|path| self.writes.is_older(path, oldest))
            {
                return Invariant::RetentionConverges.violated(format!(
                    "{name} still has {path}, but needs only {needed:?}"
                ));
            }
            if size > bound {
                let sizes = objects.iter().map(|(path, it)| (path, it.bytes.len()));
                return Invariant::RetentionConverges.violated(format!(
                    "{name} has {size} bytes, and its bound is {bound}: {:?}",
                    Vec::from_iter(sizes)
                ));
            }
        }
        Ok(())
    }
}
