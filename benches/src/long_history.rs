//! Writes the log of many days with a simulated clock, for `make bench-history`.
//!
//! Day 0 inserts all rows. Each later day rewrites every tenth one, so that every block of a snapshot has changed rows: the worst case for
//! a restore.

use pitr_archive::{Env, meta_index};
use pitr_format::digest::ScanDigest;
use pitr_format::{RecordBatch, Ts};
use pitr_storage::{SharedStorage, open_url};

use crate::Result;
use crate::capture::runtime;
use crate::gaps::write_head;
use crate::log_store::{LogStore, REGIONS, STORES, region_start};
use crate::rows::{Row, Rows, Shape};

/// Between two flushes of a store, as a difference of timestamps.
const HOUR: u64 = 3_600_000 << 18;
const HOURS_PER_DAY: u64 = 24;
/// Days from 1970 to the start of the log, which is 2025-01-01.
const START_DAY: u64 = 20_089;
/// Days until a row is written again.
const CYCLE: u64 = 10;

/// Arguments of `write-history`.
#[derive(clap::Args)]
pub struct Args {
    /// URL of the archive.
    #[arg(long)]
    storage: String,
    /// MB of keys and values that the cluster holds.
    #[arg(long)]
    megabytes: u64,
    /// The first day to write. The archive must have the days before it.
    #[arg(long)]
    first_day: u64,
    /// The last day to write.
    #[arg(long)]
    last_day: u64,
}

/// Writes the days. Prints their end, and what a reader sees then.
pub fn run(args: &Args) -> Result<()> {
    let history = History::new(args.megabytes);
    let end = runtime()?.block_on(async {
        let storage = open_url(&args.storage)?;
        history.write(&storage, args.first_day, args.last_day).await
    })?;
    let digest = history.digest_after(args.last_day);
    println!("{end} {digest} over {} keys", digest.count());
    Ok(())
}

/// A cluster whose rows are known for every day.
pub struct History {
    rows: Rows,
    keys_per_region: u64,
}

impl History {
    /// With so many MB of keys and values.
    pub fn new(megabytes: u64) -> Self {
        let mut history = History {
            rows: Rows::new(Shape::Long),
            keys_per_region: 0,
        };
        let Row { key, value, .. } = history.row(0, 0, 0);
        let row_bytes = (key.len() + value.len()) as u64;
        history.keys_per_region = (megabytes * 1_000_000).div_ceil(row_bytes * STORES * REGIONS);
        history
    }

    /// Adds days to its log, and returns their end.
    pub async fn write(
        &self,
        storage: &SharedStorage,
        first_day: u64,
        last_day: u64,
    ) -> Result<Ts> {
        let hours = first_hour(first_day)..first_hour(last_day + 1);
        for number in 0..STORES {
            let mut store =
                LogStore::resume(storage, number, HOUR, HOURS_PER_DAY, hours.start).await?;
            for hour in hours.clone() {
                let mut changes = Vec::new();
                for region in 0..REGIONS {
                    changes.push((
                        region as usize,
                        self.changes(number * REGIONS + region, hour)?,
                    ));
                }
                store.flush(hour, changes).await?;
            }
        }
        let end = Ts::new(hours.end * HOUR);
        write_head(storage, Ts::new(first_hour(0) * HOUR), end).await?;
        while !meta_index::extend(storage, &Env::default()).await?.is_done {}
        Ok(end)
    }

    fn changes(&self, region: u64, hour: u64) -> Result<RecordBatch> {
        let day = hour / HOURS_PER_DAY - START_DAY;
        let mut records = RecordBatch::default();
        for key in 0..self.keys_per_region {
            if is_written(key, day) && hour_of(key, day) == hour {
                self.row(region, key, day)
                    .records(Shape::Long, &mut records)?;
            }
        }
        Ok(records)
    }

    /// The rows of a region have the numbers below this one.
    pub fn keys_per_region(&self) -> u64 {
        self.keys_per_region
    }

    /// Rows that are written on `day`.
    pub fn rows_written(&self, day: u64) -> u64 {
        let keys = (0..self.keys_per_region).filter(|key| is_written(*key, day));
        keys.count() as u64 * STORES * REGIONS
    }

    /// Computed from the rows, without reading the archive.
    fn digest_after(&self, day: u64) -> ScanDigest {
        let mut digest = ScanDigest::default();
        for key in 0..self.keys_per_region {
            let newest = (0..=day).rfind(|day| is_written(key, *day)).unwrap_or(0);
            for region in 0..STORES * REGIONS {
                let row = self.row(region, key, newest);
                digest.add(&row.key, &row.value);
            }
        }
        digest
    }

    fn row(&self, region: u64, key: u64, day: u64) -> Row {
        let ts = hour_of(key, day) * HOUR + 2 * key;
        let transaction = day * self.keys_per_region + key;
        Row {
            key: [region_start(region), key.to_be_bytes()].concat(),
            start_ts: Ts::new(ts + 1),
            commit_ts: Ts::new(ts + 2),
            ..self.rows.version(region, key as u32, transaction)
        }
    }
}

fn is_written(key: u64, day: u64) -> bool {
    day == 0 || key % CYCLE == day % CYCLE
}

/// Hours from 1970 to the start of a day of the log.
fn first_hour(day: u64) -> u64 {
    (START_DAY + day) * HOURS_PER_DAY
}

fn hour_of(key: u64, day: u64) -> u64 {
    first_hour(day) + key / CYCLE % HOURS_PER_DAY
}
