//! Versions of TiKV that can abort while their changes are tailed.

use pitr_format::catalog::{CATALOG_DIR, MARKER};
use pitr_format::object_name::{BACKUP_META, START_PROBE};

use crate::bucket::Bucket;
use crate::stores::always_answering;
use crate::system::{Client, Cluster, Sidecar, Storage, load};

fn cluster_of(version: &str) -> Cluster {
    Cluster::start_with(|config| config.store_version = version.to_owned())
}

/// The line of `check` about the stores.
fn checked_stores(cluster: &Cluster) -> String {
    let checked = cluster.run(&["check"]);
    let mut lines = checked.stdout.lines();
    let line = lines.find(|line| line[6..].starts_with("stores"));
    line.unwrap().to_owned()
}

#[test]
fn a_tikv_that_can_abort_needs_a_flag_and_its_log_goes_on_with_a_warning() {
    for version in ["7.5.7", "8.4.0", "8.5.5", "9.0.0-beta.2"] {
        let (cluster, archive) = (cluster_of(version), Storage::new());
        let refused = cluster.log_start(&archive.url());
        refused.fails_with(11, &["PITR1107", version]);
        assert!(checked_stores(&cluster).starts_with("FAIL"));
        cluster
            .log_start_with(&archive.url(), &["--allow-unsafe-version"])
            .json();
        let warned = checked_stores(&cluster);
        assert!(
            warned.starts_with("WARN") && warned.contains(version),
            "{warned}"
        );
    }
}

#[test]
fn a_sidecar_begins_no_task_of_another_tool_on_a_tikv_that_can_abort() {
    let (cluster, archive) = (cluster_of("7.5.5"), Storage::new());
    cluster
        .log_start_with(&archive.url(), &["--allow-unsafe-version"])
        .json();
    // `br log start` leaves no probe and no catalog, and writes the field `br_version`.
    let head = archive.dir().join(BACKUP_META);
    let fields = [std::fs::read(&head).unwrap(), b"\x5A\x02BR".to_vec()];
    std::fs::write(head, fields.concat()).unwrap();
    std::fs::remove_dir_all(archive.dir().join(CATALOG_DIR)).unwrap();
    std::fs::remove_file(archive.dir().join(MARKER)).unwrap();
    std::fs::remove_file(archive.dir().join(START_PROBE)).unwrap();
    let client = Client::of(&cluster);
    client.write(&load(1));
    let refused = Sidecar::start(&cluster);
    refused.wait_status("PITR1107");
    refused.stop();

    let allowed = Sidecar::start_with(&cluster, "allow-unsafe-version = true\n");
    cluster.wait_checkpoint(client.now());
    allowed.stop();

    // It has run before, and an upgrade must not end it.
    let later = Sidecar::start(&cluster);
    client.write(&load(2));
    cluster.wait_checkpoint(client.now());
    let status = cluster.log_status();
    let notes = status["notes"].to_string();
    assert!(
        notes.contains("7.5.5") && notes.contains("abort"),
        "{notes}"
    );
    later.stop();
}

#[test]
fn where_tikv_writes_the_log_itself_nothing_is_tailed_and_no_version_refused() {
    let status = always_answering(r#"{"log-backup":{"enable":true}}"#);
    let cluster = Cluster::start_with(|config| {
        config.store_version = "8.5.1".to_owned();
        config.advertise_status_addrs = vec![status.to_string()];
    });
    assert!(checked_stores(&cluster).starts_with("OK"));
}

#[test]
fn a_snapshot_with_a_session_token_is_refused_if_a_store_would_drop_it() {
    let (cluster, directory) = (cluster_of("7.5.6"), Storage::new());
    let bucket = Bucket::of(directory.dir());
    let refused = cluster.run(&["backup", "txn", "-s", &bucket.url()]);
    refused.fails_with(11, &["PITR1107", "session-token", "7.5.6"]);
    assert_eq!(bucket.puts(), 0);
}
