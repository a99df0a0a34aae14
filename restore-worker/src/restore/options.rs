//! The limits and choices of a restore.

use std::path::PathBuf;
use std::sync::Arc;

use pitr_env::Env;

use crate::restore::error::{MIN_MEMORY, RestoreError};
use crate::rewrite::Rewrite;
use crate::sst::traits::SstFactory;

/// More in flight does not make a restore faster.
const MAX_INFLIGHT: u32 = 256 << 20;

/// Bounds and choices of a restore.
#[derive(Clone)]
pub struct RestoreOptions {
    /// For SST files that wait to be ingested, and for records that have no room in memory.
    pub temp_dir: PathBuf,
    /// Makes the SST files.
    pub sst: Arc<dyn SstFactory>,
    /// Optional replacement of a key prefix.
    pub rewrite: Rewrite,
    /// Clock, threads and randomness, and the budget that sort runs in memory and requests in
    /// flight reserve from.
    pub env: Env,
    /// Bytes that all sorters keep in memory together. Each processor restores a partition at a time in a share of it.
    pub sort_memory: usize,
    /// Share of requests in flight, with their plaintext; one request may exceed it alone.
    pub inflight_bytes: u32,
    /// Requests at once for each partition. Up to eight small reads of the log count as one.
    pub fetches: usize,
    /// Largest plaintext of one slice that is accepted.
    pub max_slice_bytes: u64,
    /// Bytes of keys and values of one SST file.
    pub sst_bytes: u64,
    /// Bytes of keys and values of the files that are ingested together.
    pub batch_bytes: u64,
    /// Batches of a partition that are ingested at once.
    pub ingests: usize,
    /// Attempts of one read or of one ingest.
    pub attempts: u32,
}

impl RestoreOptions {
    /// Defaults for files made by `sst`. Of the budget of `env`, half is for the sorters and an
    /// eighth for requests in flight; the rest stays for what is cut, uploaded and merged at the
    /// same time. Others may use the budget too; the restore spills or waits when they leave no
    /// room.
    pub fn new(temp_dir: impl Into<PathBuf>, sst: Arc<dyn SstFactory>, env: Env) -> Self {
        let limit = env.budget.limit().max(MIN_MEMORY);
        RestoreOptions {
            temp_dir: temp_dir.into(),
            sst,
            rewrite: Rewrite::identity(),
            env,
            sort_memory: usize::try_from(limit / 2).unwrap_or(usize::MAX),
            inflight_bytes: u32::try_from(limit / 8)
                .unwrap_or(MAX_INFLIGHT)
                .min(MAX_INFLIGHT),
            fetches: 8,
            max_slice_bytes: 1 << 30,
            sst_bytes: 64 << 20,
            batch_bytes: 96 << 20,
            ingests: 4,
            attempts: 30,
        }
    }

    pub(crate) fn check_memory(&self) -> Result<(), RestoreError> {
        let limit = self.env.budget.limit();
        if limit < MIN_MEMORY {
            return Err(RestoreError::TooLittleMemory { limit });
        }
        Ok(())
    }

    /// Defaults with RocksDB's own SST files.
    #[cfg(feature = "rocks")]
    pub fn rocks(temp_dir: impl Into<PathBuf>, env: Env) -> Self {
        let sst = Arc::new(crate::sst::rocks::RocksSstFactory::default());
        Self::new(temp_dir, sst, env)
    }
}
