//! PD: members, timestamps, regions, stores and the GC safe points.
//!
//! [`PdClient`] finds the leader by itself, however often the members are replaced, checks both error layers (gRPC status and
//! `header.error`) and gives up only after a bounded time, because a PD without a leader for
//! 5–10 s is normal. Used by every other client of this crate and by the sidecar.

mod calls;
mod client;
mod discovery;
mod error;
mod gc;
mod listing;
mod members;
mod persist;
mod region;

pub(crate) use client::REFRESH;
pub use client::{HasHeader, LeaderStub, PdClient, PdOptions};
pub use discovery::Route;
pub(crate) use discovery::get_members;
pub(crate) use error::NO_SPACE;
pub use error::PdError;
pub use gc::{GcState, is_history_lost};
pub(crate) use listing::disjoint;
pub use listing::{RegionListing, RegionPage};
pub(crate) use members::{Members, first_answer};
pub use region::{Region, contiguous_prefix};
