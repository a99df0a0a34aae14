//! The ledger of a worker, which forwards everything to the command.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_failure::{Code, Failure};
use pitr_format::Class;
use pitr_restore_worker::restore::{Ledger, Partition, RestoredPartition};
use pitr_restore_worker::target::TargetError;
use pitr_timeline::CheckedState;

use super::connection::Connection;
use super::protocol::FromWorker;
use crate::ledger::Done;
use crate::proven_ledger::KeepsProofs;

/// Gets partitions from the command. It never runs out: until the command disconnects, another worker may leave some.
pub(super) struct RemoteLedger<'a> {
    pub command: &'a Connection,
    pub plan: &'a CheckedState,
    pub partitions: &'a [Partition],
    /// The JuiceFS volumes of partitions that are proven and not reported yet.
    pub proven: Mutex<BTreeMap<usize, BTreeSet<String>>>,
}

#[async_trait]
impl Ledger for RemoteLedger<'_> {
    async fn begin(&self, _: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        Ok(self.partitions.to_vec())
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        self.command.send(FromWorker::Take(most)).await;
        let taken = self.command.partitions.lock().await.recv().await;
        let exists = |number: &usize| *number < self.partitions.len();
        taken
            .filter(|taken| (1..=most).contains(&taken.len()) && taken.iter().all(exists))
            .ok_or_else(|| {
                TargetError::new(Class::Permanent, "the command sent invalid partitions")
            })
    }

    async fn written(&self, partition: RestoredPartition) -> Result<(), TargetError> {
        let Some(volumes) = self.proven.lock().remove(&partition.partition) else {
            let what = "the target differs from the restored data, or cannot be read";
            self.command
                .fail(&Failure::new(Code::TargetDiffers, what))
                .await;
            return Err(TargetError::new(Class::Permanent, what));
        };
        let proven = FromWorker::Proven {
            partition: partition.partition,
            done: Box::new(Done::of(&partition, Some(volumes))),
            has_r_keys: self.plan.volumes().has_r_keys(),
        };
        self.command.send(proven).await;
        Ok(())
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        Err(TargetError::new(
            Class::Permanent,
            "only the command finishes a restore",
        ))
    }
}

impl KeepsProofs for RemoteLedger<'_> {
    fn is_unproven(&self, partition: usize) {
        self.proven.lock().remove(&partition);
    }

    fn set_volumes(&self, partition: usize, volumes: &BTreeSet<String>) {
        self.proven.lock().insert(partition, volumes.clone());
    }
}
