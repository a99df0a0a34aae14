//! A restore that is killed goes on when the same command is given again, several processes share one, and one that is not wanted
//! any more is given up.

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::archives::GoldenArchive;
use crate::command::{Ran, in_background, tikv_pitr};
use crate::recorder::Recorder;
use crate::restored_volumes::value_of;
use crate::system::{Client, Cluster, Storage, wait_until};
use crate::troubles::split;

pub const REGIONS: usize = 4;
/// With their values a little more than 1 MiB, which is a partition where the rate is limited to twice that.
pub const KEYS_PER_REGION: usize = 11;
const VALUE_BYTES: usize = 100_000;

/// Writes the keys `REGION/NUMBER`.
pub fn fill(cluster: &Cluster, client: &Client) {
    let bounds: Vec<_> = (1..REGIONS).map(|region| format!("{region}/")).collect();
    split(
        cluster,
        &bounds.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    for region in 0..REGIONS {
        let pairs = (0..KEYS_PER_REGION).map(|key| {
            let value = format!("{key:05}").repeat(VALUE_BYTES / 5).into_bytes();
            (format!("{region}/{key}"), Some(value))
        });
        client.write(&pairs.collect::<Vec<_>>());
    }
}

/// An empty cluster in which a restore stops before it has written the keys `0/…`, until the proxy is mended.
pub fn holding_target() -> (Cluster, Recorder) {
    let mut target = Cluster::start();
    let proxy = Recorder::before(&mut target);
    proxy.hold_ingests_below(b"1/");
    (target, proxy)
}

/// Starts `restore ARGUMENTS` with small partitions.
pub fn start_restore(target: &Cluster, arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .arg("restore")
        .args(arguments)
        .args(["--json", "--ratelimit", "2", "-u", &target.pd()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// A snapshot of several regions, and the digest over what it shows.
struct Source {
    snapshot: Storage,
    digest: (String, u64),
}

impl Source {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(write_more: impl FnOnce(&Client)) -> Self {
        let (cluster, snapshot) = (Cluster::start(), Storage::new());
        let client = Client::of(&cluster);
        fill(&cluster, &client);
        write_more(&client);
        cluster
            .run(&["backup", "txn", "-s", &snapshot.url(), "--json"])
            .json();
        Source {
            digest: cluster.scan_digest(client.now()),
            snapshot,
        }
    }

    fn start_restore(&self, target: &Cluster) -> Child {
        start_restore(target, &["txn", "-s", &self.snapshot.url()])
    }

    #[track_caller]
    fn assert_restored(&self, target: &Cluster, report: &Value) {
        assert_eq!(report["verified"], true, "{report}");
        let records = (REGIONS * KEYS_PER_REGION) as u64;
        // A long value is a record of its own.
        assert_eq!(report["records_written"], 2 * records, "{report}");
        assert_eq!(target.scan_digest(Client::of(target).now()), self.digest);
    }
}

fn status(target: &Cluster) -> Option<Value> {
    let ran = target.run(&["restore", "status", "--json"]);
    (ran.code == 0).then(|| ran.json())
}

/// Waits until a part of a restore is done.
pub fn wait_for_parts(target: &Cluster, count: u64) {
    wait_until("some partitions are restored", || {
        status(target).is_some_and(|status| status["partitions_done"].as_u64() >= Some(count))
    });
}

pub fn end_of(child: Child) -> Ran {
    let output = child.wait_with_output().unwrap();
    Ran {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

#[test]
fn a_killed_restore_is_resumed_by_the_same_command_and_its_regions_are_spread() {
    let (source, (target, proxy)) = (Source::new(), holding_target());
    let mut killed = source.start_restore(&target);
    wait_for_parts(&target, 2);
    killed.kill().unwrap();
    killed.wait().unwrap();
    proxy.mend();
    let left = status(&target).unwrap();
    assert!(left["done"].as_f64().unwrap() < 1.0, "{left}");
    let page = target.run(&["status"]).stdout;
    assert!(page.contains("restore"), "{page}");

    let url = source.snapshot.url();
    let resumed = target.run(&["restore", "txn", "--json", "-s", &url]);
    assert!(resumed.stderr.contains("resuming"), "{}", resumed.stderr);
    source.assert_restored(&target, &resumed.json());
    assert!(Client::of(&target).regions().len() >= REGIONS);
    assert_eq!(status(&target).unwrap()["verified"], true);
    let abort = target.run(&["restore", "abort", "--yes"]);
    abort.fails_with(10, &["PITR1521"]);
    let again = target.run(&["restore", "txn", "--json", "-s", &url]);
    assert_eq!(again.json(), resumed.json());
}

#[test]
fn volumes_that_a_killed_process_restored_get_new_counters() {
    let counter =
        |region: usize| [format!("{region}/volume").as_bytes(), b"\xFDCnextChunk"].concat();
    let live = 7u64.to_le_bytes();
    let source = Source::with(|client| {
        (0..REGIONS).for_each(|region| client.put(&counter(region), &live));
    });
    let (target, proxy) = holding_target();
    let mut killed = source.start_restore(&target);
    wait_for_parts(&target, 2);
    killed.kill().unwrap();
    killed.wait().unwrap();
    proxy.mend();
    let url = source.snapshot.url();
    target.run(&["restore", "txn", "--json", "-s", &url]).json();
    for region in 0..REGIONS {
        let next = value_of(&target, &counter(region)).unwrap();
        assert_ne!(next[..], live, "region {region}");
    }
}

#[test]
fn a_second_process_helps_and_does_the_rest_when_the_first_one_is_killed() {
    let (source, (target, proxy)) = (Source::new(), holding_target());
    let mut first = source.start_restore(&target);
    wait_for_parts(&target, 1);
    let second = source.start_restore(&target);
    wait_until("both work on it", || {
        status(&target).is_some_and(|status| status["processes"] == 2)
    });
    first.kill().unwrap();
    first.wait().unwrap();
    proxy.mend();
    let ran = end_of(second);
    source.assert_restored(&target, &ran.json());
}

#[test]
fn a_restore_that_is_given_up_ends_everywhere_and_cannot_be_resumed() {
    let (source, (target, proxy)) = (Source::new(), holding_target());
    let restoring = source.start_restore(&target);
    wait_for_parts(&target, 1);
    let shown = target.run(&["restore", "abort", "--json"]).json();
    assert_eq!(shown["aborted"], false);
    let aborting = in_background(&target, &["restore", "abort", "--yes", "--json"]);
    wait_until("the restore is forgotten", || status(&target).is_none());
    proxy.mend();
    let aborted = aborting.join().unwrap().json();
    assert_eq!(aborted["restore"]["processes"], 0, "{aborted}");
    let ran = end_of(restoring);
    assert_ne!(ran.code, 0);
    assert!(ran.stderr.contains("was aborted"), "{}", ran.stderr);
    let again = target.run(&["restore", "txn", "-s", &source.snapshot.url()]);
    again.fails_with(11, &["PITR1505"]);
}

#[test]
fn an_archive_is_restored_into_a_directory_without_a_cluster() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let dir = tempfile::tempdir().unwrap();
    let to = format!("rocksdb:{}", dir.path().join("db").display());
    let restore = [
        "restore",
        "point",
        "-s",
        &archive.url(),
        "--to",
        &to,
        "--json",
    ];
    let restored = tikv_pitr(&restore).json();
    let (digest, keys) = archive.scan_digest("scan-end.tsv.gz");
    assert_eq!(
        (&restored["keys"], &restored["verified"]),
        (&keys.into(), &true.into())
    );
    assert_eq!(restored["scan_digest"], digest);
    tikv_pitr(&restore).fails_with(2, &["PITR1523", "not empty"]);
}
