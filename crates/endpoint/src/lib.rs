//! What clients of TiKV talk to, as libraries: PD, its etcd, and a store on RocksDB. One process can serve all of them.
//!
//! The playground makes a whole cluster of it. It is not TiKV: there is no raft, and one lock orders all writes.

pub mod durable;
pub mod etcd;
pub mod listen;
pub mod past_cluster;
pub mod pd;
pub mod requests;
pub mod store;
