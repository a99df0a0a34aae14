//! Disks that are set back to an older copy, and copies of a cluster: their history is not that of the archive, so
//! nothing of it may come into the archive.

use std::thread::sleep;
use std::time::Duration;

use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::checkpoint_path;
use pitr_format::{Ts, checkpoint_ts};
use serde_json::json;

use crate::command::tikv_pitr;
use crate::fence::visible;
use crate::system::{Client, Cluster, Sidecar, Storage, load};

/// Longer than several flushes.
const A_WHILE: Duration = Duration::from_secs(4);

/// A cluster with a log into `archive`, and its disks as they were then.
fn logged(archive: &Storage) -> (Cluster, tempfile::TempDir) {
    let cluster = Cluster::start();
    cluster.log_start(&archive.url()).json();
    log(&cluster, 1);
    cluster.copied()
}

/// Writes, until that is in the archive.
fn log(cluster: &Cluster, round: usize) -> Ts {
    let (client, sidecar) = (Client::of(cluster), Sidecar::start(cluster));
    client.write(&load(round));
    let written = client.now();
    cluster.wait_checkpoint(written);
    sidecar.stop();
    written
}

/// The archive still brings back what the cluster showed.
fn assert_restores_to(archive: &Storage, shown: &(String, u64)) {
    let target = Cluster::start();
    let restore = ["restore", "point", "-s", &archive.url(), "--json"];
    let restored = target.run(&restore).json();
    assert_eq!(restored["verified"], true, "{restored}");
    let at = Ts::new(restored["restored"]["tso"].as_u64().unwrap());
    assert_eq!(target.scan_digest(at), *shown);
}

#[test]
fn disks_that_were_set_back_end_the_log_and_the_archive_keeps_the_history_that_it_had() {
    let (archive, next) = (Storage::new(), Storage::new());
    let (cluster, copy) = logged(&archive);
    let shown = cluster.scan_digest(log(&cluster, 2));
    let archived = visible(&archive);

    let cluster = cluster.set_back(&copy);
    let sidecar = Sidecar::start(&cluster);
    sidecar.wait_status("PITR1412");
    Client::of(&cluster).write(&load(3));
    sleep(A_WHILE);
    assert!(visible(&archive) == archived, "the log went on");
    let status = cluster.run(&["log", "status"]);
    assert_eq!(status.code, 11, "{}", status.stderr);
    assert!(status.stderr.contains("PITR1412"), "{}", status.stderr);

    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    let refused = cluster.log_start(&archive.url());
    assert_eq!(refused.code, 11, "{}", refused.stderr);
    assert!(refused.stderr.contains("PITR1412"), "{}", refused.stderr);
    cluster.log_start(&next.url()).json();
    let client = Client::of(&cluster);
    client.write(&load(4));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    assert!(visible(&archive) == archived, "the log went on");
    assert_restores_to(&archive, &shown);
}

#[test]
fn a_second_copy_stays_exact_when_a_rolled_back_cluster_stops_its_log_and_starts_another() {
    let (cluster, archive, copy) = (Cluster::start(), Storage::new(), Storage::new());
    cluster.log_start(&archive.url()).json();
    // One sidecar throughout, so that no claim shows the rollback.
    let sidecar = Sidecar::start(&cluster);
    let write = |cluster: &Cluster, round| {
        let client = Client::of(cluster);
        client.write(&load(round));
        cluster.wait_checkpoint(client.now());
    };
    write(&cluster, 1);
    let (cluster, disks) = cluster.copied();
    write(&cluster, 2);
    sidecar.stop();
    crate::command::tikv_pitr(&[
        "archive",
        "copy",
        "--json",
        "-s",
        &archive.url(),
        "--to",
        &copy.url(),
    ])
    .json();

    let cluster = cluster.set_back(&disks);
    let assert_copy_stays_exact = || {
        let verified = cluster.run(&["verify", "live", "-s", &copy.url()]);
        verified.fails_with(20, &["nothing was recorded"]);
        let found = crate::command::tikv_pitr(&["gaps", "--json", "-s", &copy.url()]).json();
        assert_eq!(found["verdict"], "exact", "{found}");
    };
    assert_copy_stays_exact();

    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    assert_copy_stays_exact();

    let next = Storage::new();
    cluster.log_start(&next.url()).json();
    log(&cluster, 3);
    assert_copy_stays_exact();
}

#[test]
fn a_sidecar_that_outlives_a_step_back_of_its_cluster_writes_nothing_more() {
    let (mut cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    let write = |cluster: &Cluster, round| {
        let client = Client::of(cluster);
        client.write(&load(round));
        cluster.wait_checkpoint(client.now());
    };
    write(&cluster, 1);
    let copy;
    (cluster, copy) = cluster.copied();
    write(&cluster, 2);
    sidecar.signal("-STOP");
    let cluster = cluster.set_back(&copy);
    sidecar.signal("-CONT");
    sidecar.wait_status("PITR1412");
    // It may have been stopped in the middle of a flush, which it ends: that is what the archive is there for.
    let archived = visible(&archive);
    Client::of(&cluster).write(&load(3));
    sleep(A_WHILE);
    assert!(visible(&archive) == archived, "the log went on");
}

#[test]
fn a_log_that_is_stopped_and_started_does_not_lead_across_disks_that_were_set_back() {
    let archive = Storage::new();
    let (cluster, copy) = logged(&archive);
    log(&cluster, 2);
    let cluster = cluster.set_back(&copy);
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    let refused = cluster.log_start(&archive.url());
    assert_eq!(refused.code, 11, "{}", refused.stderr);
    assert!(refused.stderr.contains("PITR1412"), "{}", refused.stderr);

    // What was stopped before the copy is compared too.
    let archive = Storage::new();
    let (cluster, _) = logged(&archive);
    cluster.run(&stop).json();
    let (cluster, copy) = cluster.copied();
    let started = cluster.log_start(&archive.url()).json();
    assert_eq!(started["restarted"], true);
    log(&cluster, 2);
    cluster.run(&stop).json();
    assert_eq!(
        cluster.log_start(&archive.url()).json()["restarted"],
        json!(true)
    );
    cluster.run(&stop).json();
    let cluster = cluster.set_back(&copy);
    assert_eq!(cluster.log_start(&archive.url()).code, 11);
}

#[test]
fn a_copy_of_the_cluster_writes_nothing_into_its_archive_and_the_log_goes_on() {
    let archive = Storage::new();
    let (cluster, copy) = logged(&archive);
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    client.write(&load(2));
    cluster.wait_checkpoint(client.now());

    let copied = Cluster::clone_from(&copy);
    let theirs = Sidecar::start(&copied);
    theirs.wait_status("PITR1412");
    Client::of(&copied).write(&load(7));
    client.write(&load(3));
    cluster.wait_checkpoint(client.now());
    assert!(theirs.page("/status.json").contains("\"flushes\":0"));
    sidecar.stop();
    assert_restores_to(&archive, &cluster.scan_digest(client.now()));
}

#[test]
fn a_copy_that_starts_before_the_log_has_gone_on_finds_the_archive_claimed() {
    let archive = Storage::new();
    let (cluster, copy) = logged(&archive);
    let archived = visible(&archive);
    let copied = Cluster::clone_from(&copy);
    let theirs = Sidecar::start(&copied);
    theirs.wait_status("PITR1413");
    Client::of(&copied).write(&load(7));
    sleep(A_WHILE);
    assert!(visible(&archive) == archived, "the copy wrote");
    let shown = cluster.scan_digest(log(&cluster, 2));
    assert_restores_to(&archive, &shown);
}

#[test]
fn a_cluster_whose_addresses_have_all_changed_goes_on_when_it_is_told_to_take_over() {
    let archive = Storage::new();
    let (before, copy) = logged(&archive);
    drop(before);
    let cluster = Cluster::clone_from(&copy);
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    let refused = cluster.log_start(&archive.url());
    assert_eq!(refused.code, 11, "{}", refused.stderr);
    assert!(refused.stderr.contains("--take-over"), "{}", refused.stderr);
    let url = archive.url();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    cluster.run(&[&start[..], &["--take-over"]].concat()).json();
    let shown = cluster.scan_digest(log(&cluster, 2));
    assert_restores_to(&archive, &shown);
}

/// Gives the archive to a cluster that others wrote after: `log stop`, `log start` refused, `log start --take-over`.
fn take_over(cluster: &Cluster, archive: &Storage) -> serde_json::Value {
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    let refused = cluster.log_start(&archive.url());
    assert_eq!(refused.code, 11, "{}", refused.stderr);
    assert!(refused.stderr.contains("--take-over"), "{}", refused.stderr);
    let url = archive.url();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    cluster.run(&[&start[..], &["--take-over"]].concat()).json()
}

/// The log of the cluster alone is in the archive, and proves it.
fn assert_goes_on_without_the_other(cluster: &Cluster, archive: &Storage) {
    let started = take_over(cluster, archive);
    let notes = started["notes"].to_string();
    assert!(notes.contains("moved-out"), "{notes}");
    let moved = archive.dir().join("tikv-pitr/moved-out");
    assert!(moved.read_dir().unwrap().count() > 0);
    let shown = cluster.scan_digest(log(cluster, 2));
    assert_restores_to(archive, &shown);
    let found = tikv_pitr(&["gaps", "-s", &archive.url(), "--json"]).json();
    assert_eq!(found["completeness"], "proven", "{found}");
}

#[test]
fn what_a_copy_wrote_while_the_cluster_was_down_is_taken_out_and_the_log_goes_on() {
    let archive = Storage::new();
    let (cluster, copy) = logged(&archive);
    let copied = Cluster::clone_from(&copy);
    take_over(&copied, &archive);
    log(&copied, 7);

    let sidecar = Sidecar::start(&cluster);
    sidecar.wait_status("PITR141");
    sidecar.stop();
    assert_goes_on_without_the_other(&cluster, &archive);
    assert_take_over_changes_nothing(&copied, &archive, "moved out");
}

#[track_caller]
fn assert_take_over_changes_nothing(cluster: &Cluster, archive: &Storage, reason: &str) {
    let before = (visible(archive), claim_of(archive));
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    let refused = cluster.log_start_with(&archive.url(), &["--take-over"]);
    refused.fails_with(11, &[reason]);
    assert!((visible(archive), claim_of(archive)) == before);
}

/// The newest version.
fn claim_of(archive: &Storage) -> serde_json::Value {
    let versions = archive.dir().join(CLAIM_DIR).read_dir().unwrap();
    let newest = versions.map(|version| version.unwrap().path()).max();
    serde_json::from_slice(&std::fs::read(newest.unwrap()).unwrap()).unwrap()
}

#[test]
fn a_copy_that_lacks_the_last_changes_takes_the_archive_from_nobody() {
    let archive = Storage::new();
    let (cluster, copy) = logged(&archive);
    let checkpoint = |store| archive.dir().join(checkpoint_path(store));
    // As if the cluster had continued under the same claim.
    let later = Client::of(&cluster).now();
    std::fs::write(checkpoint(77), later.get().to_le_bytes()).unwrap();
    assert_take_over_changes_nothing(&Cluster::clone_from(&copy), &archive, "PITR1412");

    std::fs::remove_file(checkpoint(77)).unwrap();
    take_over(&Cluster::clone_from(&copy), &archive);
    // The checkpoint in a claim is as old as its last renewal.
    let reached = checkpoint_ts::decode(&std::fs::read(checkpoint(1)).unwrap()).unwrap();
    let claim = claim_of(&archive);
    let term = claim["terms"].as_array().unwrap().last().unwrap();
    assert_eq!(term["from"], reached.get(), "{claim}");
}

#[test]
fn a_cluster_knows_the_log_that_it_wrote_under_another_url() {
    let (archive, links) = (Storage::new(), tempfile::tempdir().unwrap());
    let (cluster, _) = logged(&archive);
    let link = links.path().join("archive");
    std::os::unix::fs::symlink(archive.dir(), &link).unwrap();
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    cluster
        .log_start(&format!("local://{}", link.display()))
        .json();
    log(&cluster, 2);
    cluster.run(&stop).json();
    let before = visible(&archive);
    let refused = cluster.log_start_with(&archive.url(), &["--take-over"]);
    refused.fails_with(11, &["--same-history"]);
    assert!(visible(&archive) == before);
    cluster
        .log_start_with(&archive.url(), &["--same-history"])
        .json();
}

#[test]
fn what_a_copy_with_the_same_addresses_wrote_is_taken_out_too() {
    let archive = Storage::new();
    let (copied, original) = logged(&archive);
    log(&copied, 7);
    let cluster = copied.set_back(&original);
    let sidecar = Sidecar::start(&cluster);
    sidecar.wait_status("PITR141");
    sidecar.stop();
    assert_goes_on_without_the_other(&cluster, &archive);
}

#[test]
fn a_log_that_another_tool_wrote_meanwhile_is_continued_when_the_operator_says_so() {
    let archive = Storage::new();
    let (cluster, _) = logged(&archive);
    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    // As a TiKV leaves it that wrote the log itself.
    let reached = Client::of(&cluster).now();
    let checkpoint = archive.dir().join("v1/global_checkpoint/77.ts");
    std::fs::write(checkpoint, reached.get().to_le_bytes()).unwrap();
    cluster
        .log_start(&archive.url())
        .fails_with(11, &["PITR1412", "--same-history"]);
    let url = archive.url();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    let started = cluster.run(&[&start[..], &["--same-history"]].concat());
    assert_eq!(started.json()["start"]["tso"], reached.get());
}

#[test]
fn a_query_that_was_answered_from_the_log_of_a_copy_is_answered_anew_after_a_take_over() {
    let archive = Storage::new();
    let (cluster, copy) = logged(&archive);
    Client::of(&cluster).put(b"key", b"of the cluster");
    let copied = Cluster::clone_from(&copy);
    take_over(&copied, &archive);
    Client::of(&copied).put(b"key", b"of the copy");
    let at = log(&copied, 7).to_string();
    drop(copied);
    let get = || tikv_pitr(&["get", "key", "--raw", "--at", &at, "-s", &archive.url()]).stdout;
    assert_eq!(get(), "of the copy");
    assert_goes_on_without_the_other(&cluster, &archive);
    assert_eq!(get(), "of the cluster");
}
