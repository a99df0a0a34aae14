//! The parts of an archive that clients have read: fetched when they are needed, kept on the local disk up to a limit.
//!
//! A restore that never ends does the work: it takes the partitions that are wanted here as if they were the last ones left.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_format::key::{DATA_PREFIX, data_key};
use pitr_restore_worker::Env;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::engine::{EngineCf, EngineError};
use pitr_restore_worker::restore::{Ledger, Partition, RestoredPartition};
use pitr_restore_worker::target::TargetError;
use tokio::sync::Notify;

use super::partition_states::PartitionStates;

/// See the module.
pub(super) struct PartitionCache {
    partitions: Vec<Partition>,
    engine: RocksEngine,
    env: Env,
    /// Bytes of records that are kept.
    limit: u64,
    states: Mutex<PartitionStates>,
    changed: Notify,
}

/// A partition that stays as long as this lives.
pub(super) struct Reading {
    cache: Arc<PartitionCache>,
    partition: usize,
}

impl Reading {
    /// The encoded keys of the partition.
    pub fn keys(&self) -> EncodedRange {
        self.cache.keys(self.partition)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let mut states = self.cache.states.lock();
        states.end_read(self.partition);
        if states.is_above(self.cache.limit) {
            self.cache.changed.notify_waiters();
        }
    }
}

impl PartitionCache {
    /// An empty one, whose data will be in `engine`.
    pub fn new(partitions: Vec<Partition>, engine: RocksEngine, env: Env, limit: u64) -> Self {
        PartitionCache {
            states: Mutex::new(PartitionStates::new(partitions.len())),
            partitions,
            engine,
            env,
            limit,
            changed: Notify::new(),
        }
    }

    /// Waits until the partition of this encoded key is there. The error is why it cannot be read.
    pub async fn read(self: &Arc<Self>, key: &Bytes) -> Result<Reading, Failure> {
        let before = self
            .partitions
            .partition_point(|partition| partition.start <= *key);
        let partition = before.saturating_sub(1);
        let failures = self.states.lock().begin_read(partition);
        let reading = Reading {
            cache: self.clone(),
            partition,
        };
        let look = || {
            let access = self.states.lock().access(partition, failures)?;
            if access.adds_work {
                self.changed.notify_waiters();
            }
            Ok::<_, Failure>(access.is_present.then_some(()))
        };
        self.wait_for(|| look().transpose()).await?;
        Ok(reading)
    }

    /// Waits until `ready` has a result. No change between a call and the wait is missed.
    async fn wait_for<T>(&self, ready: impl Fn() -> Option<T>) -> T {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(result) = ready() {
                return result;
            }
            changed.await;
        }
    }

    /// The restore has ended, and everything that it was fetching is left to do.
    pub fn fail(&self, reason: &Failure) {
        self.states.lock().fail(reason);
        self.changed.notify_waiters();
    }

    /// Waits for a reader whose partition is not there.
    pub async fn wait_until_wanted(&self) {
        self.wait_for(|| self.states.lock().is_any_wanted().then_some(()))
            .await;
    }

    /// Removes what was read longest ago whenever there is more than the limit. It must not end with a restore that fails: a removal
    /// that nobody waits for could reach data that are fetched again.
    pub async fn keep_within_limit(&self) -> Infallible {
        loop {
            let oldest = || self.states.lock().take_oldest(self.limit);
            let partition = self.wait_for(oldest).await;
            let (engine, keys) = (self.engine.clone(), self.keys(partition));
            let removed = self.env.unblock(move || remove_keys(&engine, &keys)).await;
            if !matches!(removed, Ok(Ok(()))) {
                tracing::warn!(?removed, "the cache exceeds its size limit");
            }
            self.states.lock().removed(partition);
            self.changed.notify_waiters();
        }
    }

    fn keys(&self, partition: usize) -> EncodedRange {
        Partition::keys(&self.partitions, partition)
    }
}

/// Removes keys that nobody reads, so whole files can go.
pub(crate) fn remove_keys(engine: &RocksEngine, keys: &EncodedRange) -> Result<(), EngineError> {
    let start = data_key(&keys.start);
    let end = if keys.end.is_empty() {
        vec![DATA_PREFIX + 1]
    } else {
        data_key(&keys.end)
    };
    for cf in [EngineCf::Default, EngineCf::Write] {
        let (db, cf) = (engine.db(), engine.cf(cf)?);
        let removed = db
            .delete_file_in_range_cf(cf, &start, &end)
            .and_then(|()| db.delete_range_cf(cf, &start, &end));
        removed.map_err(|error| engine.error("remove", error))?;
    }
    Ok(())
}

#[async_trait]
impl Ledger for PartitionCache {
    async fn begin(&self, _: Vec<Partition>) -> Result<Vec<Partition>, TargetError> {
        Ok(self.partitions.clone())
    }

    async fn take(&self, most: usize) -> Result<Vec<usize>, TargetError> {
        let taken = || Some(self.states.lock().take(most)).filter(|taken| !taken.is_empty());
        Ok(self.wait_for(taken).await)
    }

    async fn written(&self, restored: RestoredPartition) -> Result<(), TargetError> {
        let bytes = restored.report.written_bytes;
        self.states.lock().fetched(restored.partition, bytes);
        self.changed.notify_waiters();
        Ok(())
    }

    async fn restored(&self) -> Result<Vec<RestoredPartition>, TargetError> {
        // There is always more that could be wanted.
        std::future::pending().await
    }
}
