//! Keys that begin with `r`: what polling does to a cluster, and archives of sidecars that did not poll. `tests/test_polling.py` checks
//! that every version is logged.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use pitr_format::chain::ChainLink;
use pitr_format::{EncodedKey, EncodedRange, r_keys};
use serde_json::{Value, json};

use crate::command::{Ran, tikv_pitr};
use crate::recorder::Recorder;
use crate::small_objects::forget_heads;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::troubles::assert_restores;

const BACKUP_CALL: &str = "backup.Backup/backup";

#[test]
fn an_empty_range_causes_no_split_and_no_backup() {
    let (mut cluster, archive) = (Cluster::start(), Storage::new());
    let recorder = Recorder::before(&mut cluster);
    cluster.log_start(&archive.url()).json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    let regions = client.regions();
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    assert_eq!(client.regions(), regions);
    assert!(!recorder.end().contains(BACKUP_CALL));
}

/// For a new timestamp, TiKV logs a warning with each of these calls.
#[test]
fn polls_need_no_scan_lock_call() {
    let (mut cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    let recorder = Recorder::before(&mut cluster);
    cluster
        .log_start_with(&archive.url(), &["--prefix", "re"])
        .json();
    recorder.refuse("tikvpb.Tikv/KvScanLock");

    let sidecar = Sidecar::start(&cluster);
    client.put(b"reports", b"1");
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    assert_eq!(restore(&archive, &["--json"]).json()["keys"], 1);
}

#[test]
fn they_are_split_from_logged_keys_although_the_task_excludes_them() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster
        .log_start_with(&archive.url(), &["--prefix", "sales"])
        .json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    cluster.wait_checkpoint(client.now());
    client.put(b"reports", b"ends the subscription");
    wait_until("the region is split", || {
        client.region_of(b"sales").meta.start_key == r_keys::range().end
    });
    client.put(b"sales", b"1");
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    assert_eq!(restore(&archive, &["--json"]).json()["keys"], 1);
    assert!(
        !client
            .region_of(b"reports")
            .range()
            .contains(EncodedKey::encode(b"sales").as_bytes())
    );
}

#[test]
fn a_large_region_is_scanned_if_the_store_does_not_answer_backups() {
    let (mut cluster, archive) = (Cluster::start(), Storage::new());
    let recorder = Recorder::before(&mut cluster);
    recorder.refuse(BACKUP_CALL);
    cluster.log_start(&archive.url()).json();
    let client = Client::of(&cluster);
    let filler: Vec<_> = (0..2500).map(|n| format!("r{n:04}").into_bytes()).collect();
    client.delete_together(&filler);
    let sidecar = Sidecar::start(&cluster);
    cluster.wait_checkpoint(client.now());
    client.put(b"r2400", b"1");
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    recorder.wait_for(BACKUP_CALL);
    assert_restores(&cluster, &archive, &Cluster::start());
}

/// A logged region with three segments, and a change in the last one. Returns the calls, and where `write` was scanned for the change.
fn change_last_segment(raw_key: Option<&[u8]>) -> (BTreeSet<String>, Vec<EncodedRange>) {
    let (mut cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    let recorder = Recorder::before(&mut cluster);
    cluster.log_start(&archive.url()).json();
    if let Some(key) = raw_key {
        client.put_raw(key);
    }
    let filler: Vec<_> = (0..2500).map(|n| format!("r{n:04}").into_bytes()).collect();
    client.delete_together(&filler);
    let sidecar = Sidecar::start(&cluster);
    wait_until("the region is split", || {
        client.region_of(b"sales").meta.start_key == r_keys::range().end
    });
    // The subscription after the split learns its segments from the first change.
    for value in [b"1", b"2"] {
        cluster.wait_checkpoint(client.now());
        recorder.take_scans();
        client.put(b"r2400", value);
    }
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let scans = recorder
        .take_scans()
        .into_iter()
        .filter(|scan| scan.cf == "write" && !scan.key_only);
    let scanned = scans
        .map(|scan| EncodedRange::new(scan.start_key, scan.end_key))
        .collect();
    assert_restores(&cluster, &archive, &Cluster::start());
    (recorder.end(), scanned)
}

#[test]
fn only_the_changed_segment_of_a_large_region_is_scanned() {
    let (calls, scanned) = change_last_segment(None);
    assert!(calls.contains(BACKUP_CALL));
    let is_scanned = |key: &[u8; 5]| {
        scanned
            .iter()
            .any(|range| range.contains(EncodedKey::encode(key).as_bytes()))
    };
    assert_eq!(
        [b"r0500", b"r1500", b"r2400"].map(is_scanned),
        [false, false, true]
    );
}

#[test]
fn a_region_that_tikv_may_split_at_a_raw_key_gets_no_backup_request() {
    let (calls, _) = change_last_segment(Some(b"r1200-is-a-raw-key"));
    assert!(!calls.contains(BACKUP_CALL));
}

#[test]
fn a_dead_clients_lock_is_resolved_and_a_live_one_is_reported() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster
        .log_start_with(&archive.url(), &["--prefix", "re"])
        .json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    client.lock_for("re-dead", Duration::from_millis(1));
    cluster.wait_checkpoint(client.now());
    client.lock("re");
    let locked = client.now();
    wait_until("the lock is reported", || {
        cluster
            .run(&["log", "status"])
            .stdout
            .contains("lock on key 7265 ")
    });
    assert!(
        cluster.log_status()["tasks"][0]["checkpoint"]
            .as_u64()
            .unwrap()
            < locked.get()
    );
    sidecar.stop();
}

/// A cluster whose log has one key, and whose sidecar has stopped.
fn logged(key: &[u8], flags: &[&str]) -> (Cluster, Storage) {
    logged_in(Cluster::start(), key, flags)
}

fn logged_in(cluster: Cluster, key: &[u8], flags: &[&str]) -> (Cluster, Storage) {
    let archive = Storage::new();
    cluster.log_start_with(&archive.url(), flags).json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    client.put(key, b"1");
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    (cluster, archive)
}

/// Gives the metas the writer ID that an older sidecar would have drawn.
pub fn attribute_to_older_sidecar(archive: &Storage) {
    let older = format!("W{:016X}", uuid::Uuid::new_v4().as_u64_pair().1);
    for entry in fs::read_dir(archive.dir().join("v1/backupmeta")).unwrap() {
        let path = entry.unwrap().path().to_str().unwrap().to_owned();
        let current = format!("W{:016X}", ChainLink::of(&path).unwrap().writer);
        fs::rename(&path, path.replace(&current, &older)).unwrap();
    }
    // The index, if there is one by now, has the former names.
    let _ = fs::remove_dir_all(archive.dir().join("tikv-pitr/metas"));
}

fn gaps(archive: &Storage) -> Value {
    let ran = tikv_pitr(&["gaps", "--json", "-s", &archive.url()]);
    let report: Value = serde_json::from_str(&ran.stdout).expect(&ran.stderr);
    assert_eq!(ran.code, if report["verified"] == true { 0 } else { 23 });
    report
}

fn restore(archive: &Storage, flags: &[&str]) -> Ran {
    Cluster::start().run(&[&["restore", "point", "-s", &archive.url()], flags].concat())
}

fn derive_snapshot(archive: &Storage) -> Ran {
    tikv_pitr(&[
        "snapshot",
        "create",
        "--from-archive",
        "--json",
        "-s",
        &archive.url(),
    ])
}

#[test]
fn the_log_of_an_older_sidecar_is_unproven() {
    let (_, archive) = logged(b"reports", &[]);
    attribute_to_older_sidecar(&archive);
    let found = gaps(&archive);
    assert_eq!(found["completeness"], "unknown");
    assert_eq!(found["unproven"][0]["ranges"], json!(["[72, 73)"]));
    restore(&archive, &[]).fails_with(23, &["keys that begin with `r`"]);
    assert_eq!(derive_snapshot(&archive).error()["code"], "PITR1704");
}

#[test]
fn an_upgrade_records_keys_that_never_reached_the_archive_and_takes_a_snapshot() {
    let (cluster, archive) = logged(b"papers", &[]);
    attribute_to_older_sidecar(&archive);
    let found = gaps(&archive);
    Client::of(&cluster).put(b"reports", b"1");
    let sidecar = Sidecar::start(&cluster);
    wait_until("a snapshot follows", || {
        gaps(&archive)["completeness"] == "proven"
    });
    sidecar.stop();
    assert_restores(&cluster, &archive, &Cluster::start());
    let text = tikv_pitr(&["gaps", "-s", &archive.url()]).stdout;
    assert!(
        text.contains("proven since the snapshot") && text.contains("unproven: "),
        "{text}"
    );
    let earlier = found["until"]["tso"].to_string();
    restore(&archive, &["--at", &earlier]).fails_with(23, &["keys that begin with `r`"]);
}

#[test]
fn a_search_that_fails_during_the_upgrade_is_repeated_and_records_no_loss() {
    let mut cluster = Cluster::start();
    let recorder = Recorder::before(&mut cluster);
    let (cluster, archive) = logged_in(cluster, b"papers", &[]);
    attribute_to_older_sidecar(&archive);
    let earlier = gaps(&archive)["until"]["tso"].to_string();
    recorder.refuse("tikvpb.Tikv/RawScan");
    let sidecar = Sidecar::start(&cluster);
    wait_until("the search fails", || {
        sidecar.said().contains("retrying the search")
    });
    recorder.mend();
    cluster.wait_checkpoint(Client::of(&cluster).now());
    sidecar.stop();
    // The flag accepts no known loss.
    let restored = restore(&archive, &["--at", &earlier, "--accept-doubts"]);
    assert_eq!(restored.code, 0, "{}", restored.stderr);
}

#[test]
fn without_such_keys_an_older_log_is_only_unproven() {
    let (_, archive) = logged(b"papers", &[]);
    attribute_to_older_sidecar(&archive);
    restore(&archive, &[]).fails_with(23, &["PITR1539"]);
    let restored = restore(&archive, &["--accept-doubts"]);
    assert_eq!(restored.code, 0, "{}", restored.stderr);
    assert!(restored.stdout.contains("unproven"), "{}", restored.stdout);
}

#[test]
fn an_older_log_of_other_keys_stays_proven() {
    let (_, archive) = logged(b"sales", &["--prefix", "sales"]);
    attribute_to_older_sidecar(&archive);
    assert_eq!(gaps(&archive)["completeness"], "proven");
}

#[test]
fn a_snapshot_that_an_older_version_derived_from_the_log_is_unproven() {
    let (_, archive) = logged(b"reports", &[]);
    derive_snapshot(&archive).json();
    assert_eq!(gaps(&archive)["completeness"], "proven");
    let folder = fs::read_dir(archive.dir().join("bases"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    let head = folder.path().join("tikv-pitr/snapshot.json");
    fs::write(
        &head,
        fs::read_to_string(&head)
            .unwrap()
            .replace("proves_r_keys", "unknown_field"),
    )
    .unwrap();
    // Nor does an older version copy the head into the catalog.
    forget_heads(&archive);
    assert_eq!(gaps(&archive)["completeness"], "unknown");
    restore(&archive, &[]).fails_with(23, &["created the snapshot from a log"]);
}
