//! The etcd of [`pitr_endpoint`], and one in [`memory`] that needs no network.

pub mod memory;

pub use pitr_endpoint::etcd::*;
