//! Reads of transactional data on RocksDB, and the gRPC service of a store.
//!
//! | part | role |
//! |---|---|
//! | [`region`], [`context`] | the partition of the key space and the check in front of commands |
//! | [`snapshot`], [`lock`], [`view`] | multi-version reads at a point in time |
//! | [`error`], [`answer`] | TiKV's errors, and their place in each response |
//! | [`read`], [`scan`] | the commands that read |
//! | [`PastStore`] | a store with fixed regions, which clients cannot change |
//! | [`service`] | `tikvpb.Tikv` on top |

pub mod answer;
pub mod context;
pub mod error;
pub mod lock;
mod past_store;
pub mod read;
pub mod region;
pub mod scan;
pub mod service;
pub mod snapshot;
pub mod view;

pub use past_store::{OpenError, PastStore};

/// Version that a store reports unless its owner says otherwise.
pub const STORE_VERSION: &str = "8.5.6";
