//! Reads the partitions in which a worker has found a problem, so that the command fails before it writes any other.

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_failure::{Code, Failure};
use pitr_format::Class;
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::restore::{Ledger, Partition, RestoredPartition};
use pitr_restore_worker::target::TargetError;
use pitr_timeline::{CheckedState, Writing};

/// A ledger of only these partitions.
pub(super) struct Suspects {
    pub all: Vec<Partition>,
    pub unread: Mutex<Vec<usize>>,
}

impl Suspects {
    /// Fails if this process finds a problem with the data too. A worker may read another copy of the archive.
    pub async fn check(
        &self,
        plan: &CheckedState,
        writing: Writing<'_>,
        options: RestoreOptions,
    ) -> Result<(), Failure> {
        let writing = Writing {
            ledger: Some(self),
            known_files: None,
            is_durable: false,
            ..writing
        };
        match Box::pin(plan.check_records(writing, options)).await {
            Err(failure) if matches!(failure.code, Code::ArchiveDamaged | Code::VolumeReplaced) => {
                Err(failure)
            }
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Ledger for Suspects {
    async fn begin(&self, _: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        Ok(self.all.clone())
    }

    async fn take(&self, _: usize) -> Result<Vec<usize>, TargetError> {
        Ok(self.unread.lock().pop().into_iter().collect())
    }

    async fn written(&self, _: RestoredPartition) -> Result<(), TargetError> {
        Ok(())
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        Err(TargetError::new(
            Class::Permanent,
            "only some partitions were read",
        ))
    }
}
