//! From a store to an archive and back into another store.

use std::time::Duration;

use crate::archives::GoldenArchive;
use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, Storage, load};

#[test]
fn what_was_visible_at_a_ts_is_visible_again_in_another_cluster() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    let started = source.log_start(&archive.url()).json();
    assert_eq!(started["ranges_were_empty"], true);
    let sidecar = Sidecar::start(&source);
    client.write(&load(1));
    client.write(&load(2));
    let t = client.now();
    client.write(&load(3));
    source.wait_checkpoint(client.now());
    sidecar.wait_status("\"state\":\"running\"");
    let metrics = sidecar.page("/metrics");
    assert!(
        metrics.contains("tikv_log_backup_store_checkpoint_ts{task=\"t\"}"),
        "{metrics}"
    );
    let before = source.scan_digest(t);
    sidecar.stop();
    drop(client);

    let target = Cluster::start();
    let at = t.to_string();
    let restored = target
        .run(&[
            "restore",
            "point",
            "-s",
            &archive.url(),
            "--restored-ts",
            &at,
            "--json",
        ])
        .json();
    assert_eq!(restored["verified"], true, "{restored}");
    let store = target.playground.store();
    assert_eq!(store.import_mode_switches(), 2, "on before, off after");
    assert_eq!(restored["scan_digest"], before.0);
    assert_eq!(target.scan_digest(t), before);
    let verified = tikv_pitr(&["verify", "data", "-s", &archive.url(), "--json"]).json();
    assert_eq!(
        verified["unreferenced"].as_array().unwrap().len(),
        0,
        "{verified}"
    );
}

#[test]
fn a_sidecar_that_was_killed_goes_on_where_it_was() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    for round in 0..3 {
        let sidecar = Sidecar::start(&source);
        client.write(&load(round));
        std::thread::sleep(Duration::from_millis(700 * round as u64));
        client.write(&load(round + 10));
        sidecar.signal("-KILL");
        sidecar.wait();
    }
    let sidecar = Sidecar::start(&source);
    source.wait_checkpoint(client.now());
    sidecar.stop();

    let target = Cluster::start();
    let restored = target
        .run(&["restore", "point", "-s", &archive.url(), "--json"])
        .json();
    let latest = restored["restored"]["tso"].as_u64().unwrap().into();
    assert_eq!(source.scan_digest(latest), target.scan_digest(latest));
    assert_eq!(restored["verified"], true, "{restored}");
}

#[test]
fn the_last_flush_at_sigterm_publishes_what_was_read() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    client.write(&load(1));
    source.wait_checkpoint(client.now());
    let before = source.log_status()["tasks"][0]["checkpoint"]
        .as_u64()
        .unwrap();
    std::thread::sleep(Duration::from_millis(300));
    sidecar.stop();
    let after = source.log_status()["tasks"][0]["checkpoint"]
        .as_u64()
        .unwrap();
    assert!(after >= before);
    let restart = Sidecar::start(&source);
    source.wait_checkpoint(client.now());
    restart.stop();
}

#[test]
fn a_restore_of_the_changes_alone_says_that_older_data_is_missing_and_how_it_comes_back() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&[("demo/older".to_owned(), Some(b"v".to_vec()))]);
    let started = source.log_start(&archive.url());
    assert!(
        started.stderr.contains("`tikv-pitr snapshot create"),
        "{}",
        started.stderr
    );
    let sidecar = Sidecar::start(&source);
    client.write(&[("demo/newer".to_owned(), Some(b"v".to_vec()))]);
    source.wait_checkpoint(client.now());
    assert_eq!(source.log_status()["tasks"][0]["needs_full_copy"], true);
    sidecar.stop();

    let (target, url) = (Cluster::start(), archive.url());
    let restore = ["restore", "point", "-s", &url];
    let refused = target.run(&restore);
    refused.fails_with(2, &["PITR1502", "--log-only", "`--snapshot URL`"]);
    let restored = target.run(&[&restore[..], &["--log-only", "--json"]].concat());
    let report = restored.json();
    assert_eq!(
        (&report["changes_only"], &report["keys"]),
        (&true.into(), &1.into())
    );
    let warning = report["warnings"][0].as_str().unwrap();
    let base = format!("\n  br restore txn -u {} -s ", target.pd());
    assert!(
        warning.starts_with("only the changes since") && warning.contains(&base),
        "{warning}"
    );
    assert!(
        restored.stderr.contains("\nWARNING: only the changes"),
        "{}",
        restored.stderr
    );
    // What is in the way is not what should come first.
    let again = target.run(&[&restore[..], &["--log-only", "--versions", "all"]].concat());
    again.fails_with(11, &["PITR1505", "`--snapshot URL`"]);
    let text = Cluster::start().run(&[&restore[..], &["--log-only"]].concat());
    assert!(
        text.stdout
            .contains("yes, but only the changes; older data is missing"),
        "{}",
        text.stdout
    );
}

#[test]
fn an_archive_that_a_real_tikv_wrote_is_restored_to_its_scan() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let target = Cluster::start();
    let ran = target.run(&["restore", "point", "-s", &archive.url(), "--json"]);
    // No `serve` has sealed it.
    ran.fails_with(
        23,
        &[
            "PITR1539",
            "nothing is known to be wrong",
            "--accept-doubts",
        ],
    );
    let restored: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(restored["verified"], false);
    let (digest, keys) = archive.scan_digest("scan-end.tsv.gz");
    assert_eq!(restored["keys"], keys, "{restored}");
    assert_eq!(restored["scan_digest"], digest);
    let selected = |restored: &serde_json::Value| {
        let count = |name: &str| restored.pointer(name).unwrap().as_u64().unwrap();
        count("/records_read") - count("/filtered/total") - count("/duplicates")
    };
    let older = restored["older_versions"].as_u64().unwrap();
    assert!(older > 0, "{restored}");
    assert_eq!(restored["records_written"], selected(&restored) - older);
    let every = [
        "restore",
        "point",
        "-s",
        &archive.url(),
        "--versions",
        "all",
        "--accept-doubts",
        "--json",
    ];
    let restored = Cluster::start().run(&every).json();
    assert_eq!(restored["verified"], false);
    assert_eq!(restored["scan_digest"], digest);
    assert_eq!(restored["records_written"], selected(&restored));
    target
        .run(&["restore", "point", "-s", &archive.url()])
        .fails_with(23, &["already completed, but not verified", "PITR1539"]);
    let accepted = target.run(&[
        "restore",
        "point",
        "-s",
        &archive.url(),
        "--accept-doubts",
        "--json",
    ]);
    assert_eq!(accepted.json()["verified"], false);
}
