//! A log with one writer: a [`LogWriter`] with one subscription to all keys.

mod archive;
mod error;
mod host;
mod input;
mod missing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_archive::encryption::write_keys;
use pitr_format::{EncodedRange, RecordBatch, Ts};
use pitr_storage::SharedStorage;

pub use self::archive::create_archive;
pub use self::error::LogError;
use self::host::{OwnCheckpoint, SingleWriter};
use self::missing::{MissingChanges, change_id};
use crate::log_writer::{Step, StepError};
use crate::{
    Env, FlushSchedule, Flusher, FlusherConfig, LogWriter, Observer, ObserverConfig, Publisher,
    PublisherConfig, RegionMeta, SendError, SourceEvent,
};

const STORE_ID: u64 = 1;
const SUBSCRIPTION: u64 = 1;
/// The caller decides when to flush, so this only has to be longer than one flush.
const FLUSH_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
const FULL_QUEUE_DELAY: Duration = Duration::from_millis(1);
const MAX_SEND_ATTEMPTS: u32 = 30_000;

/// The log of an engine that has one stream of changes and no PD.
///
/// Send each transaction after it is durable in the engine, and call [`Log::flush_until`] regularly. Dropping the log, or cancelling a
/// call while it flushes, discards the changes after the [checkpoint](Log::checkpoint); [`Log::resume`] continues from there.
///
/// The checkpoint never passes a change whose call has failed, until the change is sent again or [abandoned](Log::abandon_until).
///
/// The log is encrypted if its storage has keys. An archive has one writer at a time: [`Log::resume`] stops the previous one.
pub struct Log {
    /// `None` after a fatal error or a cancelled flush.
    writer: Option<LogWriter<SingleWriter>>,
    env: Env,
    checkpoint: Ts,
    /// No commit up to this time may follow.
    resolved: Ts,
    /// The greatest key of each commit after `resolved`.
    last_keys: BTreeMap<Ts, Bytes>,
    missing: MissingChanges,
    has_buffered_records: bool,
    is_replaced: bool,
}

impl Log {
    /// Creates a log in an empty storage. The engine counts as empty at the time `start`, so send any existing data as later commits.
    pub async fn create(storage: SharedStorage, start: Ts, env: Env) -> Result<Self, LogError> {
        let (cluster_id, _) = env.random.uuid().as_u64_pair();
        create_archive(&storage, cluster_id, start).await?;
        Self::open(storage, start, env).await
    }

    /// Continues a log. The caller must then send every commit after [`Log::checkpoint`], also those that it has sent before.
    ///
    /// `replay_after` is the time after which the engine still has all commits. An archive that ends earlier would get a gap that no
    /// reader can detect, and is refused with [`LogError::Behind`]. One that has lost objects is refused too; this reads all
    /// metadata of the log.
    ///
    /// If an earlier writer is still running, its next flush fails.
    pub async fn resume(
        storage: SharedStorage,
        replay_after: Ts,
        env: Env,
    ) -> Result<Self, LogError> {
        let mut log = Self::open(storage, replay_after, env).await?;

        // Last, so that a refused call leaves the running writer alone.
        let host = log.writer()?.host_mut();
        host.replace_others().await.map_err(LogError::storage)?;
        Ok(log)
    }

    async fn open(storage: SharedStorage, replay_after: Ts, env: Env) -> Result<Self, LogError> {
        let checkpoint = archive::checkpoint_of(&storage, &env).await?;
        if checkpoint < replay_after {
            return Err(LogError::Behind {
                checkpoint,
                replay_after,
            });
        }
        let writer = Some(start_writer(storage, checkpoint, &env).await?);
        Ok(Log {
            writer,
            env,
            checkpoint,
            resolved: checkpoint,
            last_keys: BTreeMap::new(),
            missing: MissingChanges::default(),
            has_buffered_records: false,
            is_replaced: false,
        })
    }

    /// Returns the time up to which the log is durable.
    pub fn checkpoint(&self) -> Ts {
        self.checkpoint
    }

    /// Adds a transaction: each key with its new value, or with `None` if it was deleted. The last change of a key counts.
    ///
    /// Send transactions in time order. One that exceeds the limit of [`Log::append`] can be sent in several calls with the same `time`,
    /// if the keys of each call are greater than those of the previous one. A transaction whose call has failed may be sent again after
    /// later ones.
    pub async fn commit<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        time: Ts,
        changes: impl IntoIterator<Item = (K, Option<V>)>,
    ) -> Result<(), LogError> {
        let changes = input::collect(changes);
        self.missing
            .offer(changes.keys().map(|key| change_id(time, key)));

        if let Some(first) = changes.keys().next() {
            input::check_order(time, first, &self.last_keys, self.missing.was_refused(time))?;
        }
        let last_key = changes.keys().next_back().cloned();
        self.add(input::records_of(time, changes)?).await?;

        self.last_keys.extend(last_key.map(|key| (time, key)));
        Ok(())
    }

    /// Adds puts of the column families `default` and `write`, with keys that lack the `z` prefix. After an error, none was added.
    ///
    /// Records may arrive in any order. But once [`Log::flush_until`] has passed the start of a transaction, each of its long values must be
    /// in the same call as its write record, even if it was sent before.
    ///
    /// Restores fail if a long value is missing, or if one key has two values with the same timestamp.
    ///
    /// One call takes up to a quarter of the memory budget. When the budget is exhausted, the call first uploads the buffered records.
    pub async fn append(&mut self, records: RecordBatch) -> Result<(), LogError> {
        let changes = (&records).into_iter();
        self.missing.offer(
            changes.map(|record| change_id(input::time_of(record), (record.cf, record.key))),
        );
        self.add(records).await
    }

    /// Gives up the changes up to and including `time` whose calls have failed, so that flushes may pass them.
    ///
    /// Restores then lack these changes without a warning, but have the parts of their transactions that other calls have added.
    pub fn abandon_until(&mut self, time: Ts) {
        self.missing.abandon_until(time);
    }

    async fn add(&mut self, mut records: RecordBatch) -> Result<(), LogError> {
        records.shrink_to_fit();
        let (size, limit) = (records.held_bytes() as u64, self.env.budget.limit());
        if size > limit / 4 {
            return Err(LogError::Rejected(format!(
                "{size} bytes exceed a quarter of the memory budget of {limit}; send fewer changes per call, or raise the budget"
            )));
        }
        let mut newest = Ts::ZERO;
        for record in &records {
            newest = newest.max(input::check(record, self.resolved)?);
        }
        input::check_long_values(&records, self.resolved)?;
        self.send(
            SourceEvent::Batch {
                sub: SUBSCRIPTION,
                records,
            },
            newest,
        )
        .await?;
        self.has_buffered_records = true;
        self.missing.accept();
        Ok(())
    }

    /// Declares that all commits up to and including `time` were sent, and makes every such time restorable.
    ///
    /// Fails with [`LogError::MissingChanges`] while the log lacks a change up to `time` that it was given.
    pub async fn flush_until(&mut self, time: Ts) -> Result<(), LogError> {
        input::check_time(time)?;
        // Sending the changes again would not help a log that has stopped.
        self.writer()?;
        if let Some(earliest) = self.missing.earliest().filter(|earliest| *earliest <= time) {
            return Err(LogError::MissingChanges { time: earliest });
        }

        self.resolved = self.resolved.max(time);
        self.last_keys = self.last_keys.split_off(&self.resolved.next());
        self.send(
            SourceEvent::Resolved {
                sub: SUBSCRIPTION,
                ts: time,
            },
            time,
        )
        .await?;
        self.flush().await?;
        if self.checkpoint < time {
            self.writer = None;
            return Err(LogError::stopped(format!(
                "a flush has only reached {}",
                self.checkpoint
            )));
        }
        Ok(())
    }

    fn writer(&mut self) -> Result<&mut LogWriter<SingleWriter>, LogError> {
        if self.is_replaced {
            return Err(LogError::replaced(self.checkpoint));
        }
        self.writer.as_mut().ok_or_else(stopped_earlier)
    }

    async fn send(&mut self, mut event: SourceEvent, time: Ts) -> Result<(), LogError> {
        let resolved = self.resolved;
        for _ in 0..MAX_SEND_ATTEMPTS {
            let writer = self.writer()?;
            let host = writer.host_mut();
            host.now = host.now.max(time);
            host.resolved = resolved;
            event = match writer.observer().try_send(event) {
                Err(SendError::Full(event)) => event,
                sent => return sent.map_err(LogError::stopped),
            };
            if self.has_buffered_records && self.env.budget.used() > self.env.budget.limit() / 2 {
                self.flush().await?;
            } else {
                self.env.clock.sleep(FULL_QUEUE_DELAY).await;
            }
        }
        Err(LogError::Busy)
    }

    async fn flush(&mut self) -> Result<(), LogError> {
        // A step is not cancel-safe, so the writer is dropped together with this future.
        let mut writer = self.writer.take().ok_or_else(stopped_earlier)?;
        writer.request_flush();
        let result = loop {
            match writer.step().await {
                Ok(Step::Published(published)) => {
                    self.checkpoint = self.checkpoint.max(published.object);
                    if !writer.is_flush_requested() {
                        self.has_buffered_records = false;
                        break Ok(());
                    }
                }
                Ok(Step::Flushed) => {}
                Ok(Step::Idle(until)) => {
                    self.env
                        .clock
                        .sleep(until.saturating_sub(self.env.clock.now()))
                        .await
                }
                Ok(Step::Ended(_)) => {
                    return Err(LogError::stopped("it has reached the largest timestamp"));
                }
                Err(StepError::Retry(error)) => break Err(LogError::storage(error)),
                Err(StepError::Restart(_)) if writer.host_mut().is_replaced => {
                    self.is_replaced = true;
                    return Err(LogError::replaced(self.checkpoint));
                }
                Err(StepError::Restart(error)) => return Err(LogError::stopped(error)),
            }
        };
        self.writer = Some(writer);
        result
    }
}

fn stopped_earlier() -> LogError {
    LogError::stopped("an earlier flush failed or was cancelled")
}

async fn start_writer(
    storage: SharedStorage,
    checkpoint: Ts,
    env: &Env,
) -> Result<LogWriter<SingleWriter>, LogError> {
    let keys = write_keys(
        storage.as_ref(),
        env.clock.as_ref(),
        storage.keys().is_some(),
    )
    .await?;
    let flusher = Flusher::open(storage.clone(), FlusherConfig::new(STORE_ID), env)
        .await
        .map_err(LogError::storage)?;
    let task = PublisherConfig {
        task: archive::TASK.to_owned(),
        store_id: STORE_ID,
        ranges: vec![EncodedRange::ALL],
        start_ts: checkpoint,
        end_ts: Ts::MAX,
        global_checkpoint: Some(checkpoint),
    };
    let mut publisher = Publisher::open(task, storage.clone(), Arc::new(OwnCheckpoint), env)
        .await
        .map_err(LogError::storage)?;
    // From now on, an archive without a checkpoint has lost it.
    publisher.publish().await.map_err(LogError::storage)?;
    let config = ObserverConfig {
        shards: 1,
        cipher: keys.map(|keys| keys.slices),
        ..ObserverConfig::default()
    };
    let observer =
        Observer::start(config, env.clone(), [EncodedRange::ALL]).map_err(LogError::stopped)?;
    let region = RegionMeta {
        id: 1,
        conf_ver: 1,
        version: 1,
        range: EncodedRange::ALL,
    };
    observer
        .send(SourceEvent::Started {
            sub: SUBSCRIPTION,
            region,
            checkpoint_ts: checkpoint,
        })
        .await
        .map_err(LogError::stopped)?;
    let host = SingleWriter {
        storage,
        now: checkpoint,
        resolved: checkpoint,
        id: env.random.uuid().as_u64_pair().1,
        is_replaced: false,
    };
    let schedule = FlushSchedule::new(FLUSH_INTERVAL, u64::MAX, env.clock.now());
    Ok(LogWriter::new(
        host,
        env.clock.clone(),
        observer,
        flusher,
        publisher,
        schedule,
    ))
}
