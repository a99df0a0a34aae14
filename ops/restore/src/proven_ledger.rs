//! Reads each partition back as soon as it is written, before it counts as done. Partitions that were done before this process
//! began are read back too: the target may have changed during the interruption.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use pitr_catalog::volumes_read::VolumesRead;
use pitr_failure::restore::target_error;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::{Class, EncodedRange, Ts};
use pitr_restore_worker::restore::{Ledger, MemoryLedger, Partition, RestoredPartition};
use pitr_restore_worker::target::TargetError;
use pitr_tikv::cluster::Cluster;
use tokio::time::{Instant, sleep};

use super::proof::{Proof, ProvenRanges, Verifier, concurrent_read_backs};
use super::stalls::{RETRY_INTERVAL, STALLED_AFTER, Stalls};
use super::{StopSignal, juicefs_counters};
use crate::store_errors::StoreCall;

/// How long a target is waited for that cannot be read: a store may restart, or be away for a while.
const WAIT_FOR_TARGET: Duration = Duration::from_secs(15 * 60);
/// Finished partitions that even a small machine checks at a time, because the stores may do the work.
const MIN_CONCURRENT_CHECKS: usize = 8;

/// A ledger that keeps what the proof of each partition found.
#[async_trait]
pub(super) trait KeepsProofs: Ledger {
    /// The partitions that are done when this process begins, without their ranges. Only a ledger that outlives it has any.
    async fn done_before(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        Ok(Vec::new())
    }

    /// Has one of those restored again.
    async fn reopen(&self, _partition: usize) -> Result<(), TargetError> {
        Ok(())
    }

    /// Called before [`Ledger::written`] for a partition that readers do not see as they must, or that could not be read: it is
    /// restored again if the restore is resumed.
    fn is_unproven(&self, partition: usize);

    /// Called before [`Ledger::written`] with the JuiceFS volumes that readers see in a partition. The process that finishes the
    /// restore needs those of all partitions.
    fn set_volumes(&self, partition: usize, volumes: &BTreeSet<String>);
}

impl KeepsProofs for MemoryLedger {
    fn is_unproven(&self, _: usize) {}

    fn set_volumes(&self, _: usize, _: &BTreeSet<String>) {}
}

/// A ledger whose partitions are proven.
pub(super) struct ProvenLedger<'a> {
    pub ledger: &'a dyn KeepsProofs,
    pub cluster: &'a Cluster,
    pub verifier: Verifier,
    /// The JuiceFS volumes among the records that this process has read.
    pub volumes: &'a VolumesRead,
    pub restored: Ts,
    /// The encoded keys of the target that the restore writes to.
    pub ranges: Vec<EncodedRange>,
    /// Ends proofs, which are the last thing that a restore does.
    pub stop: StopSignal,
    pub stalls: Arc<Stalls>,
    pub state: Mutex<State>,
}

/// What is known so far.
#[derive(Default)]
pub(super) struct State {
    /// What readers see of each partition, or why it could not be read. A partition that is written again replaces its entry.
    proofs: BTreeMap<usize, Result<Proof, Failure>>,
    /// Empty until the processes have agreed on them.
    partitions: Vec<Partition>,
    /// Partitions of an earlier run that nobody has read back yet.
    unverified: BTreeMap<usize, RestoredPartition>,
    /// Partitions that were taken here and are not written yet.
    taken: BTreeSet<usize>,
    /// Partitions that were written here.
    written: BTreeSet<usize>,
    is_none_left: bool,
    last_write: Option<Instant>,
}

impl ProvenLedger<'_> {
    /// Whether the target has everything, so that only proofs are left.
    pub fn is_written(&self) -> bool {
        let state = self.state.lock();
        let is_all = state.is_none_left || state.written.len() == state.partitions.len();
        !state.partitions.is_empty() && is_all && state.taken.is_empty()
    }

    /// How long ago the last partition was written.
    pub fn since_last_write(&self) -> Duration {
        let last_write = self.state.lock().last_write;
        last_write.map_or(Duration::ZERO, |last_write| last_write.elapsed())
    }

    /// What readers of the target see, when the restore has ended.
    pub fn into_proof(self) -> Result<Proof, Failure> {
        let mut all = Proof::default();
        for proof in self.state.into_inner().proofs.into_values() {
            all.merge(proof?);
        }
        Ok(all)
    }

    /// Agrees on the partitions at the first call, and notes those that are done. They have to be read back.
    pub async fn open(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        let agreed = self.state.lock().partitions.clone();
        if !agreed.is_empty() {
            return Ok(agreed);
        }
        let partitions = self.ledger.begin(proposed).await?;
        let done = self.ledger.done_before().await?;
        if !done.is_empty() {
            tracing::info!(
                partitions = done.len(),
                "verifying the data that is already restored"
            );
        }
        let mut state = self.state.lock();
        state.partitions.clone_from(&partitions);
        state.unverified = done.into_iter().map(|it| (it.partition, it)).collect();
        Ok(partitions)
    }

    /// Returns the partitions of an earlier run that nobody has read back yet.
    pub fn unverified(&self) -> BTreeSet<usize> {
        self.state.lock().unverified.keys().copied().collect()
    }

    /// Records that a worker has read back these partitions, and has reopened those that differ.
    pub fn note_verified(&self, partitions: &[usize]) {
        let mut state = self.state.lock();
        for partition in partitions {
            state.unverified.remove(partition);
        }
    }

    /// Records that a finished partition is in the backlog again.
    pub fn note_reopened(&self, partition: usize) {
        tracing::warn!(
            partition,
            "the target no longer contains the restored data; the partition is restored again"
        );
        self.note_verified(&[partition]);
    }

    /// The encoded keys of the target that belong to a partition.
    pub fn ranges_of(&self, partitions: &[Partition], partition: usize) -> Vec<EncodedRange> {
        let keys = Partition::keys(partitions, partition);
        self.ranges
            .iter()
            .filter_map(|range| range.intersect(&keys))
            .collect()
    }

    /// Reopens every finished partition that the target no longer shows.
    async fn read_back(
        &self,
        partitions: &[Partition],
        done: Vec<RestoredPartition>,
    ) -> Result<(), TargetError> {
        let check = |done: RestoredPartition| async move {
            let partition = done.partition;
            let is_intact = self.is_intact(partitions, done).await;
            if is_intact.map_err(|failure| target_error(&failure))? {
                return Ok(());
            }
            self.note_reopened(partition);
            self.ledger.reopen(partition).await
        };
        let checks = stream::iter(done).map(check);
        checks
            .buffer_unordered(concurrent_read_backs().max(MIN_CONCURRENT_CHECKS))
            .try_collect()
            .await
    }

    /// Whether the target shows a finished partition, apart from the JuiceFS counters that the end of the restore sets.
    async fn is_intact(
        &self,
        partitions: &[Partition],
        mut done: RestoredPartition,
    ) -> Result<bool, Failure> {
        done.ranges = self.ranges_of(partitions, done.partition);
        Ok(self.prove(&done).await?.now == done.report.expected_scan)
    }

    /// Accepts the guards and counters of JuiceFS volumes that an interrupted run may already have set, also if it has not proven this partition.
    async fn prove(&self, partition: &RestoredPartition) -> Result<Proof, Failure> {
        let expected = partition.report.expected_scan;
        if partition.is_confirmed {
            let volumes = self.volumes.restored_in(&partition.ranges);
            return Ok(Proof::equal_to(expected, volumes));
        }
        let proof = self.read_partition(partition).await?;
        if proof.now == expected {
            return Ok(proof);
        }
        let ranges = &partition.ranges;
        let own =
            juicefs_counters::own_changes(self.cluster, &proof.volumes, ranges, self.restored);
        let own = own.await?;
        let mut seen = proof.now.without(&own.after);
        seen.merge(&own.before);
        if seen == expected {
            return Ok(Proof::equal_to(expected, proof.volumes));
        }
        Ok(proof)
    }

    async fn read_partition(&self, partition: &RestoredPartition) -> Result<Proof, Failure> {
        let ranges = partition.ranges.iter().filter_map(EncodedRange::user_keys);
        let ranges: Vec<_> = ranges.collect();
        let began = Instant::now();
        loop {
            let read = self.verifier.verify(
                self.cluster,
                ProvenRanges {
                    ranges: ranges.clone(),
                    restored: self.restored,
                    expected: partition.report.expected_scan,
                    parts: &partition.parts,
                    volumes: self.volumes.restored_in(&partition.ranges),
                },
            );
            match read.await {
                Err(failure)
                    if failure.exit() == Exit::TryAgain && began.elapsed() < WAIT_FOR_TARGET =>
                {
                    let reason = failure.one_line();
                    tracing::debug!(target: "restore_retries", reason, "the target is read again");
                    if began.elapsed() >= STALLED_AFTER {
                        let error =
                            TargetError::new(Class::Retry, reason).caused_by(StoreCall::default());
                        let start = partition
                            .ranges
                            .first()
                            .map(|range| range.start.clone())
                            .unwrap_or_default();
                        self.stalls.diagnose(self.cluster, &start, &error).await;
                    }
                    sleep(RETRY_INTERVAL).await;
                }
                proof => return proof,
            }
        }
    }
}

#[async_trait]
impl Ledger for ProvenLedger<'_> {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        let partitions = self.open(proposed).await?;
        let done = std::mem::take(&mut self.state.lock().unverified);
        self.read_back(&partitions, done.into_values().collect())
            .await?;
        Ok(partitions)
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        let taken = self.ledger.take(most).await?;
        let mut state = self.state.lock();
        state.taken.extend(&taken);
        state.is_none_left |= taken.is_empty();
        Ok(taken)
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        {
            let mut state = self.state.lock();
            state.taken.remove(&partition.partition);
            state.written.insert(partition.partition);
            state.last_write = Some(Instant::now());
        }
        let proven = tokio::select! {
            proof = self.prove(&partition) => proof,
            () = self.stop.clone() => Err(Failure::new(Code::Interrupted, "ended by a signal")),
        };
        if let Ok(proof) = &proven {
            self.ledger.set_volumes(partition.partition, &proof.volumes);
        }
        if !proven
            .as_ref()
            .is_ok_and(|proof| proof.holds(&partition.report.expected_scan))
        {
            tracing::warn!(
                partition = partition.partition,
                "the target differs from the restored data, or cannot be read"
            );
            self.ledger.is_unproven(partition.partition);
        }
        self.state.lock().proofs.insert(partition.partition, proven);
        self.ledger.written(partition).await
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        let restored = self.ledger.restored().await?;
        let mut state = self.state.lock();
        for partition in &restored {
            // Each of the others was read back since this process began: here, or by the process that wrote it.
            if !state.written.contains(&partition.partition) {
                let proof = Proof::equal_to(partition.report.expected_scan, BTreeSet::new());
                state.proofs.insert(partition.partition, Ok(proof));
            }
        }
        Ok(restored)
    }

    fn is_partial(&self) -> bool {
        self.ledger.is_partial()
    }
}
