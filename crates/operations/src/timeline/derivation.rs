//! Of what a snapshot was made. Whatever the log lacked, such as the end of a destroyed volume, is passed on along this way.

use std::collections::BTreeSet;

use pitr_archive::Archive;
use pitr_format::Ts;
use pitr_restore_worker::base::Base;
use schemars::JsonSchema;
use serde::Serialize;

use crate::time::{self, Shown};
use crate::timeline::snapshot_folders;
use crate::timeline::snapshot_head::Head;

/// Snapshots that a line of text names.
const MAX_NAMED: usize = 3;

/// How `base make` made a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Derivation {
    /// Its moment.
    pub at: Shown,
    /// The snapshot with which it began, which may be gone by now; absent if the log had everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub began_with: Option<Shown>,
    /// Older snapshots in whose folders some of its files lie, oldest first.
    pub uses_files_of: Vec<Shown>,
    /// See [`Head::proves_r_keys`].
    #[serde(skip)]
    proves_r_keys: bool,
}

impl Derivation {
    /// `None` if its head does not say that it was made of the archive.
    pub(crate) fn of(base: &Base, head: &Head) -> Option<Self> {
        let began_with = Ts::new(head.made_from?);
        let folders = base
            .files
            .iter()
            .filter_map(|file| snapshot_folders::folder_of(&base.path_of(file)));
        let older: BTreeSet<_> = folders
            .map(|(at, _)| at)
            .filter(|at| *at != base.ts)
            .collect();
        Some(Derivation {
            at: time::show(base.ts),
            began_with: (!began_with.is_zero()).then(|| time::show(began_with)),
            uses_files_of: older.into_iter().map(time::show).collect(),
            proves_r_keys: head.proves_r_keys,
        })
    }

    /// Whether it may have been made of a log without the keys that begin with `r`. That log may have been truncated since.
    pub(crate) fn may_lack_r_keys(&self, archive: &Archive) -> bool {
        let (seals, at) = (&archive.catalog().seals, self.at.ts());
        // Only logs that TiKV writes have seals, and they have every key.
        let is_sealed = seals.from <= at.max(archive.info.truncate_safepoint) && at <= seals.until;
        !self.proves_r_keys && !is_sealed
    }

    /// One line for people.
    pub fn line(&self) -> String {
        let source = match &self.began_with {
            Some(snapshot) => format!("the snapshot of {} and the log", snapshot.local),
            None => "the log alone".to_owned(),
        };
        let named: Vec<_> = self
            .uses_files_of
            .iter()
            .take(MAX_NAMED)
            .map(|at| at.local.as_str())
            .collect();
        let files = match self.uses_files_of.len() - named.len() {
            0 if named.is_empty() => String::new(),
            0 => format!("; it uses files of {}", named.join(", ")),
            more => format!("; it uses files of {} and {more} more", named.join(", ")),
        };
        format!("{}, created from {source}{files}", self.at.local)
    }
}
