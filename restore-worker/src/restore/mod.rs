//! The driver: restores what a plan names, in partitions that are read, sorted and ingested independently.
//!
//! Nothing of a partition is ingested before all of it was read and proven, and nothing at all before the memory is full. So a
//! damaged object leaves the target untouched if the restore has room in memory, and else leaves whole partitions there.
//! The proof at the end: records read − filtered − duplicates = records written, the digest of what was selected equals the
//! digest of what the target took, and the partitions had every record that the metadata of the log counts.

mod base_blocks;
mod base_files;
mod changed_keys;
mod context;
mod fetching;
mod fetching_engine;
mod file_groups;
mod first_read;
mod ingest;
mod known_files;
mod ledger;
mod load;
mod old_versions;
mod on_demand;
mod partition_read;
mod partition_write;
mod progress;
mod report;
mod room;
mod schedule;
mod shares;
mod summarize;
mod trimmed_base;
mod unchanged_files;
mod upload;
mod version_chunks;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pitr_archive::damage::Damage;
use pitr_archive::fetch::FetchError;
use pitr_archive::merge::SortError;
use pitr_archive::plan::Plan;
use pitr_env::Env;
use pitr_format::{Class, EncodedRange};
use pitr_storage::{SharedStorage, StorageError};

use crate::base::Base;
use crate::cut::CutError;
pub use crate::join::Versions;
pub use crate::partition::Partition;
pub use crate::partition::PartitionIndex;
use crate::partition::{SnapshotBlocks, cut};
use crate::reader::PartitionVisitor;
use crate::rewrite::Rewrite;
use crate::sst::SstFactory;
use crate::target::{Target, TargetError};
pub use base_files::{BaseCheck, TableSums, check_base, scan_base, sum_up};
use context::Context;
pub use fetching_engine::FetchingEngine;
pub use known_files::{KeyFilter, KnownFiles};
pub use ledger::{Ledger, MemoryLedger, RestoredPartition};
pub(crate) use load::Inputs;
pub use on_demand::PartitionSource;
pub use progress::{ExpectedPart, Observer, Progress, Stage};
pub use report::Report;
use schedule::{Output, Schedule};
use shares::Division;
pub(crate) use shares::WAIT_FOR_MEMORY;
pub use summarize::{TableSummary, summarize, summarize_table, unsummarized};
pub use unchanged_files::UnchangedFiles;

/// The smallest budget that a restore works with.
pub const MIN_MEMORY: u64 = 16 << 20;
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

    pub(super) fn check_memory(&self) -> Result<(), RestoreError> {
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

/// Why a restore stopped. [`Progress::target_touched`] says whether the target may have a part of the records.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The archive is damaged.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Sorting failed.
    #[error(transparent)]
    Sort(#[from] SortError),
    /// Records could not become SST files.
    #[error(transparent)]
    Cut(#[from] CutError),
    /// The target refused.
    #[error("the target refused: {0}")]
    Target(#[from] TargetError),
    /// The visitor of a partition has returned this error.
    #[error(transparent)]
    Visitor(Box<dyn std::error::Error + Send + Sync>),
    /// The temporary directory cannot be used.
    #[error("temporary directory {path}: {source}; choose another one")]
    TempDir {
        /// The directory.
        path: PathBuf,
        /// The system's answer.
        source: std::io::Error,
    },
    /// The memory budget is too small.
    #[error(
        "{limit} bytes of memory are not enough for a restore; at least {MIN_MEMORY} are required"
    )]
    TooLittleMemory {
        /// What was given.
        limit: u64,
    },
    /// Others hold the memory budget, and do not give it back.
    #[error(
        "cannot reserve {bytes} bytes in a memory budget of {limit}; give the restore more memory, or stop other work \
         that uses the budget"
    )]
    MemoryInUse {
        /// Bytes needed.
        bytes: u64,
        /// Size of the budget.
        limit: u64,
    },
    /// The proof failed: do not use the target.
    #[error("the restore failed verification, do not use the target: {0}")]
    NotProven(String),
    /// A worker ended early.
    #[error("a worker of the restore ended early: {0}")]
    Worker(String),
}

impl RestoreError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            RestoreError::Damage(e) => e.class(),
            RestoreError::Storage(e) => e.class(),
            RestoreError::Sort(e) => e.class(),
            RestoreError::Cut(e) => e.class(),
            RestoreError::Target(e) => e.class(),
            RestoreError::MemoryInUse { .. } => Class::Retry,
            RestoreError::TempDir { .. }
            | RestoreError::TooLittleMemory { .. }
            | RestoreError::NotProven(_)
            | RestoreError::Visitor(_)
            | RestoreError::Worker(_) => Class::Permanent,
        }
    }

    /// Whether the temporary directory is at fault, by its disk, its permissions or its file system.
    pub fn is_of_temp_dir(&self) -> bool {
        match self {
            RestoreError::TempDir { .. }
            | RestoreError::Sort(_)
            | RestoreError::Cut(CutError::Sort(_)) => true,
            RestoreError::Cut(CutError::Sst(error)) => error.is_io(),
            _ => false,
        }
    }
}

/// A piece of work that ended without a result.
pub(crate) fn lost(error: std::io::Error) -> RestoreError {
    RestoreError::Worker(error.to_string())
}

impl From<FetchError> for RestoreError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(e) => e.into(),
            FetchError::Storage(e) => e.into(),
        }
    }
}

/// What [`restore`] reads. A reference to a [`State`](crate::State), or to the result of [`plan`](crate::plan()), converts into it.
#[derive(Clone, Copy)]
pub struct RestoreSource<'a> {
    /// The snapshot at which the window of the plan begins; `None` if the log has everything.
    pub base: Option<&'a Base>,
    /// The slices of the log.
    pub plan: &'a Plan,
}

impl<'a> From<&'a Plan> for RestoreSource<'a> {
    fn from(plan: &'a Plan) -> Self {
        RestoreSource { base: None, plan }
    }
}

/// Restores `source` into `target`. Cancelling the future stops it; what was ingested until then stays.
pub async fn restore<'a>(
    source: impl Into<RestoreSource<'a>>,
    storage: SharedStorage,
    target: &dyn Target,
    options: RestoreOptions,
    progress: Arc<Progress>,
) -> Result<Report, RestoreError> {
    let RestoreSource { base, plan } = source.into();
    let work = SharedRestore {
        base,
        plan,
        storage,
        region_bytes: options.batch_bytes,
        versions: Versions::All,
        ledger: &MemoryLedger::default(),
        index: None,
        known_files: &KnownFiles::default(),
    };
    Ok(work.run(target, options, progress).await?.report)
}

/// A restore that several processes can do together, and that can be resumed, as far as its [`Ledger`] allows.
pub struct SharedRestore<'a> {
    /// The snapshot with which it begins.
    pub base: Option<&'a Base>,
    /// The slices of the log.
    pub plan: &'a Plan,
    /// Where the log is.
    pub storage: SharedStorage,
    /// How large the regions of the target should be.
    pub region_bytes: u64,
    /// Which versions of each key are restored. [`Versions::Newest`] is for keys of which the target has nothing.
    pub versions: Versions,
    /// What is left to do.
    pub ledger: &'a dyn Ledger,
    /// What has to be read for each partition, if that is known: [`SharedRestore::index`] of the same restore.
    pub index: Option<&'a PartitionIndex>,
    /// Files of the snapshot that were read before. If the target fetches them, only old versions of the keys that the log has
    /// changed are read again.
    pub known_files: &'a KnownFiles,
}

/// What a [`SharedRestore`] did.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Numbers and digests.
    pub report: Report,
    /// Records that were left out because of newer versions.
    pub superseded: u64,
}

impl SharedRestore<'_> {
    /// The partitions into which these options divide it. Each begins a region of the target.
    pub fn partitions(&self, options: &RestoreOptions) -> Vec<Partition> {
        let inputs = self.inputs();
        let division = Division::of(inputs, options, self.region_bytes);
        cut(inputs, division.partition, &SnapshotBlocks::default())
    }

    /// Finds what has to be read for each partition. It stays in `dir`.
    pub async fn index(
        &self,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<PartitionIndex, RestoreError> {
        assign(self.inputs(), self.partitions(options), options, dir).await
    }

    /// Like [`SharedRestore::index`], for a ledger that takes only a few partitions. Large files of the snapshot are then read by block,
    /// and verified by the checksums of those blocks instead of their SHA-256.
    pub async fn index_for_lookups(
        &self,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<PartitionIndex, RestoreError> {
        let blocks = SnapshotBlocks::open(self.base, options).await;
        let partitions = cut(self.inputs(), self.region_bytes, &blocks);
        let mut index = assign(self.inputs(), partitions, options, dir).await?;
        index.blocks = blocks;
        Ok(index)
    }

    /// Returns how many bytes it reads, for [`Progress::begin`].
    pub fn plain_bytes(&self) -> u64 {
        let amounts = [
            self.plan.write.plain_bytes,
            self.plan.default.plain_bytes,
            self.base.map_or(0, Base::bytes),
        ];
        amounts.into_iter().fold(0, u64::saturating_add)
    }

    /// Like [`SharedRestore::partitions`], and exactly as [`SharedRestore::run`] proposes them. This may read parts of the snapshot.
    pub async fn proposed_partitions(&self, options: &RestoreOptions) -> Vec<Partition> {
        let mut inputs = self.inputs();
        let division = Division::of(inputs, options, self.region_bytes);
        let trimmed = trimmed_base::trim(inputs, division.partition, options).await;
        inputs.base = trimmed.as_ref().or(inputs.base);
        cut(inputs, division.partition, &SnapshotBlocks::default())
    }

    /// Like [`SharedRestore::index`], for the partitions that a ledger has.
    pub async fn index_of(
        &self,
        partitions: Vec<Partition>,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<PartitionIndex, RestoreError> {
        assign(self.inputs(), partitions, options, dir).await
    }

    fn inputs(&self) -> Inputs<'_> {
        Inputs {
            plan: self.plan,
            storage: &self.storage,
            base: self.base,
        }
    }

    /// Works on the restore until all of it is done. The report is about all of it, whoever did it.
    pub async fn run(
        self,
        target: &dyn Target,
        options: RestoreOptions,
        progress: Arc<Progress>,
    ) -> Result<Outcome, RestoreError> {
        self.execute(Output::Target(target), options, progress, true)
            .await
    }

    /// Like [`SharedRestore::run`], and faster, for callers that neither show nor store the scan digest of the report: see
    /// [`ScanDigest::add_without_sha256`](pitr_format::digest::ScanDigest::add_without_sha256). The target fetches no files.
    pub async fn run_without_sha256(
        self,
        target: &dyn Target,
        options: RestoreOptions,
        progress: Arc<Progress>,
    ) -> Result<Outcome, RestoreError> {
        self.execute(Output::Target(target), options, progress, false)
            .await
    }

    /// Passes each partition to `visitor` instead of a target, with the same checks. `needs_sha256` is false for callers that neither
    /// show nor store the scan digest.
    pub async fn read(
        self,
        visitor: PartitionVisitor,
        options: RestoreOptions,
        progress: Arc<Progress>,
        needs_sha256: bool,
    ) -> Result<Outcome, RestoreError> {
        self.execute(Output::Visitor(&visitor), options, progress, needs_sha256)
            .await
    }

    async fn execute(
        self,
        output: Output<'_>,
        options: RestoreOptions,
        progress: Arc<Progress>,
        needs_sha256: bool,
    ) -> Result<Outcome, RestoreError> {
        options.check_memory()?;
        let dir = base_files::scratch_of(&options)?;
        let mut inputs = self.inputs();
        progress.begin(self.plain_bytes());
        let division = Division::of(inputs, &options, self.region_bytes);
        let (made, trimmed);
        let partitions = match self.index {
            Some(index) => {
                self.ledger.begin(index.partitions().to_vec()).await?;
                index
            }
            None => {
                trimmed = trimmed_base::trim(inputs, division.partition, &options).await;
                inputs.base = trimmed.as_ref().or(inputs.base);
                let cut = cut(inputs, division.partition, &SnapshotBlocks::default());
                made = assign(inputs, self.ledger.begin(cut).await?, &options, dir.path()).await?;
                &made
            }
        };
        progress.divide(partitions.partitions());
        room::check(dir.path(), partitions.most_bytes(division.shares), &options)?;
        let is_fetched = match (self.base, output) {
            (Some(base), Output::Target(target))
                if needs_sha256 && options.rewrite.is_identity() =>
            {
                target.can_fetch(base).await
            }
            _ => false,
        };
        let context = Context {
            inputs,
            known_files: is_fetched.then_some(self.known_files),
            partitions,
            region_bytes: self.region_bytes,
            versions: self.versions,
            needs_sha256,
            options: &options,
            progress: &progress,
            checking: tokio::sync::Mutex::default(),
            uploading: tokio::sync::Semaphore::new(upload::UPLOADS_AT_A_TIME),
            scratch: dir.path(),
        };
        let schedule = Schedule {
            context: &context,
            ledger: self.ledger,
            output,
        };
        let shares = division.reserve(&options).await?;
        schedule.run(shares, division.share as usize).await?;
        if self.ledger.is_partial() {
            return Ok(Outcome::default());
        }
        let outcome = schedule::add_up(inputs, self.ledger.restored().await?)?;
        progress.enter(Stage::Done);
        Ok(outcome)
    }
}

async fn assign(
    inputs: Inputs<'_>,
    partitions: Vec<Partition>,
    options: &RestoreOptions,
    dir: &Path,
) -> Result<PartitionIndex, RestoreError> {
    let index = PartitionIndex::assign(partitions, inputs, options, dir).await?;
    if inputs.plan.reads.is_unreadable() {
        let what = "the list of slices cannot be read any more".to_owned();
        return Err(RestoreError::Worker(what));
    }
    Ok(index)
}

/// Encoded ranges of the target that a restore of `plan` writes to: they must be empty before.
pub fn target_ranges(plan: &Plan, rewrite: &Rewrite) -> Vec<EncodedRange> {
    if plan.ranges.is_empty() || !rewrite.is_identity() {
        return vec![rewrite.target_range(&EncodedRange::ALL)];
    }
    plan.ranges.clone()
}
