//! Opens a point in time of an archive for the program.
//!
//! [`LogSource::open`] calls the library's [`open`](pitr_restore_worker::open::open), and adds advice, caches and the record of losses.
//! The resulting [`CheckedState`] is read with a loop, or written to a target.

pub mod br;
mod checked_state;
pub mod completeness;
#[cfg(test)]
#[path = "../../catalog/src/fixture.rs"]
mod fixture;
mod open_failure;
mod opener;
mod opening;
mod point_in_time;
mod request;
pub mod tidb;
mod trust;
mod warning;

pub use self::checked_state::{CheckedState, LogState, Writing};
pub use self::opener::PlanCache;
pub use self::opening::Choice;
pub use self::point_in_time::{checkpoint_or, latest, resolve};
pub use self::request::{KeySelection, LogSource, Policy, RequestedTime, VolumeRename};
pub use self::trust::{Consent, Trust};
pub use self::warning::{DamagedSnapshot, Warning};
pub use pitr_archive::verdict::Purpose;
pub use pitr_restore_worker::open::Begin;
