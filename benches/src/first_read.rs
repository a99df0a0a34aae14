//! The cost of the first value that `get` reads from a long log without a snapshot, with a cold cache and 20 ms per request. The archive
//! has the index that `serve` maintains, and either the chain of a sidecar or the seals of TiKV's own log.
//!
//! The value and its neighbors were written in a hundred of the flushes. Every flush writes a hundred other regions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use pitr_archive::{catalog, meta_index};
use pitr_catalog::{Timeline, When};
use pitr_format::catalog::seal_sums::SealSum;
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange, EarlierMetas};
use pitr_format::meta::{build_group, build_metadata, encode_metadata};
use pitr_format::object_name::{META_DIR, META_INDEX_DIR, MetaName};
use pitr_format::record::append_record;
use pitr_format::seal::{self, SealPart, SealedMeta, Seals};
use pitr_format::sha256::Sha256;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::backup::{CompressionType, DataFileGroup, DataFileInfo, FileType};
use pitr_queries::{Access, Options, PastData};
use pitr_reader::{KeySelection, LogSource, Purpose};
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::Versions;
use pitr_storage::{ObjectInfo, SharedStorage, open_url};

use crate::Result;
use crate::capture::runtime;
use crate::changed_storage::{Change, ChangedStorage};
use crate::check::expect_count;
use crate::gaps::write_head;
use crate::generated_storage::GeneratedStorage;
use crate::planning::{self, STEP, with_listed_logs};

/// Flushes in which the value was written, if there are that many.
const WRITES: u64 = 100;
/// Neighbors, each time: enough for a partition of their own.
const KEYS: u64 = 1_000;
const LATENCY: Duration = Duration::from_millis(20);
/// Names in one page of a cloud's listing.
pub const PAGE: usize = 1_000;
const METAS_PER_SEAL_PART: usize = 25_000;

/// Prints seconds, requests and bytes.
pub fn run(metas: u64) -> Result<()> {
    runtime()?.block_on(async {
        for (proof, is_sealed) in [("chained", false), ("sealed", true)] {
            let (end, writes) = (flush_ts(metas - 1), WRITES.min(metas));
            let storage = write_archive(metas, writes, is_sealed).await?;
            let index: u64 = storage.list(META_INDEX_DIR).await?.iter().map(|object| object.size).sum();
            let (counted, began) = (delayed(storage), Instant::now());
            let (value, slices) = get(counted.clone(), &key(KEYS / 2), end).await?;
            let seconds = began.elapsed().as_secs_f64();
            if value != Some(value_of(writes - 1)) {
                return Err(format!("the value is {value:?}").into());
            }
            expect_count("slices in the plan", slices, writes)?;
            let [bytes, index] = [counted.change.bytes.load(Relaxed), index].map(|bytes| bytes as f64 / 1e6);
            let requests = counted.change.requests.load(Relaxed);
            println!("first-read {proof} metas={metas} {seconds:.1} s, {requests} requests, {bytes:.1} MB; the index has {index:.0} MB");
        }
        Ok(())
    })
}

/// Adds the latency of a cloud to reads and listings, and counts them.
pub fn delayed(storage: SharedStorage) -> Arc<ChangedStorage<Counted>> {
    Arc::new(ChangedStorage {
        storage,
        change: Counted::default(),
    })
}

/// Reads a key with a cold cache. Returns its value and the number of planned slices, and fails unless the result is exact.
pub async fn get(storage: SharedStorage, key: &[u8], at: Ts) -> Result<(Option<Vec<u8>>, u64)> {
    let dir = tempfile::tempdir()?;
    let options = Options {
        temp_dir: dir.path().to_owned(),
        cache_bytes: 1 << 30,
        index_dir: Some(dir.path().join("indexes")),
        access: Access::Lookups,
    };
    let mut source = LogSource::at(Timeline::open(storage, Env::default()).await?, When::at(at));
    source.keys = KeySelection::key(key);
    let data = PastData::open(source, Versions::Newest, options).await?;
    let found = data.while_read(data.get(key, at)).await?;
    let trust = data.plan().trust(Purpose::Keys);
    if !trust.is_exact() {
        return Err(format!("the verdict is {:?}", trust.findings()).into());
    }
    let value = found.and_then(|found| found.value.as_deref().map(<[u8]>::to_vec));
    Ok((value, data.plan().slices.write.slices))
}

/// Seals an interval that has these metas.
pub async fn write_seals(
    storage: &SharedStorage,
    (from, until): (Ts, Ts),
    metas: &[SealedMeta],
) -> Result<()> {
    let mut seals = Seals {
        from,
        until,
        ..Seals::default()
    };
    let mut sums = Vec::new();
    for metas in metas.chunks(METAS_PER_SEAL_PART) {
        let (part, bytes) = SealPart::encode(until, metas)?;
        storage.put(&part.path(), bytes.into()).await?;
        sums.extend(SealSum::of(metas).map(|sum| (part.digest.clone(), sum)));
        seals.parts.push(part);
    }
    let clock = Env::default().clock;
    catalog::update(storage.as_ref(), clock.as_ref(), |catalog| {
        catalog.put_seals(seals.clone(), &sums);
    })
    .await?;
    Ok(())
}

fn flush_ts(flush: u64) -> Ts {
    Ts::new((flush + 3) * STEP)
}

async fn write_archive(metas: u64, writes: u64, is_sealed: bool) -> Result<SharedStorage> {
    let (stored, env, end) = (open_url("memory://")?, Env::default(), flush_ts(metas - 1));
    write_head(&stored, Ts::new(STEP), end).await?;
    let mut values = BTreeMap::new();
    for write in 0..writes {
        let flush = write * metas / writes;
        values.insert(flush, write_value(&stored, flush, write).await?);
    }
    let meta = move |flush| meta(flush, values.get(&flush), is_sealed);
    let described: Vec<_> = (0..metas).map(|flush| meta(flush).0).collect();
    if is_sealed {
        write_seals(&stored, (Ts::new(STEP), end), &described).await?;
    }
    let objects = described.into_iter().map(|meta| ObjectInfo {
        path: format!("{META_DIR}{}", meta.name),
        size: meta.size,
    });
    let storage = with_listed_logs(
        Arc::new(GeneratedStorage::new(stored, objects, move |flush| {
            meta(flush).1
        })),
        metas,
    );
    while !meta_index::extend(&storage, &env).await?.is_done {}
    Ok(storage)
}

fn meta(flush: u64, value: Option<&DataFileGroup>, is_sealed: bool) -> (SealedMeta, Bytes) {
    let mut groups = planning::meta(flush).file_groups;
    // Most of a real index consists of checksums, which do not compress.
    for info in &mut groups[0].data_files_info {
        info.sha256 = Sha256::digest((flush << 32 | info.range_offset).to_le_bytes())
            .to_vec()
            .into();
    }
    groups.extend(value.cloned());
    let metadata = build_metadata(1, Ts::ZERO, groups);
    let name = MetaName::of_flush(flush_ts(flush), &metadata);
    let (mut path, mut bytes) = (name.write(), encode_metadata(&metadata));
    if !is_sealed {
        let previous = flush.checked_sub(1).map(flush_ts);
        let note = ChainNote {
            earlier: Vec::from_iter(previous.map(|ts| EarlierMetas {
                count: flush,
                flush_ts: ts,
                max_ts: ts,
            })),
            covered: vec![CoveredRange {
                range: EncodedRange::ALL,
                from: previous.unwrap_or_default(),
                to: name.flush_ts,
            }],
            ..ChainNote::default()
        };
        path = ChainLink {
            writer: 1,
            number: flush + 1,
        }
        .add_to(&path);
        bytes = note.append_to(&bytes, &metadata.file_groups[0].path);
    }
    (describe(path, &name, &bytes), bytes)
}

/// The entry of a meta in a seal.
pub fn describe(mut path: String, name: &MetaName, bytes: &[u8]) -> SealedMeta {
    SealedMeta {
        name: path.split_off(META_DIR.len()),
        size: bytes.len() as u64,
        checksum: seal::checksum(bytes),
        min_ts: name.min_ts,
        max_ts: name.max_ts,
        keys: Default::default(),
        listed: name.flush_ts,
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("a value {number:08}").into_bytes()
}

fn value_of(write: u64) -> Vec<u8> {
    format!("version {write:0>190}").into_bytes()
}

/// Writes a log file with one slice.
async fn write_value(storage: &SharedStorage, flush: u64, write: u64) -> Result<DataFileGroup> {
    let ts = Ts::new((flush + 2) * STEP);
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
    storage.put(&path, Bytes::from(plain).into()).await?;
    Ok(build_group(path, vec![info]))
}

/// Counts and delays reads and listings.
#[derive(Default)]
pub struct Counted {
    pub requests: AtomicU64,
    bytes: AtomicU64,
}

#[async_trait]
impl Change for Counted {
    async fn request(&self) {
        self.requests.fetch_add(1, Relaxed);
        tokio::time::sleep(LATENCY).await;
    }

    async fn listed(&self, objects: usize) {
        // Each further page needs the token of the previous one.
        for _ in 1..objects.div_ceil(PAGE) {
            self.request().await;
        }
    }

    async fn transfer(&self, _: &str, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }
}
