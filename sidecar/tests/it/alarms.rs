//! Silence is an alarm: what waits, has ended or was given up says so, wherever somebody may ask.

use std::time::Duration;

use pitr_cluster::tasks::keys;
use pitr_format::Ts;
use pitr_test_support::ports::free_address;
use pitr_tikv::cluster::pause_key::Pause;

use crate::bucket::nobody;
use crate::command::tikv_pitr;
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::troubles::run_gc;

#[test]
fn a_sidecar_that_starts_first_waits_for_pd_and_for_its_store() {
    let mut cluster = Cluster::start();
    let (pd, store) = (free_address(), free_address());
    cluster.put_behind(pd, store);
    let sidecar = Sidecar::start(&cluster);
    let says = |what: &str| {
        wait_until(what, || {
            let page = sidecar.page("/readyz");
            page.starts_with("HTTP/1.1 503") && page.contains(what)
        });
    };
    says("waiting for PD");
    says("PD is unreachable");
    let cluster = cluster.again_with(|config| config.pd_addr = pd);
    says(&format!("PD does not know a store at {store}"));
    let _cluster = cluster.again_with(|config| config.store_addr = store);
    wait_until("it is ready", || {
        sidecar.page("/readyz").starts_with("HTTP/1.1 200")
    });
    let health = sidecar.page("/healthz");
    assert!(
        health.contains("200 OK") && health.contains("no task"),
        "{health}"
    );
    sidecar.stop();
}

#[test]
fn the_sidecar_of_a_store_that_is_scaled_in_ends_with_the_reason_and_lets_go_of_gc() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let archive = Storage::new();
    cluster.log_start(&archive.url()).json();
    let second = cluster.playground.addresses()[1];
    let stays = Sidecar::start(&cluster);
    let goes = Sidecar::start_at(&cluster, second.store);
    for sidecar in [&stays, &goes] {
        sidecar.wait_status("\"state\":\"running\"");
    }
    cluster.playground.remove_store(second.id).unwrap();
    let (code, said) = goes.wait_at_most(Duration::from_secs(60));
    assert_eq!(code, 10, "{said}");
    assert!(said.contains("PITR1118"), "{said}");

    // Where it is named by its id, it does not come back either.
    let id = format!("store-id = {}", second.id);
    let again = Sidecar::start_without_address(&cluster, &id);
    assert_eq!(again.wait_at_most(Duration::from_secs(30)).0, 10);

    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    stays.stop();
    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    let now = client.now();
    let floor = client.ask(|pd| async move { pd.raise_txn_safe_point(now).await });
    assert_eq!(floor.unwrap(), now, "nobody holds GC");
}

#[test]
fn a_sidecar_shows_its_own_page_while_pd_is_away() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    sidecar.wait_status("\"state\":\"running\"");
    let nobody = nobody();
    let nowhere = nobody.local_addr().unwrap().to_string();
    let status = ["status", "-u", &nowhere, "--sidecar", sidecar.address()];
    let told = tikv_pitr(&[&status[..], &["--json"]].concat());
    told.fails_with(75, &["PITR1101", &nowhere]);
    let page: serde_json::Value = serde_json::from_str(&told.stdout).unwrap();
    assert_eq!(page["sidecar"]["page"]["tasks"][0]["name"], "t");
    let text = tikv_pitr(&status).stdout;
    assert!(text.contains("task t: running"), "{text}");
    sidecar.stop();
}

#[test]
fn a_task_that_was_given_up_is_not_healthy() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    sidecar.wait_status("\"state\":\"running\"");
    let given_up = Pause::by_failure("it lags by 48 h").encode().unwrap();
    Keys::of(&cluster).put(keys::pause("t"), given_up);
    wait_until("health says so", || {
        let health = sidecar.page("/healthz");
        health.starts_with("HTTP/1.1 503") && health.contains("48 h")
    });
    sidecar.stop();
}

#[test]
fn where_there_is_no_task_a_lag_limit_is_not_kept() {
    let cluster = Cluster::start();
    for verb in [
        &["log", "status"][..],
        &["status", "--sidecar", "127.0.0.1:1"],
    ] {
        let asked = cluster.run(&[verb, &["--max-lag", "10m", "--json"]].concat());
        assert_eq!(
            (asked.code, &asked.error()["code"]),
            (10, &"PITR1302".into())
        );
    }
}

#[test]
fn gc_that_a_wrong_clock_moved_ahead_is_told_with_the_end_of_the_wait() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    let ahead = Ts::compose(client.now().physical_ms() + 3_600_000, 0);
    run_gc(&cluster, ahead);
    for verb in [
        &["log", "status"][..],
        &["status", "--sidecar", "127.0.0.1:1"],
    ] {
        let text = cluster.run(verb).stdout;
        assert!(text.contains("is in the future"), "{text}");
    }
    let refused = cluster.log_start(&archive.url());
    refused.fails_with(22, &["is in the future", "wait until"]);
    assert!(!archive.dir().join("backupmeta").exists());
}

#[test]
fn more_ranges_than_a_transaction_of_etcd_takes_are_refused_before_anything_is_written() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let start = |count: usize| {
        let prefixes: Vec<_> = (0..count).map(|i| format!("--prefix=p{i:03}/")).collect();
        let prefixes: Vec<_> = prefixes.iter().map(String::as_str).collect();
        cluster.log_start_with(&archive.url(), &prefixes)
    };
    start(128).fails_with(2, &["PITR1003", "127"]);
    assert_eq!(std::fs::read_dir(archive.dir()).unwrap().count(), 0);
    start(127).json();
    let listed = Keys::of(&cluster).list("/tidb/br-stream/ranges/t/");
    assert_eq!(listed.len(), 127);
}

#[test]
fn a_locked_first_key_does_not_keep_a_log_from_starting() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    Client::of(&cluster).lock("a");
    cluster.log_start(&archive.url()).json();
}
