//! RawKV data beside transactional data: `log start` finds and refuses it, and a running log
//! reports its clients; regions that begin at raw keys hide nothing from any verb.

use std::time::Duration;

use pitr_cluster::kv::{RawScope, find_raw_keys};
use pitr_cluster::stores::StoreChannels;
use pitr_format::{EncodedRange, object_name};
use serde_json::Value;

use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::troubles::assert_restores;

/// Values that lie in the default column family, beside raw keys.
fn put_long_values(client: &Client, prefix: &str) {
    let writes = (0..300).map(|i| (format!("{prefix}{i:04}"), Some(vec![7; 300])));
    client.write(&writes.collect::<Vec<_>>());
}

/// Keys that a change stream shows, which `log start` takes.
fn demo() -> Vec<(String, Option<Vec<u8>>)> {
    let mut writes = load(0);
    writes.retain(|(key, _)| key.starts_with("demo/"));
    writes
}

fn notes(started: &Value) -> String {
    started["notes"].to_string()
}

/// What `log start` left about raw keys.
fn kept(archive: &Storage) -> Option<Value> {
    let text = std::fs::read(archive.dir().join(object_name::RAW_KEYS)).ok()?;
    Some(serde_json::from_slice(&text).unwrap())
}

#[test]
fn a_raw_key_that_would_end_a_store_is_found_among_others_and_refuses_the_log() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    put_long_values(&client, "accounts/");
    put_long_values(&client, "orders/");
    client.put_raw(b"orders");
    let refused = cluster.log_start(&archive.url());
    let error = refused.error();
    assert_eq!((refused.code, &error["code"]), (11, &"PITR1317".into()));
    let place = error["place"].as_str().unwrap();
    assert!(
        place.contains("key 6f7264657273 in region") && place.contains("; checked "),
        "{place}"
    );
    assert_eq!(
        std::fs::read_dir(archive.dir()).map_or(0, Iterator::count),
        0
    );
    assert!(cluster.log_status()["tasks"].as_array().unwrap().is_empty());

    let url = archive.url();
    let allowed = [
        "log",
        "start",
        "--task-name",
        "t",
        "-s",
        &url,
        "--allow-raw-keys",
        "--json",
    ];
    let started = cluster.run(&allowed).json();
    assert!(
        notes(&started).contains("shorter than 8 bytes"),
        "{started}"
    );
    assert_eq!(kept(&archive).unwrap()["key"], "6f7264657273");
}

#[test]
fn longer_raw_keys_are_refused_too_and_if_allowed_are_named_wherever_the_archive_is_read() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.write(&demo());
    client.put_raw(b"usertable:user1");
    client.split_at_raw(b"usertable:user1");
    let refused = cluster.log_start(&archive.url());
    assert_eq!(refused.error()["code"], "PITR1317");
    let started = cluster
        .log_start_with(&archive.url(), &["--allow-raw-keys"])
        .json();
    let key = hex::encode(b"usertable:user1");
    assert!(notes(&started).contains(&key), "{started}");
    assert_eq!(started["raw_keys"]["key"], key);
    let mut shown = started["raw_keys"].clone();
    // Only what is printed has long numbers as text too.
    shown.as_object_mut().unwrap().remove("seen_ts_str");
    assert_eq!(kept(&archive).unwrap(), shown);

    let status = cluster.log_status();
    assert_eq!(status["tasks"][0]["raw_keys"], started["raw_keys"]);
    let text = cluster.run(&["log", "status"]).stdout;
    assert!(text.contains("note: there is RawKV data"), "{text}");

    let sidecar = Sidecar::start(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let url = archive.url();
    let restore = [
        "restore",
        "point",
        "-s",
        &url,
        "--log-only",
        "--dry-run",
        "--json",
    ];
    let plan = Cluster::start().run(&restore);
    assert!(
        plan.stderr
            .contains("note: when the log began, there is RawKV data"),
        "{}",
        plan.stderr
    );
    assert_eq!(plan.json()["raw_keys"]["key"], key);
    let shown = tikv_pitr(&[
        "archive",
        "cat",
        object_name::RAW_KEYS,
        "-s",
        &url,
        "--json",
    ]);
    assert!(shown.stdout.contains(&key), "{}", shown.stdout);
}

#[test]
fn what_transactions_wrote_is_no_raw_data_and_the_archive_has_no_object_for_it() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    put_long_values(&client, "");
    client.put(b"", &[7; 300]);
    let started = cluster.log_start(&archive.url()).json();
    let seen = &started["raw_keys"];
    assert!(
        seen["key"].is_null() && seen["keys"].as_u64() > Some(0),
        "{started}"
    );
    assert_eq!(seen["regions_seen"], seen["regions"]);
    assert!(!notes(&started).contains("RawKV"), "{started}");
    assert_eq!(kept(&archive), None);
    assert_eq!(cluster.log_status()["tasks"][0].get("raw_keys"), None);
}

#[test]
fn a_task_that_runs_is_not_refused_for_a_raw_key_that_came_later() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    cluster.log_start(&archive.url()).json();
    // Nothing is tailed yet, so that the store survives it.
    client.put_raw(b"k1");
    for verb in ["pause", "resume"] {
        let ran = cluster.run(&["log", verb, "--task-name", "t", "--json"]);
        assert_eq!(ran.code, 0, "{verb}: {}", ran.stderr);
    }
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(0));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    assert_restores(&cluster, &archive, &Cluster::start());
}

#[test]
fn a_raw_write_is_a_fault_of_a_running_log_and_does_not_stop_it() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    wait_until("the log protects", || cluster.run(&["status"]).code == 0);

    client.put_raw(b"usertable:user1");
    cluster.wait_checkpoint(client.now());
    wait_until("the client is reported", || {
        let status = cluster.run(&["status"]);
        status.code == 21 && status.stdout.contains("a RawKV client was writing")
    });
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
}

#[test]
fn regions_that_begin_at_raw_keys_hide_no_transactional_key() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.write(&demo());
    let now = client.now();
    let before = cluster.scan_digest(now);
    // Below, between and behind the encodings of keys that are there; two with no encoded key between them.
    for bound in [
        &b"demo/01"[..],
        b"demo/01\0",
        b"demo/020\0\0\0\0\0",
        b"demo/030",
        b"s",
    ] {
        client.split_at_raw(bound);
    }
    assert_eq!(cluster.scan_digest(now), before);

    let started = cluster
        .log_start_with(&archive.url(), &["--allow-raw-keys"])
        .json();
    assert!(notes(&started).contains("RawKV"), "{started}");
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let log_only = [
        "restore",
        "point",
        "-s",
        &archive.url(),
        "--log-only",
        "--json",
    ];
    assert_eq!(Cluster::start().run(&log_only).json()["verified"], true);
}

#[test]
fn a_search_without_the_time_to_list_the_regions_does_not_claim_to_have_seen_all() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    let now = client.now();
    let search = client.ask(|pd| async move {
        let (stores, all) = (StoreChannels::new(pd), [EncodedRange::ALL]);
        find_raw_keys(&stores, &all, RawScope::Regions, now, Duration::ZERO).await
    });
    let seen = search.unwrap().unwrap();
    assert!(seen.looked_into < seen.regions, "{seen:?}");
}
