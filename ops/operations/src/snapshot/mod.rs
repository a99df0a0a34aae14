//! Writes snapshots. [`pitr_timeline::base`] finds and opens them.

pub mod backup;
pub mod derived_snapshot;
pub mod due;
pub mod key_parts;
pub mod request;
pub mod snapshot_export;
pub mod summarizer;
