//! Proves a partition at a cost that follows its log, without reading back the keys that only the snapshot has.
//!
//! 1. The target had none of its keys. The files that it has fetched are the objects whose SHA-256 was checked, and it
//!    has the first key of each group.
//! 2. Every key that the log has written or deleted is read back.
//! 3. The checksum of the partition is that of the snapshot, minus the pairs that the log hides, plus those of the log.
//!
//! The hidden pairs are read from the target at the time of the snapshot. So if any step fails, the expected digest is in doubt too, and
//! the partition is restored again with the hidden pairs from the archive, for a full read-back.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::{join, try_join};
use pitr_budget::Reservation;
use pitr_format::Ts;
use pitr_format::digest::{QuickDigest, ScanDigest};
use tokio::sync::{Mutex, mpsc};

use super::checked_files::{CheckedFiles, current_version};
use super::context::Context;
use super::file_groups::FileGroup;
use super::key_batches::KeyBatches;
use super::known_files::{KnownFiles, WatchedRecords};
use super::ledger::RestoredPartition;
use super::load::{Loaded, Loader, OldVersions};
use super::partition_write::PartitionWriter;
use super::shares::Division;
use crate::base::Base;
use crate::restore::error::{RestoreError, lost};
use crate::target::{Target, TargetError, TargetReader};

/// A changed key costs two point reads. If the log has more than this fraction of the snapshot's bytes, one scan is used instead.
const MAX_LOG_SHARE: u64 = 8;
/// One partition in so many is read back in full.
const SAMPLE_INTERVAL: usize = 100;
/// After so many consecutive failures the rest is read back, because each failure doubles the work on its partition.
const MAX_FAILURES: u32 = 3;
/// The expected size of the answer to one read.
const BATCH_BYTES: u64 = 1 << 20;
const MAX_BATCH_KEYS: u64 = 4096;

/// The proof for the partitions of one restore.
pub(super) struct ChangeProof<'a> {
    context: &'a Context<'a>,
    loader: &'a Loader<'a>,
    target: &'a dyn Target,
    reader: &'a dyn TargetReader,
    snapshot: &'a Base,
    known_files: &'a KnownFiles,
    seed: usize,
    failures: AtomicU32,
    /// Held while a partition is restored again, which takes memory besides the shares.
    repeating: Mutex<()>,
}

/// What the summary says of the files of a partition.
struct Summary {
    visible: ScanDigest,
    /// One for each group.
    checked: Vec<CheckedFiles>,
    log_bytes: u64,
    pair_bytes: u64,
}

/// What is kept of a partition until the target has it.
pub(super) struct Changes {
    summary: Summary,
    keys: KeyBatches,
}

#[derive(Debug, thiserror::Error)]
enum Unconfirmed {
    #[error("a file of the snapshot was replaced, or its version is unavailable")]
    Replaced,
    #[error("the target lacks the first key of a file of the snapshot")]
    MissingFile,
    #[error("keys that the log has changed differ")]
    Changes,
    #[error("the checksum of the target differs")]
    Checksum,
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Local(#[from] RestoreError),
}

impl<'a> ChangeProof<'a> {
    /// Returns `None` if the target cannot be proven in this way.
    pub async fn new(
        context: &'a Context<'a>,
        loader: &'a Loader<'a>,
        target: &'a dyn Target,
    ) -> Option<Self> {
        let known_files = context.known_files?;
        let snapshot = context.inputs.base?;
        // Otherwise a read at the time of the snapshot would see records of the log.
        if context.inputs.plan.start < snapshot.ts {
            return None;
        }
        let reader = target.reader().await?;
        Some(ChangeProof {
            context,
            loader,
            target,
            reader,
            snapshot,
            known_files,
            seed: context.options.env.random.uuid().as_fields().0 as usize,
            failures: AtomicU32::new(0),
            repeating: Mutex::default(),
        })
    }

    /// Reads a partition. If it has changes, they must be passed to [`ChangeProof::complete`] once it is written.
    pub async fn load(
        &self,
        partition: usize,
        memory: Reservation,
        sort_bytes: usize,
    ) -> Result<(Loaded, Option<Changes>), RestoreError> {
        let summary = self.summary_if_eligible(partition).await;
        let old_versions = match summary {
            Some(_) => OldVersions::Omit,
            None => OldVersions::Read,
        };
        let scratch = self.context.scratch;
        let loaded = self
            .loader
            .load(partition, memory, sort_bytes, scratch, old_versions)
            .await?;
        let Some(summary) = summary.filter(|_| loaded.is_unread) else {
            return Ok((loaded, None));
        };

        let record_bytes = summary.log_bytes / loaded.log_records.max(1);
        let pair_bytes = summary.pair_bytes.max(record_bytes).max(1);
        let batch_keys = (BATCH_BYTES / pair_bytes).clamp(1, MAX_BATCH_KEYS) as usize;
        let scratch = scratch.to_owned();
        let save_keys = move || {
            let keys = KeyBatches::write(&loaded.records.write, &scratch, batch_keys)?;
            Ok((loaded, Some(Changes { summary, keys })))
        };
        let env = &self.context.options.env;
        env.unblock(save_keys).await.map_err(lost)?
    }

    /// Subtracts the hidden pairs from the digest of a written partition and confirms it, or restores it again.
    pub async fn complete(
        &self,
        mut written: RestoredPartition,
        changes: Changes,
    ) -> Result<RestoredPartition, RestoreError> {
        match self.confirm(&written, &changes).await {
            Ok(visible) => {
                self.failures.store(0, Relaxed);
                written.report.expected_scan = visible;
                written.parts.clear();
                written.is_confirmed = true;
                Ok(written)
            }
            Err(reason) => {
                self.failures.fetch_add(1, Relaxed);
                let partition = written.partition;
                tracing::warn!(partition, %reason, "the partition is restored again and read back in full");
                Box::pin(self.repeat(partition)).await
            }
        }
    }

    async fn summary_if_eligible(&self, partition: usize) -> Option<Summary> {
        let partitions = self.context.partitions;
        if self.failures.load(Relaxed) >= MAX_FAILURES
            || is_sampled(partition, partitions.len(), self.seed)
        {
            return None;
        }

        let files = self.context.inputs.files_of(partitions, partition);
        let groups = FileGroup::of(&files);
        let snapshot_bytes: u64 = groups.iter().map(FileGroup::bytes).sum();
        let log_bytes = partitions.bytes(partition).saturating_sub(snapshot_bytes);
        if !self.loader.can_use_summary(partition, &groups)
            || log_bytes > snapshot_bytes / MAX_LOG_SHARE
        {
            return None;
        }

        let mut visible = ScanDigest::new();
        let mut checked = Vec::new();
        for content in self.known_files.contents(&groups)? {
            // The observer needs the old values of watched keys, which only the files have.
            if content.watched != WatchedRecords::EMPTY {
                return None;
            }
            visible.merge(&content.visible);
            checked.push(content.checked?);
        }
        // Data of an earlier attempt may have failed a read-back, or a client may have changed it since, in ways that a checksum misses.
        let ranges = self.context.target_ranges(partition);
        let (is_empty, is_unchanged) = join!(
            self.reader.is_empty(&ranges),
            self.are_files_unchanged(partition, &checked)
        );
        (is_empty.unwrap_or(false) && is_unchanged).then(|| Summary {
            pair_bytes: snapshot_bytes / visible.count().max(1),
            visible,
            checked,
            log_bytes,
        })
    }

    async fn are_files_unchanged(&self, partition: usize, checked: &[CheckedFiles]) -> bool {
        let partitions = self.context.partitions;
        let files = self.context.inputs.files_of(partitions, partition);
        let groups = FileGroup::of(&files);
        for (group, checked) in groups.iter().zip(checked) {
            let files: Vec<_> = group.files().collect();
            if current_version(self.snapshot, files).await != Some(checked.version) {
                return false;
            }
        }
        true
    }

    /// Returns the digest of what readers see.
    async fn confirm(
        &self,
        written: &RestoredPartition,
        Changes { summary, keys }: &Changes,
    ) -> Result<ScanDigest, Unconfirmed> {
        if !self
            .are_files_unchanged(written.partition, &summary.checked)
            .await
        {
            return Err(Unconfirmed::Replaced);
        }
        let first_keys: Vec<_> = summary
            .checked
            .iter()
            .map(|it| Bytes::copy_from_slice(&it.first_key))
            .collect();
        let found = self.reader.values(&first_keys, self.snapshot.ts).await?;
        if found.len() != first_keys.len() {
            return Err(Unconfirmed::MissingFile);
        }

        let now = self.reader.now().await?;
        let checksumming = async { Ok(self.reader.checksum(&written.ranges, now).await?) };
        let ((hidden, current), checksum) = try_join!(self.read_changes(keys, now), checksumming)?;
        let with_hidden = written.report.expected_scan;
        if with_hidden.without(&summary.visible).quick() != Some(current) {
            return Err(Unconfirmed::Changes);
        }
        let visible = with_hidden.without(&hidden);
        if visible.checksum() != Some(checksum) {
            return Err(Unconfirmed::Checksum);
        }
        Ok(visible)
    }

    /// Returns the digests of what the changed keys had at the time of the snapshot, and of what they have now.
    async fn read_changes(
        &self,
        keys: &KeyBatches,
        now: Ts,
    ) -> Result<(ScanDigest, QuickDigest), Unconfirmed> {
        let env = &self.context.options.env;
        let mut digests = (ScanDigest::new(), QuickDigest::new());
        for number in 0..keys.len() {
            let _memory = self.loader.make_room(2 * BATCH_BYTES).await?;
            let batch = keys.read(number, env).await?;
            let (hidden, current) = try_join!(
                self.reader.values(&batch, self.snapshot.ts),
                self.reader.values(&batch, now)
            )?;
            let add = move || {
                for (key, value) in &hidden {
                    digests.0.add(key, value);
                }
                for (key, value) in &current {
                    digests.1.add(key, value);
                }
                digests
            };
            digests = env.unblock(add).await.map_err(lost)?;
        }
        Ok(digests)
    }

    async fn repeat(&self, partition: usize) -> Result<RestoredPartition, RestoreError> {
        let context = self.context;
        let _turn = self.repeating.lock().await;
        let division = Division::of(context.inputs, context.options, context.region_bytes);
        let (memory, _) = division.reserve_first(context.options).await?;
        let sort_bytes = division.share as usize;
        let loaded = self
            .loader
            .load(
                partition,
                memory,
                sort_bytes,
                context.scratch,
                OldVersions::Read,
            )
            .await?;
        // Without a receiver, the memory returns to the budget.
        let (free_shares, _) = mpsc::unbounded_channel();
        let writer = PartitionWriter::new(context, self.target);
        writer.write(loaded, &free_shares).await
    }
}

/// Selects the nearest whole number of partitions, evenly spaced from a random first one.
fn is_sampled(partition: usize, partitions: usize, seed: usize) -> bool {
    let samples = (partitions + SAMPLE_INTERVAL / 2) / SAMPLE_INTERVAL;
    partitions
        .checked_div(samples)
        .is_some_and(|stride| partition % stride == seed % stride)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_partition_in_a_hundred_is_sampled_and_any_can_be() {
        let sampled = |partitions: usize, seed: usize| {
            (0..partitions).filter(move |partition| is_sampled(*partition, partitions, seed))
        };
        for (partitions, expected) in [(1, 0), (49, 0), (50, 1), (149, 1), (10_000, 100)] {
            assert_eq!(sampled(partitions, 7).count(), expected);
        }
        let all: Vec<_> = (0..100).flat_map(|seed| sampled(100, seed)).collect();
        assert_eq!(all, Vec::from_iter(0..100));
    }
}
