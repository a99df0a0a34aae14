//! Writes snapshots. [`pitr_catalog::base`] finds and opens them.

pub mod backup;
pub mod derived_snapshot;
pub mod due;
#[cfg(test)]
#[path = "../../catalog/src/fixture.rs"]
mod fixture;
pub mod key_parts;
pub mod request;
pub mod snapshot_export;
pub mod summarizer;
