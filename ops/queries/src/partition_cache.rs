//! The parts of an archive that clients have read: fetched when they are needed, kept on the local disk up to a limit.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_format::key::{DATA_PREFIX, data_key};
use pitr_restore_worker::Env;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::engine::{EngineCf, EngineError};
use pitr_restore_worker::restore::Partition;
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

/// A partition that is being fetched. If this is dropped before it has finished, the next reader asks for the partition again.
pub(super) struct Fetching<'a> {
    cache: &'a PartitionCache,
    partition: usize,
}

impl Fetching<'_> {
    pub fn partition(&self) -> usize {
        self.partition
    }

    /// Records the size of the partition, or passes a failure to its readers.
    pub fn finish(self, bytes: Result<u64, Failure>) {
        let mut states = self.cache.states.lock();
        match bytes {
            Ok(bytes) => states.fetched(self.partition, bytes),
            Err(failure) => {
                tracing::warn!(
                    reason = failure.what,
                    "a part of the archive cannot be read"
                );
                states.fail(self.partition, failure);
            }
        }
    }
}

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        self.cache.states.lock().cancel(self.partition);
        self.cache.changed.notify_waiters();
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

    /// Waits for a partition that a reader needs, or will probably need next.
    pub async fn next_wanted(&self) -> Fetching<'_> {
        let partition = self.wait_for(|| self.states.lock().take()).await;
        Fetching {
            cache: self,
            partition,
        }
    }

    /// Removes what was read longest ago whenever there is more than the limit.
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
pub fn remove_keys(engine: &RocksEngine, keys: &EncodedRange) -> Result<(), EngineError> {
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
