//! Decides which partitions of a restore are read and written next, several at a time.

use std::pin::pin;

use futures::future::{FusedFuture, try_join_all};
use futures::stream::{FuturesOrdered, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use pitr_budget::Reservation;
use tokio::sync::mpsc;

use super::change_proof::{ChangeProof, Changes};
use super::context::Context;
use super::ledger::{Ledger, RestoredPartition};
use super::load::{Loaded, Loader, OldVersions};
use super::partition_write::PartitionWriter;
use crate::reader::PartitionVisitor;
use crate::restore::error::RestoreError;
use crate::restore::inputs::Inputs;
use crate::restore::progress::Stage;
use crate::restore::report::{Outcome, Report};
use crate::target::Target;

/// Where the records of each partition go.
#[derive(Clone, Copy)]
pub(super) enum Output<'a> {
    /// Into SST files, which this target ingests.
    Target(&'a dyn Target),
    /// To this function, without any SST file.
    Visitor(&'a PartitionVisitor),
}

/// Delivers the partitions that a ledger hands out.
pub(super) struct Schedule<'a> {
    pub context: &'a Context<'a>,
    pub ledger: &'a dyn Ledger,
    pub output: Output<'a>,
}

impl Schedule<'_> {
    /// Restores partitions until none is left. Each is sorted in one of the `shares` of the memory, in `sort_bytes` of it.
    ///
    /// The ledger hands out the last ones first, and they are written in this order: the settings of a JuiceFS volume lie behind
    /// its other keys, so whoever watches the records for volumes that must not be restored sees them before any of its files is
    /// written.
    pub async fn run(
        &self,
        mut shares: Vec<Reservation>,
        sort_bytes: usize,
    ) -> Result<(), RestoreError> {
        let context = self.context;
        let loader = Loader::new(
            context.inputs,
            context.partitions,
            context.options,
            context.progress,
            context.known_files,
            context.region_bytes,
        );
        let proof = match self.output {
            Output::Target(target) => ChangeProof::new(context, &loader, target).await,
            Output::Visitor(_) => None,
        };
        let proof = proof.as_ref();
        let fetches = match self.output {
            Output::Target(target) => target.parallelism(),
            Output::Visitor(_) => 0,
        };
        // A partition outlasts its share while the target fetches its files and the ledger verifies it. The limit keeps writing from
        // running ahead of that.
        let max_in_progress = 2 * shares.len() + fetches;
        let (free_shares, mut freed) = mpsc::unbounded_channel();
        // Shares that become free while the ledger is asked are for the next request.
        let mut offered = std::mem::take(&mut shares);
        let mut taking = pin!(self.ledger.take(offered.len()).fuse());
        let (mut loading, mut loaded) = (FuturesOrdered::new(), Vec::new());
        let (mut writing, mut noting) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut is_writing, mut is_any_left) = (false, true);
        loop {
            while let Ok(share) = freed.try_recv() {
                shares.push(share);
            }
            let in_progress = loading.len() + loaded.len() + writing.len() + noting.len();
            let room = max_in_progress.saturating_sub(in_progress);
            if is_any_left && taking.is_terminated() && !shares.is_empty() && room > 0 {
                offered.append(&mut shares);
                taking.set(self.ledger.take(offered.len().min(room)).fuse());
            }
            // What has room in memory is read and proven before the first byte is written: damage then leaves the target empty.
            if !is_writing && loading.is_empty() && !loaded.is_empty() {
                self.prepare_output(&loaded).await?;
                is_writing = true;
            }
            if is_writing {
                writing.extend(
                    loaded
                        .drain(..)
                        .map(|loaded| self.deliver(loaded, proof, &free_shares)),
                );
            }
            tokio::select! {
                taken = &mut taking, if !taking.is_terminated() => {
                    let taken = taken?;
                    is_any_left = !taken.is_empty();
                    context.progress.assign(&taken);
                    // Unused shares are offered again: a worker may have to take over from another.
                    let used = offered.drain(..taken.len().min(offered.len()));
                    for (partition, memory) in taken.into_iter().zip(used) {
                        loading.push_back(self.load(&loader, proof, partition, memory, sort_bytes));
                    }
                }
                Some(read) = loading.next(), if !loading.is_empty() => loaded.push(read?),
                Some(share) = freed.recv(), if !writing.is_empty() => shares.push(share),
                Some(written) = writing.next(), if !writing.is_empty() => noting.push(self.note(written?)),
                Some(noted) = noting.next(), if !noting.is_empty() => noted?,
                else => return Ok(()),
            }
        }
    }

    async fn load(
        &self,
        loader: &Loader<'_>,
        proof: Option<&ChangeProof<'_>>,
        partition: usize,
        memory: Reservation,
        sort_bytes: usize,
    ) -> Result<(Loaded, Option<Changes>), RestoreError> {
        if let Some(proof) = proof {
            return proof.load(partition, memory, sort_bytes).await;
        }
        let scratch = self.context.scratch;
        let loading = loader.load(partition, memory, sort_bytes, scratch, OldVersions::Read);
        Ok((loading.await?, None))
    }

    async fn note(&self, restored: RestoredPartition) -> Result<(), RestoreError> {
        let partition = restored.partition;
        self.ledger.written(restored).await?;
        self.context.progress.complete(partition);
        Ok(())
    }

    async fn prepare_output(
        &self,
        first: &[(Loaded, Option<Changes>)],
    ) -> Result<(), RestoreError> {
        self.context.progress.check_guard()?;
        self.context.progress.enter(Stage::Ingesting);
        if let Output::Target(target) = self.output {
            let writer = PartitionWriter::new(self.context, target);
            writer.prepare().await?;
            try_join_all(first.iter().map(|(loaded, _)| writer.prefetch(loaded))).await?;
        }
        Ok(())
    }

    async fn deliver(
        &self,
        (loaded, changes): (Loaded, Option<Changes>),
        proof: Option<&ChangeProof<'_>>,
        free_shares: &mpsc::UnboundedSender<Reservation>,
    ) -> Result<RestoredPartition, RestoreError> {
        match self.output {
            Output::Target(target) => {
                let writer = PartitionWriter::new(self.context, target);
                let written = writer.write(loaded, free_shares).await?;
                match proof.zip(changes) {
                    Some((proof, changes)) => proof.complete(written, changes).await,
                    None => Ok(written),
                }
            }
            Output::Visitor(visitor) => self.context.read(loaded, visitor, free_shares).await,
        }
    }
}

/// Adds up the partitions, which have to be all there are.
pub(super) fn add_up(
    inputs: Inputs<'_>,
    restored: Vec<RestoredPartition>,
) -> Result<Outcome, RestoreError> {
    let plan = inputs.plan;
    let mut report = Report::of(plan);
    let mut log_records = 0;
    let mut superseded = 0;
    for partition in restored {
        report.merge(&partition.report);
        log_records += partition.log_records;
        superseded += partition.superseded;
    }
    // The metadata counted them when they were written.
    let in_log = plan.write.records.saturating_add(plan.default.records);
    if log_records != in_log {
        let what =
            format!("the slices of the log have {in_log} records, the partitions {log_records}");
        return Err(RestoreError::NotProven(what));
    }
    report.prove(superseded).map_err(RestoreError::NotProven)?;
    Ok(Outcome { report, superseded })
}
