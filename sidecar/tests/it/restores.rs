//! What a restore ingests is in no log, and two restores into one cluster mix. So restores and logs know of each other,
//! from whatever machine they are started, and a target that only looks empty is none.

use pitr_failure::Code;
use pitr_format::{EncodedRange, Ts, object_name, start_probe};
use pitr_restore::last;
use pitr_restore::registration::{RegisteredRestore, Registration};
use pitr_tikv::cluster::Cluster as Clients;
use tokio::runtime::Runtime;

use crate::archives::GoldenArchive;
use crate::bucket::Bucket;
use crate::command::in_background;
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Storage};

const IMPORTS: &str = "/tidb/brie/import";

fn keys_now(cluster: &Cluster) -> u64 {
    cluster.scan_digest(Client::of(cluster).now()).1
}

#[test]
fn while_a_restore_runs_neither_another_one_nor_a_log_begins() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let bucket = Bucket::of(&archive.file(""));
    let (target, url) = (Cluster::start(), bucket.url());
    let keys = Keys::of(&target);
    bucket.hold("GET", ".log");
    let first = in_background(&target, &["restore", "point", "--json", "-s", &url]);
    bucket.wait_held(1);
    // As BR writes it, so that BR and TiDB Lightning see it too.
    let registered = keys.list(IMPORTS).remove(0);
    assert!(registered.starts_with("/tidb/brie/import/restore/tikv-pitr-"));
    assert_eq!(keys.get(&registered).unwrap(), b"");

    let earlier = Ts::new(archive.end_ts - 1).to_string();
    let second = ["restore", "point", "-s", &archive.url()];
    let second = target.run(&[&second[..], &["--restored-ts", &earlier]].concat());
    second.fails_with(11, &["PITR1308", &registered]);
    let log = Storage::new();
    let refused = target.log_start(&log.url());
    refused.fails_with(11, &["PITR1308", &registered]);
    let status = target.run(&["status"]);
    assert!(status.stdout.contains(&registered), "{}", status.stdout);

    bucket.release();
    assert_eq!(first.join().unwrap().json()["verified"], true);
    assert_eq!(keys.list(IMPORTS), [""; 0]);
    let status = target.log_status();
    assert!(status.get("notes").is_none(), "{status}");
    // What was restored is older than this log.
    assert_eq!(
        target.log_start(&log.url()).json()["ranges_were_empty"],
        false
    );
}

#[test]
fn a_cluster_whose_log_runs_is_no_target() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (target, log) = (Cluster::start(), Storage::new());
    target.log_start(&log.url()).json();
    let restore = ["restore", "point", "-s", &archive.url()];
    let refused = target.run(&restore);
    refused.fails_with(
        11,
        &["PITR1511", "the log \"t\" covers", "nothing was written"],
    );
    assert_eq!(keys_now(&target), 0);
    assert_eq!(Keys::of(&target).list(IMPORTS), [""; 0]);

    target
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    let restored = target.run(&[&restore[..], &["--json"]].concat());
    assert_eq!(restored.json()["verified"], true);
    // That archive was begun when the cluster was empty, and would be restored as if it were everything.
    target
        .log_start(&log.url())
        .fails_with(11, &["PITR1319", "after the archive was started"]);
}

#[test]
fn a_log_that_is_being_started_while_a_restore_comes_and_goes_is_not_registered() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (target, log) = (Cluster::start(), tempfile::tempdir().unwrap());
    let bucket = Bucket::of(log.path());
    let url = bucket.url();
    // It has looked at everything by then.
    bucket.hold("PUT", "backupmeta");
    let start = ["log", "start", "--task-name", "t", "--json", "-s", &url];
    let started = in_background(&target, &start);
    bucket.wait_held(1);
    let restored = target.run(&["restore", "point", "--json", "-s", &archive.url()]);
    assert_eq!(restored.json()["verified"], true);
    bucket.release();
    let started = started.join().unwrap();
    started.fails_with(11, &["PITR1308", "while the log was being started"]);
    assert_eq!(Keys::of(&target).list("/tidb/br-stream/info"), [""; 0]);
    // Nor does what it has left behind promise anything.
    target.run(&start).fails_with(11, &["PITR1319"]);
    let probe = std::fs::read(log.path().join(object_name::START_PROBE)).unwrap();
    assert!(!start_probe::decode(&probe).unwrap().empty);
}

#[test]
fn a_restore_that_pd_forgot_writes_nothing_more() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let bucket = Bucket::of(&archive.file(""));
    let (target, url) = (Cluster::start(), bucket.url());
    let keys = Keys::of(&target);
    bucket.hold("GET", ".log");
    let restore = in_background(&target, &["restore", "point", "--json", "-s", &url]);
    bucket.wait_held(1);
    keys.delete(&keys.list(IMPORTS).remove(0));
    bucket.release();
    let ran = restore.join().unwrap();
    ran.fails_with(
        11,
        &["no longer has exclusive access", "nothing was written"],
    );
    assert_eq!(keys_now(&target), 0);
}

#[test]
fn each_ingest_needs_a_restore_that_is_alone_and_a_part_of_one_is_remembered() {
    let (target, runtime) = (Cluster::start(), Runtime::new().unwrap());
    let (keys, client) = (Keys::of(&target), Client::of(&target));
    let clients = runtime
        .block_on(Clients::connect(&target.pds(), &target.security()))
        .unwrap();
    let enter = || {
        let restore = RegisteredRestore {
            archive: "s3://bucket/daily".to_owned(),
            restored: client.now(),
            ranges: vec![EncodedRange::ALL],
            volume: None,
            shared_name: None,
        };
        let entered = Registration::enter(&clients, restore);
        runtime.block_on(entered).unwrap()
    };
    let refused = |restore: &Registration| {
        let asked = runtime.block_on(restore.may_write());
        asked.map_err(|failure| failure.code)
    };
    // A tool that does not look before it registers a log.
    let restore = enter();
    assert_eq!(refused(&restore), Ok(()));
    let elsewhere = Cluster::start();
    elsewhere.log_start(&Storage::new().url()).json();
    let of_others = Keys::of(&elsewhere);
    for key in of_others.list("/tidb/br-stream/") {
        let value = of_others.get(&key).unwrap();
        keys.put(key, value);
    }
    assert_eq!(refused(&restore), Err(Code::TargetIsLogged));
    target
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    assert_eq!(refused(&restore), Ok(()));
    keys.delete(&keys.list(IMPORTS).remove(0));
    assert_eq!(refused(&restore), Err(Code::ImportRunning));
    runtime.block_on(restore.leave());

    // Nothing came in: there is nothing to warn of.
    let note = || runtime.block_on(last::note(&clients)).unwrap();
    assert_eq!(note(), None);
    client.put(b"k", b"v");
    assert!(note().unwrap().contains("part of an unfinished restore"));
    let page = target.run(&["status"]).stdout;
    assert!(page.contains("part of an unfinished restore"), "{page}");
    let started = target.log_start(&Storage::new().url());
    assert!(
        started.json()["notes"]
            .to_string()
            .contains("s3://bucket/daily")
    );
}

#[test]
fn a_target_that_only_looks_empty_is_refused_before_anything_is_written() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let restore = ["restore", "point", "-s", &archive.url()];
    // The delete is newer than everything in the archive.
    let (deleted, key) = (Cluster::start(), "upd/001".to_owned());
    Client::of(&deleted).write(&[(key.clone(), Some(b"old".to_vec())), (key, None)]);
    assert_eq!(keys_now(&deleted), 0);
    let refused = deleted.run(&restore);
    refused.fails_with(
        11,
        &["PITR1505", "a delete", "upd/001", "nothing was written"],
    );
    let locked = Cluster::start();
    Client::of(&locked).lock("upd/001");
    let refused = locked.run(&restore);
    refused.fails_with(11, &["PITR1505", "a lock at the key upd/001"]);
}

#[test]
fn a_full_target_is_refused_before_anything_is_written_and_a_plan_says_what_it_needs() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let url = archive.url();
    let verb = ["restore", "point", "-s", &url, "--json"];
    let dry_run = [&verb[..], &["--dry-run"]].concat();
    let alone = crate::command::tikv_pitr(&dry_run).json();
    assert!(alone["estimate"]["regions"].as_u64() > Some(0), "{alone}");
    assert!(alone["estimate"]["mb_per_second"].as_f64() > Some(0.0));
    assert_eq!(alone["estimate"]["target"], serde_json::Value::Null);

    let full = Cluster::start_with(|config| config.free_space = Some(1000));
    let refused = full.run(&dry_run);
    refused.fails_with(11, &["PITR1524"]);
    let plan: serde_json::Value = serde_json::from_str(&refused.stdout).unwrap();
    let estimate = &plan["estimate"];
    assert!(
        estimate["bytes_per_store"].as_u64() > Some(1000),
        "{estimate}"
    );
    assert_eq!(estimate["target"]["least_free"], 1000);
    full.run(&verb).fails_with(11, &["PITR1524", "0 MiB free"]);
    assert_eq!(keys_now(&full), 0);

    let target = Cluster::start_with(|config| config.free_space = Some(1 << 30));
    assert_eq!(target.run(&verb).json()["verified"], true);
}
