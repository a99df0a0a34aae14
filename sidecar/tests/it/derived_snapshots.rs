//! Snapshots that are made of an archive alone: they equal those of the cluster, and whatever is not finished is none.

use std::fs;
use std::path::{Path, PathBuf};

use pitr_format::Ts;
use serde_json::Value;

use crate::archives::GoldenArchive;
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, load};

fn make(url: &str, at: Ts) -> Ran {
    tikv_pitr(&[
        "snapshot",
        "create",
        "--from-archive",
        "-s",
        url,
        "--at",
        &at.to_string(),
        "--json",
    ])
}

/// Writes, and waits until the log has it.
fn write(source: &Cluster, client: &Client, round: usize) -> Ts {
    client.write(&load(round));
    let at = client.now();
    source.wait_checkpoint(at);
    at
}

#[test]
fn three_generations_equal_the_cluster_and_replace_the_log_before_them() {
    let (source, archive, real) = (Cluster::start(), Storage::new(), Storage::new());
    let url = archive.url();
    source.log_start(&url).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    let (mut last, mut before) = (Ts::ZERO, Value::Null);
    for round in 0..3 {
        last = write(&source, &client, round);
        let made = make(&url, last).json();
        let (digest, keys) = source.scan_digest(last);
        assert_eq!(
            (&made["scan_digest"], &made["keys"]),
            (&digest.into(), &keys.into())
        );
        assert_eq!(made["began_with"]["tso"], before);
        before = made["at"]["tso"].clone();
    }
    assert_eq!(make(&url, last).json()["existed"], true);

    // A snapshot of the cluster, which has not changed since.
    let taken = ["backup", "txn", "-s", &real.url(), "--json"];
    let taken = Ts::new(source.run(&taken).json()["at"]["tso"].as_u64().unwrap());
    for snapshot in [real.url(), format!("{url}/bases/{last}")] {
        let target = Cluster::start();
        target
            .run(&["restore", "txn", "-s", &snapshot, "--json"])
            .json();
        assert_eq!(target.scan_digest(taken), source.scan_digest(taken));
    }

    let newest = write(&source, &client, 3);
    sidecar.stop();
    let until = last.to_string();
    let truncated = [
        "log", "truncate", "-s", &url, "--until", &until, "--yes", "--json",
    ];
    let truncated = tikv_pitr(&truncated).json();
    assert_eq!(truncated["snapshots_removed"].as_array().unwrap().len(), 2);
    for at in [last, newest] {
        let (target, at) = (Cluster::start(), at.to_string());
        let restored = [
            "restore",
            "point",
            "-s",
            &url,
            "--restored-ts",
            &at,
            "--json",
        ];
        let restored = target.run(&restored).json();
        assert_eq!(
            (&restored["verified"], &restored["completeness"]),
            (&true.into(), &"proven".into())
        );
        let at = Ts::new(at.parse().unwrap());
        assert_eq!(target.scan_digest(at), source.scan_digest(at));
    }
}

/// All files of a log below a folder.
fn log_files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let (folders, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let is_log = |path: &PathBuf| path.extension().is_some_and(|end| end == "log");
    let below = folders.iter().flat_map(|folder| log_files(folder));
    files.into_iter().filter(is_log).chain(below).collect()
}

#[test]
fn what_is_damaged_or_was_interrupted_is_no_snapshot() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    source.log_start(&url).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    let first = write(&source, &client, 0);
    let made = make(&url, first).json();
    // Otherwise it could replace the snapshot with one of the cluster.
    sidecar.stop();
    // As if the process had been killed before its last step.
    let folder = archive.dir().join("bases").join(first.to_string());
    fs::remove_file(folder.join("backupmeta")).unwrap();
    let again = make(&url, first).json();
    assert_eq!(again["scan_digest"], made["scan_digest"]);

    let sidecar = Sidecar::start(&source);
    let second = write(&source, &client, 1);
    sidecar.stop();
    for file in log_files(&archive.dir().join("v1")) {
        let mut bytes = fs::read(&file).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&file, bytes).unwrap();
    }
    make(&url, second).fails_with(20, &["PITR1407"]);
    let folder = archive.dir().join("bases").join(second.to_string());
    assert!(!folder.join("backupmeta").exists());
    // The first one does not need the log.
    let target = Cluster::start();
    let at = first.to_string();
    let restored = [
        "restore",
        "point",
        "-s",
        &url,
        "--restored-ts",
        &at,
        "--json",
    ];
    target.run(&restored).json();
    assert_eq!(target.scan_digest(first), source.scan_digest(first));
}

#[test]
fn a_log_without_a_proof_gets_no_snapshot_that_would_hide_what_it_lacks() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let made = tikv_pitr(&[
        "snapshot",
        "create",
        "--from-archive",
        "-s",
        &archive.url(),
        "--json",
    ]);
    made.fails_with(11, &["PITR1704", "is not proven"]);
    assert!(!archive.file("bases").exists());
}
