//! The driver: restores what a plan names, in partitions that are read, sorted and ingested independently.
//!
//! Nothing of a partition is ingested before all of it was read and proven, and nothing at all before the memory is full. So a
//! damaged object leaves the target untouched if the restore has room in memory, and else leaves whole partitions there.
//! The proof at the end: records read − filtered − duplicates = records written, the digest of what was selected equals the
//! digest of what the target took, and the partitions had every record that the metadata of the log counts.

mod base_blocks;
mod base_files;
mod base_selection;
mod change_proof;
mod changed_keys;
mod checked_files;
mod context;
pub(crate) mod driver;
pub(crate) mod error;
mod fetching;
mod fetching_engine;
mod file_groups;
mod first_read;
mod ingest;
pub(crate) mod inputs;
mod key_batches;
pub(crate) mod known_files;
pub(crate) mod ledger;
mod load;
mod old_versions;
mod on_demand;
pub(crate) mod options;
mod partition_read;
mod partition_write;
mod progress;
pub(crate) mod report;
mod room;
mod schedule;
mod selection;
pub(crate) mod shares;
mod summarize;
mod trimmed_base;
mod unchanged_files;
mod upload;
mod version_chunks;

pub use crate::join::Versions;
pub use crate::partition::{Partition, PartitionIndex};
pub use base_files::{BaseCheck, TableSums, check_base, scan_base, sum_up};
pub use driver::{RestoreSource, SharedRestore, restore};
pub use error::{MIN_MEMORY, RestoreError};
pub use fetching_engine::FetchingEngine;
pub use inputs::target_ranges;
pub use known_files::{KeyFilter, KnownFiles, TableSummary};
pub use ledger::{Ledger, MemoryLedger, RestoredPartition};
pub use on_demand::PartitionSource;
pub use options::RestoreOptions;
pub use progress::{ExpectedPart, Observer, Progress, Stage};
pub use report::{Outcome, Report};
pub use summarize::{summarize, summarize_table, summarize_with_version, unsummarized};
pub use unchanged_files::UnchangedFiles;
