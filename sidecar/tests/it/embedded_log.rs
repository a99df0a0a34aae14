//! The commands maintain an archive that an engine writes with the library.

use std::collections::BTreeMap;

use pitr_format::key_version::KeyVersion;
use pitr_format::object_name::META_DIR;
use pitr_format::{Cf, OpKind, RecordBatch};
use pitr_observer::metrics::Registry;
use pitr_observer::{Env, Log, LogError, Ts, open_url};
use pitr_restore_worker::verdict::Grade;
use pitr_restore_worker::{Archive, State};

use crate::command::tikv_pitr;

#[tokio::test]
async fn it_is_restored_after_snapshots_truncations_and_copies() {
    let dir = tempfile::tempdir().unwrap();
    let [url, copy] =
        ["log", "copy"].map(|name| format!("local://{}/{name}", dir.path().display()));
    let env = Env::with_registry(&Registry::new(), 64 << 20).unwrap();
    let time = |second: u64| Ts::compose(1_735_732_800_000 + 1000 * second, 1);
    Log::create(open_url(&url).unwrap(), time(0), env.clone())
        .await
        .unwrap();
    let mut expected = BTreeMap::new();
    for round in 1..=3 {
        let mut log = Log::resume(open_url(&url).unwrap(), time(round - 1), env.clone())
            .await
            .unwrap();
        let pairs = ["every round".to_owned(), format!("round {round}")]
            .map(|key| (key.into_bytes(), vec![1; 100 * round as usize]));
        log.commit(
            time(round),
            pairs.iter().map(|(key, value)| (key, Some(value))),
        )
        .await
        .unwrap();
        log.flush_until(time(round)).await.unwrap();
        expected.extend(pairs);
        tikv_pitr(&["archive", "copy", "-s", &url, "--to", &copy, "--json"]).json();
        for url in [&url, &copy] {
            tikv_pitr(&["verify", "data", "-s", url, "--json"]).json();
            let archive = Archive::open(open_url(url).unwrap(), Default::default())
                .await
                .unwrap();
            let (state, mut found) = (
                State::latest(&archive, dir.path()).await.unwrap(),
                BTreeMap::new(),
            );
            state
                .for_each(|key, value| found.extend([(key.to_vec(), value.to_vec())]))
                .await
                .unwrap();
            assert_eq!((&found, state.verdict().grade), (&expected, Grade::Exact));
            assert_eq!(state.verdict().origin().unwrap().is_snapshot, round > 1);
        }
        tikv_pitr(&["snapshot", "create", "--from-archive", "-s", &url, "--json"]).json();
        tikv_pitr(&[
            "log", "truncate", "--until", "latest", "--yes", "-s", &url, "--json",
        ])
        .json();
    }
    let into_copy = Log::resume(open_url(&copy).unwrap(), time(0), env).await;
    assert!(matches!(into_copy, Err(LogError::WrongArchive { .. })));

    let storage = open_url(&url).unwrap();
    for object in storage.list("").await.unwrap() {
        if object.path.ends_with(".sst") {
            storage.delete(&object.path).await.unwrap();
        }
    }
    let archive = Archive::open(storage, Default::default()).await.unwrap();
    let error = State::latest(&archive, dir.path()).await.err().unwrap();
    assert!(error.to_string().contains(".sst"), "{error}");
}

#[tokio::test]
async fn a_log_that_has_lost_its_metas_is_not_called_undamaged() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("local://{}", dir.path().display());
    let storage = open_url(&url).unwrap();
    let env = Env::with_registry(&Registry::new(), 64 << 20).unwrap();
    let time = |second: u64| Ts::compose(1_735_732_800_000 + 1000 * second, 1);
    let mut log = Log::create(storage.clone(), time(0), env).await.unwrap();
    log.commit(time(1), [("key", Some("value"))]).await.unwrap();
    log.flush_until(time(2)).await.unwrap();

    for meta in storage.list(META_DIR).await.unwrap() {
        storage.delete(&meta.path).await.unwrap();
    }
    let ran = tikv_pitr(&["verify", "data", "-s", &url]);
    assert_ne!(ran.code, 0);
    assert!(!ran.stdout.contains("no damage"), "{}", ran.stdout);
}

#[tokio::test]
async fn a_commit_without_its_old_value_and_a_replaced_writer_are_refused() {
    let (storage, env) = (
        open_url("memory://").unwrap(),
        Env::with_registry(&Registry::new(), 64 << 20).unwrap(),
    );
    let mut replaced = Log::create(storage.clone(), Ts::new(1), env.clone())
        .await
        .unwrap();
    let mut log = Log::resume(storage, Ts::new(1), env).await.unwrap();
    let version = KeyVersion {
        key: "key".into(),
        value: Some(vec![1; 999].into()),
        start_ts: Ts::new(10),
        commit_ts: Ts::new(31),
    };
    let records = |families: &[Cf]| {
        let mut records = RecordBatch::default();
        for cf in families {
            let (key, value) = version.record(*cf).unwrap();
            records.push(*cf, OpKind::Put, &key, &value).unwrap();
        }
        records
    };
    log.append(records(&[Cf::Default])).await.unwrap();
    log.flush_until(Ts::new(30)).await.unwrap();
    assert!(matches!(
        log.append(records(&[Cf::Write])).await,
        Err(LogError::Rejected(_))
    ));
    log.append(records(&[Cf::Write, Cf::Default]))
        .await
        .unwrap();
    assert!(matches!(
        replaced.flush_until(Ts::new(20)).await,
        Err(LogError::Stopped(_))
    ));
}
