//! Every command says the same about which moments of an archive can be restored, and a restore does what they say.

use std::fs;
use std::path::PathBuf;

use pitr_format::Ts;
use serde_json::Value;

use crate::command::{Ran, tikv_pitr};
use crate::gaps::{metas, objects, remove};
use crate::system::{Client, Cluster, Sidecar, Storage, load};

/// A cluster that held data before its log began.
struct Protected {
    source: Cluster,
    client: Client,
    archive: Storage,
    sidecar: Sidecar,
    /// The snapshot that was taken with the first `log start`.
    snapshot: Ts,
}

impl Protected {
    fn start() -> Self {
        let (source, archive) = (Cluster::start(), Storage::new());
        let client = Client::of(&source);
        client.write(&load(1));
        let snapshot = take_snapshot(&source, &archive).expect("there was none");
        let sidecar = Sidecar::start(&source);
        let protected = Protected {
            source,
            client,
            archive,
            sidecar,
            snapshot,
        };
        protected.write(2);
        protected
    }

    /// Writes a round of changes, and waits until they are in the archive.
    fn write(&self, round: u64) -> Ts {
        self.client.write(&load(round as _));
        let at = self.client.now();
        self.source.wait_checkpoint(at);
        at
    }

    fn task(&self) -> Value {
        self.source.run(&["status", "--json"]).shown()["tasks"][0].clone()
    }

    fn finding(&self, name: &str) -> Value {
        let report = self.source.run(&["check", "--json"]).shown();
        let findings = report["findings"].as_array().unwrap().iter();
        let mut named = findings.filter(|finding| finding["name"] == name);
        named.next().cloned().unwrap_or_default()
    }
}

/// Gives `log start --with-snapshot`; `None` if the archive has a snapshot that will do.
fn take_snapshot(source: &Cluster, archive: &Storage) -> Option<Ts> {
    let started = source
        .log_start_with(&archive.url(), &["--with-snapshot"])
        .json();
    started["base"]["at"]["tso"].as_u64().map(Ts::new)
}

fn about(archive: &Storage, verb: &[&str]) -> Ran {
    let url = archive.url();
    tikv_pitr(&[verb, &["-s", &url, "--json"]].concat())
}

fn restore(archive: &Storage, more: &[&str]) -> (Cluster, Ran) {
    let target = Cluster::start();
    let url = archive.url();
    let ran = target.run(&[&["restore", "point", "-s", &url, "--json"][..], more].concat());
    (target, ran)
}

fn assert_restores(source: &Cluster, archive: &Storage, at: Ts) {
    let (target, ran) = restore(archive, &["--restored-ts", &at.to_string()]);
    assert_eq!(ran.json()["verified"], true);
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

/// An SST file of a snapshot.
fn sst(archive: &Storage, snapshot: Ts) -> PathBuf {
    let files = objects(archive, &format!("bases/{snapshot}")).into_iter();
    let mut files = files.filter(|path| path.extension().is_some_and(|ending| ending == "sst"));
    files.next().unwrap()
}

#[test]
fn a_snapshot_that_lacks_a_file_is_no_begin_of_a_restore_for_anybody() {
    let protected = Protected::start();
    let Protected {
        source, archive, ..
    } = &protected;
    assert_eq!(about(archive, &["gaps"]).json()["completeness"], "proven");
    assert_eq!(take_snapshot(source, archive), None, "one is enough");
    let file = sst(archive, protected.snapshot);
    let name = file.file_name().unwrap().to_str().unwrap();
    remove(&file);

    about(archive, &["gaps"]).fails_with(20, &[name, "tikv-pitr snapshot create"]);
    about(archive, &["verify", "data"]).fails_with(20, &[name]);
    let metadata = about(archive, &["log", "metadata"]).json();
    assert_eq!(metadata["restorable"], serde_json::json!([]), "{metadata}");
    restore(archive, &[]).1.fails_with(2, &["PITR1502", name]);
    let task = protected.task();
    assert_eq!(task["recoverable"]["needs_full_copy"], true, "{task}");
    assert!(
        task["damaged_snapshots"][0]["what"]
            .as_str()
            .unwrap()
            .contains(name),
        "{task}"
    );
    assert_eq!(protected.finding("snapshots of t")["verdict"], "warn");

    let new = take_snapshot(source, archive).expect("the old one is of no use");
    let last = protected.write(3);
    let found = about(archive, &["gaps"]).json();
    assert_eq!(found["completeness"], "proven", "{found}");
    assert_eq!(found["restorable"][0]["from"]["tso"], new.get(), "{found}");
    for at in [new, last] {
        assert_restores(source, archive, at);
    }
    protected.sidecar.stop();
}

#[test]
fn damage_inside_of_a_snapshot_is_found_by_verify_data_and_known_to_all_others_since() {
    let protected = Protected::start();
    let archive = &protected.archive;
    let sound = about(archive, &["verify", "data"]).json();
    assert_eq!(sound["snapshots"][0]["at"]["tso"], protected.snapshot.get());
    assert!(
        sound["snapshots"][0]["values"].as_u64() > Some(0),
        "{sound}"
    );
    let file = sst(archive, protected.snapshot);
    let whole = fs::read(&file).unwrap();
    let mut harmed = whole.clone();
    let middle = harmed.len() / 2;
    harmed[middle] ^= 1;
    fs::write(&file, &harmed).unwrap();
    let name = file.file_name().unwrap().to_str().unwrap();
    about(archive, &["verify", "data"]).fails_with(20, &[name]);
    for _ in 0..2 {
        assert_eq!(protected.task()["recoverable"]["needs_full_copy"], true);
        // It reads no file of a snapshot, and takes nothing back.
        about(archive, &["gaps"]).fails_with(20, &["verify data"]);
    }
    // A restore reads every byte before it writes one, so that a file that was mended meanwhile is no obstacle.
    restore(archive, &[]).1.fails_with(20, &[name, "SHA-256"]);
    fs::write(&file, &whole).unwrap();
    assert_eq!(restore(archive, &[]).1.json()["verified"], true);
    about(archive, &["verify", "data"]).json();
    assert_eq!(protected.task()["recoverable"]["needs_full_copy"], false);
    protected.sidecar.stop();
}

#[test]
fn a_gap_ends_at_the_next_snapshot_for_every_command() {
    let protected = Protected::start();
    let Protected {
        source, archive, ..
    } = &protected;
    let before = protected.write(3);
    protected.write(4);
    let gone = metas(archive).pop().unwrap();
    protected.write(5);
    remove(&gone);
    about(archive, &["gaps"]).fails_with(22, &["PITR1414"]);
    assert_eq!(protected.finding("proof of t")["verdict"], "fail");

    let snapshot = take_snapshot(source, archive).expect("the newest state cannot be restored");
    let last = protected.write(6);
    // Nobody has looked at the log since.
    assert_ne!(protected.finding("proof of t")["verdict"], "fail");
    let text = source.run(&["status"]).stdout;
    assert!(
        !text.contains("the latest state cannot be restored"),
        "{text}"
    );
    let ran = about(archive, &["gaps"]);
    let found = ran.json();
    assert_eq!(found["completeness"], "proven", "{found}");
    assert!(
        ran.stderr.contains("warning: parts of the archive"),
        "{}",
        ran.stderr
    );
    assert_eq!(
        found["gaps"][0]["ends_at"]["tso"],
        snapshot.get(),
        "{found}"
    );
    let stretches = found["restorable"].as_array().unwrap();
    let ts = |value: &Value| Ts::new(value["tso"].as_u64().unwrap());
    assert_eq!(stretches.len(), 2, "{found}");
    assert!(ts(&stretches[0]["to"]) < snapshot, "{found}");
    assert_eq!(ts(&stretches[1]["from"]), snapshot, "{found}");
    assert_eq!(
        protected.task()["restorable"][1]["from"]["tso"],
        snapshot.get()
    );
    for at in [before.min(ts(&stretches[0]["to"])), snapshot, last] {
        assert_restores(source, archive, at);
    }
    let within = snapshot.prev().to_string();
    restore(archive, &["--restored-ts", &within])
        .1
        .fails_with(22, &["PITR1414"]);
    protected.sidecar.stop();
}

#[test]
fn a_damaged_meta_that_no_restore_needs_any_more_is_no_obstacle() {
    let protected = Protected::start();
    let Protected {
        source, archive, ..
    } = &protected;
    about(archive, &["gaps"]).json();
    let meta = metas(archive).pop().unwrap();
    let early = protected.write(3);
    // Of the same size, as a disk leaves it.
    let bytes = fs::read(&meta).unwrap().len();
    fs::write(&meta, vec![0xFF; bytes]).unwrap();
    let name = meta.file_name().unwrap().to_str().unwrap();
    about(archive, &["gaps"]).fails_with(20, &[name]);
    let (_, ran) = restore(archive, &["--restored-ts", &early.to_string()]);
    ran.fails_with(20, &[name]);
    take_snapshot(source, archive).expect("the newest state cannot be restored");
    let last = protected.write(4);
    assert_eq!(about(archive, &["gaps"]).json()["completeness"], "proven");
    assert_restores(source, archive, last);
    protected.sidecar.stop();
}

#[test]
fn a_snapshot_that_is_newer_than_the_last_checkpoint_can_be_restored() {
    let protected = Protected::start();
    let Protected {
        source,
        client,
        archive,
        sidecar,
        snapshot: first,
    } = protected;
    sidecar.stop();
    client.write(&load(7));
    // As a schedule takes one while the log lags.
    remove(&sst(&archive, first));
    let newest = take_snapshot(&source, &archive).unwrap();
    let metadata = about(&archive, &["log", "metadata"]).json();
    assert_eq!(metadata["max"]["tso"], newest.get(), "{metadata}");
    let text = source.run(&["status"]).stdout;
    let shown = metadata["max"]["local"].as_str().unwrap();
    assert!(text.contains(&shown[..19]), "{text}");
    let plan = restore(&archive, &["--dry-run"]).1.json();
    assert_eq!(plan["restored"]["tso"], newest.get(), "{plan}");
    let (target, ran) = restore(&archive, &[]);
    let restored = ran.json();
    assert_eq!(
        (&restored["verified"], &restored["restored"]["tso"]),
        (&true.into(), &newest.get().into()),
        "{restored}"
    );
    assert_eq!(target.scan_digest(newest), source.scan_digest(newest));
    let between = newest.prev().to_string();
    let refused = restore(&archive, &["--restored-ts", &between]).1;
    refused.fails_with(2, &["PITR1501", &newest.to_string()]);
}
