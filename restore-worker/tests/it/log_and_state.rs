//! Writes with `Log`, and compares what `State` reads with a map.

use std::error::Error;
use std::time::Duration;

use pitr_encryption::{Keys, MasterKey};
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::key::data_key;
use pitr_format::object_name::{BACKUP_META, EMBEDDED_WRITER, META_DIR, checkpoint_path};
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, EncodedKey, OpKind, RecordBatch, snapshot_meta};
use pitr_observer::metrics::{self, Registry};
use pitr_observer::{Env, Log, LogError, Ts, open_url};
use pitr_restore_worker::sst::Tables;
use pitr_restore_worker::verdict::{Cause, Grade};
use pitr_restore_worker::{Archive, PlanError, State, verify};
use pitr_storage::SharedStorage;
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

use crate::golden::{self, Golden, Local, Pairs};

const START: Ts = Ts::new(1);
const MEMORY: u64 = 8 << 20;

fn env() -> Env {
    Env::with_registry(&Registry::new(), MEMORY).unwrap()
}

async fn create() -> (SharedStorage, Log) {
    let storage = open_url("memory://").unwrap();
    (
        storage.clone(),
        Log::create(storage, START, env()).await.unwrap(),
    )
}

/// The commit timestamp of transaction `n`.
fn time(n: u64) -> Ts {
    Ts::new(10 * n)
}

/// Deletions, and empty, short and long values.
fn changes(n: u64) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
    (n..n + 3).map(move |i| {
        let length = [None, Some(0), Some(255), Some(256), Some(3000)][(i * n + i) as usize % 5];
        (
            vec![b"amrtz\xff\0"[i as usize % 7]; 1 + i as usize % 2 * 8],
            length.map(|length| vec![n as u8; length]),
        )
    })
}

fn expected(last: u64) -> Pairs {
    let mut map = Pairs::new();
    for (key, value) in (1..=last).flat_map(changes) {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
    map
}

async fn commit(log: &mut Log, transactions: impl IntoIterator<Item = u64>) {
    for n in transactions {
        log.commit(time(n), changes(n)).await.unwrap();
    }
}

async fn pairs(state: &State) -> Result<Pairs, Box<dyn Error + Send + Sync>> {
    let mut map = Pairs::new();
    state
        .for_each(|key, value| assert!(map.insert(key.into(), value.into()).is_none()))
        .await?;
    Ok(map)
}

async fn read(storage: &SharedStorage, time: Ts) -> Result<Pairs, Box<dyn Error + Send + Sync>> {
    let (archive, temp) = (
        Archive::open(storage.clone(), Default::default()).await?,
        tempfile::tempdir()?,
    );
    let state = State::at(&archive, time, temp.path()).await?;
    assert_eq!(state.verdict().grade, Grade::Exact);
    pairs(&state).await
}

#[tokio::test]
async fn every_time_is_restored_across_restarts() {
    let (storage, mut log) = create().await;
    assert_eq!(read(&storage, START).await.unwrap(), expected(0));
    for last in [10, 20, 30] {
        commit(&mut log, last - 9..=last + 2).await;
        log.flush_until(time(last)).await.unwrap();
        commit(&mut log, [last + 3]).await;
        let behind = Log::resume(storage.clone(), time(last + 3), env()).await;
        assert!(matches!(behind, Err(LogError::Behind { .. })));
        log = Log::resume(storage.clone(), START, env()).await.unwrap();
        assert_eq!(log.checkpoint(), time(last));
    }
    for n in 1..=30 {
        assert_eq!(
            read(&storage, time(n).prev()).await.unwrap(),
            expected(n - 1)
        );
    }
    read(&storage, time(31)).await.unwrap_err();

    let (archive, local) = (
        Archive::open(storage, Default::default()).await.unwrap(),
        Local::new(),
    );
    let latest = State::latest(&archive, local.dir.path()).await.unwrap();
    assert_eq!(latest.time(), time(30));
    latest
        .restore_into(&local.target(), Tables::rocks().writer)
        .await
        .unwrap();
    assert_eq!(local.scan(u64::MAX), expected(30));
    let failed = latest
        .try_for_each(|_, _| Err("the engine is full"))
        .await
        .unwrap_err();
    assert!(failed.to_string().contains("the engine is full"));
}

#[tokio::test]
async fn a_missing_or_truncated_object_never_changes_the_data() {
    let (storage, mut log) = create().await;
    for n in 1..=3 {
        commit(&mut log, [n]).await;
        log.flush_until(time(n)).await.unwrap();
    }
    let objects = storage.list("v1/").await.unwrap();
    assert!(objects.len() >= 7);
    for object in objects {
        let bytes = storage.get(&object.path).await.unwrap();
        storage.delete(&object.path).await.unwrap();
        let resumed = Log::resume(storage.clone(), START, env()).await;
        assert!(
            matches!(resumed, Err(LogError::Incomplete { .. })),
            "{object:?}"
        );
        assert!(read(&storage, time(3)).await.is_err(), "{object:?}");
        storage
            .put(&object.path, bytes.slice(..bytes.len() / 2).into())
            .await
            .unwrap();
        let truncated = read(&storage, time(3)).await;
        if object.path == checkpoint_path(1) {
            // The metas prove a fixed time without it.
            assert_eq!(truncated.unwrap(), expected(3));
        } else {
            assert!(truncated.is_err(), "{object:?}");
        }
        storage.put(&object.path, bytes.into()).await.unwrap();
    }
    assert_eq!(read(&storage, time(3)).await.unwrap(), expected(3));
}

#[tokio::test]
async fn a_failed_flush_can_be_repeated_or_resumed() {
    for suffix in [".log", ".meta", ".ts"] {
        for (when, restarts) in [
            (When::Before, false),
            (When::Before, true),
            (When::After, false),
            (When::After, true),
        ] {
            let storage = open_url("memory://").unwrap();
            let faulty = FaultyStorage::new(storage.clone(), FaultPlan::none());
            let mut log = Log::create(faulty.clone(), START, env()).await.unwrap();
            faulty.set_plan(FaultPlan::failing_writes(when, move |path| {
                path.ends_with(suffix)
            }));
            commit(&mut log, 1..=3).await;
            assert!(matches!(
                log.flush_until(time(3)).await,
                Err(LogError::Storage(_))
            ));
            assert_eq!(log.checkpoint(), START);
            faulty.set_plan(FaultPlan::none());
            if restarts {
                log = Log::resume(faulty, START, env()).await.unwrap();
                let checkpoint = log.checkpoint();
                commit(&mut log, (1..=3).filter(|n| time(*n) > checkpoint)).await;
            }
            commit(&mut log, [4]).await;
            log.flush_until(time(4)).await.unwrap();
            assert_eq!(
                read(&storage, time(4)).await.unwrap(),
                expected(4),
                "{suffix} {when:?} {restarts}"
            );
        }
    }
}

#[tokio::test]
async fn a_cancelled_flush_stops_the_log() {
    let hang = Rule::always(Call::Write, Fault::Delay(Duration::from_secs(86_400)))
        .on_names(|path| path.starts_with(META_DIR));
    let storage = FaultyStorage::new(open_url("memory://").unwrap(), FaultPlan::none().with(hang));
    let mut log = Log::create(storage, START, env()).await.unwrap();
    commit(&mut log, [1]).await;
    assert!(futures::poll!(Box::pin(log.flush_until(time(1)))).is_pending());
    assert!(matches!(
        log.flush_until(time(2)).await,
        Err(LogError::Stopped(_))
    ));
}

#[tokio::test]
async fn invalid_input_is_rejected_and_the_log_continues() {
    let (storage, mut log) = create().await;
    commit(&mut log, [1]).await;
    log.flush_until(time(1)).await.unwrap();
    for (commit, key, length) in [
        (10, "late", 1),
        (0, "zero", 1),
        (u64::MAX, "end", 1),
        (12, "", 1),
        (12, "large", MEMORY / 4),
    ] {
        let changes = [
            ("valid", Some(vec![])),
            (key, Some(vec![0; length as usize])),
        ];
        let result = log.commit(Ts::new(commit), changes).await;
        assert!(matches!(result, Err(LogError::Rejected(_))), "{key}");
    }
    let key = EncodedKey::encode(b"raw").at(Ts::new(12)).into_bytes();
    let put = WriteRecord::put(Ts::new(11), Some("value".into())).to_bytes();
    for (op, bad_key, value) in [
        (OpKind::Put, &data_key(&key)[..], &put[..]),
        (OpKind::Put, &key, &put[..5]),
        (OpKind::Put, &key, &[]),
        (OpKind::Delete, &key, &[]),
    ] {
        let mut records = RecordBatch::default();
        records.push(Cf::Write, OpKind::Put, &key, &put).unwrap();
        records.push(Cf::Write, op, bad_key, value).unwrap();
        assert!(matches!(
            log.append(records).await,
            Err(LogError::Rejected(_))
        ));
    }
    commit(&mut log, [2]).await;
    for repeated in [time(2), time(2).prev()] {
        let conflicting = changes(2).map(|(key, _)| (key, Some("other")));
        assert!(matches!(
            log.commit(repeated, conflicting).await,
            Err(LogError::Rejected(_))
        ));
    }
    assert_missing(&mut log, time(2), Ts::ZERO).await;
    log.abandon_until(time(2).prev());
    assert_missing(&mut log, time(2), time(2)).await;
    log.abandon_until(time(2));
    log.flush_until(time(2)).await.unwrap();
    assert_eq!(read(&storage, time(2)).await.unwrap(), expected(2));
}

async fn assert_missing(log: &mut Log, until: Ts, missing: Ts) {
    let result = log.flush_until(until).await;
    assert!(
        matches!(result, Err(LogError::MissingChanges { time }) if time == missing),
        "{result:?}"
    );
}

#[tokio::test]
async fn no_flush_passes_a_commit_that_came_out_of_order_until_it_is_sent_again() {
    let (storage, mut log) = create().await;
    commit(&mut log, [1, 3]).await;
    log.commit(time(2), changes(2)).await.unwrap_err();

    assert_missing(&mut log, time(3), time(2)).await;
    log.flush_until(time(1)).await.unwrap();

    commit(&mut log, [2]).await;
    log.flush_until(time(3)).await.unwrap();
    for n in 1..=3 {
        assert_eq!(read(&storage, time(n)).await.unwrap(), expected(n));
    }
}

#[tokio::test]
async fn no_flush_passes_a_part_of_a_transaction() {
    let (storage, mut log) = create().await;
    let value = vec![7; MEMORY as usize / 8];
    let [first, second] = ["a", "b"].map(|key| (key, Some(&value)));
    log.commit(time(1), [first, second]).await.unwrap_err();

    log.commit(time(1), [first]).await.unwrap();
    assert_missing(&mut log, time(1), time(1)).await;
    log.commit(time(1), [second]).await.unwrap();
    log.flush_until(time(1)).await.unwrap();
    assert_eq!(read(&storage, time(1)).await.unwrap().len(), 2);

    log.commit(time(2), [("d", Some("1"))]).await.unwrap();
    log.commit(time(2), [("c", Some("1"))]).await.unwrap_err();
    log.commit(time(2), [("e", Some("1"))]).await.unwrap();
    assert_missing(&mut log, time(2), time(2)).await;
}

#[tokio::test]
async fn a_replaced_writer_does_not_flush_past_the_commits_of_its_successor() {
    let (storage, mut old) = create().await;
    commit(&mut old, [1]).await;
    let behind = Log::resume(storage.clone(), time(9), env()).await;
    assert!(matches!(behind, Err(LogError::Behind { .. })));
    old.flush_until(time(1)).await.unwrap();

    let mut new = Log::resume(storage.clone(), START, env()).await.unwrap();
    commit(&mut new, [2]).await;
    for _ in 0..2 {
        let error = old.flush_until(time(6)).await.unwrap_err().to_string();
        assert!(error.contains("another writer"), "{error}");
    }

    new.flush_until(time(2)).await.unwrap();
    assert_eq!(read(&storage, time(2)).await.unwrap(), expected(2));
}

#[tokio::test]
async fn a_damaged_or_lost_writer_id_does_not_stop_the_log() {
    let (storage, _) = create().await;
    let mut log = Log::resume(storage.clone(), START, env()).await.unwrap();
    let id = storage.get(EMBEDDED_WRITER).await.unwrap();
    let mut flipped = id.to_vec();
    flipped[0] ^= 1;

    for (n, damaged) in (1..).zip([flipped.into(), id.slice(..9), id.slice(..0)]) {
        storage.put(EMBEDDED_WRITER, damaged.into()).await.unwrap();
        log.flush_until(time(n)).await.unwrap();
    }
    storage.delete(EMBEDDED_WRITER).await.unwrap();
    log.flush_until(time(4)).await.unwrap();
}

#[tokio::test]
async fn a_transaction_may_exceed_the_memory_budget() {
    let (storage, registry) = (open_url("memory://").unwrap(), Registry::new());
    let mut log = Log::create(
        storage.clone(),
        START,
        Env::with_registry(&registry, MEMORY).unwrap(),
    )
    .await
    .unwrap();
    let noise = |n: u64| {
        (n << 13..(n + 1) << 13)
            .flat_map(|i| xxhash_rust::xxh3::xxh3_64(&i.to_le_bytes()).to_le_bytes())
    };
    let data: Pairs = (0..200_u64)
        .map(|n| (n.to_be_bytes().into(), noise(n).collect()))
        .collect();
    for (key, value) in &data {
        log.commit(time(2), [(key, Some(value))]).await.unwrap();
    }
    assert!(!storage.list(META_DIR).await.unwrap().is_empty());
    assert!(read(&storage, time(2)).await.is_err());
    log.flush_until(time(2)).await.unwrap();
    assert!(read(&storage, time(2)).await.unwrap() == data);
    assert!(
        metrics::to_text(&registry)
            .unwrap()
            .contains("tikv_log_backup_store_checkpoint_ts{task=\"embedded\"} 20\n")
    );
}

#[tokio::test]
async fn only_its_own_archive_is_written() {
    let is_refused = |result| matches!(result, Err(LogError::WrongArchive { .. }));
    let (storage, mut log) = create().await;
    assert!(is_refused(Log::create(storage.clone(), START, env()).await));
    assert!(is_refused(
        Log::resume(open_url("memory://").unwrap(), START, env()).await
    ));
    let cluster = Golden::complete("log-basic");
    assert!(is_refused(
        Log::resume(cluster.open().await.storage().clone(), START, env()).await
    ));

    storage.delete(BACKUP_META).await.unwrap();
    commit(&mut log, [1]).await;
    assert!(matches!(
        log.flush_until(time(1)).await,
        Err(LogError::Storage(_))
    ));
    // An interrupted creation leaves only its first object.
    storage.delete(&checkpoint_path(1)).await.unwrap();
    assert!(is_refused(
        Log::create(storage.clone(), time(1), env()).await
    ));
    Log::create(storage, START, env()).await.unwrap();
}

#[tokio::test]
async fn an_encrypted_log_is_neither_read_nor_continued_without_its_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "07".repeat(32)).unwrap();
    let masters = vec![MasterKey::parse(&format!("local://{}", file.path().display())).unwrap()];
    let plain = open_url("memory://").unwrap();
    let keyed = Keys {
        masters,
        ..Keys::default()
    }
    .open(plain.clone());
    let mut log = Log::create(keyed.clone(), START, env()).await.unwrap();
    commit(&mut log, 1..=3).await;
    log.flush_until(time(3)).await.unwrap();
    assert_eq!(read(&keyed, time(3)).await.unwrap(), expected(3));
    read(&plain, time(3)).await.unwrap_err();
    assert!(matches!(
        Log::resume(plain, START, env()).await,
        Err(LogError::Archive(_))
    ));
}

#[tokio::test]
async fn the_log_of_tikv_has_the_recorded_pairs_and_no_proof() {
    let (golden, temp) = (
        Golden::proven_empty("log-basic"),
        tempfile::tempdir().unwrap(),
    );
    let state = State::at(
        &golden.open().await,
        Ts::new(golden.times.mid_ts),
        temp.path(),
    )
    .await
    .unwrap();
    assert_eq!(state.verdict().grade, Grade::Unproven);
    assert!(pairs(&state).await.unwrap() == golden.scan("scan-mid.tsv.gz"));
}

#[tokio::test(start_paused = true)]
async fn a_budget_that_others_hold_does_not_block_forever() {
    let env = env();
    let mut log = Log::create(open_url("memory://").unwrap(), START, env.clone())
        .await
        .unwrap();
    let held = env.budget.try_reserve(MEMORY).unwrap();
    assert!(matches!(
        log.commit(time(1), changes(1)).await,
        Err(LogError::Busy)
    ));
    drop(held);
    assert_missing(&mut log, time(1), time(1)).await;
    commit(&mut log, [1]).await;
}

#[tokio::test]
async fn the_calls_run_in_a_spawned_task() {
    let task = tokio::spawn(async {
        let (storage, mut log) = create().await;
        commit(&mut log, [1]).await;
        log.flush_until(time(1)).await.unwrap();
        read(&storage, time(1)).await.unwrap()
    });
    assert_eq!(task.await.unwrap(), expected(1));
}

#[tokio::test]
async fn a_lost_meta_is_a_gap_and_not_a_damaged_object() {
    let storage = open_url("memory://").unwrap();
    let env = Env::default();
    let mut log = Log::create(storage.clone(), START, env.clone())
        .await
        .unwrap();
    commit(&mut log, [1]).await;
    log.flush_until(time(1)).await.unwrap();
    let first_metas = storage.list(META_DIR).await.unwrap();
    commit(&mut log, [2]).await;
    log.flush_until(time(2)).await.unwrap();
    for meta in first_metas {
        storage.delete(&meta.path).await.unwrap();
    }

    let archive = Archive::open(storage, env).await.unwrap();
    let opened = State::at(&archive, time(2), std::env::temp_dir()).await;
    match opened.err() {
        Some(PlanError::Gap { gap, .. }) => assert_eq!(gap.cause, Cause::Missing),
        other => panic!("{other:?}"),
    }
    let report = verify(&archive, &Default::default()).await.unwrap();
    assert!(!report.is_sound());
    assert_eq!(report.problems, []);
    assert_eq!(report.gap.unwrap().cause, Cause::Missing);
}

#[tokio::test]
async fn an_archive_without_a_record_of_its_ranges_has_all_keys_of_its_snapshot() {
    let recorded = golden::folder("txn-snapshot");
    let list = std::fs::read(recorded.join("archive").join(BACKUP_META)).unwrap();
    let snapshot = snapshot_meta::decode(&list).unwrap();
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join(format!("bases/{}", snapshot.ts));
    golden::copy(&recorded.join("archive"), &folder);
    let storage = open_url(&format!("local://{}", root.path().display())).unwrap();
    let head = backup_meta::encode(&LogBackupMeta {
        cluster_id: snapshot.cluster_id,
        cluster_version: snapshot.cluster_version,
        start_ts: snapshot.ts,
        backup_schema_version: backup_meta::SCHEMA_VERSION,
    });
    storage.put(BACKUP_META, head.into()).await.unwrap();
    let checkpoint = snapshot.ts.get().to_le_bytes().to_vec();
    storage
        .put(&checkpoint_path(1), checkpoint.into())
        .await
        .unwrap();
    let expected = golden::read_scan(&recorded.join("scan.tsv.gz"));
    assert!(expected.keys().any(|key| !matches!(key[0], b'm' | b't')));

    let archive = Archive::open(storage, Default::default()).await.unwrap();
    let temp = tempfile::tempdir().unwrap();
    let state = State::at(&archive, snapshot.ts, temp.path()).await.unwrap();

    assert!(pairs(&state).await.unwrap() == expected);
}
