//! Keeps on this machine what has to be read of an archive for a moment, so that a second view of it begins at once. A log of months has
//! very many metas, and otherwise all of them are read first.
//!
//! The name of a file tells everything that its content depends on. What a log had up to a moment does not change, unless it is
//! truncated or another tool moves its records.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pitr_format::Ts;
use pitr_restore_worker::Plan;
use pitr_restore_worker::restore::PartitionIndex;
use sha2::{Digest as _, Sha256};

use crate::restore::chosen_log::ChosenLog;

/// Files that are kept for each archive.
const MAX_KEPT: usize = 4;
/// A newer form has another number. Indexes of form 1 may lack metas that their proof had.
const FORM: u32 = 2;

/// Where the index of one moment is kept.
pub(super) struct KeptIndex {
    /// Of the archive.
    dir: PathBuf,
    name: String,
}

impl KeptIndex {
    /// `dir`: for all moments of this archive.
    pub fn new(dir: PathBuf, log: &ChosenLog, accept_gaps: bool) -> Self {
        let (archive, window) = (&log.archive().info, log.window());
        let head = archive.backup_meta.as_ref();
        let base = log
            .base()
            .map(|base| (base.storage.uri(), &base.folder, base.ts));
        let all = (
            (
                FORM,
                accept_gaps,
                head.map(|head| (head.cluster_id, head.start_ts)),
            ),
            (archive.log_min(), &archive.migrations, base),
            (
                window.start,
                window.restored,
                &window.ranges,
                window.log_only,
            ),
        );
        let name = hex::encode(&Sha256::digest(format!("{all:?}"))[..16]);
        KeptIndex { dir, name }
    }

    /// What was kept; `None` if nothing was, or if it is damaged.
    pub fn open(&self, log: &ChosenLog) -> Option<(Plan, PartitionIndex)> {
        let path = self.dir.join(&self.name);
        let files = log.base().map_or(&[][..], |base| &base.files);
        let index = PartitionIndex::open(&path, files)
            .inspect_err(|error| tracing::debug!(%error, "no index of the archive is used"))
            .ok()?;
        let [start, shift] = read_times(&path.with_extension("times"))?;
        let archive = log.archive();
        let plan = Plan {
            start,
            shift,
            ranges: log.window().ranges.clone(),
            ..Plan::of_snapshot(
                archive.info.uri.clone(),
                log.window().restored,
                archive.env(),
            )
        };
        // The file was used now.
        let _ = fs::File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        Some((plan, index))
    }

    /// Keeps an index, and removes those that were used longest ago.
    pub fn keep(&self, plan: &Plan, index: &PartitionIndex) {
        let kept = fs::create_dir_all(&self.dir).and_then(|()| {
            let path = self.dir.join(&self.name);
            let times = format!("{} {}", plan.start, plan.shift);
            fs::write(path.with_extension("times"), times)?;
            let new = path.with_extension("new");
            let _ = fs::remove_file(&new);
            index.keep(&new)?;
            fs::rename(new, path)
        });
        if let Err(error) = kept {
            let dir = self.dir.display();
            tracing::info!(%dir, %error, "the index of the archive is not kept for the next time");
        }
        self.remove_oldest();
    }

    fn remove_oldest(&self) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut kept: Vec<_> = entries
            .filter(|entry| entry.path().extension().is_none())
            .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
            .collect();
        kept.sort();
        let surplus = kept.len().saturating_sub(MAX_KEPT);
        for (_, path) in &kept[..surplus] {
            let _ = fs::remove_file(path);
            let _ = fs::remove_file(path.with_extension("times"));
        }
    }
}

fn read_times(path: &Path) -> Option<[Ts; 2]> {
    let text = fs::read_to_string(path).ok()?;
    let (start, shift) = text.split_once(' ')?;
    Some([Ts::new(start.parse().ok()?), Ts::new(shift.parse().ok()?)])
}
