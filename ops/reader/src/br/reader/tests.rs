//! Backups and logs as BR writes them, without their data files.

use bytes::Bytes;
use pitr_format::cipher::IV_LEN;
use pitr_format::object_name::BACKUP_LOCK;
use pitr_format::sha256::Sha256;
use pitr_format::tidb_keys;
use pitr_proto::backup::{self, BackupMeta, File, MetaFile};
use pitr_proto::encryptionpb::EncryptionMethod;
use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::br::schema::row_range;
use crate::fixture;

const START: Ts = Ts::new(100 << 18);
const BACKUP: Ts = Ts::new((200 << 18) + 5);
const END: Ts = Ts::new(300 << 18);

#[derive(Clone, Copy)]
enum Layout {
    Inline,
    Tree,
}

fn key(byte: u8) -> DataKey {
    DataKey::new(EncryptionMethod::Aes128Ctr, &[byte; 16]).unwrap()
}

fn schema(db: &str, table: Option<Value>) -> backup::Schema {
    let db = json!({"id": 2, "db_name": {"O": db, "L": db.to_lowercase()}});
    let table = table.map(|table| table.to_string()).unwrap_or_default();
    backup::Schema {
        db: db.to_string().into(),
        table: table.into(),
        ..Default::default()
    }
}

fn file(name: &str, first: i64, last: i64) -> File {
    File {
        name: name.to_owned(),
        start_key: row_range(first).0,
        end_key: row_range(last).1,
        cf: "write".to_owned(),
        ..File::default()
    }
}

/// Table 11 was filtered out, and partition 23 was being added.
fn full(at: Ts) -> BackupMeta {
    let partition = json!({"enable": true, "definitions": [{"id": 21}, {"id": 22}], "adding_definitions": [{"id": 23}]});
    BackupMeta {
        cluster_id: 7,
        end_version: at.get(),
        files: vec![file("1/a.sst", 10, 12), file("1/b.sst", 21, 21)],
        schemas: vec![
            schema("shop", Some(json!({"id": 10, "partition": null}))),
            schema("__TiDB_BR_Temporary_mysql", Some(json!({"id": 12}))),
            schema("shop", Some(json!({"id": 20, "partition": partition}))),
            schema("__TiDB_BR_Temporary_own", None),
        ],
        ..Default::default()
    }
}

struct Writer<'a> {
    storage: &'a SharedStorage,
    folder: &'a str,
    key: Option<&'a DataKey>,
}

impl Writer<'_> {
    /// Stores a metadata file, and returns its parent.
    async fn node(&self, name: &str, node: MetaFile) -> MetaFile {
        let (mut bytes, iv) = (node.encode_to_vec(), [name.len() as u8; IV_LEN]);
        let file = File {
            name: name.to_owned(),
            sha256: Sha256::digest(&bytes).to_vec().into(),
            cipher_iv: iv.to_vec().into(),
            ..File::default()
        };
        if let Some(key) = self.key {
            key.encrypt(&iv, 0, &mut bytes);
        }
        let path = format!("{}{name}", self.folder);
        self.storage.put(&path, bytes.into()).await.unwrap();
        MetaFile {
            meta_files: vec![file],
            ..MetaFile::default()
        }
    }

    async fn write(&self, mut meta: BackupMeta, layout: Layout) {
        if let Layout::Tree = layout {
            let files = MetaFile {
                data_files: std::mem::take(&mut meta.files),
                // It is skipped, but is part of the checksum.
                ddls: vec![Bytes::from(vec![0; 9 << 20])],
                ..MetaFile::default()
            };
            let schemas = MetaFile {
                schemas: std::mem::take(&mut meta.schemas),
                ..MetaFile::default()
            };
            let inner = self.node("backupmeta.datafile.1", files).await;
            meta.file_index = Some(self.node("backupmeta.inner.2", inner).await);
            meta.schema_index = Some(self.node("backupmeta.schema.3", schemas).await);
            meta.version = 1;
        }
        let mut bytes = meta.encode_to_vec();
        if let Some(key) = self.key {
            key.encrypt(&[9; IV_LEN], 0, &mut bytes);
            bytes = [&[9; IV_LEN][..], &bytes].concat();
        }
        let path = format!("{}{BACKUP_META}", self.folder);
        self.storage.put(&path, bytes.into()).await.unwrap();
    }
}

async fn write(storage: &SharedStorage, folder: &str, meta: BackupMeta, layout: Layout) {
    let writer = Writer {
        storage,
        folder,
        key: None,
    };
    writer.write(meta, layout).await;
}

/// What `br log start` and TiKV leave of a log without changes.
async fn log() -> SharedStorage {
    let storage = fixture::storage();
    let meta = BackupMeta {
        cluster_id: 7,
        cluster_version: "\"8.5.6\"".to_owned(),
        start_version: START.get(),
        ddls: Bytes::from_static(b"[]"),
        ..Default::default()
    };
    write(&storage, "", meta, Layout::Inline).await;
    storage.put(BACKUP_LOCK, "of BR".into()).await.unwrap();
    fixture::set_checkpoint(&storage, END).await;
    storage
}

async fn with_log(
    log: &SharedStorage,
    location: Option<&SharedStorage>,
) -> Result<Option<BrArchive>, Failure> {
    BrArchive::of_log(fixture::open(log).await, location, None).await
}

async fn alone(storage: &SharedStorage, key: Option<&DataKey>) -> Result<BrArchive, Failure> {
    let opened = BrArchive::of_backup(storage, key, Env::default()).await?;
    Ok(opened.unwrap())
}

/// The files from which keys are read at the time of the backup. Table 30 is new.
async fn files(archive: &BrArchive, keys: Vec<RawRange>) -> Result<Vec<String>, Failure> {
    let (at, backup) = archive.resolve(&When::at(BACKUP)).await?;
    let source = archive.rows(&backup, at, keys, BTreeSet::from([30]));
    let state = source.open().await?;
    let base = state.base.as_ref().unwrap();
    Ok(base.files.iter().map(|file| base.path_of(file)).collect())
}

async fn resolved(archive: &BrArchive, when: When) -> Result<(Ts, Ts), Failure> {
    let (at, backup) = archive.resolve(&when).await?;
    Ok((at, backup.ts()))
}

#[tokio::test]
async fn schemas_and_files_are_read_from_both_layouts_with_and_without_encryption() {
    for layout in [Layout::Inline, Layout::Tree] {
        for key in [None, Some(key(1))] {
            let storage = fixture::storage();
            let writer = Writer {
                storage: &storage,
                folder: "",
                key: key.as_ref(),
            };
            writer.write(full(BACKUP), layout).await;
            let archive = alone(&storage, key.as_ref()).await.unwrap();

            let mut found = Vec::new();
            let reading = archive.oldest().schemas(|schema| {
                let db: Value = serde_json::from_slice(&schema.db).unwrap();
                found.push((db["db_name"]["L"].clone(), schema.table.is_some()));
                Ok(())
            });
            reading.await.unwrap();
            let expected = [
                ("shop", true),
                ("mysql", true),
                ("shop", true),
                ("__tidb_br_temporary_own", false),
            ];
            assert_eq!(found, expected.map(|(db, table)| (json!(db), table)));

            for (id, names) in [
                (12, vec!["1/a.sst"]),
                (21, vec!["1/b.sst"]),
                (22, vec![]),
                (30, vec![]),
            ] {
                assert_eq!(files(&archive, vec![row_range(id)]).await.unwrap(), names);
            }
            let source = archive.rows(archive.oldest(), BACKUP, vec![row_range(10)], [].into());
            let chosen = source.choose().await.unwrap();
            assert_eq!(chosen.base.unwrap().decrypt.is_some(), key.is_some());
        }
    }
}

#[tokio::test]
async fn keys_that_a_backup_does_not_cover_are_refused() {
    let storage = log().await;
    write(&storage, "full/", full(BACKUP), Layout::Inline).await;
    let archive = with_log(&storage, None).await.unwrap().unwrap();
    let covered = files(&archive, vec![row_range(10)]).await;
    assert_eq!(covered.unwrap(), ["full/1/a.sst"]);

    for keys in [
        row_range(11),
        row_range(20),
        row_range(23),
        tidb_keys::table(10),
        tidb_keys::all_databases(),
        (row_range(21).0, row_range(22).1),
    ] {
        let refusal = files(&archive, vec![row_range(10), keys]).await;
        assert_eq!(refusal.unwrap_err().code, Code::OtherRanges);
    }
    let mut all = archive.rows(archive.oldest(), END, vec![row_range(10)], [].into());
    let chosen = all.choose().await.unwrap();
    assert_eq!(chosen.base.unwrap().ts, BACKUP);
    all.keys = KeySelection::Logged;
    assert_eq!(all.open().await.err().unwrap().code, Code::OtherRanges);
}

#[tokio::test]
async fn no_other_reader_begins_with_a_backup_of_tables() {
    let (storage, beside) = (log().await, fixture::storage());
    write(&storage, "full/", full(BACKUP), Layout::Inline).await;
    write(&beside, "", full(BACKUP), Layout::Inline).await;

    let refusal = base::open_alone(&beside, None).await.err().unwrap();
    assert_eq!(refusal.code, Code::NotASnapshot);
    for archive in [
        with_log(&storage, None).await.unwrap().unwrap(),
        alone(&beside, None).await.unwrap(),
    ] {
        let whole = LogSource::whole(archive.timeline().clone());
        assert_eq!(whole.open().await.err().unwrap().code, Code::NotProvenEmpty);
    }
}

#[tokio::test]
async fn a_log_without_its_backupmeta_is_reported_instead_of_the_backup() {
    let (storage, beside) = (log().await, fixture::storage());
    write(&beside, "", full(BACKUP), Layout::Inline).await;
    storage.delete(BACKUP_META).await.unwrap();

    for location in [Some(&beside), None] {
        let refusal = with_log(&storage, location).await.err().unwrap();
        assert_eq!(refusal.code, Code::NoBackupMeta);
    }
}

#[tokio::test]
async fn a_changed_or_missing_metadata_file_is_damage() {
    for name in ["backupmeta.inner.2", "backupmeta.schema.3"] {
        let storage = fixture::storage();
        write(&storage, "", full(BACKUP), Layout::Tree).await;
        let mut changed = storage.get(name).await.unwrap().to_vec();
        changed[10] ^= 1;

        for content in [Some(changed), Some(Vec::new()), None] {
            match content {
                Some(bytes) => storage.put(name, bytes.into()).await.unwrap(),
                None => storage.delete(name).await.unwrap(),
            }
            let archive = alone(&storage, None).await.unwrap();
            let failure = files(&archive, vec![row_range(10)]).await.unwrap_err();
            assert_eq!(failure.code, Code::ArchiveDamaged, "{name}");
        }
    }
}

#[tokio::test]
async fn a_backupmeta_that_was_cut_never_loses_files_unnoticed() {
    let bytes = full(BACKUP).encode_to_vec();
    for length in 0..bytes.len() {
        let storage = fixture::storage();
        let cut = bytes[..length].to_vec();
        storage.put(BACKUP_META, cut.into()).await.unwrap();
        if let Ok(Some(archive)) = BrArchive::of_backup(&storage, None, Env::default()).await
            && let Ok(names) = files(&archive, vec![row_range(21)]).await
        {
            assert_eq!(names, ["1/b.sst"], "{length}");
        }
    }
}

#[tokio::test]
async fn other_backups_are_refused_by_name() {
    type Change = fn(&mut BackupMeta);
    let changes: [(Change, &str); 6] = [
        (|meta| meta.start_version = 1, "incremental"),
        (|meta| meta.is_raw_kv = true, "raw keys"),
        (|meta| meta.api_version = 2, "keyspace"),
        (|meta| meta.mode = 1, "storage engine"),
        (|meta| meta.backup_schema_version = 2, "newer BR"),
        (|meta| meta.cluster_id = 8, "cluster 8"),
    ];
    let (log, beside) = (log().await, fixture::storage());
    for (change, named) in changes {
        let mut meta = full(BACKUP);
        change(&mut meta);
        write(&beside, "", meta, Layout::Inline).await;
        let refusal = with_log(&log, Some(&beside)).await.err().unwrap();
        assert!(refusal.what.contains(named), "{}", refusal.what);
    }

    let snapshot = BackupMeta {
        is_txn_kv: true,
        ..full(BACKUP)
    };
    write(&beside, "", snapshot, Layout::Inline).await;
    assert!(with_log(&log, Some(&beside)).await.unwrap().is_none());
    assert!(with_log(&log, None).await.unwrap().is_none());

    let (right, wrong) = (key(1), key(2));
    let writer = Writer {
        storage: &beside,
        folder: "",
        key: Some(&right),
    };
    writer.write(full(BACKUP), Layout::Inline).await;
    for key in [None, Some(&wrong)] {
        let refusal = alone(&beside, key).await.err().unwrap();
        assert_eq!(refusal.code, Code::BadKeyFile);
    }
}

#[tokio::test]
async fn a_time_is_read_from_the_newest_backup_that_the_log_continues() {
    let (log, backups) = (log().await, fixture::storage());
    let (early, late) = (Ts::new(50 << 18), Ts::new(250 << 18));
    for (folder, at) in [("a/", late), ("b/", early), ("c/d/", BACKUP)] {
        write(&backups, folder, full(at), Layout::Inline).await;
    }
    let before = log.list("").await.unwrap();
    let archive = with_log(&log, Some(&backups)).await.unwrap().unwrap();
    assert_eq!(archive.oldest().ts(), BACKUP);

    let printed = When::given(Some(Point::Instant(BACKUP.physical_ms())));
    for (when, expected) in [
        (When::default(), (END, late)),
        (When::at(late.prev()), (late.prev(), BACKUP)),
        (printed, (BACKUP, BACKUP)),
        (When::at(early), (early, early)),
    ] {
        assert_eq!(resolved(&archive, when).await, Ok(expected));
    }
    for (at, named) in [
        (early.prev(), "before the first full backup"),
        (BACKUP.prev(), "the log began"),
        (END.next(), "after the end of the log"),
    ] {
        let refusal = resolved(&archive, When::at(at)).await.unwrap_err();
        assert!(refusal.what.contains(named), "{}", refusal.what);
    }
    let unresolved = archive.rows(&archive.backups()[0], END, vec![row_range(10)], [].into());
    let refusal = unresolved.open().await.err().unwrap();
    assert_eq!(refusal.code, Code::OutsideWindow);
    assert_eq!(log.list("").await.unwrap(), before);

    let safepoint = BACKUP.next().get().to_string().into_bytes();
    let path = "v1_stream_trancate_safepoint.txt";
    log.put(path, safepoint.into()).await.unwrap();
    let truncated = with_log(&log, Some(&backups)).await.unwrap().unwrap();
    let refusal = resolved(&truncated, When::at(late.prev())).await;
    assert!(refusal.unwrap_err().what.contains("truncated"));
    assert_eq!(truncated.oldest().ts(), late);
}

#[tokio::test]
async fn a_backup_without_a_log_has_only_its_own_time() {
    let storage = fixture::storage();
    write(&storage, "", full(BACKUP), Layout::Inline).await;
    let archive = alone(&storage, None).await.unwrap();

    let latest = resolved(&archive, When::default()).await;
    assert_eq!(latest, Ok((BACKUP, BACKUP)));
    let keys = vec![tidb_keys::all_databases()];
    assert!(archive.changes(archive.oldest(), BACKUP, keys).is_none());
    for at in [BACKUP.prev(), BACKUP.next()] {
        let refusal = resolved(&archive, When::at(at)).await.unwrap_err();
        assert_eq!(refusal.code, Code::OutsideWindow);
    }
    assert_eq!(storage.list("").await.unwrap().len(), 1);
}
