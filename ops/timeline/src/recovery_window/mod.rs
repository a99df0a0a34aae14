//! Presents the [verdict](pitr_archive::verdict) on an archive to commands, pages and metrics. Nothing is decided here.
//!
//! [`ArchiveFacts`] reads an archive, [`ArchiveState`] is its part of a status document, and [`RecoveryWindow`] puts that into words.

pub(crate) mod facts;
mod report;
pub(crate) mod window;

pub use pitr_archive::verdict::Grade;

pub use facts::ArchiveFacts;
pub use report::{Defect, Doubt, Pin, Stretch, VerdictReport};
pub use window::{ArchiveState, RecoverableReport, RecoveryWindow};
