//! Whether frequent flushes lengthen a restore. Two archives have the same snapshot, and then the same changes: 1 % of the rows a day, at
//! random. Three sidecars flush them every 3 minutes into one, and every 5 seconds into the other, which is sorted as `serve` does.
//!
//! Each request takes 20 ms. The records are read and merged, but not written, so no store adds the same time to both restores.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use pitr_archive::sorted::SortRequest;
use pitr_archive::sorted::pace::Limits;
use pitr_archive::{Archive, Env, meta_index};
use pitr_catalog::{Timeline, When};
use pitr_checks::replayed_state;
use pitr_format::digest::ScanDigest;
use pitr_format::{RecordBatch, Ts};
use pitr_reader::LogSource;
use pitr_snapshots::derived_snapshot;
use pitr_storage::SharedStorage;
use pitr_tasks::log::compact::{self, LEAST_PACED_BYTES, PART_BYTES};

use crate::capture::runtime;
use crate::check::expect_count;
use crate::first_read::delayed;
use crate::gaps::write_head;
use crate::log_store::{LogStore, REGIONS, STORES, region_start};
use crate::long_history::History;
use crate::paged_storage::PagedStorage;
use crate::rows::{Row, Rows, Shape};
use crate::{Result, core};

const DEFAULT_SECONDS: u64 = 180;
const PACED_SECONDS: u64 = 5;
const HOUR_SECONDS: u64 = 3600;
/// The time in which as many rows change as there are.
const TURNOVER_SECONDS: u64 = 100 * 24 * HOUR_SECONDS;
/// A second, as a difference of timestamps.
const SECOND: u64 = 1000 << 18;

/// Prints the seconds and requests of both restores, and the ratio of the seconds. The log lasts until the paced one has `metas`.
pub fn run(megabytes: u64, metas: u64) -> Result<()> {
    core::keep_to(usize::MAX)?;
    let seconds = (metas / STORES * PACED_SECONDS).next_multiple_of(DEFAULT_SECONDS);
    runtime()?.block_on(async {
        let dir = tempfile::tempdir()?;
        let origin = Origin::write(megabytes, dir.path()).await?;
        let mut baseline = None;
        for interval in [DEFAULT_SECONDS, PACED_SECONDS] {
            let storage = origin.copy().await?;
            let end = origin
                .add_log(&storage, seconds, interval, dir.path())
                .await?;

            let (slow, began) = (delayed(storage), Instant::now());
            let digest = origin.restore(slow.clone(), end, dir.path()).await?;
            let took = began.elapsed().as_secs_f64();
            let (expected, first_took) = *baseline.get_or_insert((digest, took));
            if digest != expected {
                return Err("the two archives restore different data".into());
            }
            println!(
                "flush-pace every={interval} metas={} {took:.1} s, {} requests, {:.2}",
                seconds / interval * STORES,
                slow.change.requests.load(Relaxed),
                took / first_took
            );
        }
        Ok(())
    })
}

/// An archive that ends with its snapshot.
struct Origin {
    storage: SharedStorage,
    start: Ts,
    snapshot: Ts,
    keys_per_region: u64,
}

impl Origin {
    async fn write(megabytes: u64, dir: &Path) -> Result<Self> {
        let (storage, history) = (PagedStorage::open()?, History::new(megabytes));
        let snapshot = history.write(&storage, 0, 0).await?;
        let archive = Archive::open(storage.clone(), Env::default()).await?;
        let start = archive.info.log_min();
        let source = LogSource::whole(Timeline::of(archive).await?);
        derived_snapshot::make(source, dir.to_owned(), Default::default()).await?;
        Ok(Origin {
            storage,
            start,
            snapshot,
            keys_per_region: history.keys_per_region(),
        })
    }

    /// The copy shares the bytes of the objects.
    async fn copy(&self) -> Result<SharedStorage> {
        let copy = PagedStorage::open()?;
        for object in self.storage.list("").await? {
            let bytes = self.storage.get(&object.path).await?;
            copy.put(&object.path, bytes.into()).await?;
        }
        Ok(copy)
    }

    /// Writes a log of so many seconds, and returns its end.
    async fn add_log(
        &self,
        storage: &SharedStorage,
        seconds: u64,
        interval: u64,
        dir: &Path,
    ) -> Result<Ts> {
        let (step, rounds) = (interval * SECOND, seconds / interval);
        let first = self.snapshot.get() / step;
        let mut stores = Vec::new();
        for number in 0..STORES {
            let between_moves = HOUR_SECONDS / interval;
            stores.push(LogStore::resume(storage, number, step, between_moves, first).await?);
        }

        let rows = Rows::new(Shape::Long);
        for round in 0..rounds {
            let (from, to) = (round * interval, (round + 1) * interval);
            for (number, store) in (0..).zip(&mut stores) {
                let changes = self.changes(&rows, number, from, to)?;
                store.flush(first + round, changes).await?;
            }
            if to.is_multiple_of(HOUR_SECONDS) || to == seconds {
                let end = self.time(to);
                write_head(storage, self.start, end).await?;
                while !meta_index::extend(storage, &Env::default()).await?.is_done {}
                if interval == PACED_SECONDS {
                    sort_older_log(storage, end, dir).await?;
                }
            }
        }
        Ok(self.time(seconds))
    }

    fn time(&self, seconds: u64) -> Ts {
        Ts::new(self.snapshot.get() + seconds * SECOND)
    }

    /// Returns what a store commits between two seconds of the log, by region.
    fn changes(
        &self,
        rows: &Rows,
        store: u64,
        from: u64,
        to: u64,
    ) -> Result<Vec<(usize, RecordBatch)>> {
        let changed_until =
            |second: u64| (second * self.keys_per_region * REGIONS).div_ceil(TURNOVER_SECONDS);
        let mut batches = BTreeMap::<usize, RecordBatch>::new();
        for second in from..to {
            let first = changed_until(second);
            for change in first..changed_until(second + 1) {
                let random = (change * STORES + store).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                let (region, key) = (
                    (random >> 56) % REGIONS,
                    (random >> 16) % self.keys_per_region,
                );
                let (id, start) = (
                    store * REGIONS + region,
                    self.time(second).get() + 2 * (change - first) + 1,
                );
                let row = Row {
                    key: [region_start(id), key.to_be_bytes()].concat(),
                    start_ts: Ts::new(start),
                    commit_ts: Ts::new(start + 1),
                    ..rows.version(id, key as u32, self.keys_per_region + change)
                };
                row.records(Shape::Long, batches.entry(region as usize).or_default())?;
            }
        }
        Ok(batches.into_iter().collect())
    }

    /// Opens the archive, proves that it is complete, and reads all records.
    async fn restore(&self, storage: SharedStorage, at: Ts, dir: &Path) -> Result<ScanDigest> {
        let mut timeline = Timeline::open(storage, Env::default()).await?;
        // As in `restore point`: the slices of a week do not fit into memory.
        timeline.temp_dir = Some(dir.to_owned());
        let state = LogSource::at(timeline, When::at(at)).open().await?;
        if state.base.as_ref().map(|base| base.ts) != Some(self.snapshot) {
            return Err("the restore does not begin with the snapshot".into());
        }
        let digest = replayed_state::digest(&state, dir).await?;
        let keys = self.keys_per_region * REGIONS * STORES;
        expect_count("keys restored", digest.count(), keys)?;
        Ok(digest)
    }
}

async fn sort_older_log(storage: &SharedStorage, checkpoint: Ts, dir: &Path) -> Result<()> {
    let archive = Archive::open(storage.clone(), Env::default()).await?;
    let request = SortRequest {
        stores: None,
        looks_back: false,
        until: checkpoint.earlier(HOUR_SECONDS * 1000),
        part_bytes: PART_BYTES,
        least_bytes: LEAST_PACED_BYTES,
        temp_dir: dir.to_owned(),
        limits: Limits::default(),
    };
    Ok(compact::sort_all(&archive, &request, |_| ()).await?)
}
