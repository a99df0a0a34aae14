//! Captures the changes of the tasks on one store: the change stream feeds the observer, which writes the log.
//!
//! ```text
//! runner → session → source → captured_stores → tracker of a store ─► observer ─► archive
//! ```

pub(super) mod br_restores;
pub(super) mod broken_task;
mod captured_stores;
mod gc_safepoint;
mod region_moves;
mod requirements;
pub(super) mod runner;
mod second_writer;
mod session;
mod source;
mod store_adoption;

use std::sync::Arc;

use pitr_observer::Env;
use pitr_operations::cluster::Cluster;
use pitr_operations::preflight::Exception;
use pitr_proto::metapb;

use super::authority::archive_access::ArchiveAccess;
use super::authority::store_seat::StoreSeat;
use super::jobs::JobRunner;
use super::reporting::Reports;
use crate::config::LogBackupConfig;
use crate::log_backup::ServiceState;
use br_restores::RunningImports;
use gc_safepoint::GcSafepoints;
use region_moves::RegionMoves;

/// What the configuration says about captured tasks.
pub(super) struct Settings {
    /// `[log-backup]`.
    pub log_backup: LogBackupConfig,
    /// Requirements of a log that need not be met.
    pub exceptions: Vec<Exception>,
    /// Where the store's own status is, if what PD says is a front.
    pub store_status_addr: Option<String>,
    /// Runs the background jobs for the log of the store.
    pub jobs: JobRunner,
}

/// The parts that all tasks on a store share.
pub(super) struct Capture {
    pub cluster: Cluster,
    /// As PD has it.
    pub store: metapb::Store,
    pub seat: Arc<StoreSeat>,
    pub archives: ArchiveAccess,
    pub gc: GcSafepoints,
    pub service: ServiceState,
    pub reports: Reports,
    /// Tools of others that write into the cluster.
    pub imports: RunningImports,
    pub moves: RegionMoves,
    pub settings: Settings,
    /// Threads, memory and temporary files of the observers; one budget for all tasks.
    pub env: Env,
}

impl Capture {
    pub fn new(
        (cluster, store, seat): (Cluster, metapb::Store, Arc<StoreSeat>),
        archives: ArchiveAccess,
        (service, reports): (ServiceState, Reports),
        imports: RunningImports,
        settings: Settings,
        env: Env,
    ) -> Self {
        let security = cluster.pd.security().clone();
        Capture {
            gc: GcSafepoints::new(&cluster, store.id, &reports),
            moves: RegionMoves::start(seat.clone(), security, service.hints.clone()),
            cluster,
            store,
            seat,
            archives,
            service,
            reports,
            imports,
            settings,
            env,
        }
    }
}
