//! One process that is a PD and one or several TiKV stores, for demos and tests; never for
//! production: one process, no raft; several stores hold the same data because each command is
//! written to all of them.

mod admin;
mod assembly;
mod backup;
mod beginning;
pub mod cdc;
pub mod certificates;
mod cloud_identity;
mod config;
mod coordinator;
pub mod etcd;
mod import_host;
mod listen;
mod metrics;
mod node;
#[cfg(test)]
mod node_tests;
mod outage;
mod panics;
pub mod pd;
mod realpd;
mod server;
mod status;
pub mod store;
mod store_topology;
mod tls;

pub use config::{MIN_RESOLVED_TS_INTERVAL, PlaygroundConfig, STORE_VERSION, StartError};
pub use coordinator::TimestampError;
pub use node::Playground;
pub use outage::OutageError;
pub use realpd::RealPdError;
pub use server::StoreAddress;

// See Cargo.toml.
use ahash as _;
use num_integer as _;
