//! What retention, the copy and readers need for a log of three stores that flush every five seconds, with the memory budget of a job of
//! `serve`. Each meta has one slice. Log files are only listed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use pitr_archive::coverage::{self, Completeness};
use pitr_archive::inventory::gaps;
use pitr_archive::plan::{JudgedPlan, WorkFiles};
use pitr_archive::truncation::Sweep;
use pitr_archive::verdict::Origin;
use pitr_archive::{Archive, Env, Window, meta_index};
use pitr_budget::MemoryBudget;
use pitr_copy::{Copier, Options};
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange, EarlierMetas};
use pitr_format::meta::{build_group, build_metadata, encode_metadata};
use pitr_format::object_name::{META_DIR, MetaName, log_folder};
use pitr_format::seal::SealedMeta;
use pitr_format::sha256::Sha256;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::backup::{DataFileInfo, FileType};
use pitr_storage::{ObjectInfo, SharedStorage, open_url};

use crate::capture::runtime;
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::first_read::{self, PAGE};
use crate::gaps::{resident, write_head};
use crate::generated_storage::GeneratedStorage;
use crate::log_store::STORES;
use crate::{Result, core};

const BEGIN_MS: u64 = 1_700_000_000_000;
const INTERVAL_MS: u64 = 5_000;
const MEMORY: u64 = 64 << 20;
const LOG_BYTES: u64 = 5_000;
/// One of eight days expires at a time, and a restore reads the last one.
const DAYS: u64 = 8;
/// The flushes of a store between two passes of the copy.
const ROUNDS_PER_PASS: u64 = 12;

/// Prints seconds, memory and requests for each kind of work.
pub fn run(metas: u64) -> Result<()> {
    core::keep_to(usize::MAX)?;
    pitr_allocator::return_memory_soon();
    let rounds = (metas / STORES).max(2 * ROUNDS_PER_PASS);
    runtime()?.block_on(async {
        for is_sealed in [true, false] {
            let (log, dir) = (
                Log::generate(rounds, is_sealed).await?,
                tempfile::tempdir()?,
            );
            log.retain().await?;
            log.read(dir.path()).await?;
            log.copy(dir.path()).await?;
        }
        Ok(())
    })
}

struct Log {
    rounds: u64,
    is_sealed: bool,
    objects: Vec<ObjectInfo>,
    requests: Arc<Requests>,
    source: SharedStorage,
}

impl Log {
    async fn generate(rounds: u64, is_sealed: bool) -> Result<Self> {
        let stored = open_url(&format!("memory://source-{is_sealed}"))?;
        write_head(&stored, time(0), time(rounds)).await?;
        let metas = Vec::from_iter((0..rounds * STORES).map(|number| meta(number, is_sealed).0));
        if is_sealed {
            first_read::write_seals(&stored, (time(0), time(rounds)), &metas).await?;
        }
        let metas = metas.into_iter().map(|meta| ObjectInfo {
            path: [META_DIR, &meta.name].concat(),
            size: meta.size,
        });
        let logs = (0..rounds * STORES).map(|number| ObjectInfo {
            path: log_path(number),
            size: LOG_BYTES,
        });
        let mut log = Log {
            rounds,
            is_sealed,
            objects: metas.chain(logs).collect(),
            requests: Arc::default(),
            source: stored.clone(),
        };
        log.source = log.added_to(stored);
        while !meta_index::extend(&log.source, &env()).await?.is_done {}
        Ok(log)
    }

    fn added_to(&self, stored: SharedStorage) -> SharedStorage {
        let (objects, is_sealed) = (self.objects.iter().cloned(), self.is_sealed);
        let content = move |number| meta(number, is_sealed).1;
        Arc::new(ChangedStorage {
            storage: Arc::new(GeneratedStorage::new(stored, objects, content)),
            change: self.requests.clone(),
        })
    }

    /// The proof and the plan of a truncation.
    async fn retain(&self) -> Result<()> {
        self.measure("retention", async {
            let archive = Archive::open(self.source.clone(), env()).await?;
            let proof = coverage::prove(&archive, time(self.rounds), None).await?;
            if proof.completeness() != Completeness::Proven {
                return Err(format!("not proven: {:?}", proof.holes.first()).into());
            }
            let expired = self.rounds / DAYS;
            let until = Ts::compose(time(expired).physical_ms() + 1_000, 0);
            let (_, metas) = Sweep::plan_packed(&archive, until).await?;
            expect_count("expired metas", metas.len() as u64, expired * STORES)
        })
        .await
    }

    async fn read(&self, dir: &Path) -> Result<()> {
        let end = time(self.rounds);
        self.measure("plan", async {
            let archive = Archive::open(self.source.clone(), env()).await?;
            let last_day = self.rounds / DAYS;
            let start = time(self.rounds - last_day);
            let window = Window {
                start: Some(start),
                restored: end,
                ranges: Vec::new(),
                log_only: true,
            };
            let facts = gaps::of_catalog(&archive, Vec::new());
            let files = WorkFiles {
                temp_dir: Some(dir),
                proof_cache: None,
            };
            let judged =
                JudgedPlan::new(&archive, &window, facts, Origin::state(start), files).await?;
            let plan = judged.refuse_gaps()?.plan;
            expect_count("slices in the plan", plan.write.slices, last_day * STORES)
        })
        .await?;

        // The log has to prove that the key was never written. With default settings, at most half of it follows the last snapshot.
        for (name, at) in [("get-half", time(self.rounds / 2)), ("get-whole", end)] {
            self.measure(name, async {
                let slow = first_read::delayed(self.source.clone());
                let (_, slices) = first_read::get(slow, b"absent", at).await?;
                expect_count("slices in the plan", slices, 0)
            })
            .await?;
        }
        Ok(())
    }

    /// The passes of a copy that has all objects already.
    async fn copy(&self, dir: &Path) -> Result<()> {
        let copier = |copy| {
            let options = Options {
                env: env(),
                temp_dir: dir.to_owned(),
                concurrency: Options::CONCURRENCY,
                bytes_per_second: 0,
            };
            Copier::new(self.source.clone(), copy, options).with_cache(Some(dir.join("cache")))
        };
        let stored = open_url(&format!("memory://copy-{}", self.is_sealed))?;
        copier(stored.clone()).begin().await?;
        let copier = copier(self.added_to(stored));
        for (name, behind) in [("copy-full", ROUNDS_PER_PASS), ("copy-recent", 0)] {
            let end = time(self.rounds - behind);
            write_head(&self.source, time(0), end).await?;
            self.measure(name, async {
                let report = copier.run().await?;
                if report.latest() != Some(end) {
                    return Err(format!("the copy does not reach the end: {report:?}").into());
                }
                Ok(report.judge()?)
            })
            .await?;
        }
        Ok(())
    }

    async fn measure(&self, name: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        let metas = self.rounds * STORES;
        // Pages that the allocator has not returned yet would hide the growth. Small runs only test the benchmark.
        tokio::time::sleep(Duration::from_millis(metas.min(20_000) / 10)).await;
        // Resets the peak of the memory.
        std::fs::write("/proc/self/clear_refs", "5")?;
        self.requests.take();
        let (before, began) = (resident()?, Instant::now());
        Box::pin(work).await?;
        let (seconds, [reads, listings]) = (began.elapsed().as_secs_f64(), self.requests.take());
        let grown = resident()?.saturating_sub(before) >> 20;
        let proof = if self.is_sealed { "sealed" } else { "chained" };
        println!(
            "retained {proof} {name} metas={metas} {seconds:.1} s, {grown} MiB, {reads} reads, {listings} listings"
        );
        Ok(())
    }
}

fn env() -> Env {
    Env::system(MemoryBudget::new(MEMORY))
}

/// The checkpoint after so many flushes of each store.
fn time(rounds: u64) -> Ts {
    Ts::compose(BEGIN_MS + rounds * INTERVAL_MS, 0)
}

/// The oldest transaction, the oldest and newest record, and the flush of a meta. They vary, because regular names compress too well.
fn times(number: u64) -> [Ts; 4] {
    let random = Sha256::digest(number.to_le_bytes());
    let begin = time(number / STORES).physical_ms();
    [(0, 1), (2, 300), (4, 4_700), (6, 5_001)].map(|(at, ms)| {
        let ts = Ts::compose(begin + ms + u64::from(random[at]), 0);
        Ts::new(ts.get() + u64::from(random[at + 1] % 32))
    })
}

fn log_path(number: u64) -> String {
    let [_, oldest, newest, _] = times(number);
    let (folder, store) = (log_folder(newest), number % STORES + 1);
    format!("{folder}{store}/{oldest}-{number:036}.log")
}

fn meta(number: u64, is_sealed: bool) -> (SealedMeta, Bytes) {
    let (round, store) = (number / STORES, number % STORES + 1);
    let [begin, oldest, newest, flush_ts] = times(number);
    let key = |ts| EncodedKey::encode(b"row").at(ts).into_bytes();
    let info = DataFileInfo {
        cf: "write".to_owned(),
        r#type: FileType::Put as i32,
        start_key: key(newest),
        end_key: key(oldest),
        sha256: Sha256::digest(number.to_be_bytes()).to_vec().into(),
        number_of_entries: 100,
        length: LOG_BYTES,
        range_length: LOG_BYTES,
        min_ts: oldest.get(),
        max_ts: newest.get(),
        min_begin_ts_in_default_cf: begin.get(),
        ..DataFileInfo::default()
    };
    let metadata = build_metadata(
        store,
        Ts::ZERO,
        vec![build_group(log_path(number), vec![info])],
    );
    let name = MetaName::of_flush(flush_ts, &metadata);
    let (mut path, mut bytes) = (name.write(), encode_metadata(&metadata));
    if !is_sealed {
        let previous = number.checked_sub(STORES).map(times);
        let note = ChainNote {
            earlier: Vec::from_iter(previous.map(|[.., max_ts, flush_ts]| EarlierMetas {
                count: round,
                flush_ts,
                max_ts,
            })),
            covered: vec![CoveredRange {
                range: EncodedRange::ALL,
                from: time(round),
                to: time(round + 1),
            }],
            ..ChainNote::default()
        };
        let link = ChainLink {
            writer: store,
            number: round + 1,
        };
        (path, bytes) = (
            link.add_to(&path),
            note.append_to(&bytes, &metadata.file_groups[0].path),
        );
    }
    (first_read::describe(path, &name, &bytes), bytes)
}

/// Counts successful reads, and the pages of listings.
#[derive(Default)]
struct Requests {
    reads: AtomicU64,
    listings: AtomicU64,
}

impl Requests {
    fn take(&self) -> [u64; 2] {
        [&self.reads, &self.listings].map(|count| count.swap(0, Relaxed))
    }
}

#[async_trait]
impl Change for Arc<Requests> {
    async fn transfer(&self, _: &str, _: usize) {
        self.reads.fetch_add(1, Relaxed);
    }

    async fn listed(&self, objects: usize) {
        self.listings
            .fetch_add(objects.div_ceil(PAGE).max(1) as u64, Relaxed);
    }
}
