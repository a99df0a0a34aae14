//! What an archive records about itself: its snapshots, long-term states, pins, findings and history.
//!
//! [`Timeline`] is an open archive. The crate `pitr-reader` reads its data.

// The fixture names this crate as its other users do.
#[cfg(test)]
extern crate self as pitr_catalog;

pub mod archive;
pub mod base;
pub mod catalog;
mod damage;
pub mod derivation;
pub mod doubts;
mod evidence;
pub mod findings;
#[cfg(test)]
mod fixture;
pub mod holds;
pub mod ingest_notes;
pub mod lineage;
mod listing_cache;
pub mod meanwhile;
pub mod past_log;
pub mod references;
pub mod repair;
pub mod rounded;
pub mod running;
pub mod snapshot_folders;
pub mod states;
pub mod stretches;
pub mod summary;
pub mod time_gate;
mod timeline;
pub mod truncation_point;
pub mod unreadable;
pub mod upgrade;
pub mod volumes_read;
mod when;

pub use self::listing_cache::ListingCache;
pub use self::timeline::Timeline;
pub use self::when::When;
pub use pitr_archive::snapshots::head as snapshot_head;
