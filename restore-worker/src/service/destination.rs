//! Where the import service writes. Every [`ImportHost`](super::ImportHost) is a destination; implement [`Destination`] itself for a store whose engine is in
//! another process.

use std::path::PathBuf;

use pitr_format::Cf;
use pitr_proto::import_sstpb::{MultiIngestRequest, SstMeta};
use pitr_proto::kvrpcpb::Context;
use pitr_proto::metapb::{Region, RegionEpoch};

use super::host::RegionError;
use crate::engine::EngineOp;
use crate::service::error::ImportError;
use crate::service::import_dir::ImportDir;
use crate::sst::Tables;

/// A file that is ready to be ingested.
pub struct IngestFile {
    /// Its column family.
    pub cf: Cf,
    /// Its location on this machine.
    pub path: PathBuf,
    /// Its key range, length and checksum.
    pub meta: SstMeta,
}

/// The store behind the service. Methods that take a region or a request, and `mode_requested`, are called on blocking threads.
pub trait Destination: Send + Sync + 'static {
    /// Checks store, leader and epoch, and returns the region.
    fn check_region(&self, context: &Context) -> Result<Region, RegionError>;

    /// The epoch of a region; `None` if the store has no peer of it.
    fn epoch_of(&self, region_id: u64) -> Option<RegionEpoch>;

    /// Reads and writes the store's SST files.
    fn sst_tables(&self) -> Tables;

    /// Whether a downloaded file is rewritten even if no key changes.
    fn needs_rewritten_files(&self) -> bool {
        false
    }

    /// Writes changes that are sorted by column family and key. Of two changes of one key, the later one counts.
    fn write_changes(&self, context: &Context, changes: &[EngineOp]) -> Result<(), ImportError>;

    /// Ingests files of the import directory, usually with [`ingest_checked`](crate::service::ingest::ingest_checked).
    fn ingest_files(
        &self,
        dir: &ImportDir,
        request: &MultiIngestRequest,
    ) -> Result<(), RegionError>;

    /// Called for every `SwitchMode`, including those that only renew the mode.
    fn mode_requested(&self, _import: bool) {}

    /// Called when import mode begins, ends or expires.
    fn mode_changed(&self, _import: bool) {}
}
