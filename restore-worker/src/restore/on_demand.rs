//! Reads single partitions in the order that the caller chooses.

use std::sync::Arc;

use pitr_archive::scratch::Scratch;
use tokio::sync::{Semaphore, mpsc};

use super::base_files::scratch_of;
use super::context::Context;
use super::ledger::RestoredPartition;
use super::load::{Loaded, Loader, OldVersions};
use super::partition_write::PartitionWriter;
use super::progress::Progress;
use super::room;
use super::shares::Division;
use super::upload::UPLOADS_AT_A_TIME;
use crate::base::Base;
use crate::join::Versions;
use crate::partition::PartitionIndex;
use crate::reader::PartitionVisitor;
use crate::restore::error::RestoreError;
use crate::restore::inputs::Inputs;
use crate::restore::options::RestoreOptions;
use crate::target::Target;

/// A size of regions that no partition reaches, because these targets have only one.
const UNDIVIDED: u64 = 1 << 40;

/// The partitions of a state. Each is fetched and checked when it is asked for, and takes memory only until it is delivered.
pub struct PartitionSource<'a> {
    loader: Loader<'a>,
    progress: &'a Arc<Progress>,
    versions: Versions,
    division: Division,
    scratch: Scratch,
}

impl<'a> PartitionSource<'a> {
    /// Prepares to read the partitions of `index`, which must belong to this snapshot and plan.
    pub fn new(
        base: Option<&'a Base>,
        plan: &'a pitr_archive::Plan,
        storage: &'a pitr_storage::SharedStorage,
        index: &'a PartitionIndex,
        versions: Versions,
        options: &'a RestoreOptions,
        progress: &'a Arc<Progress>,
    ) -> Result<Self, RestoreError> {
        options.check_memory()?;
        let inputs = Inputs {
            plan,
            storage,
            base,
        };
        let scratch = scratch_of(options)?;
        let division = Division::of(inputs, options, UNDIVIDED);
        room::check(scratch.path(), index.most_bytes(division.shares), options)?;
        Ok(PartitionSource {
            loader: Loader::new(inputs, index, options, progress, None, UNDIVIDED),
            progress,
            versions,
            division,
            scratch,
        })
    }

    /// Returns how many partitions fit into memory. The caller must not read more at a time, nor one of them twice.
    pub fn concurrency(&self) -> usize {
        self.division.shares
    }

    /// Passes a partition to a visitor.
    pub async fn read(
        &self,
        partition: usize,
        visitor: &PartitionVisitor,
    ) -> Result<RestoredPartition, RestoreError> {
        let loaded = self.load(partition).await?;
        let (free_shares, _) = mpsc::unbounded_channel();
        self.context().read(loaded, visitor, &free_shares).await
    }

    /// Writes a partition to a target that needs no preparation.
    pub async fn write(
        &self,
        partition: usize,
        target: &dyn Target,
    ) -> Result<RestoredPartition, RestoreError> {
        let loaded = self.load(partition).await?;
        let (free_shares, _) = mpsc::unbounded_channel();
        let context = self.context();
        let writer = PartitionWriter::new(&context, target);
        writer.write(loaded, &free_shares).await
    }

    async fn load(&self, partition: usize) -> Result<Loaded, RestoreError> {
        let (memory, _) = self.division.reserve_first(self.loader.options).await?;
        let sort_bytes = self.division.share as usize;
        let loading = self.loader.load(
            partition,
            memory,
            sort_bytes,
            self.scratch.path(),
            OldVersions::Read,
        );
        Box::pin(loading).await
    }

    fn context(&self) -> Context<'_> {
        Context {
            inputs: self.loader.inputs,
            known_files: None,
            partitions: self.loader.partitions,
            region_bytes: UNDIVIDED,
            versions: self.versions,
            needs_sha256: false,
            options: self.loader.options,
            progress: self.progress,
            checking: tokio::sync::Mutex::default(),
            uploading: Semaphore::new(UPLOADS_AT_A_TIME),
            scratch: self.scratch.path(),
        }
    }
}
