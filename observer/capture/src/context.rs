//! The parts that all tasks on a store share.

use std::sync::Arc;
use std::time::Duration;

use pitr_observer::Env;

use crate::Clients;
use crate::host::Host;
use crate::log_backup::ServiceState;
use crate::reporter::Reporter;
use crate::store_seat::StoreSeat;

/// How the logs of a store are written.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The longest time between two flushes. Give the coordinator the same `log-backup.max-flush-interval`. Default: 3 minutes.
    pub flush_interval: Duration,
    /// The buffered bytes that cause an earlier flush. Default: 256 MiB.
    pub file_size_limit: u64,
    /// The threads that sort the records of a task; as many compress them. Default: 2.
    pub threads: usize,
    /// Must equal `claim-renewal` of the coordinator. Default: 30 s.
    pub claim_renewal: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            flush_interval: Duration::from_secs(180),
            file_size_limit: 256 << 20,
            threads: 2,
            claim_renewal: Duration::from_secs(30),
        }
    }
}

/// The input of [`supervisor::run`](crate::supervisor::run).
pub struct Context {
    /// The cluster.
    pub cluster: Clients,
    /// The store.
    pub seat: Arc<StoreSeat>,
    /// Shared with the LogBackup service that the seat advertises.
    pub service: ServiceState,
    /// Supplies the changes.
    pub host: Box<dyn Host>,
    /// Receives the events.
    pub reporter: Arc<dyn Reporter>,
    /// For all tasks.
    pub settings: Settings,
    /// Threads, memory and temporary files; one budget for all tasks.
    pub env: Env,
}

impl Context {
    pub(crate) fn store_id(&self) -> u64 {
        self.seat.authority().store_id()
    }
}
