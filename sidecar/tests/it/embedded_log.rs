//! The commands maintain an archive that an engine writes with the library.

use std::collections::BTreeMap;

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
            assert_eq!(state.verdict().origin.unwrap().is_snapshot, round > 1);
        }
        tikv_pitr(&["snapshot", "create", "--from-archive", "-s", &url, "--json"]).json();
        tikv_pitr(&[
            "log", "truncate", "--until", "latest", "--yes", "-s", &url, "--json",
        ])
        .json();
    }
    let into_copy = Log::resume(open_url(&copy).unwrap(), time(0), env).await;
    assert!(matches!(into_copy, Err(LogError::WrongArchive { .. })));
}
