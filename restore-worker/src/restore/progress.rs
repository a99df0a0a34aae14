//! Counters that a caller reads while a restore runs.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use pitr_format::digest::ScanDigest;
use pitr_format::{Cf, Class};

use crate::partition::histogram::Partition;
use crate::restore::report::Report;
use crate::target::TargetError;

/// What the restore is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Not begun.
    Waiting,
    /// Reads, proves and sorts what has room in memory.
    Reading,
    /// Ingests files, and reads on if there is more.
    Ingesting,
    /// Finished and proven.
    Done,
}

/// Shared between the restore and whoever shows it. All values only grow.
#[derive(Debug, Default)]
pub struct Progress {
    stage: AtomicU8,
    plain_bytes_total: AtomicU64,
    plain_bytes: AtomicU64,
    ingested_bytes: AtomicU64,
    ingested_records: AtomicU64,
    target_touched: AtomicBool,
    observer: Callback<Observer>,
    guard: Callback<Guard>,
    /// The size and the state of each partition.
    partitions: Mutex<Vec<(u64, PartitionState)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionState {
    Unassigned,
    Assigned,
    Complete,
}

/// Sees each record that is kept, before anything is written: column family, versioned key, value.
pub type Observer = Arc<dyn Fn(Cf, &[u8], &[u8]) + Send + Sync>;

/// Returns false once the records that were observed must not be delivered.
pub type Guard = Arc<dyn Fn() -> bool + Send + Sync>;

/// A function that is set at most once.
struct Callback<F>(OnceLock<F>);

impl<F> Default for Callback<F> {
    fn default() -> Self {
        Callback(OnceLock::new())
    }
}

impl<F> fmt::Debug for Callback<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.get().is_some())
    }
}

/// What a reader must see up to a key, so that a difference is found where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedPart {
    /// The last user key of the part.
    pub last_key: Vec<u8>,
    /// Digest of this part and of all before it.
    pub until_here: ScanDigest,
}

impl Progress {
    /// Records that the restore begins, and how many bytes it reads.
    pub fn begin(&self, plain_bytes_total: u64) {
        self.plain_bytes_total.store(plain_bytes_total, Relaxed);
        self.enter(Stage::Reading);
    }

    pub(super) fn enter(&self, stage: Stage) {
        self.stage.store(stage as u8, Relaxed);
    }

    pub(super) fn read(&self, plain_bytes: u64) {
        self.plain_bytes.fetch_add(plain_bytes, Relaxed);
    }

    pub(super) fn ingested(&self, bytes: u64, records: u64) {
        self.ingested_bytes.fetch_add(bytes, Relaxed);
        self.ingested_records.fetch_add(records, Relaxed);
    }

    /// Records how the restore is divided, for [`Progress::work`]. States are retained if that has not changed.
    pub fn divide(&self, all: &[Partition]) {
        let mut partitions = self.partitions.lock();
        let sizes = all.iter().map(|partition| partition.bytes);
        if !partitions.iter().map(|(bytes, _)| *bytes).eq(sizes.clone()) {
            *partitions = sizes
                .map(|bytes| (bytes, PartitionState::Unassigned))
                .collect();
        }
    }

    /// Records that this process or its workers restore these partitions.
    pub fn assign(&self, partitions: &[usize]) {
        for partition in partitions {
            self.set_state(*partition, PartitionState::Assigned);
        }
    }

    /// Records that a partition is written and verified.
    pub fn complete(&self, partition: usize) {
        self.set_state(partition, PartitionState::Complete);
    }

    fn set_state(&self, partition: usize, new: PartitionState) {
        if let Some((_, state)) = self.partitions.lock().get_mut(partition) {
            *state = new;
        }
    }

    /// The estimated bytes of data that are done, and those of this run in total. The total shrinks when it turns out that an earlier
    /// run or another process has done a part.
    pub fn work(&self) -> (u64, u64) {
        let partitions = self.partitions.lock();
        let bytes_of = |partitions: &[(u64, PartitionState)],
                        wanted: fn(PartitionState) -> bool| {
            let selected = partitions.iter().filter(|(_, state)| wanted(*state));
            selected.fold(0_u64, |sum, (bytes, _)| sum.saturating_add(*bytes))
        };
        let all = bytes_of(&partitions, |_| true);
        // Ledgers hand out the last partitions first, so those that were passed over are not for this run.
        let reached = partitions
            .iter()
            .position(|(_, state)| *state != PartitionState::Unassigned);
        let passed = &partitions[reached.unwrap_or(partitions.len())..];
        let total = all - bytes_of(passed, |state| state == PartitionState::Unassigned);
        let complete = bytes_of(&partitions, |state| state == PartitionState::Complete);
        // Reading counts as half of the work, so that a large partition shows progress too.
        let (read, to_read) = self.plain_bytes();
        let read_part = u128::from(all) * u128::from(read) / u128::from(to_read.max(1));
        let read_part = u64::try_from(read_part)
            .unwrap_or(total)
            .clamp(complete, total.max(complete));
        (read_part / 2 + complete.div_ceil(2), total)
    }

    /// Records that another process begins to write for this restore.
    pub fn begin_remote_writes(&self) {
        self.enter(Stage::Ingesting);
        self.touch_target();
    }

    /// Counts a partition that another process has restored.
    pub fn add_remote(&self, report: &Report) {
        self.read(report.plain_bytes);
        self.ingested(report.written_bytes, report.written);
    }

    /// Shows `observer` every record that is kept. Once, before the restore begins; it has to be quick.
    pub fn observe(&self, observer: Observer) {
        let _ = self.observer.0.set(observer);
    }

    /// Makes the restore ask `guard` before it delivers each partition.
    pub fn guard(&self, guard: Guard) {
        let _ = self.guard.0.set(guard);
    }

    pub(super) fn check_guard(&self) -> Result<(), TargetError> {
        if self.guard.0.get().is_none_or(|allows| allows()) {
            return Ok(());
        }
        let what = "the records that were read must not be delivered";
        Err(TargetError::new(Class::Permanent, what))
    }

    pub(super) fn observer(&self) -> Option<Observer> {
        self.observer.0.get().cloned()
    }

    pub(super) fn touch_target(&self) {
        self.target_touched.store(true, Relaxed);
    }

    /// Whether the target was asked to take anything. From then on it may hold a part of the data,
    /// also if no answer ever came.
    pub fn target_touched(&self) -> bool {
        self.target_touched.load(Relaxed)
    }

    /// Where the restore is.
    pub fn stage(&self) -> Stage {
        match self.stage.load(Relaxed) {
            0 => Stage::Waiting,
            1 => Stage::Reading,
            2 => Stage::Ingesting,
            _ => Stage::Done,
        }
    }

    /// Plaintext bytes read and proven, and how many there are.
    pub fn plain_bytes(&self) -> (u64, u64) {
        (
            self.plain_bytes.load(Relaxed),
            self.plain_bytes_total.load(Relaxed),
        )
    }

    /// Bytes of keys and values, and records, that the target took.
    pub fn ingested_amount(&self) -> (u64, u64) {
        (
            self.ingested_bytes.load(Relaxed),
            self.ingested_records.load(Relaxed),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_that_others_did_are_no_work_of_this_run() {
        let progress = Progress::default();
        let partition = Partition {
            start: Default::default(),
            bytes: 100,
        };
        progress.begin(40);
        progress.divide(&vec![partition; 4]);
        assert_eq!(progress.work(), (0, 400));
        progress.assign(&[1]);
        assert_eq!(progress.work(), (0, 200));
        progress.read(10);
        assert_eq!(progress.work(), (50, 200));
        progress.complete(1);
        assert_eq!(progress.work(), (100, 200));
        progress.complete(0);
        assert_eq!(progress.work(), (200, 200));
    }
}
