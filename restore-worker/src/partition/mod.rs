//! The keys of a restore in partitions: each is small enough to be sorted in memory, and needs nothing of the others.
//!
//! Every record lies in exactly one of them, although a slice of the log or a file of a snapshot may reach over several and is
//! read for each. They are cut where few do, as the archive's metadata says. So the changes of a busy region stay in one
//! partition, which is sorted on disk if it has to be.

pub(crate) mod file_keys;
pub(crate) mod histogram;
mod kept_index;
mod slice_index;
pub(crate) mod snapshot_blocks;

use std::path::Path;

use bytes::Bytes;
use pitr_archive::merge::{FLOOR, SortError};
use pitr_archive::plan::Slice;
use pitr_env::within;
use pitr_format::key::{check_prefix, decode_prefix, split_versioned};
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::backup::File;

use crate::base::Base;
use crate::partition::file_keys::{file_bytes, keys_of};
use crate::restore::error::{RestoreError, lost};
use crate::restore::inputs::Inputs;
use crate::restore::options::RestoreOptions;
use crate::restore::shares::WAIT_FOR_MEMORY;
use histogram::KeyHistogram;
pub use histogram::Partition;
pub(crate) use slice_index::SlicePosition;
use slice_index::{SliceIndex, SliceIndexBuilder};
pub(crate) use snapshot_blocks::SnapshotBlocks;

/// Partitions grow instead of exceeding this number, because the target's PD records each. Half-full ones can double it.
const MAX_PARTITIONS: u64 = 1 << 14;

/// The partitions of a restore, and what has to be read for each. It can be kept for later restores of the same moment.
pub struct PartitionIndex {
    all: Vec<Partition>,
    slices: SliceIndex,
    /// For each partition, the files of the snapshot that may hold its keys.
    files: Vec<Vec<u32>>,
    pub(crate) blocks: SnapshotBlocks,
}

impl PartitionIndex {
    /// Finds what has to be read for each of the partitions, which begin at an empty key. `dir` is for the list of slices.
    pub(crate) async fn assign(
        all: Vec<Partition>,
        inputs: Inputs<'_>,
        options: &RestoreOptions,
        dir: &Path,
    ) -> Result<Self, RestoreError> {
        let files = assign_files(&all, inputs.files());
        let slices = index(&all, inputs, options, dir).await?;
        Ok(PartitionIndex {
            all,
            slices,
            files,
            blocks: SnapshotBlocks::default(),
        })
    }

    /// Prepares a stored result of [`index_for_lookups`](crate::restore::SharedRestore::index_for_lookups) for reading by block again.
    pub async fn open_blocks(&mut self, base: Option<&Base>, options: &RestoreOptions) {
        self.blocks = SnapshotBlocks::open(base, options).await;
    }

    /// All partitions, in the order of their keys.
    pub fn partitions(&self) -> &[Partition] {
        &self.all
    }

    /// How many there are; one at least.
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// The keys of a partition, in the archive. Together they are all keys.
    pub(crate) fn range(&self, partition: usize) -> EncodedRange {
        Partition::keys(&self.all, partition)
    }

    /// About how many bytes a partition has.
    pub(crate) fn bytes(&self, partition: usize) -> u64 {
        self.all[partition].bytes
    }

    /// Whether a region can hold a partition.
    pub(crate) fn is_one_region(&self, partition: usize, region_bytes: u64) -> bool {
        self.bytes(partition) <= most_bytes_of_region(region_bytes)
    }

    /// About how many bytes the largest partitions have together, if so many are restored at a time.
    pub(crate) fn most_bytes(&self, at_a_time: usize) -> u64 {
        let mut bytes: Vec<_> = self.all.iter().map(|partition| partition.bytes).collect();
        bytes.sort_unstable_by(|a, b| b.cmp(a));
        bytes
            .iter()
            .take(at_a_time)
            .fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Where the slices of a partition are read.
    pub(crate) fn slices(&self, partition: usize) -> SlicePosition {
        self.slices.begin(partition)
    }

    /// Some slices of a partition; none at the end.
    pub(crate) fn next_slices(&self, at: &mut SlicePosition) -> Result<Vec<Slice>, SortError> {
        self.slices.next(at)
    }

    /// The files of the snapshot that may hold keys of a partition, by number.
    pub(crate) fn files(&self, partition: usize) -> &[u32] {
        &self.files[partition]
    }
}

/// Stores divide a region that is half as large again as it should be.
pub(crate) fn most_bytes_of_region(region_bytes: u64) -> u64 {
    region_bytes.saturating_add(region_bytes / 2)
}

/// Cuts what is restored into partitions of about `bytes` bytes.
pub(crate) fn cut(inputs: Inputs<'_>, bytes: u64, blocks: &SnapshotBlocks) -> Vec<Partition> {
    let mut histogram = KeyHistogram::default();
    for slice in inputs.plan.reads.iter().flat_map(|read| read.slices) {
        if let Some(keys) = keys_of_slice(&slice) {
            histogram.add(keys.start, keys.end, slice.info.length);
        }
    }
    for (number, file) in (0..).zip(inputs.files()) {
        let pieces = blocks.pieces(number, file);
        let bytes = file_bytes(file) / pieces.len() as u64;
        for keys in pieces {
            histogram.add(keys.start, keys.end, bytes);
        }
    }
    histogram.cut(bytes.max(histogram.total() / MAX_PARTITIONS).max(1))
}

/// The keys that a slice says it has, encoded; `None` if its bounds are no keys.
pub(crate) fn keys_of_slice(slice: &Slice) -> Option<EncodedRange> {
    let (start, end) = (&slice.info.start_key, &slice.info.end_key);
    let (start, end) = (encoded_key(start)?, encoded_key(end)?);
    Some(EncodedRange::new(start, behind(&end)))
}

/// A versioned key without its ts, if it is one.
fn encoded_key(versioned: &Bytes) -> Option<Bytes> {
    let (encoded, _) = split_versioned(versioned).ok()?;
    let length = encoded.len();
    (check_prefix(encoded).ok()? == length).then(|| versioned.slice(..length))
}

/// The next encoded key.
fn behind(encoded: &[u8]) -> Bytes {
    let (mut key, _) = decode_prefix(encoded).unwrap_or_default();
    key.push(0);
    EncodedKey::encode(&key).into_bytes()
}

/// The partition of a key.
fn partition_of(all: &[Partition], key: &[u8]) -> usize {
    let behind =
        all.partition_point(|partition| partition.start.is_empty() || &partition.start[..] <= key);
    behind.saturating_sub(1)
}

fn assign_files(all: &[Partition], files: &[File]) -> Vec<Vec<u32>> {
    let mut assigned = vec![Vec::new(); all.len()];
    for (number, file) in (0..).zip(files) {
        let keys = keys_of(file);
        let first = partition_of(all, &keys.start);
        let begun = all
            .iter()
            .skip(first + 1)
            .take_while(|partition| keys.end.is_empty() || partition.start < keys.end);
        let last = first + begun.count();
        assigned[first..=last]
            .iter_mut()
            .for_each(|of| of.push(number));
    }
    assigned
}

async fn index(
    all: &[Partition],
    inputs: Inputs<'_>,
    options: &RestoreOptions,
    dir: &Path,
) -> Result<SliceIndex, RestoreError> {
    let budget = &options.env.budget;
    let floor = within(
        options.env.clock.as_ref(),
        WAIT_FOR_MEMORY,
        budget.reserve(FLOOR),
    )
    .await;
    let floor = floor.ok_or(RestoreError::MemoryInUse {
        bytes: FLOOR,
        limit: budget.limit(),
    })?;
    let mut index = SliceIndexBuilder::new(dir, options.sort_memory, floor);
    for slice in inputs.plan.reads.iter().flat_map(|read| read.slices) {
        let first = partition_of(all, &slice.info.start_key);
        let last = partition_of(all, &slice.info.end_key).max(first);
        for partition in first..=last {
            index.add(partition, &slice)?;
        }
    }
    let (path, partitions) = (dir.join("slices"), all.len());
    let finished = options.env.unblock(move || index.finish(path, partitions));
    Ok(finished.await.map_err(lost)??)
}
