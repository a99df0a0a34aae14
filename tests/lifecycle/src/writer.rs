//! The product's observer as the writer of the log, beside a store with one region.

use std::error::Error;
use std::sync::Arc;

use async_trait::async_trait;
use pitr_format::cipher::SliceCipher;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, EncodedKey, EncodedRange, KvRecord, OpKind, RecordBatch, Ts};
use pitr_observer::{
    FlushTable, Flusher, FlusherConfig, Observer, ObserverConfig, ObserverHandle, ProgressSink,
    Publisher, PublisherConfig, RegionMeta, SinkError, SourceEvent,
};
use pitr_storage::SharedStorage;

use crate::process::Process;

/// The longest value that TiKV stores in its write record.
const MAX_SHORT_VALUE: usize = 255;

/// The record of a long value, if it is one, and that of the commit.
pub fn records_of(
    key: &[u8],
    value: Option<&[u8]>,
    start: Ts,
    commit: Ts,
) -> (Option<KvRecord>, KvRecord) {
    let record = |cf, at, value| KvRecord {
        cf,
        op: OpKind::Put,
        key: EncodedKey::encode(key).at(at).into_bytes(),
        value,
    };
    let long = value.filter(|value| value.len() > MAX_SHORT_VALUE);
    let write = match value {
        Some(value) => WriteRecord::put(start, long.is_none().then(|| value.to_vec().into())),
        None => WriteRecord::delete(start),
    };
    let long = long.map(|value| record(Cf::Default, start, value.to_vec().into()));
    (long, record(Cf::Write, commit, write.to_bytes()))
}

/// With one store, what that has made durable is durable.
struct OnlyStore;

#[async_trait]
impl ProgressSink for OnlyStore {
    async fn tell(&self, table: &FlushTable) -> Result<Option<Ts>, SinkError> {
        Ok(Some(table.checkpoint))
    }

    async fn set_storage_checkpoint(&self, _: Ts) -> Result<(), SinkError> {
        Ok(())
    }
}

/// One life of the observer.
pub struct Writer {
    observer: ObserverHandle,
    flusher: Flusher,
    publisher: Publisher,
}

impl Writer {
    /// Continues the log from `checkpoint`.
    pub async fn start(
        process: &Arc<Process>,
        storage: SharedStorage,
        ranges: Vec<EncodedRange>,
        checkpoint: Ts,
        claim: u64,
        cipher: Option<SliceCipher>,
    ) -> Result<Self, Box<dyn Error>> {
        let env = process.writer_env();
        let config = PublisherConfig {
            task: "model".to_owned(),
            store_id: 1,
            ranges: ranges.clone(),
            start_ts: checkpoint,
            end_ts: Ts::MAX,
            global_checkpoint: None,
        };
        let publisher = Publisher::open(config, storage.clone(), Arc::new(OnlyStore), &env).await?;
        let mut flusher = Flusher::open(storage, FlusherConfig::new(1), &env).await?;
        flusher.set_claim(claim);
        let one_of_each = ObserverConfig {
            shards: 1,
            encoders: 1,
            queue_events: 16,
            cipher,
            ..ObserverConfig::default()
        };
        let observer = Observer::start(one_of_each, env, ranges)?;
        let region = RegionMeta {
            id: 1,
            conf_ver: 1,
            version: 1,
            range: EncodedRange::ALL,
        };
        let started = SourceEvent::Started {
            sub: 1,
            region,
            checkpoint_ts: checkpoint,
        };
        observer.send(started).await?;
        Ok(Writer {
            observer,
            flusher,
            publisher,
        })
    }

    /// Makes the records durable, and publishes that there are no others up to `resolved`.
    pub async fn flush(
        &mut self,
        records: &[KvRecord],
        resolved: Ts,
        now: Ts,
    ) -> Result<(), Box<dyn Error>> {
        if !records.is_empty() {
            let records = RecordBatch::of(records)?;
            self.observer
                .send(SourceEvent::Batch { sub: 1, records })
                .await?;
        }
        self.observer
            .send(SourceEvent::Resolved {
                sub: 1,
                ts: resolved,
            })
            .await?;
        let mut generation = self.observer.seal().await?;
        let proof = self.flusher.flush(&mut generation, now).await?;
        self.publisher.absorb(&proof);
        self.publisher.publish().await?;
        Ok(())
    }
}
