//! The inputs and settings with which each partition of a restore is delivered.

use std::path::Path;
use std::sync::Arc;

use pitr_format::EncodedRange;

use super::known_files::KnownFiles;
use super::progress::Progress;
use crate::join::Versions;
use crate::partition::PartitionIndex;
use crate::restore::inputs::{Inputs, target_ranges};
use crate::restore::options::RestoreOptions;

/// A restore whose partitions are known.
pub(super) struct Context<'a> {
    pub inputs: Inputs<'a>,
    /// If the target fetches the files of the snapshot: those whose content is known.
    pub known_files: Option<&'a KnownFiles>,
    pub partitions: &'a PartitionIndex,
    /// How large the regions of the target should be.
    pub region_bytes: u64,
    pub versions: Versions,
    /// Whether the scan digest of the report needs its SHA-256.
    pub needs_sha256: bool,
    pub options: &'a RestoreOptions,
    pub progress: &'a Arc<Progress>,
    /// Lets one file at a time be downloaded because the target has refused it.
    pub checking: tokio::sync::Mutex<()>,
    /// Limits the files that are downloaded because the target cannot fetch them.
    pub uploading: tokio::sync::Semaphore,
    /// The directory of temporary files.
    pub scratch: &'a Path,
}

impl Context<'_> {
    /// Returns the keys of the target to which the records of a partition go.
    pub fn target_ranges(&self, partition: usize) -> Vec<EncodedRange> {
        let rewrite = &self.options.rewrite;
        let keys = rewrite.target_range(&self.partitions.range(partition));
        let all = target_ranges(self.inputs.plan, rewrite);
        all.iter()
            .filter_map(|range| range.intersect(&keys))
            .collect()
    }
}
