//! Slices of log objects and the range requests that read them. Other crates import these types from [`plan`](crate::plan).

mod list;
mod reads;

pub use list::{Amount, Reads};
pub(crate) use list::{FinishError, PushError, SliceList};
pub use reads::{MAX_SLICE_BYTES, Read, ReadLimits, Slice, coalesce};
