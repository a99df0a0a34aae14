//! `status` reports a loss in the log as soon as a reader has found it.

use std::fs;

use pitr_format::object_name::{LOG_SUFFIX, META_INDEX_DIR};

use crate::command::tikv_pitr;
use crate::encryption::{assert_restores, files_below};
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};

#[test]
fn a_loss_that_a_restore_finds_is_reported_until_it_is_repaired() {
    let (cluster, target, archive) = (Cluster::start(), Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&cluster), archive.url());
    cluster.log_start(&url).json();
    // The sidecar is stopped afterwards, so that nothing else changes the archive.
    let log = |round| {
        let sidecar = Sidecar::start(&cluster);
        client.write(&load(round));
        let at = client.now();
        cluster.wait_checkpoint(at);
        sidecar.stop();
        (at, files_below(&archive.dir().join("v1")))
    };
    let ((early, old), (late, mut new)) = (log(1), log(2));
    new.retain(|file| !old.contains(file));
    // An index would stand in for the metas.
    for file in files_below(&archive.dir().join(META_INDEX_DIR)) {
        fs::remove_file(file).unwrap();
    }
    let verify = |args: &[&str]| tikv_pitr(&[&["verify"], args, &["-s", &url, "--json"]].concat());
    let is_offered = || {
        let status = cluster.log_status();
        let mut periods = status["tasks"][0]["restorable"]
            .as_array()
            .into_iter()
            .flatten();
        periods.any(|period| {
            (period["from"]["tso"].as_u64()..=period["to"]["tso"].as_u64())
                .contains(&Some(late.get()))
        })
    };
    for (suffix, is_deleted, is_test) in [
        (LOG_SUFFIX, true, false),
        (LOG_SUFFIX, false, true),
        (".meta", true, true),
        (".meta", false, false),
    ] {
        assert!(is_offered());
        let files = new
            .iter()
            .filter(|file| file.to_string_lossy().ends_with(suffix));
        let saved: Vec<_> = files.map(|file| (file, fs::read(file).unwrap())).collect();
        for (file, bytes) in &saved {
            if is_deleted {
                fs::remove_file(file).unwrap();
            } else {
                fs::write(file, vec![0xFF; bytes.len()]).unwrap();
            }
        }
        let at = late.to_string();
        let failed = if is_test {
            verify(&["restore", "--at", &at])
        } else {
            target.run(&["restore", "point", "-s", &url, "--at", &at])
        };
        failed.fails_with(
            if is_deleted && suffix != LOG_SUFFIX {
                22
            } else {
                20
            },
            &[],
        );
        if suffix == LOG_SUFFIX {
            verify(&["restore", "--at", &early.to_string()]).json();
        }
        assert!(!is_offered(), "{suffix}, deleted: {is_deleted}");
        for (file, bytes) in saved {
            fs::write(file, bytes).unwrap();
        }
        assert_restores(&cluster, &url, late, &[]);
        verify(&["data"]).json();
    }
    assert!(is_offered());
}

#[test]
fn a_loss_that_a_query_finds_is_recorded_and_a_snapshot_follows() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&cluster), archive.url());
    cluster.log_start_with(&url, &["--with-snapshot"]).json();
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    for file in files_below(&archive.dir().join("v1")) {
        if file.to_string_lossy().ends_with(LOG_SUFFIX) {
            fs::remove_file(file).unwrap();
        }
    }

    let task = || cluster.log_status()["tasks"][0].clone();
    assert!(task()["verdict"]["defect"].is_null());
    assert_eq!(tikv_pitr(&["scan", "-s", &url]).code, 20);
    assert_eq!(task()["verdict"]["defect"]["grade"], "refused");

    let sidecar = Sidecar::start_with_args(&cluster, "", &["-s", &url]);
    wait_until("a snapshot ends the gap", || {
        task()["verdict"]["defect"].is_null()
    });
    sidecar.stop();
}
