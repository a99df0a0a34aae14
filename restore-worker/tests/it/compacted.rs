//! Logs that TiKV's `compact-log-backup` sorted, and from which BR removed what was sorted.

use std::ops::ControlFlow;
use std::sync::Arc;

use pitr_archive::coverage::{self, Completeness};
use pitr_archive::inspect::{Findings, Keys, Record, Span, Wanted, search};
use pitr_archive::plan::PlanError;
use pitr_format::{EncodedKey, Ts};
use pitr_restore_worker::{Damage, Env, RestoreError, plan, restore, verify};

use super::golden::{Golden, Local, folder, restore_new, up_to};

/// With LZ4 in the form that TiKV writes, and with Zstandard in the newest one that it can be set to.
const LOGS: [&str; 2] = ["log-basic", "log-splits"];

/// The only object of a compaction with this end.
async fn object(golden: &Golden, suffix: &str) -> String {
    let archive = golden.open().await;
    let listed = archive.storage().list("v1/compactions/").await.unwrap();
    let found = listed.into_iter().map(|object| object.path);
    found
        .filter(|path| path.ends_with(suffix))
        .max_by_key(|path| golden.read(path).len())
        .unwrap()
}

#[tokio::test]
async fn what_only_tables_have_is_restored_to_what_a_scan_of_the_store_gave() {
    for name in LOGS {
        let (whole, compacted) = (Golden::proven_empty(name), Golden::compacted(name));
        let logs = compacted.logs().await.len();
        assert!(
            logs < whole.logs().await.len(),
            "{name}: BR removed nothing"
        );
        for ts in [whole.times.mid_ts, whole.times.end_ts] {
            let (wanted, _) = restore_new(&whole, &up_to(ts)).await;
            let (found, report) = restore_new(&compacted, &up_to(ts)).await;
            assert_eq!(found.scan(ts), wanted.scan(ts), "{name}");
            assert!(report.written > 0, "{name}");
        }
    }
    let golden = Golden::compacted("log-basic");
    let (found, _) = restore_new(&golden, &up_to(golden.times.end_ts)).await;
    assert_eq!(
        found.scan(golden.times.end_ts),
        golden.scan("scan-end.tsv.gz")
    );
}

#[tokio::test]
async fn a_removal_that_was_interrupted_anywhere_changes_nothing() {
    let golden = Golden::proven_empty("log-basic");
    let (ts, logs) = (golden.times.end_ts, golden.logs().await);
    // Everything that there is before BR begins.
    let compacted = Golden::compacted("log-basic");
    let listed = compacted
        .open()
        .await
        .storage()
        .list("v1/compactions/")
        .await;
    for object in listed.unwrap() {
        golden.write(&object.path, &compacted.read(&object.path));
    }
    let migration = std::fs::read(folder("log-basic").join("compaction.mgrt")).unwrap();
    golden.write("v1/migrations/BASE", &migration);
    let wanted = golden.scan("scan-end.tsv.gz");
    // Metas name the logs until all of theirs are removed. Those of TiDB's metadata are not compacted.
    let removed = logs.iter().filter(|log| !log.contains("schema-meta"));
    let mut steps = 0;
    for log in removed {
        let (found, _) = restore_new(&golden, &up_to(ts)).await;
        assert_eq!(found.scan(ts), wanted);
        golden.remove(log);
        steps += 1;
    }
    assert!(steps > 1);
    let (found, _) = restore_new(&golden, &up_to(ts)).await;
    assert_eq!(found.scan(ts), wanted);
    let report = verify(&golden.open().await, &Default::default()).await;
    assert!(report.unwrap().is_sound());
    let archive = golden.open().await;
    let found = coverage::prove(&archive, Ts::new(ts), None).await.unwrap();
    assert_eq!(found.completeness(), Completeness::Unknown, "{found:?}");
}

#[tokio::test]
async fn every_record_of_the_tables_is_checked() {
    for name in LOGS {
        let golden = Golden::compacted(name);
        let report = verify(&golden.open().await, &Default::default()).await;
        let report = report.unwrap();
        assert!(report.is_sound(), "{name}: {report:?}");
        let whole = verify(
            &Golden::proven_empty(name).open().await,
            &Default::default(),
        )
        .await;
        // Records that the log had twice are once in the tables.
        let records = whole.unwrap().records;
        assert!(report.records > records * 9 / 10, "{name}: {report:?}");
        assert!(report.records <= records, "{name}: {report:?}");
    }
}

#[tokio::test]
async fn nothing_proves_that_the_compaction_had_all_and_nothing_is_known_to_be_missing() {
    let golden = Golden::compacted("log-basic");
    let end = Ts::new(golden.times.end_ts);
    let prove = async || {
        let archive = golden.open().await;
        coverage::prove(&archive, end, None).await.unwrap()
    };
    let found = prove().await;
    assert_eq!(found.completeness(), Completeness::Unknown, "{found:?}");
    let table = object(&golden, ".sst").await;
    golden.remove(&table);
    let found = prove().await;
    assert_eq!(found.completeness(), Completeness::Gaps);
    assert_eq!(found.damage.len(), 1, "{found:?}");
    assert_eq!(found.damage[0].object, table);
    assert!(found.complete_until() < end);
}

/// Damage that ends a restore before it writes.
async fn damage_of(golden: &Golden) -> Damage {
    let archive = golden.open().await;
    let plan = match plan(&archive, &up_to(golden.times.end_ts)).await {
        Err(PlanError::Damage(damage)) => return damage,
        plan => plan.unwrap(),
    };
    let (local, storage) = (Local::new(), archive.storage().clone());
    let target = local.target();
    match restore(&plan, storage, &target, local.options(), Arc::default()).await {
        Err(RestoreError::Damage(damage)) => damage,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn damaged_and_missing_tables_are_named() {
    for name in LOGS {
        let golden = Golden::compacted(name);
        let table = object(&golden, ".sst").await;
        let whole = golden.read(&table);
        // In a record, in the index, in the footer.
        for at in [100, whole.len() - 300, whole.len() - 5] {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            golden.write(&table, &bytes);
            assert_eq!(damage_of(&golden).await.object, table, "{name}, byte {at}");
            let report = verify(&golden.open().await, &Default::default()).await;
            let problems = report.unwrap().problems;
            assert_eq!(problems.len(), 1, "{name}, byte {at}: {problems:?}");
        }
        golden.remove(&table);
        assert_eq!(damage_of(&golden).await.object, table, "{name}");
    }
}

#[tokio::test]
async fn a_missing_list_of_tables_is_noticed() {
    let golden = Golden::compacted("log-basic");
    let list = object(&golden, ".cmeta").await;
    golden.remove(&list);
    assert!(list.starts_with(&damage_of(&golden).await.object));
    let report = verify(&golden.open().await, &Default::default()).await;
    assert_eq!(report.unwrap().problems.len(), 1);
}

#[tokio::test]
async fn the_history_of_a_key_is_read_from_tables_too() {
    #[derive(Default)]
    struct Found(Vec<(Ts, bool)>);
    impl Findings for Found {
        fn record(&mut self, record: &Record<'_>) -> ControlFlow<()> {
            self.0.push((record.ts, record.write.is_some()));
            ControlFlow::Continue(())
        }
        fn damage(&mut self, damage: Damage) {
            panic!("{damage}");
        }
        fn meta(&mut self) -> ControlFlow<()> {
            ControlFlow::Continue(())
        }
    }
    let golden = Golden::compacted("log-basic");
    let all = golden.scan("scan-end.tsv.gz");
    let key = all.keys().find(|key| !key.starts_with(b"m")).unwrap();
    let wanted = Wanted {
        keys: Keys::One(EncodedKey::encode(key)),
        span: Span {
            from: Ts::ZERO,
            to: Ts::MAX,
        },
    };
    let mut of_archives = Vec::new();
    for golden in [&golden, &Golden::proven_empty("log-basic")] {
        let (archive, mut found) = (golden.open().await, Found::default());
        search(archive.storage(), &Env::default(), &wanted, &mut found)
            .await
            .unwrap();
        found.0.sort();
        found.0.dedup();
        of_archives.push(found.0);
    }
    assert!(!of_archives[0].is_empty());
    assert_eq!(of_archives[0], of_archives[1]);
}
