//! Only the same restore resumes an interrupted one, and it trusts nothing that it has not read back since.

use std::collections::BTreeSet;
use std::fs;

use pitr_cluster::kv::KvClient;
use pitr_format::Ts;
use serde_json::Value;

use crate::command::{Ran, kill, tikv_pitr};
use crate::pauses::Keys;
use crate::recorder::Recorder;
use crate::resumed_restores::{
    KEYS_PER_REGION, REGIONS, end_of, fill, holding_target, start_restore, wait_for_parts,
};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// The keys `0…` to `9…`.
const LOGGED: &str = "30:3A";
const OTHER_RESTORE: &str = "PITR1514";
const LOG_CHANGED: &str = "the log may have changed";
const DONE: &str = "/tikv-pitr/v1/resumable/done/";
const PLAN: &str = "/tikv-pitr/v1/resumable/plan";

/// A cluster with a running log.
struct Source {
    cluster: Cluster,
    client: Client,
    archive: Storage,
    _sidecar: Sidecar,
}

impl Source {
    fn new() -> Self {
        let (cluster, archive) = (Cluster::start(), Storage::new());
        let started = cluster.log_start_with(&archive.url(), &["--range", LOGGED]);
        started.json();
        let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
        fill(&cluster, &client);
        let source = Source {
            cluster,
            client,
            archive,
            _sidecar: sidecar,
        };
        source.flushed();
        source
    }

    /// A point in time that the archive has reached.
    fn flushed(&self) -> Ts {
        let now = self.client.now();
        self.cluster.wait_checkpoint(now);
        now
    }

    /// A target in which a restore with these arguments was interrupted by Ctrl-C, and the point in time of that restore.
    fn interrupted(&self, arguments: &[&str]) -> (Target, Ts) {
        let (cluster, proxy) = holding_target();
        let url = self.archive.url();
        let restoring = start_restore(&cluster, &[&["point", "-s", &url], arguments].concat());
        wait_for_parts(&cluster, 2);
        let status = cluster.run(&["restore", "status", "--json"]).json();
        let signal = kill().args(["-INT", &restoring.id().to_string()]).status();
        assert!(signal.unwrap().success());
        assert_ne!(end_of(restoring).code, 0);
        proxy.mend();
        let target = Target {
            cluster,
            _proxy: proxy,
        };
        (target, restored_ts(&status))
    }

    #[track_caller]
    fn assert_restored(&self, target: &Target, ran: &Ran, at: Ts) {
        let report = ran.json();
        assert_eq!(report["verified"], true, "{report}");
        assert_eq!(restored_ts(&report), at);
        let now = Client::of(&target.cluster).now();
        assert_eq!(digest(&target.cluster, now), digest(&self.cluster, at));
    }
}

struct Target {
    cluster: Cluster,
    _proxy: Recorder,
}

impl Target {
    fn restore(&self, archive: &Storage, arguments: &[&str]) -> Ran {
        let command = ["restore", "point", "--json", "-s", &archive.url()];
        self.cluster.run(&[&command[..], arguments].concat())
    }
}

fn digest(cluster: &Cluster, at: Ts) -> Value {
    let scan = [
        "verify",
        "scan",
        "--range",
        LOGGED,
        "--json",
        "--at",
        &at.to_string(),
    ];
    cluster.run(&scan).json()["digest"].clone()
}

/// Removes keys without a trace, as a range delete does.
fn destroy(target: &Target, start: &'static str, end: &'static str) {
    let delete = |pd| async move {
        KvClient::new(pd)
            .delete_range(start.into(), end.into())
            .await
    };
    Client::of(&target.cluster).ask(delete).unwrap();
}

fn restored_ts(report: &Value) -> Ts {
    Ts::new(report["restored"]["tso"].as_u64().unwrap())
}

#[test]
fn another_time_or_other_versions_are_refused_and_the_advice_resumes_the_restore() {
    let source = Source::new();
    let earlier = source.flushed().to_string();
    source.client.delete(b"3/0");
    let later = source.flushed().to_string();
    let (target, at) = source.interrupted(&["--restored-ts", &later]);
    source.flushed();

    let advice = format!("{at}` selects the original one");
    for other in [
        &["--restored-ts", &earlier][..],
        &["--restored-ts", "latest"],
        &[],
    ] {
        let refused = target.restore(&source.archive, other);
        refused.fails_with(11, &[OTHER_RESTORE, "a different point in time", &advice]);
    }
    // It is refused in either case: as another time, or because the log has not reached it yet.
    let relative = target.restore(&source.archive, &["--restored-ts", "-1s"]);
    assert_ne!(relative.code, 0, "{}", relative.stdout);
    let versions = ["--restored-ts", &later, "--versions", "all"];
    let refused = target.restore(&source.archive, &versions);
    refused.fails_with(11, &[OTHER_RESTORE, "--versions newest"]);

    let resumed = target.restore(&source.archive, &["--restored-ts", &later]);
    source.assert_restored(&target, &resumed, at);
}

#[test]
fn the_same_command_resumes_although_the_archive_has_grown_and_has_a_snapshot_now() {
    let source = Source::new();
    let (target, at) = source.interrupted(&[]);
    source.client.delete(b"3/0");
    source.flushed();
    let (url, time) = (source.archive.url(), at.prev().to_string());
    tikv_pitr(&[
        "snapshot",
        "create",
        "--from-archive",
        "-s",
        &url,
        "--at",
        &time,
        "--json",
    ])
    .json();
    source.assert_restored(&target, &target.restore(&source.archive, &[]), at);
}

#[test]
fn another_archive_of_the_same_cluster_is_refused_although_its_keys_are_empty() {
    let (source, other) = (Source::new(), Storage::new());
    let start = [
        "log",
        "start",
        "--task-name",
        "u",
        "--prefix",
        "u",
        "--json",
    ];
    let started = source
        .cluster
        .run(&[&start[..], &["-s", &other.url()]].concat());
    started.json();
    source.client.put(b"u1", b"1");
    let written = source.client.now();
    wait_until("both logs have flushed", || {
        let status = source.cluster.log_status();
        let mut tasks = status["tasks"].as_array().unwrap().iter();
        tasks.all(|task| task["checkpoint"].as_u64() >= Some(written.get()))
    });
    let (target, at) = source.interrupted(&[]);

    let names = [OTHER_RESTORE, "a different archive", &source.archive.url()];
    target.restore(&other, &[]).fails_with(11, &names);
    source.assert_restored(&target, &target.restore(&source.archive, &[]), at);
    assert_eq!(target.restore(&other, &[]).json()["keys"], 1);
}

#[test]
fn finished_partitions_that_were_destroyed_are_restored_again() {
    let source = Source::new();
    // One key, and all of them.
    for (start, end) in [("3/5", "3/6"), ("0", "9")] {
        let (target, at) = source.interrupted(&[]);
        destroy(&target, start, end);
        source.client.put(b"3/5", start.as_bytes());
        source.flushed();
        let resumed = target.restore(&source.archive, &[]);
        source.assert_restored(&target, &resumed, at);
        assert_eq!(resumed.json()["keys"], REGIONS * KEYS_PER_REGION);
    }
}

#[test]
fn a_key_that_was_deleted_in_a_finished_partition_fails_the_restore() {
    let source = Source::new();
    let (target, _) = source.interrupted(&[]);
    Client::of(&target.cluster).delete(b"3/5");
    let resumed = target.restore(&source.archive, &[]);
    assert_eq!(resumed.code, 20, "{}", resumed.stdout);
    assert!(
        resumed.stderr.contains("do not use the target"),
        "{}",
        resumed.stderr
    );
}

#[test]
fn a_restore_resumes_after_the_log_was_compacted() {
    let source = Source::new();
    // A restore reads a sorted part if it needs at least half of its time, and counts the later changes in it too.
    let first = source.client.now().physical_ms();
    let at = loop {
        let at = source.client.now();
        source.flushed();
        source.client.put(b"3/0", b"later");
        let last = source.client.now().physical_ms();
        if at.physical_ms() - first > last - at.physical_ms() {
            break at.to_string();
        }
    };
    source.flushed();
    let (target, at_ts) = source.interrupted(&["--restored-ts", &at]);
    let compacted = tikv_pitr(&["log", "compact", "-s", &source.archive.url(), "--json"]);
    compacted.json();
    let resumed = target.restore(&source.archive, &["--restored-ts", &at]);
    source.assert_restored(&target, &resumed, at_ts);
    assert!(resumed.stderr.contains(LOG_CHANGED), "{}", resumed.stderr);
}

#[test]
fn a_restore_around_a_gap_resumes_after_the_archive_was_repaired() {
    let source = Source::new();
    let metas = || {
        let folder = fs::read_dir(source.archive.dir().join("v1/backupmeta")).unwrap();
        let paths = folder.map(|entry| entry.unwrap().path());
        let metas = paths.filter(|path| path.extension().is_some_and(|end| end == "meta"));
        metas.collect::<BTreeSet<_>>()
    };
    let before = metas();
    source.client.put(b"3/lost", b"value");
    source.flushed();
    let lost: Vec<_> = metas()
        .difference(&before)
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    source.client.put(b"3/later", b"value");
    let time = source.flushed().to_string();
    for (path, _) in &lost {
        fs::remove_file(path).unwrap();
    }
    let arguments = ["--accept-gaps", "--restored-ts", &time];
    let (target, at) = source.interrupted(&arguments);
    for (path, content) in lost {
        fs::write(path, content).unwrap();
    }
    let resumed = target.restore(&source.archive, &arguments);
    source.assert_restored(&target, &resumed, at);
    assert!(resumed.stderr.contains(LOG_CHANGED), "{}", resumed.stderr);
}

#[test]
fn a_counter_that_the_end_of_the_restore_has_set_is_no_change_of_the_target() {
    let (source, counter) = (Source::new(), b"3/volume\xFDCnextChunk");
    source.client.put(counter, &7u64.to_le_bytes());
    source.flushed();
    let (target, _) = source.interrupted(&[]);
    let client = Client::of(&target.cluster);
    client.put(counter, &(client.now().physical_ms() << 20).to_le_bytes());
    let resumed = target.restore(&source.archive, &[]);
    assert_eq!(resumed.json()["verified"], true);
}

#[test]
fn a_partition_that_a_helper_reopened_counts_once_for_the_process_that_writes_it_again() {
    let source = Source::new();
    let (cluster, proxy) = holding_target();
    // With memory for one partition at a time, it looks for more work only after the one that is held.
    let command = ["point", "--memory", "64MiB", "-s", &source.archive.url()];
    let restoring = start_restore(&cluster, &command);
    wait_for_parts(&cluster, 2);
    let keys = Keys::of(&cluster);
    keys.delete(&keys.list(DONE)[0]);
    proxy.mend();
    let report = end_of(restoring).json();
    assert_eq!(report["verified"], true);
    assert_eq!(report["keys"], REGIONS * KEYS_PER_REGION);
}

#[test]
fn a_restore_that_an_older_version_began_is_resumed_by_its_time() {
    let source = Source::new();
    let (target, at) = source.interrupted(&[]);
    let keys = Keys::of(&target.cluster);
    let mut plan: Value = serde_json::from_slice(&keys.get(PLAN).unwrap()).unwrap();
    plan.as_object_mut().unwrap().remove("scope").unwrap();
    keys.put(PLAN.into(), plan.to_string().into_bytes());
    for key in keys.list(DONE) {
        let mut done: Value = serde_json::from_slice(&keys.get(&key).unwrap()).unwrap();
        done.as_object_mut()
            .unwrap()
            .remove("planned_records")
            .unwrap();
        keys.put(key, done.to_string().into_bytes());
    }
    source.flushed();

    let (time, advice) = (at.to_string(), format!("{at}` selects the original one"));
    let refused = target.restore(&source.archive, &[]);
    refused.fails_with(11, &[OTHER_RESTORE, &advice]);
    let resumed = target.restore(&source.archive, &["--restored-ts", &time]);
    source.assert_restored(&target, &resumed, at);
}
