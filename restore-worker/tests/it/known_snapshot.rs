//! A target fetches a snapshot whose content is known, and the log has changed some of its keys.

use std::sync::Arc;

use bytes::Bytes;
use pitr_format::digest::{RecordDigest, ScanDigest};
use pitr_format::key::DATA_PREFIX;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, EncodedKey, OpKind, Ts};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::engine::EngineCf;
use pitr_restore_worker::restore::{
    KnownFiles, MemoryLedger, Outcome, RestoreError, SharedRestore, Versions, sum_up,
};
use pitr_restore_worker::sst::Tables;
use pitr_restore_worker::{Env, RestoreOptions, plan};
use rocksdb::{BlockBasedOptions, ChecksumType, DataBlockIndexType, Options, SstFileWriter};
use sha2::{Digest as _, Sha256};

use super::fetching_target::{FetchingTarget, Records};
use super::golden::{Pairs, up_to};
use super::memory_engine::MemoryEngine;
use super::synthetic::{END, Synthetic, long, record, short, value};

/// The moment of the snapshot, at which the log begins.
pub const SNAPSHOT: u64 = 10;
pub const KEYS: usize = 4000;

pub fn key(number: usize) -> Vec<u8> {
    format!("key/{number:05}").into_bytes()
}

/// Every second value is a long one. They cannot be compressed.
pub fn old_value(number: usize) -> Bytes {
    let length = if number % 2 == 0 { 40 } else { 400 };
    let hashes =
        (0u64..).map(|part| Sha256::digest([number as u64, part].map(u64::to_le_bytes).concat()));
    hashes.flatten().take(length).collect()
}

pub struct Snapshot {
    pub base: Base,
    pub records: Records,
    known: KnownFiles,
}

/// Tables of RocksDB. Those with hashes can only be read by itself.
pub fn table_options(has_hashes: bool) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(5);
    table.set_checksum_type(ChecksumType::CRC32c);
    if has_hashes {
        table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    }
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options
}

pub async fn snapshot(archive: &Synthetic, options: &Options) -> Snapshot {
    let (dir, tables) = (tempfile::tempdir().unwrap(), Tables::rocks());
    let (mut files, mut records) = (Vec::new(), Records::new());
    let (mut digest, mut visible) = (RecordDigest::default(), ScanDigest::default());
    for cf in [Cf::Default, Cf::Write] {
        let path = dir.path().join(cf.as_str());
        let mut sst = SstFileWriter::create(options);
        sst.open(&path).unwrap();
        for number in 0..KEYS {
            let (old, is_long) = (old_value(number), number % 2 == 1);
            let (ts, value) = match cf {
                Cf::Default if is_long => (4, old),
                Cf::Default => continue,
                Cf::Write => {
                    let write = WriteRecord::put(Ts::new(4), (!is_long).then_some(old));
                    (5, write.to_bytes())
                }
            };
            let key = EncodedKey::encode(&key(number)).at(Ts::new(ts));
            let key = [&[DATA_PREFIX], key.as_bytes()].concat();
            sst.put(&key, &value).unwrap();
            let cf = if cf == Cf::Write {
                EngineCf::Write
            } else {
                EngineCf::Default
            };
            records.push((cf, key, value.to_vec()));
        }
        sst.finish().unwrap();
        let table = tables.reader.open(&path, &dir.path().join("open")).unwrap();
        let sums = sum_up(table.as_ref(), cf).unwrap();
        digest.merge(&sums.records);
        visible.merge(&sums.scan);
        let bytes = std::fs::read(&path).unwrap();
        let file = File {
            name: format!("snapshot/1_{cf}.sst"),
            cf: cf.as_str().to_owned(),
            start_key: "a".into(),
            size: bytes.len() as u64,
            sha256: Sha256::digest(&bytes).to_vec().into(),
            total_kvs: sums.values,
            total_bytes: sums.bytes,
            crc64xor: sums.crc64xor,
            ..File::default()
        };
        archive.storage.put(&file.name, bytes.into()).await.unwrap();
        files.push(file);
    }
    let known = KnownFiles::default();
    known.add_written(&files, digest, visible);
    let base = Base {
        storage: archive.storage.clone(),
        folder: String::new(),
        cluster_id: 1,
        ts: Ts::new(SNAPSHOT),
        files,
        ranges: Vec::new(),
        tables,
        decrypt: None,
    };
    Snapshot {
        base,
        records,
        known,
    }
}

/// A log that overwrites, deletes and adds keys.
async fn changed(options: &Options) -> (Synthetic, Snapshot) {
    let mut archive = Synthetic::new(SNAPSHOT).await;
    let delete = |key: &[u8], start: u64| {
        let write = WriteRecord::delete(Ts::new(start));
        record(Cf::Write, OpKind::Put, key, start + 1, write.to_bytes())
    };
    let changes = [
        short(&key(2000), 20, 21, "short, as before"),
        short(&key(2001), 20, 21, "short, long before"),
        value(&key(2004), 22, "long, short before"),
        long(&key(2004), 22, 23),
        delete(&key(2006), 24),
        delete(&key(2007), 24),
        short(b"key/new", 20, 21, "was not in the snapshot"),
        short(b"key/soon gone", 20, 21, "neither was this"),
        delete(b"key/soon gone", 30),
    ];
    archive.flush(&changes).await;
    let snapshot = snapshot(&archive, options).await;
    (archive, snapshot)
}

async fn restore(
    archive: &Synthetic,
    snapshot: &Snapshot,
    known_files: &KnownFiles,
    versions: Versions,
) -> Result<(Outcome, Pairs), RestoreError> {
    restore_in_regions(archive, snapshot, known_files, versions, 64 << 20).await
}

async fn restore_in_regions(
    archive: &Synthetic,
    snapshot: &Snapshot,
    known_files: &KnownFiles,
    versions: Versions,
    region_bytes: u64,
) -> Result<(Outcome, Pairs), RestoreError> {
    let (dir, engine, env) = (
        tempfile::tempdir().unwrap(),
        MemoryEngine::default(),
        Env::default(),
    );
    let target = FetchingTarget::new(&engine, snapshot.records.clone(), &env);
    let mut window = up_to(END);
    window.log_only = true;
    let restore = SharedRestore {
        base: Some(&snapshot.base),
        plan: &plan(&archive.open().await, &window).await.unwrap(),
        storage: archive.storage.clone(),
        region_bytes,
        versions,
        ledger: &MemoryLedger::default(),
        index: None,
        known_files,
    };
    let options = RestoreOptions::new(dir.path(), Arc::new(engine.clone()), env);
    let outcome = restore.run(&target, options, Arc::default()).await?;
    Ok((outcome, engine.visible(END)))
}

#[tokio::test]
async fn only_the_blocks_of_changed_keys_are_read_and_the_result_is_the_same() {
    let (archive, snapshot) = changed(&table_options(false)).await;
    for versions in [Versions::Newest, Versions::All] {
        let unknown = KnownFiles::default();
        let (read, seen) = restore(&archive, &snapshot, &unknown, versions)
            .await
            .unwrap();
        let (known, same) = restore(&archive, &snapshot, &snapshot.known, versions)
            .await
            .unwrap();
        assert_eq!(seen.len(), KEYS - 2 + 1);
        assert_eq!(seen, same);
        assert!(snapshot.known.was_used());
        let (read, known) = (read.report, known.report);
        assert_eq!(known.expected_scan.count(), seen.len() as u64);
        assert_eq!(known.expected_scan, read.expected_scan);
        // A version that the log itself deletes is left out.
        let of_log = if versions == Versions::All { 9 } else { 8 };
        assert_eq!(known.written, snapshot.records.len() as u64 + of_log);
        assert!(
            known.stored_bytes < read.stored_bytes / 4,
            "{} of {}",
            known.stored_bytes,
            read.stored_bytes
        );
    }
}

#[tokio::test]
async fn a_first_restore_summarizes_files_that_the_log_has_changed() {
    let (archive, snapshot) = changed(&table_options(false)).await;
    let size: u64 = snapshot.base.files.iter().map(|file| file.size).sum();
    for versions in [Versions::Newest, Versions::All] {
        let (merged, expected) = restore(
            &archive,
            &snapshot,
            &KnownFiles::default().exclusive(),
            versions,
        )
        .await
        .unwrap();
        let summary = KnownFiles::default();
        for reads_everything in [true, false] {
            let (outcome, seen) = restore(&archive, &snapshot, &summary, versions)
                .await
                .unwrap();
            assert_eq!(seen, expected);
            assert_eq!(outcome.report.expected_scan, merged.report.expected_scan);
            assert_eq!(outcome.report.stored_bytes > size, reads_everything);
            assert_eq!(summary.was_used(), !reads_everything);
        }
        assert!(!summary.contradicts(&snapshot.known));
    }
}

#[tokio::test]
async fn damage_where_the_log_has_changed_a_known_file_is_reported() {
    let (archive, snapshot) = changed(&table_options(false)).await;
    let name = &snapshot.base.files[1].name;
    let mut bytes = archive.storage.get(name).await.unwrap().to_vec();
    // Everything but the index.
    let blocks = bytes.len() - 20_000;
    bytes[..blocks].iter_mut().for_each(|byte| *byte ^= 1);
    archive.storage.put(name, bytes.into()).await.unwrap();
    let restored = restore(&archive, &snapshot, &snapshot.known, Versions::Newest).await;
    let Err(RestoreError::Damage(damage)) = restored else {
        panic!("a damaged file was restored");
    };
    assert_eq!(&damage.object, name);
}

#[tokio::test]
async fn files_that_only_their_engine_can_read_are_read_whole() {
    let (archive, snapshot) = changed(&table_options(true)).await;
    let restored = restore(&archive, &snapshot, &snapshot.known, Versions::Newest).await;
    let (outcome, seen) = restored.unwrap();
    assert_eq!(seen.len(), KEYS - 2 + 1);
    let size: u64 = snapshot.base.files.iter().map(|file| file.size).sum();
    assert!(outcome.report.stored_bytes > size);
}

#[tokio::test]
async fn a_deleted_key_stays_deleted_even_if_its_old_version_is_not_found() {
    let (archive, mut snapshot) = changed(&table_options(false)).await;
    // The target fetches a record that the reader of the files does not see.
    let deleted = EncodedKey::encode(b"key/soon gone").at(Ts::new(5));
    let write = WriteRecord::put(Ts::new(4), Some("old".into()));
    snapshot.records.push((
        EngineCf::Write,
        [&[DATA_PREFIX], deleted.as_bytes()].concat(),
        write.to_bytes().to_vec(),
    ));
    let restored = restore(&archive, &snapshot, &snapshot.known, Versions::Newest).await;
    let (_, seen) = restored.unwrap();
    assert_eq!(seen.len(), KEYS - 2 + 1);
}

#[tokio::test]
async fn rows_that_were_appended_to_the_region_of_a_file_do_not_cause_it_to_be_read() {
    const FLUSHES: usize = 40;
    const ROWS: usize = 400;
    const VALUE: &str =
        "appended, appended, appended, appended, appended, appended, appended, appended";
    for has_hashes in [false, true] {
        let (mut archive, snapshot) = changed(&table_options(has_hashes)).await;
        let last = key(KEYS - 1);
        let next = [&last[..], &[0]].concat();
        let at_bound = [short(&last, 40, 41, "last"), short(&next, 40, 41, "next")];
        archive.flush(&at_bound).await;
        for flush in 0..FLUSHES {
            let row = |number| short(&key(KEYS + flush * ROWS + number), 40, 41, VALUE);
            archive.flush(&(0..ROWS).map(row).collect::<Vec<_>>()).await;
        }
        let size: u64 = snapshot.base.files.iter().map(|file| file.size).sum();

        let (known, versions) = (&snapshot.known, Versions::Newest);
        let restoring = restore_in_regions(&archive, &snapshot, known, versions, size * 3 / 4);
        let (outcome, seen) = restoring.await.unwrap();

        assert_eq!(seen.len(), KEYS + FLUSHES * ROWS);
        let mut digest = ScanDigest::default();
        seen.iter().for_each(|(key, value)| digest.add(key, value));
        assert_eq!(outcome.report.expected_scan, digest);
        assert_eq!(outcome.report.stored_bytes > size, has_hashes);
    }
}
