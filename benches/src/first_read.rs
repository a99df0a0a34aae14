//! How long the first value of the past takes to read, as `get` and `view` read it, from an archive with very many metas: the first
//! time, and with the index that the first time left on this machine.
//!
//! The value and its neighbors were written in a hundred of the flushes. Others write a hundred other regions.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_format::meta::{build_group, build_metadata, encode_metadata};
use pitr_format::object_name::{META_DIR, MetaName};
use pitr_format::record::append_record;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, Ts};
use pitr_operations::past::{Options, PastData};
use pitr_operations::timeline::{LogSource, Timeline, When};
use pitr_proto::backup::{CompressionType, DataFileInfo, FileType};
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::Versions;
use pitr_storage::{SharedStorage, open_url};
use sha2::{Digest as _, Sha256};

use crate::Result;
use crate::capture::runtime;
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::gaps::write_head;
use crate::planning::{SLICES, STEP, with_generated_metas, with_listed_logs};

/// Flushes in which the value was written, if there are that many.
const WRITES: u64 = 100;
/// Neighbors, each time: enough for a partition of their own.
const KEYS: u64 = 1_000;

/// Prints seconds, requests and bytes.
pub fn run(metas: u64) -> Result<()> {
    runtime()?.block_on(async {
        let end = Ts::new((metas + 2) * STEP);
        let heads = open_url("memory://")?;
        write_head(&heads, Ts::new(STEP), end).await?;
        let writes = WRITES.min(metas);
        for write in 0..writes {
            write_value(&heads, write * metas / writes + 1, write).await?;
        }
        let counted = Arc::new(ChangedStorage {
            storage: with_listed_logs(with_generated_metas(heads, metas), metas),
            change: Counted::default(),
        });
        let dir = tempfile::tempdir()?;
        let options = || Options {
            temp_dir: dir.path().to_owned(),
            cache_bytes: 1 << 30,
            index_dir: Some(dir.path().join("indexes")),
        };
        for (run, metas_to_read) in [("first", metas + writes), ("second", 0)] {
            let began = Instant::now();
            let storage: SharedStorage = counted.clone();
            let mut timeline = Timeline::open(storage, Env::default()).await?;
            timeline.temp_dir = Some(dir.path().to_owned());
            timeline.completeness_cache = Some(dir.path().join("completeness"));
            let source = LogSource::at(timeline, When::at(end));
            let data = PastData::open(source, Versions::Newest, options()).await?;
            let found = data.while_read(data.get(&key(KEYS / 2), end)).await?;
            let seconds = began.elapsed().as_secs_f64();
            let value = found.and_then(|found| found.value);
            if value.as_deref() != Some(&value_of(writes - 1)[..]) {
                return Err(format!("the value is {value:?}").into());
            }
            // A plan that is made of a kept index does not count its slices.
            if metas_to_read > 0 {
                let slices = data.plan().slices.write.slices;
                expect_count("slices in the plan", slices, metas * SLICES + writes)?;
            }
            let metas_read = std::mem::take(&mut *counted.change.metas.lock()).len();
            expect_count("metas read", metas_read as u64, metas_to_read)?;
            let [requests, bytes] = [&counted.change.requests, &counted.change.bytes]
                .map(|counter| counter.swap(0, Relaxed));
            println!(
                "first-read {run} metas={metas} {seconds:.1} s, {requests} requests, {:.1} MB",
                bytes as f64 / 1e6
            );
        }
        Ok(())
    })
}

fn key(number: u64) -> Vec<u8> {
    format!("a value {number:08}").into_bytes()
}

fn value_of(write: u64) -> Vec<u8> {
    format!("version {write:0>190}").into_bytes()
}

/// Writes a log file with one slice, and its metadata.
async fn write_value(storage: &SharedStorage, flush: u64, write: u64) -> Result<()> {
    let ts = Ts::new((flush + 1) * STEP);
    let record = WriteRecord::put(ts.prev(), Some(value_of(write).into())).to_bytes();
    let versioned = |number| EncodedKey::encode(&key(number)).at(ts).into_bytes();
    let mut plain = Vec::new();
    for number in 0..KEYS {
        append_record(&mut plain, &versioned(number), &record)?;
    }
    let info = DataFileInfo {
        cf: "write".to_owned(),
        r#type: FileType::Put as i32,
        start_key: versioned(0),
        end_key: versioned(KEYS - 1),
        sha256: Sha256::digest(&plain).to_vec().into(),
        number_of_entries: KEYS as i64,
        length: plain.len() as u64,
        range_length: plain.len() as u64,
        compression_type: CompressionType::Unknown as i32,
        min_ts: ts.get(),
        max_ts: ts.get(),
        min_begin_ts_in_default_cf: ts.prev().get(),
        ..DataFileInfo::default()
    };
    let path = format!("v1/20261221/10/2/{write:08}.log");
    let meta = build_metadata(2, Ts::ZERO, vec![build_group(path.clone(), vec![info])]);
    storage.put(&path, Bytes::from(plain).into()).await?;
    let name = MetaName::of_flush(Ts::new((flush + 3) * STEP), &meta).write();
    Ok(storage.put(&name, encode_metadata(&meta).into()).await?)
}

/// Counts what is read.
#[derive(Default)]
struct Counted {
    metas: Mutex<HashSet<String>>,
    requests: AtomicU64,
    bytes: AtomicU64,
}

#[async_trait]
impl Change for Counted {
    async fn transfer(&self, path: &str, bytes: usize) {
        if path.starts_with(META_DIR) {
            self.metas.lock().insert(path.to_owned());
        }
        self.requests.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }
}
