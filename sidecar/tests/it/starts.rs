//! What `log start` finds out about a storage and about ranges that are not what they should be.

use std::fs;

use crate::bucket::Bucket;
use crate::command::in_background;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

#[test]
fn a_storage_that_cannot_keep_two_tasks_apart_is_for_one_that_says_so() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let bucket = Bucket::of(dir.path());
    let url = bucket.url();
    let left = || fs::read_dir(dir.path()).unwrap().count();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    bucket.ignore_conditions();
    let refused = cluster.run(&start);
    refused.fails_with(11, &["PITR1206", "--single-writer"]);
    let probe = dir.path().join("tikv-pitr/lock-probe.txt");
    assert!(!probe.exists() && left() <= 1, "only an empty folder stays");

    let started = cluster.run(&[&start[..], &["--single-writer"]].concat());
    let notes = started.json()["notes"].to_string();
    assert!(notes.contains("cannot keep two tasks apart"), "{notes}");
    // An archive that exists goes on.
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    // Also where nothing may be deleted.
    bucket.fail("DELETE", "lock-probe", 403);
    let again = cluster.run(&start).json();
    assert_eq!(again["restarted"], true);
    let notes = again["notes"].to_string();
    assert!(notes.contains("cannot keep two tasks apart"), "{notes}");
    assert!(probe.exists());
}

#[test]
fn two_tasks_that_are_started_at_once_do_not_share_an_archive() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let bucket = Bucket::of(dir.path());
    let url = bucket.url();
    let start = |name| {
        let prefix = format!("{name}/");
        let start = ["log", "start", "--task-name", name, "--prefix", &prefix];
        in_background(&cluster, &[&start[..], &["-s", &url, "--json"]].concat())
    };
    bucket.hold("PUT", "backupmeta");
    let first = start("first");
    bucket.wait_held(1);
    // The first one waits until it is released; the second one takes its lock for that of a start that died.
    bucket.hold("PUT", "nothing");
    start("second").join().unwrap().json();
    bucket.release();
    let refused = first.join().unwrap();
    refused.fails_with(11, &["PITR1406", "another task has just claimed"]);
    let tasks = cluster.log_status()["tasks"].clone();
    assert_eq!(
        (tasks.as_array().unwrap().len(), &tasks[0]["name"]),
        (1, &"second".into())
    );
}

#[test]
fn serve_joins_a_log_that_another_process_starts_at_the_same_time() {
    for object in ["backup.lock", "backupmeta"] {
        let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
        let bucket = Bucket::of(dir.path());
        let url = bucket.url();
        bucket.hold("PUT", object);
        let sidecar = Sidecar::start_with_args(&cluster, "", &["-s", &url]);
        bucket.wait_held(1);
        bucket.hold("PUT", "nothing");
        let start = ["log", "start", "--task-name", "pitr", "-s", &url, "--json"];
        in_background(&cluster, &start).join().unwrap().json();
        bucket.release();
        wait_until("`serve` has completed its start", || {
            sidecar.said().contains("`--retention` is not set")
        });
        assert!(sidecar.said().contains("this one will join it"));
        let now = Client::of(&cluster).now().get();
        wait_until("the log advances", || {
            cluster.log_status()["tasks"][0]["checkpoint"].as_u64() >= Some(now)
        });
    }
}

#[test]
fn a_log_of_ranges_without_a_key_says_so() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.put(b"volume/1", b"v");
    let url = archive.url();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    let started = cluster.run(&[&start[..], &["--prefix", "volumes/"]].concat());
    let no_key = "the ranges of the task contain no keys (prefix \"volumes/\")";
    let notes = started.json()["notes"].clone();
    assert!(notes[0].as_str().unwrap().starts_with(no_key), "{notes}");
    assert_eq!(cluster.log_status()["tasks"][0]["has_keys"], false);
    for verb in [&["status"][..], &["log", "status"]] {
        let page = cluster.run(verb).stdout;
        assert!(page.contains(no_key), "{page}");
    }
    client.put(b"volumes/1", b"v");
    assert_eq!(cluster.log_status()["tasks"][0]["has_keys"], true);
    assert!(!cluster.run(&["status"]).stdout.contains("contain no keys"));
}

/// As a Kubernetes Job or a configuration tool does it.
#[test]
fn a_log_start_that_is_given_again_changes_nothing_and_another_one_says_what_differs() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    let start = |url: &str, more: &[&str]| {
        let prefix = ["--prefix", "demo/"];
        cluster.log_start_with(url, &[&prefix, more].concat())
    };
    let first = start(&url, &[]).json();
    for pause in [false, true] {
        if pause {
            let pause = ["log", "pause", "--task-name", "t", "--json"];
            cluster.run(&pause).json();
        }
        let again = start(&url, &[]).json();
        assert_eq!(again["start"], first["start"]);
        let notes = again["notes"].to_string();
        assert!(notes.contains("already running"), "{notes}");
        assert_eq!(notes.contains("log resume"), pause, "{notes}");
    }
    let earlier = (first["start"]["tso"].as_u64().unwrap() - 1).to_string();
    let elsewhere = Storage::new().url();
    for (url, more, difference) in [
        (&elsewhere, &[][..], "it writes to"),
        (&url, &["--prefix", "step/"], "it logs the keys"),
        (&url, &["--end-ts", "2099-01-01 00:00:00Z"], "it has no end"),
        (&url, &["--start-ts", &earlier], "its log begins at"),
    ] {
        start(url, more).fails_with(11, &["PITR1301", difference]);
    }
}
