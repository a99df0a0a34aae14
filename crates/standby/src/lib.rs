//! A warm standby: a stock TiKV cluster that follows an archive, and can replace the source in one step.
//!
//! ```text
//! follow, promote, reload, status     the commands
//! ├─ seat        the lease of the one process that may write, and the [`state`] in the standby's PD
//! ├─ plan        decides the next step from the archive and the state
//! ├─ advance     performs it
//! │  ├─ load     the first restore
//! │  ├─ changes  a step of the log: through Raft, or ingested if it is large
//! │  └─ compare  finds the keys that differ from the archive, and corrects them for a reload
//! └─ upkeep      in the background: GC, the pin, comparisons, and the check for clients
//! ```
//!
//! A step is recorded before its first write, and adds only versions that are newer than the position. So the standby can always be read
//! at its position, and repeating a step is harmless.

mod advance;
mod changes;
mod clients;
mod compare;
mod follow;
mod load;
pub mod plan;
mod promote;
mod seat;
pub mod state;
pub mod status;
mod upkeep;

use std::path::PathBuf;

use pitr_operations::cluster::Cluster;
use pitr_operations::failure::Failure;
use pitr_operations::timeline::Timeline;
use pitr_restore_worker::Env;
use pitr_storage::SharedStorage;

pub use follow::{FollowOptions, follow, request_reload};
pub use load::LoadOptions;
pub use promote::{PromoteOptions, Promoted, archive_unreadable, promote};

/// The default of [`Standby::ingest_bytes`].
pub const INGEST_BYTES: u64 = 256 << 20;

/// A standby cluster, and the resources of this process.
#[derive(Clone)]
pub struct Standby {
    /// The cluster.
    pub cluster: Cluster,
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
        Ok(timeline)
    }
}
