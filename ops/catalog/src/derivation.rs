//! Of what a snapshot was made. Whatever the log lacked, such as the end of a destroyed volume, is passed on along this way.

use pitr_archive::snapshots::Snapshot;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::Serialize;

/// Snapshots that a line of text names.
const MAX_NAMED: usize = 3;

/// How `snapshot create --from-archive` made a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Derivation {
    /// Its moment.
    pub at: Shown,
    /// The snapshot with which it began, which may be gone by now; absent if the log had everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub began_with: Option<Shown>,
    /// Older snapshots in whose folders some of its files lie, oldest first.
    pub uses_files_of: Vec<Shown>,
}

impl Derivation {
    /// `None` if its head does not say that it was made of the archive.
    pub fn of(snapshot: &Snapshot) -> Option<Self> {
        let derived = snapshot.derivation.as_ref()?;
        Some(Derivation {
            at: time::show(snapshot.at),
            began_with: (!derived.began_with.is_zero()).then(|| time::show(derived.began_with)),
            uses_files_of: derived
                .uses_files_of
                .iter()
                .copied()
                .map(time::show)
                .collect(),
        })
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
