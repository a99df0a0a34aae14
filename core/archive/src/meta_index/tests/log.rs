//! The log of three stores that flush every ten seconds. Its metas are made when they are read, so a month of it needs no memory.
//! Everything else lies in a storage in memory. Counts requests as a cloud does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange, EarlierMetas};
use pitr_format::meta::{build_group, build_metadata, encode_metadata};
use pitr_format::object_name::{
    BACKUP_META, META_DIR, META_INDEX_DIR, META_SUFFIX, MetaName, START_PROBE, checkpoint_path,
    log_folder,
};
use pitr_format::start_probe::{self, StartProbe};
use pitr_format::{EncodedRange, Ts, checkpoint_ts};
use pitr_proto::backup::{CompressionType, DataFileInfo, FileType};
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, SharedStorage, Storage,
    folders_by_listing, open_url,
};

const STORES: u64 = 3;
pub const INTERVAL_MS: u64 = 10_000;
/// A round moment of 2026.
const BEGIN_MS: u64 = 1_790_000_000_000;
/// Names that a page of a cloud has.
const PAGE: u64 = 1000;

/// Metas that are generated only once: every listing needs the names and sizes of all.
const CACHED_METAS: u64 = 50_000;

/// The number of a meta, and the settings of its log.
type MetaKey = (u64, bool, [&'static str; 4]);
static METAS: Mutex<BTreeMap<MetaKey, (String, Bytes)>> = Mutex::new(BTreeMap::new());

/// Requests and bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub requests: u64,
    pub bytes: u64,
}

pub struct TestLog {
    /// Metas that were written.
    metas: AtomicU64,
    /// Those of these that are gone.
    pub removed: Mutex<BTreeSet<String>>,
    pub others: SharedStorage,
    /// Whether readers see the index.
    pub shows_index: AtomicBool,
    /// Whether the metas have their places in a chain.
    pub has_chain: bool,
    /// Where the keys of the stores begin and end.
    pub bounds: [&'static str; 4],
    /// A meta that the next listings leave out, and how many of them.
    pub unlisted: Mutex<(String, u32)>,
    pub read: Mutex<Traffic>,
    pub written: Mutex<Traffic>,
}

/// When the log begins.
pub fn begin() -> Ts {
    Ts::compose(BEGIN_MS - INTERVAL_MS, 0)
}

/// A number that has nothing to do with that of the next seed.
fn mix(seed: u64) -> u64 {
    let x = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// When a meta was flushed; the stores do it one after the other.
pub fn flushed(number: u64) -> Ts {
    let (round, store) = (number / STORES, number % STORES);
    Ts::compose(BEGIN_MS + round * INTERVAL_MS + store * 7, 1)
}

/// A change of a row that is written all the time, as both column families have it.
fn slices(number: u64) -> Vec<DataFileInfo> {
    let at = flushed(number).physical_ms();
    let info = |cf: &str, begin, end| DataFileInfo {
        sha256: (0..4)
            .flat_map(|part| mix(number * 8 + part + cf.len() as u64).to_le_bytes())
            .collect(),
        number_of_entries: 1 + (mix(number) % 50) as i64,
        min_ts: Ts::compose(begin, 0).get(),
        max_ts: Ts::compose(end, 0).get(),
        min_begin_ts_in_default_cf: Ts::compose(at - 5000, 0).get(),
        cf: cf.to_owned(),
        r#type: FileType::Put.into(),
        start_key: format!("t-row-{}-first", number % STORES).into(),
        end_key: format!("t-row-{}-last", number % STORES).into(),
        length: 100 + mix(number) % 5000,
        range_length: 90 + mix(number) % 900,
        region_id: 17 + (number % STORES) as i64,
        table_id: 88,
        resolved_ts: Ts::compose(at - 1000, 0).get(),
        compression_type: CompressionType::Zstd.into(),
        ..DataFileInfo::default()
    };
    vec![
        info("default", at - 5000, at - 4000),
        info("write", at - 4000, at - 2000),
    ]
}

/// Whether nothing happened before the flush.
pub fn is_idle(number: u64) -> bool {
    mix(number ^ 99) % 10 == 0
}

pub fn log_of(number: u64) -> String {
    let (ms, store) = (flushed(number).physical_ms(), number % STORES + 1);
    let id = u128::from(mix(number)) << 64 | u128::from(mix(!number));
    let folder = log_folder(Ts::compose(ms - 2000, 0));
    format!(
        "{folder}{store}/{}-{id:032x}.log",
        Ts::compose(ms - 5000, 0)
    )
}

impl TestLog {
    /// `metas` have been written. The log is complete up to them.
    pub async fn new(metas: u64) -> Self {
        let others = open_url("memory://").unwrap();
        let start_ts = begin();
        let head = LogBackupMeta {
            cluster_id: 7,
            cluster_version: "8.5.6".to_owned(),
            start_ts,
            backup_schema_version: 0,
        };
        let probe = StartProbe {
            task: "t".to_owned(),
            start_ts,
            ranges: vec![Default::default()],
            empty: true,
        };
        let head = backup_meta::encode(&head);
        others.put(BACKUP_META, head.into()).await.unwrap();
        let probe = start_probe::encode(&probe).unwrap();
        others.put(START_PROBE, probe.into()).await.unwrap();
        let log = TestLog {
            metas: AtomicU64::new(0),
            removed: Mutex::default(),
            others,
            shows_index: AtomicBool::new(true),
            has_chain: true,
            bounds: ["", "t-row-1", "t-row-2", ""],
            unlisted: Mutex::default(),
            read: Mutex::default(),
            written: Mutex::default(),
        };
        log.grow_to(metas).await;
        log
    }

    /// Up to where everything is durable.
    pub fn checkpoint(&self) -> Ts {
        let rounds = self.metas.load(Relaxed) / STORES;
        Ts::compose(BEGIN_MS + rounds * INTERVAL_MS - INTERVAL_MS - 1000, 0)
    }

    pub async fn grow_to(&self, metas: u64) {
        self.metas.store(metas, Relaxed);
        for store in 1..=STORES {
            let bytes = Bytes::copy_from_slice(&checkpoint_ts::encode(self.checkpoint()));
            let path = checkpoint_path(store);
            self.others.put(&path, bytes.into()).await.unwrap();
        }
    }

    /// The name of a meta, and its bytes.
    pub fn meta(&self, number: u64) -> (String, Bytes) {
        let key = (number, self.has_chain, self.bounds);
        if number >= CACHED_METAS {
            return self.generate(number);
        }
        let mut cache = METAS.lock().unwrap();
        let meta = cache.entry(key).or_insert_with(|| self.generate(number));
        meta.clone()
    }

    fn generate(&self, number: u64) -> (String, Bytes) {
        let (store, round) = (number % STORES + 1, number / STORES);
        let group = build_group(log_of(number), slices(number));
        let groups = if is_idle(number) {
            Vec::new()
        } else {
            vec![group]
        };
        let resolved = Ts::compose(flushed(number).physical_ms() - 1000, 0);
        let metadata = build_metadata(store, resolved, groups);
        let path = MetaName::of_flush(flushed(number), &metadata).write();
        let bytes = encode_metadata(&metadata);
        if !self.has_chain {
            return (path, bytes);
        }
        let link = ChainLink {
            writer: store,
            number: round + 1,
        };
        let earlier = (round > 0).then(|| EarlierMetas {
            count: round,
            flush_ts: flushed(number - STORES),
            max_ts: flushed(number - STORES),
        });
        let bounds = self.bounds.map(Bytes::from);
        let [start, end] = [store as usize - 1, store as usize].map(|at| bounds[at].clone());
        let since = match round {
            0..6 => begin(),
            _ => flushed(number - 6 * STORES),
        };
        let note = ChainNote {
            earlier: earlier.into_iter().collect(),
            covered: vec![CoveredRange {
                range: EncodedRange::new(start, end),
                from: since,
                to: resolved,
            }],
            ..ChainNote::default()
        };
        (link.add_to(&path), note.append_to(&bytes, &log_of(number)))
    }

    fn is_there(&self, path: &str) -> bool {
        !self.removed.lock().unwrap().contains(path)
    }

    /// The number of a meta whose name begins with this moment, or that of the next one.
    fn number_at(name: &str) -> u64 {
        let digits = name.strip_prefix(META_DIR).and_then(|name| name.get(..16));
        let Some(ts) = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()) else {
            return 0;
        };
        let since = Ts::new(ts).physical_ms().saturating_sub(BEGIN_MS);
        let round = since / INTERVAL_MS * STORES;
        (round..)
            .find(|number| flushed(*number).get() >= ts)
            .unwrap()
    }

    fn list_metas(&self, after: &str, most: usize) -> Vec<ObjectVersion> {
        let numbers = TestLog::number_at(after)..self.metas.load(Relaxed);
        let metas = numbers.map(|number| self.meta(number));
        let metas = metas.filter(|(path, _)| path.as_str() > after && self.is_there(path));
        let listed = metas.map(|(path, bytes)| ObjectVersion {
            object: ObjectInfo {
                path,
                size: bytes.len() as u64,
            },
            version: Some("1".to_owned()),
        });
        listed.take(most).collect()
    }

    fn list_logs(&self, prefix: &str) -> impl Iterator<Item = ObjectInfo> {
        let written = if prefix == "v1/2" {
            self.metas.load(Relaxed)
        } else {
            0
        };
        let sizes = |number| slices(number).iter().map(|info| info.range_length).sum();
        let logs = (0..written)
            .filter(|number| !is_idle(*number))
            .map(move |number| ObjectInfo {
                path: log_of(number),
                size: sizes(number),
            });
        logs.filter(|log| self.is_there(&log.path))
    }

    fn count(traffic: &Mutex<Traffic>, requests: u64, bytes: u64) {
        let mut traffic = traffic.lock().unwrap();
        traffic.requests += requests;
        traffic.bytes += bytes;
    }

    fn listed<T>(&self, found: Vec<T>) -> Vec<T> {
        TestLog::count(&self.read, (found.len() as u64).div_ceil(PAGE).max(1), 0);
        found
    }

    /// What was read since the last question.
    pub fn traffic(&self) -> Traffic {
        std::mem::take(&mut self.read.lock().unwrap())
    }

    /// Objects and bytes of the index.
    pub async fn index(&self) -> (usize, u64) {
        let listed = self.others.list(META_INDEX_DIR).await.unwrap();
        (listed.len(), listed.iter().map(|object| object.size).sum())
    }
}

#[async_trait]
impl Storage for TestLog {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        TestLog::count(&self.written, 1, data.len());
        // Others get a turn, as between any two requests.
        tokio::task::yield_now().await;
        self.others.put(path, data).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.others.put_new(path, data).await
    }

    async fn replace(&self, path: &str, expected: &[u8], data: Payload) -> Result<()> {
        self.others.replace(path, expected, data).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        tokio::task::yield_now().await;
        let other = self.others.get(path).await;
        let read = match other {
            Err(error) if error.is_not_found() && path.ends_with(META_SUFFIX) => {
                let number = TestLog::number_at(path);
                let is_written = number < self.metas.load(Relaxed);
                let (name, bytes) = self.meta(number);
                if is_written && name == path && self.is_there(path) {
                    Ok(bytes)
                } else {
                    Err(error)
                }
            }
            other => other,
        };
        let size = read.as_ref().map_or(0, Bytes::len) as u64;
        TestLog::count(&self.read, 1, size);
        read
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        TestLog::count(&self.read, 1, range.end - range.start);
        self.others.get_range(path, range).await
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.others.head(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        if prefix == META_INDEX_DIR && !self.shows_index.load(Relaxed) {
            return Ok(Vec::new());
        }
        let mut found = self.others.list(prefix).await?;
        found.extend(self.list_logs(prefix));
        Ok(self.listed(found))
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.list_after(prefix, "", usize::MAX).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        tokio::task::yield_now().await;
        let mut found = self.others.list_after(prefix, after, most).await?;
        if prefix == META_DIR {
            // One more, so that the page is full even if one is left out.
            found.extend(self.list_metas(after, most.saturating_add(1)));
            found.sort();
            found.dedup_by(|a, b| a.object.path == b.object.path);
            let (path, listings) = &mut *self.unlisted.lock().unwrap();
            if *listings > 0 && found.iter().any(|listed| listed.object.path == *path) {
                *listings -= 1;
                found.retain(|listed| listed.object.path != *path);
            }
        }
        let logs = self
            .list_logs(prefix)
            .filter(|log| log.path.as_str() > after);
        found.extend(logs.map(|object| ObjectVersion {
            object,
            version: None,
        }));
        found.sort();
        found.truncate(most);
        Ok(self.listed(found))
    }

    async fn delete(&self, path: &str) -> Result<()> {
        TestLog::count(&self.written, 1, 0);
        if path.starts_with(META_DIR) {
            self.removed.lock().unwrap().insert(path.to_owned());
        }
        self.others.delete(path).await
    }

    fn uri(&self) -> String {
        "test://log".to_owned()
    }

    async fn folders(&self) -> Result<Vec<String>> {
        folders_by_listing(self).await
    }

    async fn remove_leftovers(&self, _older_than: Duration) -> Result<u64> {
        Ok(0)
    }

    fn keys(&self) -> Option<SharedKeys> {
        None
    }
}
