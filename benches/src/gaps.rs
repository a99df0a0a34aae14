//! How long it takes to prove a large archive complete, where each request takes 20 ms: the first time, and with
//! what the first time kept.
//!
//! Three stores flush in turn; every tenth flush, a region of each goes elsewhere and comes back.

use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use pitr_archive::coverage::{Completeness, prove};
use pitr_archive::{Archive, Env};
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::start_probe::{self, StartProbe};
use pitr_format::{Ts, checkpoint_ts, object_name};
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};
use pitr_storage::{SharedStorage, open_url};

use crate::Result;
use crate::capture::runtime;
use crate::check::expect_count;
use crate::log_store::{LogStore, STORES};

const LATENCY: Duration = Duration::from_millis(20);
/// Between two flushes of a store.
const STEP: u64 = 1 << 20;
/// Flushes after which a region goes elsewhere and comes back.
const FLUSHES_BETWEEN_MOVES: u64 = 10;

/// Prints seconds and the largest memory of the process for an archive of `metas` metas.
pub fn run(metas: u64) -> Result<()> {
    runtime()?.block_on(async {
        let storage = open_url("memory://")?;
        // Every store flushes equally often.
        let metas = metas - metas % STORES;
        let end = write(&storage, metas).await?;
        let slow = [Call::Read, Call::List].map(|call| Rule::always(call, Fault::Delay(LATENCY)));
        let plan = slow.into_iter().fold(FaultPlan::none(), FaultPlan::with);
        let slow: SharedStorage = FaultyStorage::new(storage, plan);
        let folder = tempfile::tempdir()?;
        let kept = folder.path().join("kept");
        let before = resident()?;
        for run in ["first", "second"] {
            let began = Instant::now();
            let archive = Archive::open(slow.clone(), Env::default()).await?;
            let coverage = prove(&archive, end, Some(&kept)).await?;
            let seconds = began.elapsed().as_secs_f64();
            if coverage.completeness() != Completeness::Proven {
                return Err(format!("not proven: {:?}", coverage.holes.first()).into());
            }
            expect_count("metas in the proof", coverage.metas, metas)?;
            let grown = resident()?.saturating_sub(before) >> 20;
            println!(
                "gaps {run} metas={metas} {seconds:.1} s, {grown} MiB above the archive's own"
            );
        }
        Ok(())
    })
}

/// The largest memory that the process had until now.
pub fn resident() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib.ok_or("no VmHWM")?.parse::<u64>()? << 10)
}

/// Writes the objects of an archive besides its log: it begins at `start`, when there was nothing, and reaches `end`.
pub async fn write_head(storage: &SharedStorage, start: Ts, end: Ts) -> Result<()> {
    let head = backup_meta::encode(&LogBackupMeta {
        cluster_id: 1,
        cluster_version: String::new(),
        start_ts: start,
        backup_schema_version: backup_meta::SCHEMA_VERSION,
    });
    storage.put(object_name::BACKUP_META, head.into()).await?;
    let probe = start_probe::encode(&StartProbe {
        task: "bench".to_owned(),
        start_ts: start,
        ranges: vec![(Bytes::new(), Bytes::new())],
        empty: true,
    })?;
    storage.put(object_name::START_PROBE, probe.into()).await?;
    let checkpoint = Bytes::copy_from_slice(&checkpoint_ts::encode(end));
    let path = object_name::checkpoint_path(1);
    Ok(storage.put(&path, checkpoint.into()).await?)
}

/// Writes the archive; its last checkpoint.
async fn write(storage: &SharedStorage, metas: u64) -> Result<Ts> {
    let (start, flushes) = (Ts::new(STEP), metas / STORES);
    let end = Ts::new((flushes + 1) * STEP);
    let mut stores = Vec::new();
    for store in 0..STORES {
        stores.push(LogStore::start(storage, store, STEP, FLUSHES_BETWEEN_MOVES).await?);
    }
    for flush in 1..=flushes {
        for store in &mut stores {
            store.flush(flush, Vec::new()).await?;
        }
    }
    write_head(storage, start, end).await?;
    Ok(end)
}
