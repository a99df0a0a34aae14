//! The background jobs that `serve` runs on the archive of a task.
//!
//! A [`Job`] reaches the cluster and the process only through a [`Host`], so that the life-cycle test runs the same code as the daemon.
//! The job of the second copy is `pitr_copy::Copier::follow`.

mod audit;
mod br_backups;
mod completeness;
mod confirmation;
mod derived_snapshots;
mod hidden_commits;
mod host;
mod index;
mod index_builds;
mod job;
mod key_checks;
mod key_ring;
mod log_sorting;
mod parts;
mod read_back;
mod retention;
mod rotation;
mod routine;
mod snapshots;
mod state_verifications;
mod summaries;
mod verifications;
mod volume_sorting;

use std::time::Duration;

pub use audit::Audit;
pub use br_backups::BrBackups;
pub use completeness::Completeness;
pub use derived_snapshots::DerivedSnapshots;
pub use hidden_commits::HiddenCommits;
pub use host::{Host, Load, SourceCluster, Workspace, read_catalog};
pub use index::Index;
pub use job::{Job, backoff};
pub use key_ring::KeyRingJob;
pub use log_sorting::{Flushes, LogSorting};
pub use parts::{Answer, Part};
pub use read_back::ReadBack;
pub use retention::RetentionJob;
pub use rotation::Rotation;
pub use routine::Routine;
pub use snapshots::Snapshots;
pub use state_verifications::StateVerifications;
pub use summaries::Summaries;
pub use verifications::Verifications;
pub use volume_sorting::VolumeSorting;

/// The longest time between two checks whether a costly job is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
