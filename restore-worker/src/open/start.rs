//! The resolved time of a request, and the snapshot with which it begins.

use pitr_archive::plan::{JudgedPlan, KeyIndexLimits, WorkFiles};
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verdict::{Facts, Origin, Verdict};
use pitr_archive::{Archive, Window};
use pitr_format::Ts;

use crate::base::Base;

/// The result of [`choose`](crate::open::choice::choose). Nothing of the log has been proven yet.
pub struct Start {
    /// The archive. Its checkpoint is raised if [`Start::is_extended`].
    pub archive: Archive,
    /// The times and keys that are read of the log.
    pub window: Window,
    /// The snapshot, with the files of the requested keys; `None` for the log alone.
    pub base: Option<Base>,
    /// The same snapshot with all of its files.
    pub whole_base: Option<Base>,
    /// What the archive records about that snapshot, if the archive has chosen it.
    pub snapshot: Option<Snapshot>,
    /// The state to which the log is applied.
    pub origin: Origin,
    /// The input of the verdict.
    pub facts: Facts,
    /// A newer snapshot that would have been chosen if it were not damaged.
    pub avoided: Option<Snapshot>,
    /// The end of the log, if the latest time is earlier because that end has no proof.
    pub unproven_end: Option<Ts>,
    /// Whether the log is read as far as its metadata proves it, because its newest checkpoint is lost.
    pub is_extended: bool,
    /// A newer snapshot to try if the log has a gap. It was found to be damaged, but may have been repaired.
    pub(super) fallback: Option<Ts>,
}

impl Start {
    /// Returns the verdict according to what earlier checks have recorded.
    pub fn recorded_verdict(&self) -> Verdict {
        self.facts.judge_from(self.origin, self.window.restored)
    }

    /// Plans from the metadata of the requested keys alone, if the index allows that.
    pub async fn plan_by_keys(
        &self,
        files: WorkFiles<'_>,
        limits: KeyIndexLimits,
    ) -> Option<JudgedPlan> {
        // Such a plan leaves missing log files to the reader, for whom it is too late to use the fallback.
        if self.origin.is_long_term || self.fallback.is_some() {
            return None;
        }
        let facts = self.facts.clone();
        let planning = JudgedPlan::by_keys(
            &self.archive,
            &self.window,
            facts,
            self.origin,
            files,
            limits,
        );
        Box::pin(planning).await
    }
}
