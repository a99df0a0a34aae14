//! Reads each partition back as soon as it is written, before it counts as done.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_format::{EncodedRange, Ts};
use pitr_restore_worker::restore::{Ledger, MemoryLedger, Partition, RestoredPartition};
use pitr_restore_worker::target::TargetError;
use tokio::time::{Instant, sleep};

use super::StopSignal;
use super::proof::{Proof, ProvenRanges, proof};
use crate::cluster::Cluster;
use crate::codes::Code;
use crate::failure::{Exit, Failure};

/// How long a target is waited for that cannot be read: a store may restart, or be away for a while.
const WAIT_FOR_TARGET: Duration = Duration::from_secs(15 * 60);
/// Between two attempts.
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// A ledger that keeps what the proof of each partition found.
pub(super) trait KeepsProofs: Ledger {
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
    pub restored: Ts,
    /// Ends proofs, which are the last thing that a restore does.
    pub stop: StopSignal,
    pub state: Mutex<State>,
}

/// What is known so far.
#[derive(Default)]
pub(super) struct State {
    /// Of the partitions that were written here.
    proof: Proof,
    /// Why a partition could not be read.
    unread: Option<Failure>,
    partitions: usize,
    taken: usize,
    /// Partitions that were written here.
    written: BTreeSet<usize>,
    is_none_left: bool,
    last_write: Option<Instant>,
}

impl ProvenLedger<'_> {
    /// Whether the target has everything, so that only proofs are left.
    pub fn is_written(&self) -> bool {
        let state = self.state.lock();
        let is_all = state.is_none_left || state.written.len() == state.partitions;
        state.partitions > 0 && is_all && state.written.len() == state.taken
    }

    /// How long ago the last partition was written.
    pub fn since_last_write(&self) -> Duration {
        let last_write = self.state.lock().last_write;
        last_write.map_or(Duration::ZERO, |last_write| last_write.elapsed())
    }

    /// What readers of the target see, when the restore has ended.
    pub fn into_proof(self) -> Result<Proof, Failure> {
        let state = self.state.into_inner();
        state.unread.map_or(Ok(state.proof), Err)
    }

    async fn prove(&self, partition: &RestoredPartition) -> Result<Proof, Failure> {
        let ranges = partition.ranges.iter().filter_map(EncodedRange::user_keys);
        let ranges: Vec<_> = ranges.collect();
        let began = Instant::now();
        loop {
            let read = proof(
                self.cluster,
                ProvenRanges {
                    ranges: ranges.clone(),
                    restored: self.restored,
                    expected: partition.report.expected_scan,
                    parts: &partition.parts,
                },
            );
            match read.await {
                Err(failure)
                    if failure.exit() == Exit::TryAgain && began.elapsed() < WAIT_FOR_TARGET =>
                {
                    tracing::info!(reason = failure.one_line(), "the target is read again");
                    sleep(RETRY_EVERY).await;
                }
                proof => return proof,
            }
        }
    }
}

#[async_trait]
impl Ledger for ProvenLedger<'_> {
    async fn begin(&self, proposed: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        let partitions = self.ledger.begin(proposed).await?;
        self.state.lock().partitions = partitions.len();
        Ok(partitions)
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        let taken = self.ledger.take(most).await?;
        let mut state = self.state.lock();
        state.taken += taken.len();
        state.is_none_left |= taken.is_empty();
        Ok(taken)
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        {
            let mut state = self.state.lock();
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
                "the target does not show what was restored, or cannot be read"
            );
            self.ledger.is_unproven(partition.partition);
        }
        {
            let mut state = self.state.lock();
            match proven {
                Ok(proof) => state.proof.merge(proof),
                Err(failure) => state.unread = state.unread.take().or(Some(failure)),
            }
        }
        self.ledger.written(partition).await
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        let restored = self.ledger.restored().await?;
        let mut state = self.state.lock();
        for partition in &restored {
            // Whoever restored the others has proven them.
            if !state.written.contains(&partition.partition) {
                let seen = partition.report.expected_scan;
                state.proof.merge(Proof {
                    then: seen,
                    now: seen,
                    ..Proof::default()
                });
            }
        }
        Ok(restored)
    }
}
