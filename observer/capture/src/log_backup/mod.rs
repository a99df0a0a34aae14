//! `logbackup.LogBackup` as a TiKV serves it: which part of the log is durable here, for whoever merges that with the other stores (our
//! coordinator, TiDB, `br log advancer`), and a flush on demand.
//!
//! [`table`] is what the service knows, filled by the sessions after each flush; [`orders`] are flushes that somebody asked for;
//! [`service`] speaks gRPC.

pub mod orders;
pub mod service;
pub mod table;

use std::sync::Arc;

use pitr_authority::claim::grants::GrantedClaims;
use pitr_cluster::regions::Hints;

pub use orders::{FlushOrder, FlushOrders};
pub use service::LogBackupService;
pub use table::FlushTables;

/// What the service shares with the tasks that are captured. Clones share it.
#[derive(Clone, Default)]
pub struct ServiceState {
    /// What is durable, by task.
    pub tables: Arc<FlushTables>,
    /// Flushes that somebody asks for.
    pub orders: Arc<FlushOrders>,
    /// The claims on archives that the coordinator grants.
    pub grants: Arc<GrantedClaims>,
    /// Regions that the store leads, as others know.
    pub hints: Hints,
}
