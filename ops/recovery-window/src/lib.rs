//! Presents the [verdict](pitr_archive::verdict) on an archive to commands, pages and metrics. Nothing is decided here.
//!
//! [`ArchiveFacts`] reads an archive, [`ArchiveState`] is its part of a status document, and [`RecoveryWindow`] puts that into words.

pub mod archive_cost;
pub mod assessment;
pub mod check_ages;
pub mod daily_work;
mod facts;
#[cfg(test)]
#[path = "../../catalog/src/fixture.rs"]
mod fixture;
pub mod last_cost;
pub mod last_runs;
#[cfg(test)]
mod long_term_state_tests;
pub mod pinning;
pub mod present;
mod report;
mod request_rate;
pub mod restore_time;
mod window;

pub use pitr_archive::verdict::Grade;

pub use facts::ArchiveFacts;
pub use report::{Defect, Doubt, Hole, LastProof, Pin, Stretch, VerdictReport};
pub use window::{ArchiveState, RecoverableReport, RecoveryWindow};
