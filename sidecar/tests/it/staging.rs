//! `restore point --staging`: the stores fetch the files themselves, and nothing of it stays.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use pitr_authority::process::ProcessName;
use serde_json::json;

use crate::archives::GoldenArchive;
use crate::bucket::{Bucket, SECRETS};
use crate::command::{Ran, kill};
use crate::system::{Cluster, Storage};

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

fn restore(target: &Cluster, archive: &str, staging: &str, more: &[&str]) -> Ran {
    let verb = [
        "restore",
        "point",
        "--json",
        "-s",
        archive,
        "--staging",
        staging,
    ];
    let ran = target.run(&[&verb[..], more].concat());
    for secret in SECRETS {
        let said = format!("{}{}", ran.stdout, ran.stderr);
        assert!(!said.contains(secret), "{said}");
    }
    ran
}

/// A restore whose stores are about to fetch the first file.
fn held(target: &Cluster, archive: &str, bucket: &Bucket) -> Child {
    bucket.hold("GET", ".sst");
    let restore = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(["restore", "point", "-u", &target.pd(), "-s", archive])
        .args(["--staging", &bucket.url()])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    bucket.wait_held(1);
    restore
}

#[test]
fn the_stores_fetch_every_file_and_nothing_of_it_stays() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let dir = tempfile::tempdir().unwrap();
    let (bucket, target) = (Bucket::of(dir.path()), Cluster::start());
    let plan = restore(&target, &archive.url(), &bucket.url(), &["--dry-run"]);
    assert!(plan.json()["slices"].as_u64() > Some(0));
    assert_eq!(bucket.puts(), 0);
    let restored = restore(&target, &archive.url(), &bucket.url(), &[]).json();
    assert_eq!(restored["verified"], true);
    let fetched = bucket.count("GET", ".sst");
    let files = restored["files"].as_u64().unwrap();
    assert!(fetched as u64 > files && files > 1);
    // GCS and R2 take one write a second of the same name.
    assert_eq!(bucket.count("PUT", "owner.json"), 1);
    assert_eq!(names(dir.path()), [""; 0]);
}

#[test]
fn what_a_killed_restore_left_is_removed_and_what_a_living_one_has_is_not() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (dir, killed_target) = (tempfile::tempdir().unwrap(), Cluster::start());
    let bucket = Bucket::of(dir.path());
    let mut killed = held(&killed_target, &archive.url(), &bucket);
    killed.kill().unwrap();
    killed.wait().unwrap();
    bucket.release();
    let left = names(dir.path());
    assert_eq!(left.len(), 2, "a file and whose it is: {left:?}");
    // What a write into a directory leaves that was cut off.
    let cut_off = left[0].replace(".sst", ".tmp0123456789abcdef");
    let living = json!({
        "cluster_id": 1, "process": ProcessName::own(), "written_ms": 4_000_000_000_000u64,
    })
    .to_string();
    let others = [
        ("photo.sst", ""),
        ("tikv-pitr-restore-1-1.sst", ""),
        ("tikv-pitr-restore-1-owner.json", living.as_str()),
        ("tikv-pitr-restore-2-1.sst", ""),
    ];
    for (name, text) in [&others[..], &[(cut_off.as_str(), "")]].concat() {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let staging = dir.path().display().to_string();
    let restored = restore(&Cluster::start(), &archive.url(), &staging, &[]);
    assert_eq!(restored.json()["verified"], true);
    assert_eq!(names(dir.path()), others.map(|(name, _)| name));
}

#[test]
fn a_restore_that_is_stopped_removes_what_it_put_there() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (dir, target) = (tempfile::tempdir().unwrap(), Cluster::start());
    let bucket = Bucket::of(dir.path());
    let mut stopped = held(&target, &archive.url(), &bucket);
    let id = stopped.id().to_string();
    let sent = kill().args(["-TERM", &id]).status();
    assert!(sent.unwrap().success());
    assert_eq!(stopped.wait().unwrap().code(), Some(130));
    bucket.release();
    assert_eq!(names(dir.path()), [""; 0]);
}

#[test]
fn the_archive_is_no_staging_storage_nor_is_a_folder_in_it_or_around_it() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (target, url) = (Cluster::start(), archive.url());
    let before = names(&archive.file(""));
    let around = archive.file("").parent().unwrap().display().to_string();
    for staging in [&url, &format!("{url}/new"), &around] {
        for more in [&["--dry-run"][..], &[]] {
            let refused = restore(&target, &url, staging, more);
            refused.fails_with(2, &["PITR1516", "it overlaps the archive"]);
        }
    }
    assert_eq!(names(&archive.file("")), before);
    let log = Storage::new();
    fs::write(log.dir().join("backup.lock"), "").unwrap();
    let refused = restore(&target, &url, &log.url(), &[]);
    refused.fails_with(2, &["PITR1516", "it contains a log or a snapshot"]);
}

#[test]
fn a_store_that_cannot_read_the_staging_storage_is_named_before_anything_is_written() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (dir, target) = (tempfile::tempdir().unwrap(), Cluster::start());
    let bucket = Bucket::of(dir.path());
    bucket.fail("GET", ".sst", 403);
    let refused = restore(&target, &archive.url(), &bucket.url(), &[]);
    let texts = [
        "PITR1517",
        "store 1 could not fetch",
        &bucket.shown(),
        "omit `--staging`",
    ];
    refused.fails_with(2, &texts);
    assert_eq!(names(dir.path()), [""; 0]);
    bucket.mend();
    let again = restore(&target, &archive.url(), &bucket.url(), &[]);
    assert_eq!(again.json()["verified"], true);
}

#[test]
fn a_store_that_fails_after_the_probe_gets_uploads() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (dir, target) = (tempfile::tempdir().unwrap(), Cluster::start());
    let bucket = Bucket::of(dir.path());
    bucket.fail_some("GET", ".sst", 403, 1..usize::MAX);

    let ran = restore(&target, &archive.url(), &bucket.url(), &[]);

    assert_eq!(ran.json()["verified"], true);
    let warnings = ran.stderr.matches("its files are uploaded instead");
    assert_eq!(warnings.count(), 1, "{}", ran.stderr);
    assert_eq!(names(dir.path()), [""; 0]);
}
