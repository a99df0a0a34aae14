//! `serve -s URL`: protection without `log start`, a configuration of its own or cron.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pitr_format::Ts;
use pitr_format::catalog::evidence::Outcome;
use serde_json::Value;

use crate::command::tikv_pitr;
use crate::stores::always_answering;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const HOUR_MS: u64 = 3600 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// How long a simulated hour takes while a test waits for a job.
const SIMULATED_HOUR: Duration = Duration::from_secs(5);

fn serve(cluster: &Cluster, archive: &Storage, flags: &[&str]) -> Sidecar {
    Sidecar::start_with_args(cluster, "", &[&["-s", &archive.url()], flags].concat())
}

fn snapshots(archive: &Storage) -> Vec<Ts> {
    let listed = tikv_pitr(&["snapshot", "list", "-s", &archive.url(), "--json"]);
    // There is no archive at first, and a truncation may be running later.
    let report: Value = serde_json::from_str(&listed.stdout).unwrap_or_default();
    let all = report["snapshots"].as_array().into_iter().flatten();
    all.map(|snapshot| Ts::new(snapshot["at"]["tso"].as_u64().unwrap()))
        .collect()
}

fn value_at(archive: &Storage, key: &str, at: Ts) -> Option<String> {
    let read = tikv_pitr(&["get", key, "-s", &archive.url(), "--at", &at.to_string()]);
    (read.code == 0).then(|| read.stdout.trim().to_owned())
}

fn log_files(dir: &std::path::Path) -> usize {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let count = |path: std::path::PathBuf| {
        usize::from(path.extension().is_some_and(|ending| ending == "log")) + log_files(&path)
    };
    entries.map(|entry| count(entry.path())).sum()
}

/// A cluster whose clock is some days behind, with a writer.
struct Calendar {
    cluster: Cluster,
    client: Client,
    delay_ms: Arc<AtomicU64>,
    /// A time on each day that has passed, at which the key `day` had its number.
    days: Vec<Ts>,
}

impl Calendar {
    fn with_days_left(days: u64) -> Self {
        let delay_ms = Arc::new(AtomicU64::new(days * DAY_MS));
        let cluster = Cluster::start_with(|config| config.clock_delay_ms = delay_ms.clone());
        let client = Client::of(&cluster);
        client.put(b"older than the log", b"yes");
        Calendar {
            cluster,
            client,
            delay_ms,
            days: Vec::new(),
        }
    }

    fn write_and_pass_a_day(&mut self) {
        self.client
            .put(b"day", self.days.len().to_string().as_bytes());
        self.days.push(self.client.now());
        self.delay_ms.fetch_sub(DAY_MS, Ordering::Relaxed);
    }

    /// Lets hours pass until the condition holds. A job that ran before the checkpoint had followed a jump of the clock runs next in an hour.
    #[track_caller]
    fn wait_for_job(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let mut hour_began = Instant::now();
        wait_until(what, || {
            let is_done = holds();
            if !is_done && hour_began.elapsed() >= SIMULATED_HOUR {
                self.delay_ms.fetch_sub(HOUR_MS, Ordering::Relaxed);
                hour_began = Instant::now();
            }
            is_done
        });
    }
}

#[test]
fn in_thirty_days_the_archive_stops_growing_and_the_last_seven_can_always_be_restored() {
    // Each of the 33 waits for a job adds at most a day.
    let (mut calendar, archive) = (Calendar::with_days_left(30 + 33), Storage::new());
    let _serve = serve(&calendar.cluster, &archive, &["--retention", "7d"]);
    wait_until("the first snapshot", || snapshots(&archive).len() == 1);
    for day in 0..30_usize {
        calendar.write_and_pass_a_day();
        let yesterday = calendar.days[day];
        calendar.wait_for_job("the snapshot of the week, and the retention", || {
            let found = snapshots(&archive);
            found.last() > Some(&yesterday.earlier(6 * DAY_MS)) && found.len() <= 2
        });
        let start = calendar
            .client
            .now()
            .earlier(7 * DAY_MS)
            .max(calendar.days[0]);
        let expected = calendar.days.iter().rposition(|at| *at <= start).unwrap();
        wait_until("the start of the period can be read", || {
            value_at(&archive, "day", start) == Some(expected.to_string())
        });
    }
    calendar.cluster.wait_checkpoint(calendar.client.now());
    // Before the restores below, which record a result too.
    calendar.wait_for_job("a job has listed and restored the archive", || {
        let evidence = archive.evidence();
        evidence
            .listing
            .is_some_and(|listing| listing.outcome == "proven")
            && evidence
                .restore
                .is_some_and(|run| run.outcome == Outcome::Passed)
    });
    let start = calendar.client.now().earlier(7 * DAY_MS - HOUR_MS / 2);
    for day in 24..30 {
        // The hours of waiting may have moved a day out of the period.
        let at = calendar.days[day].max(start);
        let target = Cluster::start();
        let restored = target.run(&[
            "restore",
            "point",
            "-s",
            &archive.url(),
            "--at",
            &at.to_string(),
        ]);
        assert_eq!(restored.code, 0, "day {day}: {}", restored.stderr);
        assert_eq!(target.scan_digest(at), calendar.cluster.scan_digest(at));
    }
    assert_eq!(value_at(&archive, "day", calendar.days[13]), None);
    calendar.wait_for_job("the log of expired days is gone", || {
        log_files(archive.dir()) <= 16
    });
}

#[test]
fn nothing_is_deleted_without_a_retention_and_a_pin_outlasts_one() {
    let (mut calendar, archive) = (Calendar::with_days_left(5), Storage::new());
    let daily = ["--set", "snapshot-interval=1d"];
    let first = serve(&calendar.cluster, &archive, &daily);
    wait_until("the first snapshot", || snapshots(&archive).len() == 1);
    for day in 1..=5 {
        calendar.write_and_pass_a_day();
        wait_until("the snapshot of the day", || {
            snapshots(&archive).len() == day + 1
        });
    }
    calendar.cluster.wait_checkpoint(calendar.client.now());
    assert_eq!(
        value_at(&archive, "day", calendar.days[0]).as_deref(),
        Some("0")
    );
    let held = calendar.days[2].to_string();
    tikv_pitr(&[
        "keep",
        "audit",
        "--at",
        &held,
        "-s",
        &archive.url(),
        "--json",
    ])
    .json();
    first.stop();

    let _second = serve(
        &calendar.cluster,
        &archive,
        &[&daily[..], &["--retention", "1d"]].concat(),
    );
    wait_until("the retention", || snapshots(&archive).len() == 4);
    assert_eq!(value_at(&archive, "day", calendar.days[1]), None);
    assert_eq!(
        value_at(&archive, "day", calendar.days[2]).as_deref(),
        Some("2")
    );
}

#[test]
fn a_task_in_the_storage_is_adopted_and_a_stopped_one_is_continued_at_the_next_start() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.put(b"key", b"1");
    cluster.log_start(&archive.url()).json();
    let first = serve(&cluster, &archive, &[]);
    wait_until("the first snapshot", || snapshots(&archive).len() == 1);
    assert_eq!(cluster.log_status()["tasks"].as_array().unwrap().len(), 1);
    cluster.wait_checkpoint(client.now());
    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    client.put(b"key", b"2");
    let while_stopped = client.now();
    first.stop();

    let second = serve(&cluster, &archive, &[]);
    wait_until("the log continues", || {
        second.said().contains("the log continues")
    });
    cluster.wait_checkpoint(client.now());
    assert_eq!(
        value_at(&archive, "key", while_stopped).as_deref(),
        Some("2")
    );
    // The advice of several errors, as it is printed.
    cluster.run(&["snapshot", "create", "--json"]).json();
    assert_eq!(snapshots(&archive).len(), 2);
}

#[test]
fn the_archive_of_another_cluster_ends_the_process_and_stays_as_it_is() {
    let (owner, archive) = (Cluster::start(), Storage::new());
    owner.log_start(&archive.url()).json();
    let head = std::fs::read(archive.dir().join("backupmeta")).unwrap();
    let other = Cluster::start();
    let (code, log) =
        serve(&other, &archive, &["--retention", "1h"]).wait_at_most(Duration::from_secs(120));
    assert_eq!(code, 11, "{log}");
    assert_eq!(
        std::fs::read(archive.dir().join("backupmeta")).unwrap(),
        head
    );
    assert_eq!(
        other.run(&["log", "list", "--json"]).json()["tasks"],
        serde_json::json!([])
    );
}

#[test]
fn without_a_store_tikv_writes_the_log_and_log_start_detects_that() {
    let status = always_answering(r#"{"log-backup":{"enable":true}}"#).to_string();
    let stock =
        || Cluster::start_with(|config| config.advertise_status_addrs = vec![status.clone()]);
    // Sidecars cannot log this key, so a start for them would be refused.
    let with_key = |cluster: Cluster| {
        Client::of(&cluster).put(b"raft", b"v");
        cluster
    };
    with_key(stock()).log_start(&Storage::new().url()).json();

    let (cluster, archive) = (with_key(stock()), Storage::new());
    let serve =
        Sidecar::start_without_address(&cluster, &format!("storage.url = {:?}", archive.url()));
    wait_until("the first snapshot", || snapshots(&archive).len() == 1);
    let role = "coordinating TiKV's own log backup";
    wait_until(role, || serve.said().contains(role));
    serve.stop();
}

#[test]
fn a_clone_of_the_cluster_deletes_nothing_from_the_archive_of_the_original() {
    let (mut calendar, archive) = (Calendar::with_days_left(3), Storage::new());
    let daily = ["--retention", "7d", "--set", "snapshot-interval=1d"];
    let original = serve(&calendar.cluster, &archive, &daily);
    for count in 1..=4 {
        wait_until("the snapshot of the day", || {
            snapshots(&archive).len() == count
        });
        if count < 4 {
            calendar.write_and_pass_a_day();
        }
    }
    calendar.cluster.wait_checkpoint(calendar.client.now());
    original.stop();
    let (_original, disks) = calendar.cluster.copied();
    let clone = Cluster::clone_from(&disks);
    let process = serve(&clone, &archive, &["--retention", "1h"]);
    wait_until("the retention job has run", || {
        process.said().contains("data outside the retention period")
    });
    assert_eq!(snapshots(&archive).len(), 4, "{}", process.said());
}

#[test]
fn a_first_snapshot_that_fails_is_reported_and_retried() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    Client::of(&cluster).put(b"a", b"1");
    cluster
        .log_start_with(&archive.url(), &["--prefix", "a"])
        .json();
    let obstacle = archive.dir().join("bases");
    std::fs::write(&obstacle, "").unwrap();
    let process = serve(&cluster, &archive, &[]);
    wait_until("status fails", || {
        let status = cluster.run(&["log", "status"]);
        status.code != 0 && status.stdout.contains("the first snapshot fails")
    });
    let warning = "only these keys are protected";
    wait_until(warning, || process.said().contains(warning));
    std::fs::remove_file(obstacle).unwrap();
    wait_until("the first snapshot", || snapshots(&archive).len() == 1);
}
