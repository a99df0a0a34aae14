//! `capture`: events of a source → shards → slices → seal → payloads of objects; no network.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use pitr_encryption::Keys;
use pitr_format::{EncodedRange, RecordBatch, Ts};
use pitr_observer::{
    Env, Flusher, FlusherConfig, Observer, ObserverConfig, ObserverHandle, SendError, SourceEvent,
};
use pitr_storage::{Payload, SharedStorage, Storage, open_url};
use prometheus::Registry;
use tokio::runtime::Runtime;

use crate::bench::Bench;
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::clock::timed_async;
use crate::limits::{self, Corpus};
use crate::rows::{REGIONS, Shape, region};
use crate::{Result, stages};

/// Bytes of rows that the observer may hold: more than any bench sends.
const MEMORY: u64 = 4 << 30;
/// A ts behind all rows.
pub const END: Ts = Ts::new(1 << 62);

/// An observer and its flusher over a storage.
pub struct Capture {
    observer: ObserverHandle,
    flusher: Flusher,
}

impl Capture {
    /// Starts an observer of all keys with two shards, and a subscription for the regions 1 to `regions`. It encrypts if the storage has keys.
    pub async fn start(storage: SharedStorage, regions: u64, slice_limit: u64) -> Result<Self> {
        let env = Env::with_registry(&Registry::new(), MEMORY)?;
        let cipher = match storage.keys() {
            Some(keys) => Some(keys.for_writing().await?.slices),
            None => None,
        };
        let config = ObserverConfig {
            slice_limit,
            cipher,
            ..ObserverConfig::default()
        };
        let observer = Observer::start(config, env.clone(), [EncodedRange::ALL])?;
        let config = FlusherConfig::new(1);
        let flusher = Flusher::open(storage, config, &env).await?;
        for id in 1..=regions {
            let started = SourceEvent::Started {
                sub: id,
                region: region(id),
                checkpoint_ts: Ts::new(1),
            };
            send(&observer, started).await?;
        }
        Ok(Capture { observer, flusher })
    }

    /// Where events go.
    pub fn observer(&self) -> &ObserverHandle {
        &self.observer
    }

    /// Seals what was sent and makes it durable, as the flush of this moment.
    pub async fn flush_at(&mut self, ts: Ts) -> Result<Flushed> {
        let mut generation = self.observer.seal().await?;
        if let Some(fault) = generation.faults().first() {
            return Err(format!("a row was not kept: {}", fault.reason).into());
        }
        let mut flushed = Flushed::default();
        for slice in generation.slices() {
            flushed.records += slice.info.number_of_entries as u64;
            flushed.plain_bytes += slice.info.length;
            flushed.stored_bytes += slice.info.range_length;
        }
        self.flusher.flush(&mut generation, ts).await?;
        Ok(flushed)
    }
}

/// Totals over the slices of a flush.
#[derive(Default)]
pub struct Flushed {
    records: u64,
    plain_bytes: u64,
    stored_bytes: u64,
}

/// A capture into a storage that counts the bytes of log files and drops them.
pub struct MeasuredCapture {
    capture: Capture,
    sink: Arc<ChangedStorage<Discard>>,
}

impl MeasuredCapture {
    /// See [`Capture::start`]. It encrypts with `keys` if there are any.
    pub async fn start(keys: &Keys, regions: u64, slice_limit: u64) -> Result<Self> {
        let sink = Arc::new(ChangedStorage {
            storage: open_url("memory://")?,
            change: Discard::new(|path| path.ends_with(".log")),
        });
        let capture = Capture::start(keys.open(sink.clone()), regions, slice_limit).await?;
        Ok(MeasuredCapture { capture, sink })
    }

    /// CPU time of `feed` and a flush. Fails unless the slices hold `records` of `bytes` in total, and the storage has received them.
    pub async fn round(
        &mut self,
        records: u64,
        bytes: u64,
        feed: impl AsyncFnOnce(&ObserverHandle) -> Result<()>,
    ) -> Result<Duration> {
        let (time, flushed) = timed_async(async {
            feed(&self.capture.observer).await?;
            self.capture.flush_at(Ts::new(1)).await
        })
        .await;

        let flushed = flushed?;
        expect_count("records captured", flushed.records, records)?;
        expect_count("bytes captured", flushed.plain_bytes, bytes)?;
        let uploaded = self.sink.change.discarded_bytes.swap(0, Relaxed);
        expect_count("bytes uploaded", uploaded, flushed.stored_bytes)?;

        // The next round writes into an empty storage.
        for object in self.sink.list("v1/").await? {
            self.sink.delete(&object.path).await?;
        }
        Ok(time)
    }
}

/// Keeps everything but the bytes of some objects, whose pieces are only read: a storage in memory makes room for the whole object and
/// copies it, while a real backend hands the pieces to the network or to the kernel.
pub struct Discard {
    is_discarded: fn(&str) -> bool,
    discarded_bytes: AtomicU64,
}

impl Discard {
    /// Discards the objects whose names `is_discarded` accepts.
    pub fn new(is_discarded: fn(&str) -> bool) -> Self {
        Discard {
            is_discarded,
            discarded_bytes: AtomicU64::new(0),
        }
    }
}

impl Change for Discard {
    fn write(&self, path: &str, data: Payload) -> Payload {
        if !(self.is_discarded)(path) {
            return data;
        }
        self.discarded_bytes.fetch_add(data.len(), Relaxed);
        let read = data.pieces(0..data.len()).find_map(std::io::Result::err);
        // What cannot be read fails in the storage behind.
        read.map_or(Bytes::new().into(), |_| data)
    }
}

/// Hands an event over, waiting while the queue is full.
pub async fn send(observer: &ObserverHandle, event: SourceEvent) -> Result<()> {
    match observer.try_send(event) {
        Ok(()) => Ok(()),
        Err(SendError::Full(event)) => Ok(observer.send(event).await?),
        Err(closed) => Err(closed.into()),
    }
}

/// [`send`] for each of the events.
pub async fn send_all(
    observer: &ObserverHandle,
    events: impl IntoIterator<Item = SourceEvent>,
) -> Result<()> {
    for event in events {
        send(observer, event).await?;
    }
    Ok(())
}

/// The events of a corpus, then the resolved ts of every region.
pub fn events_of(corpus: &Corpus) -> Vec<SourceEvent> {
    let batch = |(sub, records): &(u64, _)| SourceEvent::Batch {
        sub: *sub,
        records: RecordBatch::clone(records),
    };
    let mut events: Vec<_> = corpus.events.iter().map(batch).collect();
    events.extend((1..=REGIONS).map(|sub| SourceEvent::Resolved { sub, ts: END }));
    events
}

/// A runtime like the daemon's.
pub fn runtime() -> Result<Arc<Runtime>> {
    let built = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    Ok(Arc::new(built?))
}

/// The limits of everything between a record and a stored slice.
pub fn slice_limits(bench: &mut Bench, corpus: &Arc<Corpus>) -> Result<()> {
    limits::copy(bench, corpus);
    limits::crc64(bench, corpus);
    limits::sha256(bench, corpus);
    limits::compress(bench, corpus)
}

/// The bench of one shape.
pub fn bench(shape: Shape, megabytes: usize) -> Result<Bench> {
    let corpus = Corpus::new(shape, megabytes)?;
    let mut bench = Bench::new(format!("capture-{shape}"), corpus.bytes);
    slice_limits(&mut bench, &corpus)?;
    stages::build_slices(&mut bench, &corpus)?;
    bench.whole(&[], path(corpus, &Keys::default())?);
    Ok(bench)
}

/// The whole path, encrypted with `keys` if there are any.
pub fn path(corpus: Arc<Corpus>, keys: &Keys) -> Result<impl FnMut() -> Result<Duration> + use<>> {
    let runtime = runtime()?;
    let limit = ObserverConfig::default().slice_limit;
    let mut capture = runtime.block_on(MeasuredCapture::start(keys, REGIONS, limit))?;
    Ok(move || {
        let events = events_of(&corpus);
        let feed = async |observer: &ObserverHandle| send_all(observer, events).await;
        runtime.block_on(capture.round(corpus.record_count(), corpus.bytes, feed))
    })
}
