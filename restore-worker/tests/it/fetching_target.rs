//! A target that fetches the files of a snapshot by itself, when it may.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_format::digest::Crc64Xor;
use pitr_format::key::DATA_PREFIX;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::engine::{Engine, EngineCf, EngineOp};
use pitr_restore_worker::restore::{KnownFiles, MemoryLedger, SharedRestore, Versions};
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_restore_worker::sst::{SstFactory, SstFile, Tables};
use pitr_restore_worker::target::{EngineTarget, Target, TargetError, TargetRegion};
use pitr_restore_worker::{Env, RestoreOptions, plan};
use sha2::{Digest as _, Sha256};

use super::golden::up_to;
use super::memory_engine::MemoryEngine;
use super::synthetic::{END, Synthetic, short};

/// The moment of the snapshot, at which the log begins.
const SNAPSHOT: u64 = 10;
const KEYS: [&[u8]; 3] = [b"kept", b"overwritten", b"removed"];

/// Column family, data key, value.
pub type Records = Vec<(EngineCf, Vec<u8>, Vec<u8>)>;

/// A snapshot with one value for each key, and its records as a store keeps them.
async fn snapshot(archive: &Synthetic, gc_fence: Option<Ts>) -> (Base, Records) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("snapshot.sst");
    let (factory, mut sum) = (RocksSstFactory::default(), Crc64Xor::default());
    let mut file = File {
        name: "snapshot/1_write.sst".to_owned(),
        cf: "write".to_owned(),
        start_key: "a".into(),
        end_key: "z".into(),
        ..File::default()
    };
    let (mut sst, mut records) = (factory.create(&path).unwrap(), Records::new());
    for user_key in KEYS {
        let value = b"of the snapshot";
        let mut write = WriteRecord::put(Ts::new(4), Some(value[..].into()));
        write.gc_fence = gc_fence;
        let key = EncodedKey::encode(user_key).at(Ts::new(5));
        let (key, write) = ([&[DATA_PREFIX], key.as_bytes()].concat(), write.to_bytes());
        sst.put(&key, &write).unwrap();
        records.push((EngineCf::Write, key, write.to_vec()));
        sum.add(user_key, value);
        file.total_kvs += 1;
        file.total_bytes += (user_key.len() + value.len()) as u64;
    }
    file.size = sst.finish().unwrap();
    file.crc64xor = sum.get();
    let bytes = std::fs::read(&path).unwrap();
    file.sha256 = Sha256::digest(&bytes).to_vec().into();
    archive.storage.put(&file.name, bytes.into()).await.unwrap();
    let base = Base {
        storage: archive.storage.clone(),
        folder: String::new(),
        cluster_id: 1,
        ts: Ts::new(SNAPSHOT),
        files: vec![file],
        ranges: Vec::new(),
        tables: Tables::rocks(),
        decrypt: None,
    };
    (base, records)
}

pub struct FetchingTarget {
    inner: EngineTarget<MemoryEngine>,
    engine: MemoryEngine,
    snapshot: Records,
    fetched_files: Mutex<usize>,
    /// Regions that begin here or later need uploads.
    uploads_from: Option<Bytes>,
}

impl FetchingTarget {
    /// `snapshot`: what it fetches.
    pub fn new(engine: &MemoryEngine, snapshot: Records, env: &Env) -> Self {
        FetchingTarget {
            inner: EngineTarget::new(Arc::new(engine.clone()), env.spawner.clone()),
            engine: engine.clone(),
            snapshot,
            fetched_files: Mutex::default(),
            uploads_from: None,
        }
    }
}

#[async_trait]
impl Target for FetchingTarget {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.inner.regions(range).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.inner.ingest(region, ssts).await
    }

    async fn can_fetch(&self, _: &Base) -> bool {
        true
    }

    fn needs_upload(&self, region: &TargetRegion, _: &[&File]) -> bool {
        let start = &region.range.start;
        self.uploads_from.as_ref().is_some_and(|from| start >= from)
    }

    async fn fetch(
        &self,
        _: &TargetRegion,
        keys: &EncodedRange,
        _: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        let inside = self
            .snapshot
            .iter()
            .filter(|(_, key, _)| keys.contains(&key[1..]));
        let puts = inside
            .cloned()
            .map(|(cf, key, value)| EngineOp::Put { cf, key, value });
        self.engine.write(&puts.collect::<Vec<_>>()).unwrap();
        *self.fetched_files.lock() += files.len();
        Ok(())
    }
}

/// Restores the snapshot and the log. Returns how many files the target has fetched. `uploads_from`: the user keys at which the regions
/// begin that cannot fetch.
async fn restore(gc_fence: Option<Ts>, region_bytes: u64, uploads_from: &[&str]) -> usize {
    let mut archive = Synthetic::new(SNAPSHOT).await;
    let mut removal = short(b"removed", 30, 31, "");
    removal.value = WriteRecord::delete(Ts::new(30)).to_bytes();
    let overwritten = short(b"overwritten", 20, 21, "of the log");
    archive.flush(&[overwritten, removal]).await;
    let (base, snapshot) = snapshot(&archive, gc_fence).await;

    let (dir, engine, env) = (
        tempfile::tempdir().unwrap(),
        MemoryEngine::default(),
        Env::default(),
    );
    let encode = |key: &&str| EncodedKey::encode(key.as_bytes()).into_bytes();
    let splits: Vec<_> = uploads_from.iter().map(encode).collect();
    let target = FetchingTarget {
        inner: EngineTarget::with_splits(Arc::new(engine.clone()), env.spawner.clone(), &splits),
        uploads_from: splits.first().cloned(),
        ..FetchingTarget::new(&engine, snapshot, &env)
    };
    let mut window = up_to(END);
    window.log_only = true;
    let restore = SharedRestore {
        base: Some(&base),
        plan: &plan(&archive.open().await, &window).await.unwrap(),
        storage: archive.storage.clone(),
        region_bytes,
        versions: Versions::Newest,
        ledger: &MemoryLedger::default(),
        index: None,
        known_files: &KnownFiles::default(),
    };
    let options = RestoreOptions::new(dir.path(), Arc::new(engine.clone()), env);
    let outcome = restore.run(&target, options, Arc::default()).await.unwrap();
    assert_eq!(outcome.report.expected_scan.count(), 2);
    let expected = [
        (b"kept".to_vec(), b"of the snapshot".to_vec()),
        (b"overwritten".to_vec(), b"of the log".to_vec()),
    ];
    assert_eq!(engine.visible(END), expected.into());
    target.fetched_files.into_inner()
}

#[tokio::test]
async fn a_target_fetches_a_file_that_fits_into_a_region() {
    assert_eq!(restore(None, 1 << 20, &[]).await, 1);
}

#[tokio::test]
async fn a_file_of_several_regions_is_sent() {
    assert_eq!(restore(None, 20, &[]).await, 0);
}

#[tokio::test]
async fn a_file_whose_records_would_be_hidden_later_is_sent() {
    // A GC fence hides a record from readers after it.
    assert_eq!(restore(Some(Ts::new(500)), 1 << 20, &[]).await, 0);
}

#[tokio::test]
async fn regions_that_cannot_fetch_get_their_own_keys_of_a_file() {
    // The region at `x` lies within the bounds of the file, but has none of its keys.
    assert_eq!(restore(None, 1 << 20, &["b", "p", "x"]).await, 1);
    assert_eq!(restore(None, 1 << 20, &["a", "p"]).await, 0);
}
