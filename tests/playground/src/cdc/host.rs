//! What change data, and the check of timestamps, need of the process around a store.

use pitr_format::Ts;

use crate::store::Store;

/// A store and its PD. Implemented by the process assembly.
pub trait Host: Send + Sync + 'static {
    /// The cluster's id.
    fn cluster_id(&self) -> u64;
    /// The data and the regions.
    fn store(&self) -> &Store;
    /// A fresh timestamp of the oracle. Blocks.
    fn timestamp(&self) -> Result<Ts, String>;
    /// The store has to end for this reason; whether it does.
    fn panic(&self, reason: &str) -> bool;
}
