//! The log and the snapshot that a restore reads, and the keys that it writes.

use pitr_archive::plan::Plan;
use pitr_format::EncodedRange;
use pitr_proto::backup::File;
use pitr_storage::SharedStorage;

use crate::base::Base;
use crate::rewrite::Rewrite;

/// What a restore reads.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    /// The log.
    pub plan: &'a Plan,
    /// Where the log lies.
    pub storage: &'a SharedStorage,
    /// What was there before it.
    pub base: Option<&'a Base>,
}

impl<'a> Inputs<'a> {
    /// The files of the snapshot.
    pub fn files(&self) -> &'a [File] {
        self.base.map_or(&[], |base| &base.files)
    }
}

/// Encoded ranges of the target that a restore of `plan` writes to: they must be empty before.
pub fn target_ranges(plan: &Plan, rewrite: &Rewrite) -> Vec<EncodedRange> {
    if plan.ranges.is_empty() || !rewrite.is_identity() {
        return vec![rewrite.target_range(&EncodedRange::ALL)];
    }
    plan.ranges.clone()
}
