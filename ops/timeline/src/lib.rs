//! An archive as a timeline: which points in time it can restore, and the only way to read one.
//!
//! [`LogSource::open`] calls the library's [`open`](pitr_restore_worker::open::open), and adds advice, caches and the record of losses.
//! The resulting [`CheckedState`] is read with a loop, or written to a target.
//!
//! All decisions are those of [`pitr_archive::verdict`]; [`recovery_window`] presents them in `gaps` and `status`.

pub mod archive;
pub mod archive_cost;
pub mod assessment;
pub mod base;
pub mod br;
pub mod catalog;
pub mod check_ages;
mod checked_state;
pub mod completeness;
pub mod daily_work;
pub mod derivation;
pub mod doubts;
pub mod findings;
#[cfg(test)]
mod fixture;
mod found_losses;
pub mod holds;
pub mod ingest_notes;
pub mod last_cost;
pub mod last_proof;
pub mod last_runs;
pub mod lineage;
mod listing_cache;
#[cfg(test)]
mod long_term_state_tests;
pub mod meanwhile;
mod open_failure;
mod opening;
pub mod past_log;
pub mod pinning;
mod point_in_time;
pub mod present;
pub mod recovery_window;
pub mod references;
pub mod repair;
mod request;
mod request_rate;
pub mod restore_time;
pub mod rounded;
pub mod running;
pub mod snapshot_folders;
pub mod states;
pub mod stretches;
pub mod summary;
pub mod tidb;
pub mod time_gate;
mod timeline;
pub mod truncation_point;
mod trust;
pub mod upgrade;
pub mod volumes_read;
mod warning;
mod when;

pub use pitr_archive::snapshots::head as snapshot_head;

pub use self::checked_state::{CheckedState, LogState, Writing};
pub use self::listing_cache::ListingCache;
pub use self::opening::{Choice, PlanCache};
pub use self::point_in_time::{checkpoint_or, latest, resolve};
pub use self::request::{KeySelection, LogSource, Policy, RequestedTime, VolumeRename};
pub use self::timeline::Timeline;
pub use self::trust::{Consent, Trust};
pub use self::warning::{DamagedSnapshot, Warning};
pub use self::when::When;
pub use pitr_archive::verdict::Purpose;
pub use pitr_restore_worker::open::Begin;
