//! A warm standby: a stock TiKV cluster that follows an archive, and can replace the source in one step.
//!
//! ```text
//! follow, promote, status    the commands
//! ├─ seat        the right to write, and the [`state`] in the standby's PD
//! ├─ plan        chooses the next step from the archive and the state
//! ├─ executor    performs it: the first load, changes of the log, or a correction of all keys
//! ├─ readiness   checks for clients, stores that are down or full, and clocks
//! ├─ upkeep      GC, the pin and comparisons
//! └─ cluster     the traits for both clusters, which `tikv` implements
//! ```
//!
//! Three invariants make every step safe to interrupt:
//!
//! 1. A step is recorded before its first write.
//! 2. It commits after all earlier versions, with a later timestamp than the source's if necessary. So the position stays readable, any
//!    step can be undone, and a standby can follow again after a rewind.
//! 3. Its versions commit no later than the time up to which the stores were checked for clients. So any later version is foreign.

mod clients;
pub mod cluster;
mod compare;
mod executor;
mod follow;
mod plan;
mod promote;
mod readiness;
mod seat;
pub mod state;
pub mod status;
mod tikv;
mod upkeep;

use std::path::PathBuf;
use std::sync::Arc;

use pitr_catalog::Timeline;
use pitr_failure::Failure;
use pitr_restore_worker::Env;
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;

pub use cluster::LoadOptions;
use cluster::StandbyCluster;
pub use follow::{FollowOptions, follow, request_reload};
pub use promote::{PromoteOptions, Promoted, archive_unreadable, promote};
pub use tikv::in_flight::{InFlight, Record};

/// The default of [`Standby::ingest_bytes`].
pub const INGEST_BYTES: u64 = 256 << 20;

/// A standby cluster, and the resources of this process.
#[derive(Clone)]
pub struct Standby {
    /// The cluster.
    pub cluster: Arc<dyn StandbyCluster>,
    /// Reads and writes SST files.
    pub tables: Tables,
    /// Clock, threads and memory.
    pub env: Env,
    /// Where sort runs and SST files are written.
    pub temp_dir: PathBuf,
    /// A step with at least so many bytes of changes is ingested.
    pub ingest_bytes: u64,
}

/// The archive that a standby follows.
#[derive(Clone)]
pub struct Source {
    /// Its storage, with its keys.
    pub storage: SharedStorage,
    /// See [`Timeline::completeness_cache`].
    pub completeness_cache: Option<PathBuf>,
}

impl Standby {
    /// Reads the current end of the archive.
    async fn open(&self, source: &Source) -> Result<Timeline, Failure> {
        let mut timeline = Timeline::open(source.storage.clone(), self.env.clone()).await?;
        timeline
            .completeness_cache
            .clone_from(&source.completeness_cache);
        timeline.temp_dir = Some(self.temp_dir.clone());
        timeline.tables = self.tables.clone();
        Ok(timeline)
    }
}
