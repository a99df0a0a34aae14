//! The PD of [`pitr_endpoint`], and the GC states API of newer versions.

pub(crate) mod gc_calls;
pub mod gc_states;
pub(crate) mod http_api;

pub use pitr_endpoint::pd::*;
