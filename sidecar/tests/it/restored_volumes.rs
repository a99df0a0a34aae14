//! JuiceFS volumes that were restored share a bucket with the living ones: whatever happens at the end of a restore, they
//! must not write under the names of living files, and what is not in the archive must not look restored.

use bytes::Bytes;
use pitr_cluster::kv::KvClient;
use serde_json::Value;

use crate::bucket::Bucket;
use crate::command::{Ran, tikv_pitr};
use crate::recorder::Recorder;
use crate::system::{Client, Cluster, Sidecar, Storage};

const SCAN: &str = "tikvpb.Tikv/KvScan";
/// The counter from which a volume names its next files.
const NEXT_CHUNK: &[u8] = b"photos\xFDCnextChunk";
/// What it is in the living volume, little endian.
const LIVING_CHUNK: [u8; 8] = 4711u64.to_le_bytes();

/// A client that has mounted the living volume.
const LIVING_SESSION: &[u8] = b"photos\xFDSE\0\0\0\0\0\0\0\x01";
/// When its session ends unless it is renewed, in seconds since 1970, big endian.
const NEVER: [u8; 8] = i64::MAX.to_be_bytes();

/// A log and a snapshot of a cluster with a volume.
struct Archives {
    log: Storage,
    snapshot: Storage,
}

impl Archives {
    fn new() -> Self {
        let (source, log, snapshot) = (Cluster::start(), Storage::new(), Storage::new());
        source.log_start(&log.url()).json();
        let sidecar = Sidecar::start(&source);
        let client = Client::of(&source);
        let setting = br#"{"Name": "photos", "UUID": "living", "TrashDays": 1}"#;
        client.put(b"photos\xFDsetting", setting);
        client.put(NEXT_CHUNK, &LIVING_CHUNK);
        client.put(LIVING_SESSION, &NEVER);
        let url = snapshot.url();
        source.run(&["backup", "txn", "-s", &url, "--json"]).json();
        source.wait_checkpoint(client.now());
        sidecar.stop();
        Archives { log, snapshot }
    }

    /// Both ways to restore the volume.
    fn verbs(&self) -> [[String; 5]; 2] {
        [("point", &self.log), ("txn", &self.snapshot)].map(|(verb, archive)| {
            ["restore", verb, "--json", "-s", &archive.url()].map(str::to_owned)
        })
    }
}

/// The value of a key now.
pub fn value_of(cluster: &Cluster, key: &[u8]) -> Option<Bytes> {
    let client = Client::of(cluster);
    let now = client.now();
    let (key, end) = (key.to_vec(), [key, &[0]].concat());
    let page =
        client.ask(|pd| async move { KvClient::new(pd).scan(key, end, now).next_page().await });
    Some(page.unwrap()?.remove(0).1)
}

#[test]
fn a_volume_writes_under_names_of_its_own_although_the_target_cannot_be_read_for_the_proof() {
    let archives = Archives::new();
    for verb in archives.verbs() {
        let mut target = Cluster::start();
        let proxy = Recorder::before(&mut target);
        proxy.refuse(SCAN);
        let ran = target.run(&verb.each_ref().map(String::as_str));
        ran.fails_with(23, &["PITR1508", "juicefs mount --read-only"]);
        proxy.mend();
        let next = value_of(&target, NEXT_CHUNK).unwrap();
        assert_ne!(next[..], LIVING_CHUNK, "{verb:?}: {}", ran.stderr);
    }
}

/// Restores these keys from a made snapshot that the stores fetch, so that the command reads none of its records.
fn restore_made_snapshot(pairs: &[(Vec<u8>, Vec<u8>)]) -> (Cluster, Ran) {
    let (source, archive, target) = (Cluster::start(), Storage::new(), Cluster::start());
    source.log_start(&archive.url()).json();
    let (sidecar, client) = (Sidecar::start(&source), Client::of(&source));
    pairs.iter().for_each(|(key, value)| client.put(key, value));
    source.wait_checkpoint(client.now());
    sidecar.stop();
    tikv_pitr(&[
        "snapshot",
        "create",
        "--from-archive",
        "-s",
        &archive.url(),
        "--json",
    ])
    .json();
    let url = Bucket::of(archive.dir()).url();
    let ran = target.run(&["restore", "point", "--json", "-s", &url]);
    assert_eq!(ran.json()["verified"], true);
    (target, ran)
}

#[test]
fn every_volume_of_a_made_snapshot_gets_a_new_counter() {
    let names: Vec<_> = (0..20).map(|number| format!("volume-{number}")).collect();
    let counter = |name: &String| [name.as_bytes(), b"\xFDCnextChunk"].concat();
    let other_keys = (0..100).map(|number| format!("app/{number}").into_bytes());
    let pairs: Vec<_> = other_keys
        .chain(names.iter().map(counter))
        .map(|key| (key, LIVING_CHUNK.to_vec()))
        .collect();
    let (target, ran) = restore_made_snapshot(&pairs);
    for name in &names {
        let next = value_of(&target, &counter(name)).unwrap();
        assert_ne!(next[..], LIVING_CHUNK, "{name}");
        let warning = format!("/{name} /mnt/restored");
        assert!(ran.stderr.contains(&warning), "{}", ran.stderr);
    }
}

#[test]
fn keys_that_only_resemble_those_of_a_volume_get_no_counter() {
    let keys = [&b"order/\xFD\x01"[..], b"setting"];
    let (target, ran) = restore_made_snapshot(&keys.map(|key| (key.to_vec(), b"1".to_vec())));
    assert_eq!(keys_of(&target), 2);
    assert!(!ran.stderr.contains("JuiceFS"), "{}", ran.stderr);
}

fn restore_volume(target: &Cluster, archive: &Storage, volume: &str, more: &[&str]) -> Ran {
    let url = archive.url();
    let verb = ["restore", "point", "--json", "-s", &url, "--volume", volume];
    target.run(&[&verb[..], more].concat())
}

fn keys_of(cluster: &Cluster) -> u64 {
    cluster.scan_digest(Client::of(cluster).now()).1
}

#[test]
fn a_volume_that_the_archive_does_not_have_is_refused_with_those_that_it_has_or_its_times() {
    let (source, archive, target) = (Cluster::start(), Storage::new(), Cluster::start());
    let client = Client::of(&source);
    let format = |volume: &str| {
        let setting = format!(r#"{{"Name": "{volume}", "UUID": "of {volume}"}}"#);
        let key = [volume.as_bytes(), b"\xFDsetting"].concat();
        client.put(&key, setting.as_bytes());
    };
    // It is in the snapshot alone.
    format("archive");
    let url = archive.url();
    source.log_start_with(&url, &["--with-snapshot"]).json();
    let sidecar = Sidecar::start(&source);
    format("gone");
    format("photos");
    let before = client.now().to_string();
    client.delete(b"gone\xFDsetting");
    format("videos");
    source.wait_checkpoint(client.now());
    sidecar.stop();

    for more in [&["--dry-run"][..], &[]] {
        let refused = |volume, at: &[&str], text| {
            let ran = restore_volume(&target, &archive, volume, &[more, at].concat());
            ran.fails_with(10, &["PITR1519", text, "othing was written"]);
        };
        let others = r#"It has \"archive\", \"photos\", \"videos\"; at other times \"gone\""#;
        refused("photo", &[], others);
        refused("gone", &[], "it was removed at ");
        refused(
            "videos",
            &["--restored-ts", &before],
            "it was formatted at ",
        );
    }
    assert_eq!(keys_of(&target), 0);
    for volume in ["archive", "photos", "videos"] {
        let restored = restore_volume(&target, &archive, volume, &["--keep-counters"]).json();
        assert_eq!(restored["keys"], 1, "{volume}");
    }
}

#[test]
fn a_restore_that_brings_nothing_is_no_success() {
    let (source, log, snapshot) = (Cluster::start(), Storage::new(), Storage::new());
    source.log_start(&log.url()).json();
    let sidecar = Sidecar::start(&source);
    let url = snapshot.url();
    let taken = source.run(&["backup", "txn", "-s", &url, "--json"]);
    assert!(taken.stderr.contains("contain no keys"), "{}", taken.stderr);
    source.wait_checkpoint(Client::of(&source).now());
    sidecar.stop();
    let target = Cluster::start();
    for (verb, url) in [("point", log.url()), ("txn", url)] {
        let ran = target.run(&["restore", verb, "--json", "-s", &url]);
        ran.fails_with(10, &["PITR1520", "Nothing was written"]);
        assert_eq!(ran.stdout, "", "{verb}");
    }
}

#[test]
fn a_restored_volume_is_removed_on_request_and_while_nobody_uses_it() {
    let (archives, target) = (Archives::new(), Cluster::start());
    let client = Client::of(&target);
    let abort = |more: &[&str]| {
        restore_volume(
            &target,
            &archives.log,
            "photos",
            &[&["--remove-volume"], more].concat(),
        )
    };
    let restore = || restore_volume(&target, &archives.log, "photos", &[]).json();
    restore();
    // The session of the living volume came with it.
    let plan = abort(&[]).json();
    assert_eq!(plan["volume_to_remove"], "photos");
    assert_eq!(plan["written_since"], Value::Null);
    assert!(keys_of(&target) > 0);
    assert_eq!(abort(&["--yes"]).json()["removed_volume"], "photos");
    assert_eq!(keys_of(&target), 0);

    restore();
    let session = b"photos\xFDSE\0\0\0\0\0\0\0\x02";
    client.put(b"photos\xFDCnextSession", b"2");
    client.put(session, &NEVER);
    client.put(b"photos\xFDA\0\0\0\0\0\0\0\x01Dnew.jpg", b"entry");
    for flags in [&[][..], &["--yes"], &["--yes", "--discard-changes"]] {
        abort(flags).fails_with(11, &["PITR1518", "is mounted"]);
    }
    // The client has gone, and what it wrote is there.
    client.delete(session);
    let plan = abort(&[]).json();
    let written = plan["written_since"].as_str().unwrap();
    assert!(written.contains("CnextSession"), "{written}");
    abort(&["--yes"]).fails_with(11, &["PITR1518", "was written to", "`--discard-changes`"]);
    assert!(keys_of(&target) > 0);
    abort(&["--yes", "--discard-changes"]).json();
    assert_eq!(keys_of(&target), 0);
}
