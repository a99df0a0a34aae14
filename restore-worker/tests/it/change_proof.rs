//! The proof by changes confirms a correct target, and no target with a fault.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_format::digest::{PairChecksum, ScanDigest};
use pitr_format::key::data_key;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, Class, EncodedKey, EncodedRange, OpKind, Ts};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::engine::{Engine, EngineCf, EngineOp};
use pitr_restore_worker::restore::{
    KeyFilter, KnownFiles, Ledger, MemoryLedger, RestoredPartition, SharedRestore, Versions,
    summarize_with_version,
};
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetReader, TargetRegion};
use pitr_restore_worker::{Env, RestoreOptions, plan};

use super::fetching_target::{FetchingTarget, Records};
use super::golden::{Pairs, up_to};
use super::known_snapshot::{KEYS, SNAPSHOT, Snapshot, key, old_value, snapshot, table_options};
use super::memory_engine::MemoryEngine;
use super::synthetic::{END, Synthetic, long, record, short, value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    MissingFile,
    /// The object is replaced while the target fetches it.
    StaleFile,
    OtherPrefix,
    LostUpdates,
    SwappedValues,
    LostDeletion,
    WrongLongValue,
    ExtraKey,
    /// A client has changed what an earlier attempt had written.
    EarlierWrites,
    /// The present is right, but the versions that the log hides are gone.
    CollectedHistory,
    NoChecksum,
}

struct FaultyTarget {
    inner: FetchingTarget,
    engine: MemoryEngine,
    fault: Option<Fault>,
}

fn stored_key(user_key: &[u8], ts: u64) -> Vec<u8> {
    data_key(EncodedKey::encode(user_key).at(Ts::new(ts)).as_bytes()).to_vec()
}

fn put(user_key: &[u8], commit_ts: u64, value: &[u8]) -> EngineOp {
    let write = WriteRecord::put(Ts::new(commit_ts - 1), Some(Bytes::copy_from_slice(value)));
    EngineOp::Put {
        cf: EngineCf::Write,
        key: stored_key(user_key, commit_ts),
        value: write.to_bytes().to_vec(),
    }
}

fn remove(user_key: &[u8], commit_ts: u64) -> EngineOp {
    EngineOp::Delete {
        cf: EngineCf::Write,
        key: stored_key(user_key, commit_ts),
    }
}

/// The same change in two values of equal length leaves an XOR of CRCs unchanged.
fn incremented(number: usize) -> Vec<u8> {
    let mut value = old_value(number).to_vec();
    value[0] ^= 1;
    value
}

fn digest_of(pairs: &Pairs) -> ScanDigest {
    let mut digest = ScanDigest::new();
    for (key, value) in pairs {
        digest.add(key, value);
    }
    digest
}

impl FaultyTarget {
    /// Returns the changes that the fault makes to the records of the engine.
    fn damage(&self) -> Vec<EngineOp> {
        match self.fault {
            Some(Fault::StaleFile) => [100, 102].map(|n| put(&key(n), 5, &incremented(n))).into(),
            Some(Fault::LostUpdates) => vec![remove(&key(10), 21), remove(&key(12), 21)],
            Some(Fault::SwappedValues) => vec![put(&key(20), 21, b"22"), put(&key(22), 21, b"20")],
            Some(Fault::LostDeletion) => vec![remove(&key(30), 21)],
            Some(Fault::WrongLongValue) => vec![EngineOp::Put {
                cf: EngineCf::Default,
                key: stored_key(&key(41), 20),
                value: b"lung".to_vec(),
            }],
            Some(Fault::ExtraKey) => vec![put(b"key/extra", 5, b"1")],
            Some(Fault::CollectedHistory) => vec![remove(&key(10), 5)],
            _ => Vec::new(),
        }
    }
}

#[async_trait]
impl Target for FaultyTarget {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.inner.regions(range).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.inner.ingest(region, ssts).await?;
        self.engine.write(&self.damage()).unwrap();
        Ok(())
    }

    async fn can_fetch(&self, _: &Base) -> bool {
        true
    }

    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        if self.fault == Some(Fault::StaleFile) {
            write_again(snapshot).await;
        }
        self.inner.fetch(region, keys, snapshot, files).await?;
        self.engine.write(&self.damage()).unwrap();
        Ok(())
    }

    async fn reader(&self) -> Option<&dyn TargetReader> {
        Some(self)
    }
}

#[async_trait]
impl TargetReader for FaultyTarget {
    async fn now(&self) -> Result<Ts, TargetError> {
        Ok(Ts::new(END))
    }

    async fn is_empty(&self, _: &[EncodedRange]) -> Result<bool, TargetError> {
        Ok(self.engine.visible(END).is_empty())
    }

    async fn values(&self, keys: &[Bytes], at: Ts) -> Result<HashMap<Bytes, Bytes>, TargetError> {
        let visible = self.engine.visible(at.get());
        let pair = |key: &Bytes| Some((key.clone(), visible.get(&key[..])?.clone().into()));
        Ok(keys.iter().filter_map(pair).collect())
    }

    async fn checksum(&self, _: &[EncodedRange], at: Ts) -> Result<PairChecksum, TargetError> {
        if self.fault == Some(Fault::NoChecksum) {
            return Err(TargetError::new(Class::Permanent, "no coprocessor"));
        }
        Ok(digest_of(&self.engine.visible(at.get()))
            .checksum()
            .unwrap())
    }
}

/// Gives a file another version.
async fn write_again(snapshot: &Base) {
    let path = &snapshot.files[1].name;
    let bytes = snapshot.storage.get(path).await.unwrap();
    snapshot.storage.put(path, bytes.into()).await.unwrap();
}

struct Scene {
    archive: Synthetic,
    snapshot: Snapshot,
    summary: KnownFiles,
    expected: Pairs,
}

impl Scene {
    /// The log is empty.
    async fn new(watched_keys: KeyFilter) -> Self {
        let archive = Synthetic::new(SNAPSHOT).await;
        let snapshot = snapshot(&archive, &table_options(false)).await;
        let directory = tempfile::tempdir().unwrap();
        let options = RestoreOptions::rocks(directory.path(), Env::default());
        let summary = KnownFiles::default().watching(watched_keys);
        let base = &snapshot.base;
        summarize_with_version(base, &base.files, &summary, &options)
            .await
            .unwrap();
        Scene {
            archive,
            snapshot,
            summary: KnownFiles::from_bytes(&summary.to_bytes()).unwrap(),
            expected: (0..KEYS).map(|n| (key(n), old_value(n).to_vec())).collect(),
        }
    }

    async fn with_changes(watched_keys: KeyFilter) -> Self {
        let mut scene = Scene::new(watched_keys).await;
        let deletion = WriteRecord::delete(Ts::new(20)).to_bytes();
        let mut records = vec![
            record(Cf::Write, OpKind::Put, &key(30), 21, deletion),
            value(&key(41), 20, "long"),
            long(&key(41), 20, 21),
            short(&key(20), 15, 16, "superseded"),
        ];
        scene.expected.remove(&key(30));
        scene.expected.insert(key(41), b"long".to_vec());
        for (key, value) in [
            (key(10), incremented(10)),
            (key(12), incremented(12)),
            (key(20), b"20".to_vec()),
            (key(22), b"22".to_vec()),
            (b"key/new".to_vec(), b"new".to_vec()),
        ] {
            let write = WriteRecord::put(Ts::new(20), Some(value.clone().into()));
            records.push(record(Cf::Write, OpKind::Put, &key, 21, write.to_bytes()));
            scene.expected.insert(key, value);
        }
        scene.archive.flush(&records).await;
        scene
    }

    fn fetched_records(&self, fault: Option<Fault>) -> Records {
        let mut records = self.snapshot.records.clone();
        match fault {
            Some(Fault::MissingFile) => records.clear(),
            Some(Fault::OtherPrefix) => records.iter_mut().for_each(|(_, key, _)| key[1] = b'j'),
            _ => {}
        }
        records
    }

    /// Returns the only partition, and what the target shows.
    async fn restore(
        &self,
        versions: Versions,
        fault: Option<Fault>,
    ) -> (RestoredPartition, Pairs) {
        let directory = tempfile::tempdir().unwrap();
        let engine = MemoryEngine::default();
        let env = Env::default();
        let target = FaultyTarget {
            inner: FetchingTarget::new(&engine, self.fetched_records(fault), &env),
            engine: engine.clone(),
            fault,
        };
        if fault == Some(Fault::EarlierWrites) {
            engine
                .write(&[100, 102].map(|n| put(&key(n), 50, &incremented(n))))
                .unwrap();
        }
        let mut window = up_to(END);
        window.log_only = true;
        let ledger = MemoryLedger::default();
        let restore = SharedRestore {
            base: Some(&self.snapshot.base),
            plan: &plan(&self.archive.open().await, &window).await.unwrap(),
            storage: self.archive.storage.clone(),
            region_bytes: 64 << 20,
            versions,
            ledger: &ledger,
            index: None,
            known_files: &self.summary,
        };
        let options = RestoreOptions::new(directory.path(), Arc::new(engine.clone()), env);
        restore.run(&target, options, Arc::default()).await.unwrap();

        let [partition] = ledger.restored().await.unwrap().try_into().unwrap();
        assert_eq!(
            partition.report.expected_scan.to_full_bytes(),
            digest_of(&self.expected).to_full_bytes(),
            "{fault:?}"
        );
        (partition, engine.visible(END))
    }
}

#[tokio::test]
async fn a_correct_target_is_confirmed_without_reading_the_snapshot() {
    let scene = Scene::with_changes(|_| false).await;
    for versions in [Versions::Newest, Versions::All] {
        let (partition, seen) = scene.restore(versions, None).await;
        assert_eq!(seen, scene.expected);
        assert!(partition.is_confirmed);
        assert!(partition.report.stored_bytes < 2000, "{}", partition.report);
    }
}

#[tokio::test]
async fn no_fault_is_confirmed_even_if_the_checksum_misses_it() {
    for (fault, has_same_checksum) in [
        (Fault::MissingFile, false),
        (Fault::StaleFile, true),
        (Fault::OtherPrefix, false),
        (Fault::LostUpdates, true),
        (Fault::SwappedValues, true),
        (Fault::LostDeletion, false),
        (Fault::WrongLongValue, false),
        (Fault::ExtraKey, false),
        (Fault::EarlierWrites, true),
    ] {
        let scene = Scene::with_changes(|_| false).await;
        let (partition, seen) = scene.restore(Versions::Newest, Some(fault)).await;
        assert_ne!(seen, scene.expected, "{fault:?}");
        let is_same = digest_of(&seen).checksum() == digest_of(&scene.expected).checksum();
        assert_eq!(is_same, has_same_checksum, "{fault:?}");
        assert!(!partition.is_confirmed, "{fault:?}");
    }
}

#[tokio::test]
async fn another_prefix_is_detected_although_its_changes_cancel_in_pairs() {
    let mut scene = Scene::new(|_| false).await;
    let later = short(b"key/new", 20, 21, "new");
    scene.archive.flush(&[later]).await;
    scene.expected.insert(b"key/new".to_vec(), b"new".to_vec());

    let fault = Some(Fault::OtherPrefix);
    let (partition, seen) = scene.restore(Versions::Newest, fault).await;
    assert_ne!(seen, scene.expected);
    assert_eq!(
        digest_of(&seen).checksum(),
        digest_of(&scene.expected).checksum()
    );
    assert!(!partition.is_confirmed);
}

#[tokio::test]
async fn a_correct_target_that_cannot_be_confirmed_still_gets_the_right_digest() {
    let scene = Scene::with_changes(|_| false).await;
    for fault in [Fault::CollectedHistory, Fault::NoChecksum] {
        let (partition, seen) = scene.restore(Versions::Newest, Some(fault)).await;
        assert_eq!(seen, scene.expected);
        assert!(!partition.is_confirmed);
    }
}

#[tokio::test]
async fn files_that_were_written_again_or_have_watched_keys_are_left_to_the_read_back() {
    let rewritten = Scene::with_changes(|_| false).await;
    write_again(&rewritten.snapshot.base).await;
    let watched = Scene::with_changes(|key| key.starts_with(b"key/0001")).await;
    for scene in [rewritten, watched] {
        let (partition, seen) = scene.restore(Versions::Newest, None).await;
        assert_eq!(seen, scene.expected);
        assert!(!partition.is_confirmed);
    }
}
