//! Divides a restore into partitions, and works on them until all are delivered.

use std::path::Path;
use std::sync::Arc;

use pitr_archive::plan::Plan;
use pitr_storage::SharedStorage;

use crate::base::Base;
use crate::join::Versions;
use crate::partition::histogram::Partition;
use crate::partition::snapshot_blocks::SnapshotBlocks;
use crate::partition::{PartitionIndex, cut};
use crate::reader::PartitionVisitor;
use crate::restore::context::Context;
use crate::restore::error::RestoreError;
use crate::restore::inputs::Inputs;
use crate::restore::known_files::KnownFiles;
use crate::restore::ledger::{Ledger, MemoryLedger};
use crate::restore::options::RestoreOptions;
use crate::restore::progress::{Progress, Stage};
use crate::restore::report::{Outcome, Report};
use crate::restore::schedule::{self, Output, Schedule};
use crate::restore::shares::Division;
use crate::restore::{base_files, room, trimmed_base, upload};
use crate::target::Target;

/// What [`restore`] reads. A reference to a [`State`](crate::State), or to the result of [`plan`](pitr_archive::plan::plan()), converts into it.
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

impl SharedRestore<'_> {
    /// The partitions into which these options divide it. Each begins a region of the target.
    pub fn partitions(&self, options: &RestoreOptions) -> Vec<Partition> {
        let inputs = self.inputs();
        let division = Division::of(inputs, options, self.region_bytes);
        cut(inputs, division.partition, &SnapshotBlocks::default())
    }

    /// Finds what has to be read for each of these partitions. The result stays in `dir`.
    pub async fn index(
        &self,
        partitions: Vec<Partition>,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<PartitionIndex, RestoreError> {
        assign(self.inputs(), partitions, options, dir).await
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
