//! `opening`: what a restore asks of the storage until it has a proven plan, behind a log with a snapshot for every day. The newest
//! snapshot is a day old.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use pitr_archive::Env;
use pitr_archive::coverage::Completeness;
use pitr_catalog::Timeline;
use pitr_reader::LogSource;
use pitr_snapshots::derived_snapshot;
use pitr_storage::{SharedStorage, open_url};

use crate::Result;
use crate::capture::runtime;
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::long_history::History;

/// Counts what is read and listed.
#[derive(Default)]
struct Requests {
    reads: AtomicU64,
    listings: AtomicU64,
    names: AtomicU64,
}

#[async_trait]
impl Change for Requests {
    async fn transfer(&self, _path: &str, _bytes: usize) {
        self.reads.fetch_add(1, Relaxed);
    }

    async fn listed(&self, objects: usize) {
        self.listings.fetch_add(1, Relaxed);
        self.names.fetch_add(objects as u64, Relaxed);
    }
}

/// Prints a line after the first day, after a tenth of `days`, and after all.
pub fn run(days: u64) -> Result<()> {
    runtime()?.block_on(async {
        let (storage, dir) = (open_url("memory://")?, tempfile::tempdir()?);
        let history = History::new(1);
        history.write(&storage, 0, 0).await?;
        for day in 1..=days {
            let source = LogSource::whole(Timeline::open(storage.clone(), Env::default()).await?);
            let snapshot =
                derived_snapshot::make(source, dir.path().to_owned(), Default::default()).await?;
            expect_count(
                "keys in the snapshot",
                snapshot.keys,
                history.rows_written(0),
            )?;
            history.write(&storage, day, day).await?;
            if [1, days / 10, days].contains(&day) {
                measure(day, history.rows_written(day), storage.clone()).await?;
            }
        }
        Ok(())
    })
}

/// `rows` were written after the newest snapshot.
async fn measure(day: u64, rows: u64, storage: SharedStorage) -> Result<()> {
    let change = Requests::default();
    let counted = Arc::new(ChangedStorage { storage, change });
    let timeline = Timeline::open(counted.clone(), Env::default()).await?;
    let plan = LogSource::whole(timeline).open().await?;
    if plan.base.is_none() {
        return Err(format!("the plan of {day} days uses no snapshot").into());
    }
    expect_count("write records in the plan", plan.slices.write.records, rows)?;
    if plan
        .log
        .as_ref()
        .is_none_or(|log| log.completeness.verdict() != Completeness::Proven)
    {
        return Err(format!("the log of {day} days is not proven").into());
    }
    let Requests {
        reads,
        listings,
        names,
    } = &counted.change;
    let [reads, listings, names] = [reads, listings, names].map(|count| count.load(Relaxed));
    println!("opening days={day} {reads} reads, {listings} listings, {names} names");
    Ok(())
}
