//! What may go of an archive: every moment that is kept can still be restored.

use pitr_format::Ts;
use pitr_format::object_name::checkpoint_path;
use pitr_format::start_probe::StartProbe;
use pitr_notation::time::local_now;
use serde_json::Value;

use crate::command::{Ran, tikv_pitr};
use crate::gaps::{objects, remove};
use crate::system::{Client, Cluster, Sidecar, Storage, load};

const DAY: u64 = 24 * 60 * 60 * 1000;
const LOCK_OF_BR: &str =
    r#"{"locked_at":"x","locker_host":"h","locker_pid":1,"txn_id":"AA==","hint":""}"#;

fn truncate(archive: &Storage, more: &[&str]) -> Ran {
    let url = archive.url();
    let verb = ["log", "truncate", "-s", &url, "--json"];
    tikv_pitr(&[&verb[..], more].concat())
}

fn restores(source: &Cluster, archive: &Storage, at: Ts) {
    let target = Cluster::start();
    let (url, at_text) = (archive.url(), at.to_string());
    let verb = [
        "restore",
        "point",
        "-s",
        &url,
        "--json",
        "--restored-ts",
        &at_text,
    ];
    assert_eq!(target.run(&verb).json()["verified"], true);
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

fn gaps(archive: &Storage) -> Value {
    tikv_pitr(&["gaps", "-s", &archive.url(), "--json"]).json()
}

#[test]
fn a_truncation_leaves_what_each_kept_moment_needs_and_says_first_what_goes() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    let url = archive.url();
    source.log_start(&url).json();
    let sidecar = Sidecar::start(&source);
    let write = |round| {
        client.write(&load(round));
        let at = client.now();
        source.wait_checkpoint(at);
        at
    };
    let snapshot = || {
        let taken =
            source.log_start_with(&url, &["--with-snapshot"]).json()["base"]["at"]["tso"].as_u64();
        Ts::new(taken.unwrap())
    };
    let early = write(1);

    // Without a snapshot the log is needed from its begin on.
    let plan = truncate(&archive, &["--until", &early.to_string()]).json();
    assert_eq!(
        (&plan["log_begins"], &plan["flushes"]),
        (&Value::Null, &0.into())
    );
    assert!(
        plan["note"]
            .as_str()
            .unwrap()
            .contains("no earlier snapshot"),
        "{plan}"
    );

    let base = snapshot();
    let middle = write(2);
    write(3);
    let until = middle.to_string();
    let plan = truncate(&archive, &["--until", &until]).json();
    assert_eq!(plan["done"], false);
    assert_eq!(plan["log_begins"]["tso"], base.get());
    assert!(
        plan["flushes"].as_u64() > Some(0) && plan["log_bytes"].as_u64() > Some(0),
        "{plan}"
    );
    restores(&source, &archive, early);
    let early_text = early.to_string();
    tikv_pitr(&["keep", "-s", &url, "audit", "--at", &early_text, "--json"]).json();
    let held = truncate(&archive, &["--until", &until]).json();
    assert_eq!(
        (&held["log_begins"], &held["flushes"]),
        (&Value::Null, &0.into())
    );
    assert!(held["note"].as_str().unwrap().contains("audit"), "{held}");
    tikv_pitr(&["release", "-s", &url, "audit", "--json"]).json();

    let done = truncate(&archive, &["--until", &until, "--yes"]).json();
    assert_eq!(
        (&done["done"], &done["flushes"]),
        (&true.into(), &plan["flushes"])
    );
    for gone_or_to_come in [&early_text, "2099-01-01 00:00"] {
        let keep = ["keep", "-s", &url, "audit", "--at", gone_or_to_come];
        tikv_pitr(&keep).fails_with(2, &["PITR1501"]);
    }
    assert_eq!(
        tikv_pitr(&["keep", "-s", &url, "--json"]).json()["held"],
        serde_json::json!([])
    );
    let last = write(4);
    let found = gaps(&archive);
    assert_eq!(
        (&found["completeness"], &found["start"]["tso"]),
        (&"proven".into(), &base.get().into())
    );
    for at in [base, middle, last] {
        restores(&source, &archive, at);
    }
    let again = truncate(&archive, &["--until", &until, "--yes"]).json();
    assert_eq!(
        (&again["log_begins"], &again["flushes"]),
        (&Value::Null, &0.into())
    );
    let older = truncate(&archive, &["--until", &early.to_string(), "--yes"]).json();
    assert_eq!(older["flushes"], 0);
    sidecar.stop();

    // One snapshot of today is the newest of today.
    let daily = truncate(&archive, &["--keep-daily", "1", "--yes"]).json();
    assert_eq!(daily["snapshots_kept"][0]["tso"], base.get());
    restores(&source, &archive, last);
}

#[test]
fn a_truncation_needs_to_be_told_what_stays_and_runs_alone() {
    let (source, archive) = (Cluster::start(), Storage::new());
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    client.write(&load(1));
    let at = client.now();
    source.wait_checkpoint(at);
    sidecar.stop();
    truncate(&archive, &[]).fails_with(2, &["--keep-daily"]);
    truncate(&archive, &["--keep-daily", "0"]).fails_with(2, &["keep-daily"]);
    truncate(&archive, &["--until", "2099-01-01 00:00:00Z"])
        .fails_with(2, &["after the end of the log"]);
    let lock = archive.dir().join("truncating.lock");
    std::fs::write(&lock, LOCK_OF_BR).unwrap();
    let at = at.to_string();
    truncate(&archive, &["--until", &at, "--yes"]).fails_with(11, &["PITR1415", "process 1 at h"]);
    let url = archive.url();
    tikv_pitr(&["keep", "-s", &url, "audit"]).fails_with(11, &["PITR1415", "no pin was created"]);
    assert_eq!(
        tikv_pitr(&["keep", "-s", &url, "--json"]).json()["held"],
        serde_json::json!([])
    );
}

/// The archive of a log that ended then.
fn stopped_at(end: Ts) -> Storage {
    let archive = Storage::new();
    let probe = StartProbe {
        task: "t".to_owned(),
        start_ts: Ts::compose(end.physical_ms() - 20 * DAY, 0),
        empty: false,
        ranges: vec![Default::default()],
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let storage = pitr_storage::open_url(&archive.url()).unwrap();
        let created = pitr_catalog::archive::create(&storage, 7, "8.5.4", &probe);
        created.await.unwrap();
        let checkpoint = end.get().to_le_bytes().to_vec();
        let object = checkpoint_path(1);
        storage.put(&object, checkpoint.into()).await.unwrap();
    });
    archive
}

#[test]
fn a_log_that_was_stopped_keeps_its_last_days_whenever_it_is_truncated() {
    let end = Ts::compose(local_now().physical_ms() - 2 * DAY, 0);
    let archive = stopped_at(end);
    let plan = truncate(&archive, &["--until", "-4d"]).json();
    let kept = Ts::compose(end.physical_ms() - 4 * DAY, 0);
    assert_eq!(plan["log_begins"]["tso"], kept.get());
}

#[test]
fn what_is_missing_while_an_archive_is_truncated_is_not_called_damage() {
    let (source, archive) = (Cluster::start(), Storage::new());
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    client.write(&load(1));
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let logs = objects(&archive, "v1").into_iter();
    let mut logs = logs.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
    remove(&logs.next().unwrap());
    let lock = archive.dir().join("truncating.lock");
    std::fs::write(&lock, LOCK_OF_BR).unwrap();
    let (target, url) = (Cluster::start(), archive.url());
    let verify = || tikv_pitr(&["verify", "data", "-s", &url]);
    let restore = || target.run(&["restore", "point", "-s", &url]);
    for ran in [verify(), restore()] {
        ran.fails_with(11, &["PITR1415", "truncated by process 1 at h"]);
    }
    assert_eq!(archive.evidence().listing, None);
    remove(&lock);
    for ran in [verify(), restore()] {
        ran.fails_with(20, &["PITR1407"]);
    }
}

#[test]
fn a_name_that_holds_an_earlier_moment_holds_a_later_one_too() {
    let (source, archive) = (Cluster::start(), Storage::new());
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    client.write(&load(1));
    let early = client.now();
    client.write(&load(2));
    let late = client.now();
    source.wait_checkpoint(late);
    sidecar.stop();
    let url = archive.url();
    let keep = |name: &str, at: Ts| {
        let at = at.to_string();
        tikv_pitr(&["keep", "-s", &url, name, "--at", &at, "--json"])
    };
    for at in [early, early, late] {
        let held = keep("audit", at).json()["held"].clone();
        assert_eq!(held[0]["at"]["tso"], early.get(), "{held}");
    }
    keep("release", late).json();
    keep("release", early).fails_with(11, &["already protects a later point in time"]);
}
