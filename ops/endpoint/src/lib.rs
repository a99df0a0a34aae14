//! A read-only cluster as clients of TiKV see it: PD, its etcd, and a store on RocksDB, on one port. `view` serves it.
//!
//! The playground builds on these parts, and adds writes, splits, merges and several stores.

pub mod durable;
pub mod etcd;
pub mod listen;
pub mod local_user;
pub mod past_cluster;
pub mod pd;
pub mod store;
