//! Whether a restore gets faster with more processors, and with more processes that share it.
//!
//! Rates are those of the clock. One process has one processor, then two. For several processes the storage is the limit: each
//! has a slow line of its own, so that two processors are enough for all of them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::try_join_all;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::engine::{Engine as _, EngineCf};
use pitr_restore_worker::restore::{KnownFiles, MemoryLedger, SharedRestore, Versions};
use pitr_restore_worker::target::EngineTarget;
use pitr_restore_worker::{Env, Plan, RestoreOptions};
use pitr_storage::{SharedStorage, open_url};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::capture::events_of;
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::limits::Corpus;
use crate::rows::{REGIONS, Shape};
use crate::{Result, archive, core};

/// Slices as large as they come.
const SLICE_LIMIT: u64 = 256 << 20;
/// Bytes a second that each process may read.
const LINE: u64 = 2_000_000;
const PROCESSES: usize = 16;

/// Prints MB/s and the ratio to one processor, and to one process.
pub fn run(megabytes: usize) -> Result<()> {
    let whole = Data::new(megabytes)?;
    let mut before = None;
    for processors in [1, 2] {
        core::keep_to(processors)?;
        let rate = whole.restore(1, None)?;
        let before = *before.get_or_insert(rate);
        println!(
            "parallel processors={processors} {rate:.1} {:.2}",
            rate / before
        );
    }
    // One process alone would take too long for everything.
    let part = Data::new(megabytes / PROCESSES)?;
    let alone = part.restore(1, Some(LINE))?;
    println!("parallel processes=1 {alone:.1} 1.00");
    let together = whole.restore(PROCESSES, Some(LINE))?;
    println!(
        "parallel processes={PROCESSES} {together:.1} {:.2}",
        together / alone
    );
    Ok(())
}

/// An archive in memory.
pub struct Data {
    pub storage: SharedStorage,
    pub bytes: u64,
    pub records: u64,
}

impl Data {
    pub fn new(megabytes: usize) -> Result<Self> {
        let corpus = Corpus::new(Shape::Long, megabytes.max(1))?;
        let storage = open_url("memory://")?;
        let writing = archive::write(storage.clone(), SLICE_LIMIT, events_of(&corpus));
        crate::capture::runtime()?.block_on(writing)?;
        Ok(Data {
            storage,
            bytes: corpus.bytes,
            records: corpus.record_count(),
        })
    }

    /// MB/s of so many processes together for a restore into a new engine; fails unless all records arrive.
    fn restore(&self, processes: usize, line: Option<u64>) -> Result<f64> {
        let storage = &self.storage;
        // Its threads may use the processors that this one may use now.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let (plan, _) = archive::plan_all(storage.clone()).await?;
            let dir = tempfile::tempdir()?;
            let engine = Arc::new(RocksEngine::open(&dir.path().join("db"))?);
            let (ledger, began) = (MemoryLedger::default(), Instant::now());
            let all = (0..processes).map(|_| {
                let storage = match line {
                    Some(rate) => behind_line(storage, rate),
                    None => storage.clone(),
                };
                let mut options = RestoreOptions::rocks(dir.path(), Env::default());
                // Several partitions for each process.
                options.batch_bytes = self.bytes / REGIONS / 2;
                if line.is_some() {
                    // One partition at a time, because there are few for so many processes.
                    options.sort_memory = 24 << 20;
                }
                work(&plan, storage, &ledger, &engine, options)
            });
            try_join_all(all).await?;
            let elapsed = began.elapsed();
            let count = |cf| engine.scan(cf, &[], &[]).count() as u64;
            let found = count(EngineCf::Default) + count(EngineCf::Write);
            expect_count("records restored", found, self.records)?;
            Ok(self.bytes as f64 / elapsed.as_secs_f64() / 1e6)
        })
    }
}

async fn work(
    plan: &Plan,
    storage: SharedStorage,
    ledger: &MemoryLedger,
    engine: &Arc<RocksEngine>,
    options: RestoreOptions,
) -> Result<()> {
    let target = EngineTarget::new(engine.clone(), options.env.spawner.clone());
    let restore = SharedRestore {
        region_bytes: options.batch_bytes,
        base: None,
        plan,
        storage,
        versions: Versions::All,
        ledger,
        index: None,
        known_files: &KnownFiles::default(),
    };
    restore.run(&target, options, Arc::default()).await?;
    Ok(())
}

/// The storage as seen over a connection of `rate` bytes a second.
pub fn behind_line(storage: &SharedStorage, rate: u64) -> SharedStorage {
    Arc::new(ChangedStorage {
        storage: storage.clone(),
        change: Line {
            rate,
            busy: Mutex::default(),
        },
    })
}

/// A line that carries so many bytes a second, one answer after the other.
struct Line {
    rate: u64,
    busy: Mutex<()>,
}

#[async_trait]
impl Change for Line {
    async fn transfer(&self, _path: &str, bytes: usize) {
        let _busy = self.busy.lock().await;
        sleep(Duration::from_secs_f64(bytes as f64 / self.rate as f64)).await;
    }
}
