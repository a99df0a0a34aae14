//! `sorting`: an archive in memory → fetch, verify, unzip, sort, zip, read back, one sorted part.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use pitr_archive::sorted::pace::Limits;
use pitr_archive::sorted::recover::is_sorted;
use pitr_archive::sorted::{SortRequest, Unsorted, sort_next};
use pitr_format::Ts;
use pitr_restore_worker::{Archive, Env};
use pitr_storage::{SharedStorage, open_url};

use crate::bench::Bench;
use crate::capture::{Discard, events_of, runtime};
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::clock::timed_async;
use crate::limits::{self, Corpus};
use crate::restore::restore_once;
use crate::rows::Shape;
use crate::{Error, Result, archive};

/// Slices as sidecars write them: each region has some in each flush.
const SLICE_LIMIT: u64 = 1 << 20;

/// The bench of one shape.
pub fn bench(shape: Shape, megabytes: usize) -> Result<Bench> {
    let corpus = Corpus::new(shape, megabytes)?;
    let mut bench = Bench::new(format!("sorting-{shape}"), corpus.bytes);
    limits::copy(&mut bench, &corpus);
    limits::sort(&mut bench, &corpus);
    limits::compress(&mut bench, &corpus)?;
    // To read the log and verify it.
    limits::decompress(&mut bench, &corpus)?;
    limits::sha256(&mut bench, &corpus);
    limits::crc64(&mut bench, &corpus);
    // For the metadata of what is written.
    limits::sha256(&mut bench, &corpus);
    limits::crc64(&mut bench, &corpus);
    let runtime = runtime()?;
    let storage = open_url("memory://")?;
    let events = events_of(&corpus);
    runtime.block_on(archive::write(storage.clone(), SLICE_LIMIT, events))?;
    let records = corpus.records().count() as u64;
    let storage: SharedStorage = Arc::new(ChangedStorage {
        storage,
        change: Discard::new(is_sorted),
    });
    bench.whole(&[], move || {
        runtime.block_on(sort_once(storage.clone(), records))
    });
    Ok(bench)
}

/// Counts the objects, or parts of them, that are read.
#[derive(Default)]
struct Reads {
    all: AtomicU64,
    of_unsorted_log: AtomicU64,
}

#[async_trait]
impl Change for Reads {
    async fn transfer(&self, path: &str, _bytes: usize) {
        self.all.fetch_add(1, Relaxed);
        if path.ends_with(".log") && !is_sorted(path) {
            self.of_unsorted_log.fetch_add(1, Relaxed);
        }
    }
}

/// Prints what a restore costs of a log that many flushes have written, and of the same log sorted.
pub fn history(megabytes: usize) -> Result<()> {
    let corpus = Corpus::new(Shape::Short, megabytes)?;
    let records = corpus.records().count() as u64;
    for flushes in [10, 100, 1000] {
        // Most flushes would be empty.
        if flushes > corpus.events.len() {
            break;
        }
        let runtime = runtime()?;
        let counted = Arc::new(ChangedStorage {
            storage: open_url("memory://")?,
            change: Reads::default(),
        });
        let storage: SharedStorage = counted.clone();
        let writing = archive::write_in(storage.clone(), SLICE_LIMIT, events_of(&corpus), flushes);
        runtime.block_on(writing)?;
        let reads = || counted.change.all.swap(0, Relaxed);
        reads();
        let log = runtime.block_on(restore_once(storage.clone(), records))?;
        let log_reads = reads();
        let sorting = runtime
            .block_on(sort(storage.clone(), records, Limits::default()))?
            .0;
        reads();
        let unsorted_reads = || counted.change.of_unsorted_log.swap(0, Relaxed);
        unsorted_reads();
        let sorted = runtime.block_on(restore_once(storage, records))?;
        expect_count("reads of the log after sorting it", unsorted_reads(), 0)?;
        println!(
            "history flushes={flushes} log {:.2} s, {log_reads} reads; sorted {:.2} s, {} reads; sorting {:.2} s",
            log.as_secs_f64(),
            sorted.as_secs_f64(),
            reads(),
            sorting.as_secs_f64()
        );
    }
    Ok(())
}

/// Prints how much of a processor the work takes that may take a quarter of one.
pub fn limited(megabytes: usize) -> Result<()> {
    let corpus = Corpus::new(Shape::Short, megabytes)?;
    let records = corpus.records().count() as u64;
    let runtime = runtime()?;
    let storage = open_url("memory://")?;
    let events = events_of(&corpus);
    runtime.block_on(archive::write(storage.clone(), SLICE_LIMIT, events))?;
    let limits = Limits {
        cpu_percent: 25,
        ..Limits::default()
    };
    let began = Instant::now();
    let (cpu, _) = runtime.block_on(sort(storage, records, limits))?;
    let share = cpu.as_secs_f64() / began.elapsed().as_secs_f64();
    println!("sorting-limited to 25 %: {:.0} %", share * 100.0);
    Ok(())
}

/// Sorts everything, and forgets it.
async fn sort_once(storage: SharedStorage, records: u64) -> Result<Duration> {
    let (time, object) = sort(storage.clone(), records, Limits::default()).await?;
    storage.delete(&object).await?;
    Ok(time)
}

/// Sorts everything into one object; fails unless all `records` are in it.
async fn sort(storage: SharedStorage, records: u64, limits: Limits) -> Result<(Duration, String)> {
    let dir = tempfile::tempdir()?;
    let archive = Archive::open(storage, Env::default()).await?;
    let request = SortRequest {
        stores: None,
        looks_back: true,
        until: Ts::MAX,
        part_bytes: u64::MAX,
        least_bytes: 0,
        temp_dir: dir.path().to_owned(),
        limits,
    };
    let (time, sorted) = timed_async(async {
        let mut unsorted = Unsorted::find(archive.storage(), &request).await?;
        let sorted = sort_next(&archive, &request, &mut unsorted).await?;
        Ok::<_, Error>(sorted.ok_or("there was nothing to sort")?)
    })
    .await;
    let sorted = sorted?;
    match sorted.records {
        found if found == records => Ok((time, sorted.object)),
        found => Err(format!("{found} records sorted instead of {records}").into()),
    }
}
