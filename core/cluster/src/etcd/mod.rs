//! etcd v3 as PD's client port serves it: the key space where log backup tasks live.
//!
//! Any member may answer; calls carry `hasleader`, so that a partitioned member refuses instead
//! of answering from the past. Used by [`crate::tasks`], and by whoever may write.
//!
//! PD's own `meta_storagepb` would not do: registering a task takes a transaction, removing one a deletion by
//! prefix, and it has neither.

mod calls;
mod client;
mod error;
mod lease;
mod leased_key;
mod members;
mod renewals;
mod request;
mod watch;
mod watched_keys;

pub use calls::EtcdCalls;
pub use client::{EtcdClient, TxnOutcome, compare, op};
pub use error::EtcdError;
pub use lease::{Lease, LeaseGuard};
pub use leased_key::LeasedKey;
pub use request::prefix_end;
pub use watch::{WatchBatch, Watcher};
pub use watched_keys::WatchedKeys;

/// The limit for the comparisons of a transaction, and for each of its two lists of operations. It is etcd's `max-txn-ops`, which PD
/// does not change.
pub const MAX_TXN_OPERATIONS: usize = 128;
