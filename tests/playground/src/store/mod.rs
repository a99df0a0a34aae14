//! A store that clients can write to. Reads, regions and errors are those of [`pitr_endpoint::store`].
//!
//! | part | role |
//! |---|---|
//! | [`kernel`] | [`Store`]: engine, write lock, `max_ts`, regions, observers |
//! | `group`, [`leaders`], `catch_up` | several stores: what they share, who leads, who comes back |
//! | [`split`], [`merge`] | regions that change their shape |
//! | [`change`] | what observers of writes are told |
//! | `command`, `ops` | the frame of commands, the commands |
//! | [`service`] | `tikvpb.Tikv` on top |

mod catch_up;
pub mod change;
mod command;
#[cfg(test)]
mod fixture;
mod group;
#[cfg(test)]
mod group_tests;
pub mod kernel;
pub mod leaders;
pub mod merge;
#[cfg(test)]
mod merge_tests;
mod ops;
mod region_keys;
pub mod service;
pub mod snapshot_scan;
pub mod split;
mod wait;

pub use pitr_endpoint::store::{STORE_VERSION, context, lock, region, snapshot};
use pitr_endpoint::store::{answer, error, read, scan, view};

pub use kernel::{IdAllocator, OpenError, Store, StoreOptions, WriteGuard};
pub use leaders::TransferError;
pub use merge::MergeError;
pub use region::{RegionIds, RegionMap, first_region, range_of};
pub use region_keys::data_range;
pub use snapshot::{Cursor, Snapshot};
pub use split::SplitError;
