//! Copies, repairs, snapshots and caches after a rollback of the archive, with or without its cluster.

use std::fs;
use std::time::Duration;

use pitr_format::Ts;
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::{META_DIR, SNAPSHOTS_DIR};
use serde_json::{Value, json};

use crate::command::{Ran, tikv_pitr};
use crate::encryption::{assert_restores, files_below};
use crate::second_copies::copy;
use crate::system::{Client, Cluster, Sidecar, Storage, copy_dir};

/// Logs one key, in a new term.
fn log(cluster: &Cluster, key: &str) -> Ts {
    let (client, sidecar) = (Client::of(cluster), Sidecar::start(cluster));
    client.put(key.as_bytes(), b"1");
    let written = client.now();
    cluster.wait_checkpoint(written);
    sidecar.stop();
    written
}

fn logged() -> (Cluster, Storage) {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    log(&cluster, "common");
    (cluster, archive)
}

pub fn image_of(storage: &Storage) -> Storage {
    let image = Storage::new();
    copy_dir(storage.dir(), image.dir());
    image
}

pub fn roll_back(storage: &Storage, image: &Storage) {
    fs::remove_dir_all(storage.dir()).unwrap();
    copy_dir(image.dir(), storage.dir());
}

pub fn set_terms(storage: &Storage, terms: &Value) {
    set_in_claim(storage, "terms", terms);
}

fn set_in_claim(storage: &Storage, member: &str, value: &Value) {
    for file in files_below(&storage.dir().join(CLAIM_DIR)) {
        let mut claim: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        claim[member] = value.clone();
        claim.as_object_mut().unwrap().remove("sha256");
        fs::write(file, claim.to_string()).unwrap();
    }
}

fn repair(archive: &Storage, from: &Storage) -> Ran {
    tikv_pitr(&[
        "archive",
        "repair",
        "-s",
        &archive.url(),
        "--from",
        &from.url(),
        "--json",
    ])
}

#[track_caller]
fn keys(archive: &Storage, at: Ts) -> Vec<&'static str> {
    let scan = tikv_pitr(&["scan", "-s", &archive.url(), "--at", &at.to_string()]);
    assert_eq!(scan.code, 0, "{}", scan.stderr);
    ["common", "discarded", "newer"]
        .into_iter()
        .filter(|key| scan.stdout.contains(key))
        .collect()
}

#[test]
fn nothing_is_merged_after_a_rollback_of_cluster_and_archive() {
    let ((cluster, archive), second) = (logged(), Storage::new());
    let ((cluster, disks), image) = (cluster.copied(), image_of(&archive));
    let old = log(&cluster, "discarded");
    cluster.run(&["snapshot", "create", "--json"]).json();
    copy(&archive.url(), &second.url()).json();
    assert_eq!(keys(&archive, old), ["common", "discarded"]);
    let data = || {
        let mut files = files_below(second.dir());
        files.retain(|file| !file.starts_with(second.dir().join("tikv-pitr/forks")));
        files
    };
    let copied = data();

    let cluster = cluster.set_back(&disks);
    roll_back(&archive, &image);
    copy(&archive.url(), &second.url()).fails_with(11, &["PITR1417", "reaches further"]);
    let new = log(&cluster, "newer");
    let snapshot = second
        .dir()
        .join(SNAPSHOTS_DIR)
        .read_dir()
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    let base = format!("local://{}", snapshot.path().display());
    let common_log = files_below(image.dir())
        .into_iter()
        .find(|file| file.extension().is_some_and(|kind| kind == "log"))
        .unwrap();
    // As they were written, as if one term had outlived the rollback, and as if no claims were used.
    for terms in [None, Some(json!([{"name": 1, "from": 0}])), Some(json!([]))] {
        if let Some(terms) = &terms {
            set_terms(&archive, terms);
            set_terms(&second, terms);
        }
        copy(&archive.url(), &second.url()).fails_with(11, &["PITR1417", "rollback"]);
        assert_eq!(data(), copied);
        tikv_pitr(&["scan", "-s", &archive.url(), "--snapshot", &base])
            .fails_with(11, &["different histories"]);
        assert_eq!(repair(&archive, &second).json()["repaired_objects"], 0);
        assert_eq!(
            repair(&image_of(&second), &archive).json()["repaired_objects"],
            0
        );
        assert_eq!(keys(&archive, old), ["common"]);
    }
    assert_eq!(keys(&second, old), ["common", "discarded"]);

    fs::remove_file(
        archive
            .dir()
            .join(common_log.strip_prefix(image.dir()).unwrap()),
    )
    .unwrap();
    assert_eq!(repair(&archive, &second).json()["repaired_objects"], 1);
    let third = Storage::new();
    copy(&archive.url(), &third.url()).json();
    assert_restores(&cluster, &third.url(), new, &[]);

    // Version `f2dccb1b` has merged both.
    copy_dir(&second.dir().join(META_DIR), &third.dir().join(META_DIR));
    copy(&archive.url(), &third.url()).fails_with(11, &["PITR1417", "rollback"]);
}

#[test]
fn the_snapshot_of_a_clone_is_not_combined_with_the_log_of_its_original() {
    let (cluster, archive) = logged();
    let (cluster, disks) = cluster.copied();
    let clone = Cluster::clone_from(&disks);
    Client::of(&clone).put(b"discarded", b"1");

    let [own, foreign] = [&cluster, &clone].map(|cluster| {
        let snapshot = Storage::new();
        cluster
            .run(&["backup", "txn", "-s", &snapshot.url(), "--json"])
            .json();
        snapshot
    });
    let created = cluster.run(&["snapshot", "create", "--json"]).json();
    let newer = log(&cluster, "newer");

    // This one has exactly the time of the snapshot in the archive.
    let (twin, at) = (Storage::new(), created["at"]["tso"].to_string());
    while Client::of(&clone).now() < newer {
        std::thread::sleep(Duration::from_millis(10));
    }
    clone
        .run(&["backup", "txn", "-s", &twin.url(), "--at", &at, "--json"])
        .json();

    let url = archive.url();
    let scan = |snapshot: &Storage| tikv_pitr(&["scan", "-s", &url, "--snapshot", &snapshot.url()]);
    assert!(scan(&own).stdout.contains("newer"));
    scan(&foreign).fails_with(11, &["PITR1412", "clone"]);
    scan(&twin).fails_with(11, &["PITR1412", "clone"]);

    // After PD has moved, the archive's own snapshot still shows where it was.
    set_in_claim(&archive, "pd", &json!(["http://moved.invalid:2379"]));
    assert!(scan(&own).stdout.contains("newer"));
    scan(&foreign).fails_with(11, &["PITR1412", "clone"]);

    // Without that evidence, the user decides.
    fs::remove_dir_all(archive.dir().join(SNAPSHOTS_DIR)).unwrap();
    let (target, base) = (Cluster::start(), own.url());
    let restore = ["restore", "point", "-s", &url, "--snapshot", &base];
    target
        .run(&restore)
        .fails_with(11, &["PITR1412", "--accept-gaps"]);
    let accepted = target.run(&[&restore[..], &["--accept-gaps"]].concat());
    accepted.fails_with(23, &["clone"]);
    assert!(
        accepted.stdout.contains("verified:    no"),
        "{}",
        accepted.stdout
    );
    assert_eq!(target.scan_digest(newer), cluster.scan_digest(newer));
}

#[test]
fn the_copy_repairs_an_archive_that_was_rolled_back_without_its_cluster() {
    let ((cluster, archive), second) = (logged(), Storage::new());
    let image = image_of(&archive);
    log(&cluster, "only in the copy");
    copy(&archive.url(), &second.url()).json();
    roll_back(&archive, &image);
    let at = log(&cluster, "newer");
    assert_ne!(repair(&archive, &second).json()["repaired_objects"], 0);
    copy(&archive.url(), &second.url()).json();
    for storage in [archive, second] {
        assert_restores(&cluster, &storage.url(), at, &[]);
    }
}

#[test]
fn a_copy_whose_terms_are_forgotten_continues_only_while_the_archive_has_its_last_flush() {
    let ((cluster, archive), second) = (logged(), Storage::new());
    copy(&archive.url(), &second.url()).json();
    set_terms(&second, &json!([{"name": 1, "from": 0}]));
    let abandoned = image_of(&second);
    let snapshot = cluster.run(&["snapshot", "create", "--json"]).json()["at"]["tso"].to_string();
    let at = log(&cluster, "newer");
    copy(&archive.url(), &second.url()).json();
    assert_eq!(keys(&second, at), ["common", "newer"]);

    tikv_pitr(&[
        "log",
        "truncate",
        "-s",
        &archive.url(),
        "--until",
        &snapshot,
        "--yes",
        "--json",
    ])
    .json();
    copy(&archive.url(), &abandoned.url()).fails_with(11, &["nothing shows", "empty storage"]);
    repair(&archive, &abandoned).fails_with(11, &["nothing shows"]);
}

#[test]
fn a_copy_survives_the_loss_of_its_newest_checkpoint_and_of_a_log_file_that_comes_back() {
    let ((cluster, archive), second) = (logged(), Storage::new());
    let pass = || {
        tikv_pitr(&[
            "archive",
            "copy",
            "-s",
            &archive.url(),
            "--to",
            &second.url(),
            "--json",
        ])
    };
    let remove_newest = |storage: &Storage, suffix: &str| {
        let files = files_below(&storage.dir().join("v1")).into_iter();
        fs::remove_file(
            files
                .filter(|file| file.to_string_lossy().ends_with(suffix))
                .max()
                .unwrap(),
        )
        .unwrap();
    };
    let latest = || tikv_pitr(&["scan", "-s", &second.url(), "--at", "latest"]);
    pass().json();
    log(&cluster, "newer");
    pass().json();
    remove_newest(&second, ".ts");
    assert!(latest().stdout.contains("newer"));

    let third = image_of(&archive);
    remove_newest(&archive, ".log");
    remove_newest(&second, ".log");
    assert_ne!(pass().code, 0);
    assert_ne!(latest().code, 0);
    repair(&second, &third).json();
    assert!(latest().stdout.contains("newer"));
}

#[test]
fn a_copy_continues_after_retention_has_removed_a_snapshot_that_was_taken_between_two_terms() {
    let ((cluster, archive), second) = (logged(), Storage::new());
    cluster.run(&["snapshot", "create", "--json"]).json();
    copy(&archive.url(), &second.url()).json();
    cluster.run(&["snapshot", "create", "--json"]).json();
    let at = log(&cluster, "newer");
    tikv_pitr(&[
        "log",
        "truncate",
        "-s",
        &archive.url(),
        "--keep-daily",
        "7",
        "--yes",
        "--json",
    ])
    .json();
    copy(&archive.url(), &second.url()).json();
    assert_eq!(keys(&second, at), ["common", "newer"]);
}
