//! Captures the changes of the tasks on one store: the change stream feeds the observer, which writes the log.
//!
//! ```text
//! pitr_capture → source → captured_stores → pump of a store ─► observer ─► archive
//! ```

pub(super) mod br_restores;
mod captured_stores;
mod ended_sidecars;
mod pump;
mod region_moves;
mod requirements;
mod second_writer;
mod source;
mod store_adoption;
mod store_regions;

use std::sync::Arc;

use pitr_capture::OpenStorage;
use pitr_capture::host::Host;
use pitr_capture::store_seat::StoreSeat;
use pitr_cluster::regions::Hints;
use pitr_observer::Env;
use pitr_proto::metapb;
use pitr_tasks::preflight::Exception;
use pitr_tikv::cluster::Cluster;

use super::jobs::JobRunner;
use super::reporting::Reports;
use crate::config::LogBackupConfig;
use br_restores::RunningImports;
pub(super) use region_moves::RegionMoves;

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
    pub open_storage: OpenStorage,
    /// Regions that the store leads, according to other processes.
    pub hints: Hints,
    pub reports: Reports,
    /// Tools of others that write into the cluster.
    pub imports: RunningImports,
    pub moves: RegionMoves,
    pub settings: Settings,
    /// Threads, memory and temporary files of the observers; one budget for all tasks.
    pub env: Env,
}

impl Capture {
    pub fn into_host(self) -> Box<dyn Host> {
        Box::new(source::SidecarHost(Arc::new(self)))
    }
}
