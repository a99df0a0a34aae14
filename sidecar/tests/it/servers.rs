//! Storages that are not as they were when the log began, or answer one call in a thousand badly, or not at all.

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_format::chain::ChainLink;
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::META_DIR;

use crate::bucket::Bucket;
use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, load, wait_until};

/// `backupmeta` itself, not the folder of that name.
const BACKUP_META: &str = "/bucket/backupmeta";
/// The metas of flushes.
const METAS: &str = "/v1/backupmeta/";

struct Logged {
    cluster: Cluster,
    bucket: Bucket,
    dir: tempfile::TempDir,
}

impl Logged {
    fn start() -> Self {
        let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
        let bucket = Bucket::of(dir.path());
        cluster.log_start(&bucket.url()).json();
        Logged {
            cluster,
            bucket,
            dir,
        }
    }

    /// Writes, until that is in the archive.
    fn log(&self, round: usize) {
        let client = Client::of(&self.cluster);
        client.write(&load(round));
        self.cluster.wait_checkpoint(client.now());
    }

    /// The writers that the names of the metas carry. Each session is a new one.
    fn writers(&self) -> BTreeSet<u64> {
        let metas = std::fs::read_dir(self.dir.path().join(META_DIR)).unwrap();
        metas
            .filter_map(|meta| ChainLink::of(meta.unwrap().file_name().to_str()?))
            .map(|link| link.writer)
            .collect()
    }
}

/// A rule such as "to Glacier after 30 days" finds the object that never changes first.
#[test]
fn a_log_goes_on_and_starts_again_when_backupmeta_is_in_an_archive_tier() {
    let logged = Logged::start();
    let sidecar = Sidecar::start(&logged.cluster);
    logged.log(1);
    logged.bucket.archive(BACKUP_META);
    logged.log(2);
    sidecar.stop();
    let sidecar = Sidecar::start(&logged.cluster);
    logged.log(3);
    sidecar.stop();
    let url = logged.bucket.url();
    let read = tikv_pitr(&["log", "metadata", "-s", &url]);
    read.fails_with(11, &["PITR1207", "restore-object"]);
}

#[test]
fn a_flush_whose_place_cannot_be_confirmed_at_once_ends_no_session() {
    let logged = Logged::start();
    let sidecar = Sidecar::start(&logged.cluster);
    logged.log(1);
    let before = logged.writers();
    assert!(!before.is_empty());
    logged.bucket.fail("HEAD", METAS, 403);
    Client::of(&logged.cluster).write(&load(2));
    sidecar.wait_status("PITR1202");
    logged.bucket.mend();
    logged.log(3);
    assert_eq!(logged.writers(), before);
    sidecar.stop();
}

#[test]
fn a_call_that_is_never_answered_is_named_and_the_sidecar_ends_all_the_same() {
    let logged = Logged::start();
    let sidecar = Sidecar::start(&logged.cluster);
    logged.log(1);
    logged.bucket.hold("PUT", ".log");
    Client::of(&logged.cluster).write(&load(2));
    sidecar.wait_status("the storage takes longer than 10s: write v1/");
    let metrics = sidecar.page("/metrics");
    assert!(
        metrics.contains("tikv_log_backup_task_status{task=\"t\"} 2"),
        "{metrics}"
    );
    sidecar.signal("-TERM");
    let (code, said) = sidecar.wait_at_most(Duration::from_secs(40));
    assert_eq!(code, 30, "{said}");
    logged.bucket.release();

    logged.bucket.hold("GET", "list-type");
    let sidecar = Sidecar::start(&logged.cluster);
    sidecar.wait_status("the storage takes longer than 10s: list ");
    sidecar.signal("-TERM");
    sidecar.wait_at_most(Duration::from_secs(40));
    logged.bucket.release();
}

#[test]
fn a_claim_that_cannot_be_renewed_is_not_blamed_on_another_writer() {
    let logged = Logged::start();
    let sidecar = Sidecar::start(&logged.cluster);
    logged.log(1);
    logged.log(2);
    let before = sidecar.said().len();
    logged.bucket.fail("PUT", CLAIM_DIR, 403);
    wait_until("the grant expires", || {
        let log = &sidecar.said()[before..];
        assert!(!log.contains("another process"), "{log}");
        log.contains("was not renewed in time")
    });
    logged.bucket.mend();
    logged.log(3);
    sidecar.stop();
}

#[test]
fn a_failed_flush_is_counted_once() {
    let logged = Logged::start();
    let sidecar = Sidecar::start(&logged.cluster);
    logged.log(0);
    // The upload, and the check that follows it.
    for (failures, (method, part)) in (1..).zip([("PUT", ".log"), ("HEAD", METAS)]) {
        logged.bucket.fail_next(method, part, 403);
        logged.log(failures);
        let metrics = sidecar.page("/metrics");
        let expected = format!("tikv_log_backup_errors{{type=\"flush\"}} {failures}\n");
        assert!(metrics.contains(&expected), "{method}: {metrics}");
    }
    sidecar.stop();
}

#[test]
fn another_spelling_of_a_storage_is_the_same_storage() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let bucket = Bucket::of(dir.path());
    let spelled = |host| bucket.url().replace("127.0.0.1", host);
    cluster.log_start(&spelled("localhost")).json();
    let other = spelled("LOCALHOST");
    let start = ["log", "start", "--task-name", "u", "--prefix", "else/"];
    let second = cluster.run(&[&start[..], &["-s", &other]].concat());
    second.fails_with(11, &["PITR1301"]);

    // PD remembers where the log of an archive ended, whoever spells it.
    let log = |cluster: &Cluster, round| {
        let (client, sidecar) = (Client::of(cluster), Sidecar::start(cluster));
        client.write(&load(round));
        cluster.wait_checkpoint(client.now());
        sidecar.stop();
    };
    log(&cluster, 1);
    let (cluster, copy) = cluster.copied();
    log(&cluster, 2);
    let cluster = cluster.set_back(&copy);
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    let forked = cluster.log_start(&other);
    forked.fails_with(11, &["PITR1412"]);
}

#[test]
fn no_log_begins_where_nobody_could_read_it() {
    let logged = Logged::start();
    let url = logged.bucket.url() + "&storage-class=GLACIER";
    let start = ["log", "start", "--task-name", "u", "-s", &url];
    logged.cluster.run(&start).fails_with(2, &["PITR1208"]);
}
