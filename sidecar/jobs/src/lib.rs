//! The background jobs that `serve` runs on the archive of a task.
//!
//! A [`Job`] reaches the cluster and the process only through a [`Host`], so that the life-cycle test runs the same code as the daemon.
//! The job of the second copy is `pitr_copy::Copier::follow`.

mod br_backups;
mod check;
mod derived_snapshots;
mod hidden_commits;
mod host;
mod index;
mod index_builds;
mod job;
mod key_ring;
mod log_sorting;
mod parts;
mod promises;
mod retention;
mod routine;
mod snapshots;
mod summaries;
mod volume_sorting;

use std::time::Duration;

pub use br_backups::BrBackups;
pub use check::{Check, Step};
pub use derived_snapshots::DerivedSnapshots;
pub use hidden_commits::HiddenCommits;
pub use host::{Host, Load, SourceCluster, Workspace, read_catalog};
pub use index::Index;
pub use job::{Job, backoff};
pub use key_ring::KeyRingJob;
pub use log_sorting::{Flushes, LogSorting};
pub use parts::{Answer, Part};
pub use retention::RetentionJob;
pub use routine::Routine;
pub use snapshots::Snapshots;
pub use summaries::Summaries;
pub use volume_sorting::VolumeSorting;

/// The longest time between two checks whether a costly job is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
