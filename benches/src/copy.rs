//! `copy`: `archive copy` between two directories, one of them behind a slow line, by the clock. The limit is the rate at which that
//! storage alone reads or writes the same objects. The archive grows fourfold between two runs, to show that the memory does not.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::Env;
use pitr_budget::MemoryBudget;
use pitr_copy::{Copier, Options};
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, EncodedKey, KvRecord, OpKind, RecordBatch, Ts};
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};
use pitr_storage::{SharedStorage, open_url};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep_until};

use crate::capture::runtime;
use crate::changed_storage::{Change, ChangedStorage};
use crate::gaps::{resident, write_head};
use crate::log_store::{LogStore, REGIONS, STORES, region_start};
use crate::{Error, Result};

const STEP: u64 = 1 << 20;
/// Bytes a second.
const RATE: f64 = 50e6;
/// Of each request.
const LATENCY: Duration = Duration::from_millis(10);
const FLUSH_BYTES: usize = 4_000_000;
/// What `serve` gives its copy by default.
const MEMORY: u64 = 64 << 20;

/// One line that all requests share.
struct Line(Mutex<Instant>);

#[async_trait]
impl Change for Line {
    async fn transfer(&self, _: &str, bytes: usize) {
        self.upload(bytes as u64).await;
    }

    async fn upload(&self, bytes: u64) {
        let until = {
            let mut busy_until = self.0.lock();
            *busy_until =
                Instant::now().max(*busy_until) + Duration::from_secs_f64(bytes as f64 / RATE);
            *busy_until
        };
        sleep_until(until).await;
    }
}

fn local(dir: &Path) -> Result<SharedStorage> {
    Ok(open_url(&format!("local://{}", dir.display()))?)
}

fn slow(storage: SharedStorage) -> SharedStorage {
    let delays =
        [Call::Read, Call::List, Call::Write].map(|call| Rule::always(call, Fault::Delay(LATENCY)));
    let storage = FaultyStorage::new(
        storage,
        delays.into_iter().fold(FaultPlan::none(), FaultPlan::with),
    );
    Arc::new(ChangedStorage {
        storage,
        change: Line(Mutex::new(Instant::now())),
    })
}

/// Prints, for each size and for each side as the slow one: MB/s, the ratio to the limit, and the peak memory of the process.
pub fn run(megabytes: usize) -> Result<()> {
    runtime()?.block_on(async {
        for megabytes in [megabytes, 4 * megabytes] {
            let dir = tempfile::tempdir()?;
            let source = local(tempfile::tempdir_in(dir.path())?.keep().as_path())?;
            let end = write(
                &source,
                (megabytes * 1_000_000).div_ceil(FLUSH_BYTES * STORES as usize) as u64,
            )
            .await?;
            for side in ["source", "copy"] {
                let sides = |to: &Path| {
                    Ok::<_, Error>(if side == "source" {
                        (slow(source.clone()), local(to)?)
                    } else {
                        (source.clone(), slow(local(to)?))
                    })
                };
                let (from, to) = sides(tempfile::tempdir_in(dir.path())?.keep().as_path())?;
                let (bytes, limit) = transfer_unchecked(&from, &to).await?;
                let (from, to) = sides(tempfile::tempdir_in(dir.path())?.keep().as_path())?;
                let env = Env::system(MemoryBudget::new(MEMORY));
                let options = Options {
                    env,
                    temp_dir: dir.path().to_owned(),
                    concurrency: Options::CONCURRENCY,
                    bytes_per_second: 0,
                };
                // Resets the peak of the memory.
                std::fs::write("/proc/self/clear_refs", "5")?;
                let report = Copier::new(from, to, options).run().await?;
                report.judge()?;
                if report.latest() != Some(end) {
                    return Err(format!("the copy does not reach the end: {report:?}").into());
                }
                let (mb, peak) = (bytes as f64 / 1e6, resident()? >> 20);
                println!(
                    "copy slow={side} {mb:.0} MB: {:.1} MB/s {:.2}, {peak} MiB",
                    mb / report.seconds,
                    limit.as_secs_f64() / report.seconds
                );
            }
        }
        Ok(())
    })
}

/// Moves all objects in any order. Returns their bytes, and how long that took.
async fn transfer_unchecked(from: &SharedStorage, to: &SharedStorage) -> Result<(u64, Duration)> {
    let objects = from.list("").await?;
    let (bytes, began) = (
        objects.iter().map(|object| object.size).sum(),
        Instant::now(),
    );
    let transfers = futures::stream::iter(objects).map(async |object| {
        to.put(&object.path, from.get(&object.path).await?.into())
            .await
    });
    transfers
        .buffer_unordered(Options::CONCURRENCY)
        .try_collect::<()>()
        .await?;
    Ok((bytes, began.elapsed()))
}

/// A log of values that do not compress. Returns its end.
async fn write(storage: &SharedStorage, flushes: u64) -> Result<Ts> {
    let rng = &mut StdRng::seed_from_u64(1);
    for number in 0..STORES {
        let mut store = LogStore::start(storage, number, STEP, u64::MAX).await?;
        for flush in 1..=flushes {
            let key = EncodedKey::encode(&region_start(number * REGIONS));
            let (start, mut value) = (Ts::new(flush * STEP + 1), vec![0; FLUSH_BYTES]);
            rng.fill_bytes(&mut value);
            let record = |cf, at, value| KvRecord {
                cf,
                op: OpKind::Put,
                key: key.clone().at(at).into_bytes(),
                value,
            };
            let records = [
                record(Cf::Default, start, value.into()),
                record(
                    Cf::Write,
                    start.next(),
                    WriteRecord::put(start, None).to_bytes(),
                ),
            ];
            store
                .flush(flush, vec![(0, RecordBatch::of(&records)?)])
                .await?;
        }
    }
    let end = Ts::new((flushes + 1) * STEP);
    write_head(storage, Ts::new(STEP), end).await?;
    Ok(end)
}
