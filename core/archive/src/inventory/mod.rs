//! Loads the [`Facts`](crate::verdict::Facts) of an archive. It reads no meta, no log file and no file of a snapshot; a caller that
//! proves the log adds the result with [`gaps::add_proof`].

pub mod checkpoint;
pub mod gaps;
mod load;
pub mod lost_metas;
pub mod tail;

pub use load::{Choice, Inventory, Query};
