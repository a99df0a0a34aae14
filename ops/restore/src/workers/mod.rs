//! Spreads a restore over the workers next to the stores of its target (`serve --restore-addr`).
//!
//! ```text
//! restore point                                  worker
//! discovery.rs   finds the workers in PD
//! dispatch.rs    passes credentials, and    ──►  service.rs   accepts one restore at a time
//!                follows the progress       ◄──  session.rs   plans the same restore; takes partitions from the backlog in PD
//! ```
//!
//! A worker takes partitions under a lease of its own, which ends with its call. It writes under the registration of the command, so a
//! worker that dies leaves nothing in PD. When the workers have left, the command restores what remains, so every failure and verdict
//! is its own.

pub(crate) mod connection;
mod discovery;
mod dispatch;
pub(crate) mod protocol;
mod service;
mod session;
mod storage_watchdog;
mod suspects;

use std::fmt;

use parking_lot::Mutex;
use pitr_notation::plural::counted;
use schemars::JsonSchema;
use serde::Serialize;

pub use discovery::{addresses, announce};
pub(super) use dispatch::{Restore, delegate};
pub use service::WorkerService;
pub use session::{Host, OpenArchive};
pub use storage_watchdog::STORAGE_TIMEOUT;

use super::store_access::StoreAccess;

/// What workers need to open the source of a restore.
#[derive(Clone)]
pub struct WorkerSource {
    /// The archive, which must also contain the snapshot.
    pub archive: StoreAccess,
    /// As in the policy of the source.
    pub accept_gaps: bool,
    /// As in the policy of the source.
    pub accept_destroyed: bool,
}

/// What one worker has restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct WorkerReport {
    /// The address of the worker.
    pub address: String,
    /// Partitions that it has written and verified.
    pub partitions: u64,
    /// Their bytes.
    pub bytes_written: u64,
    /// Whether it left the restore early.
    pub failed: bool,
}

impl fmt::Display for WorkerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "worker {}: {}, {:.1} MB{}",
            self.address,
            counted(self.partitions, "partition"),
            self.bytes_written as f64 / 1e6,
            if self.failed { ", failed" } else { "" }
        )
    }
}

/// The progress of each worker, shared between a restore and its display.
#[derive(Debug, Default)]
pub struct WorkerProgress(Mutex<Vec<WorkerReport>>);

impl WorkerProgress {
    /// The current state; empty for a restore without workers.
    pub fn reports(&self) -> Vec<WorkerReport> {
        self.0.lock().clone()
    }
}
