//! Restores that rely on the summary of a snapshot, and the two ways in which they compare the target.

use std::fs;
use std::path::{Path, PathBuf};

use pitr_catalog::base;
use pitr_format::object_name::SNAPSHOT_SUMMARY;
use pitr_format::sha256::Sha256;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{Cf, Ts};
use pitr_restore_worker::restore::{KnownFiles, summarize_table};
use pitr_restore_worker::sst::Tables;
use serde_json::Value;

use crate::bucket::Bucket;
use crate::command::{Ran, cache_home, tikv_pitr};
use crate::encryption::{KeyFile, files_below, noise};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const COUNTER: [u8; 8] = 7_u64.to_le_bytes();

fn counter_key(volume: &str) -> Vec<u8> {
    [volume.as_bytes(), b"\xFDCnextChunk"].concat()
}

fn files_ending(dir: &Path, ending: &str) -> Vec<PathBuf> {
    let mut files = files_below(dir);
    files.retain(|file| file.to_string_lossy().ends_with(ending));
    files
}

fn get(cluster: &Cluster, key: &[u8]) -> Option<Vec<u8>> {
    let (client, end) = (Client::of(cluster), [key, &[0]].concat());
    let now = client.now();
    let page = client.ask(async |pd| {
        let mut scan = pitr_cluster::kv::KvClient::new(pd).scan(key.to_vec(), end, now);
        scan.next_page().await.unwrap()
    });
    page.map(|page| page[0].1.to_vec())
}

#[test]
fn serve_summarizes_an_encrypted_snapshot_with_its_volumes() {
    let (source, archive, key) = (Cluster::start(), Storage::new(), KeyFile::new(1));
    let (client, url) = (Client::of(&source), archive.url());
    for n in 0..300 {
        client.put(format!("data{n:03}").as_bytes(), &noise(n, 20_000));
    }
    for volume in ["photos", "removed"] {
        client.put(&counter_key(volume), &COUNTER);
    }
    let master_key = ["--master-key", &key.url()];
    let serve = Sidecar::start_with_args(&source, "", &[&["-s", &url], &master_key[..]].concat());
    wait_until("the summary", || {
        serve.said().contains("a snapshot was summarized")
    });
    client.put(b"data007", b"changed");
    client.delete(&counter_key("removed"));
    let at = client.now();
    source.wait_checkpoint(at);
    serve.stop();
    let summary = fs::read(&files_ending(archive.dir(), SNAPSHOT_SUMMARY)[0]).unwrap();
    assert!(KnownFiles::from_bytes(&summary).is_none());
    assert!(!summary.windows(6).any(|window| window == b"photos"));

    let time = at.get().to_string();
    let verify = ["verify", "restore", "-s", &url, "--at", &time, "--json"];
    let verified = tikv_pitr(&[&verify[..], &master_key].concat()).json();
    assert_eq!(verified["scan_digest"], source.scan_digest(at).0);

    for method in ["read-back", "checksum"] {
        let target = Cluster::start();
        let command = [
            "restore",
            "point",
            "-s",
            &url,
            "--verbose",
            "--verify",
            method,
        ];
        let ran = target.run(&[&command[..], &master_key].concat());
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert!(
            !ran.stderr.contains("some data is read back"),
            "{}",
            ran.stderr
        );
        let names_checksum = ran
            .stdout
            .contains("verified:    yes (by the checksums of the stores");
        assert_eq!(names_checksum, method == "checksum", "{}", ran.stdout);
        let requests = ran
            .stdout
            .lines()
            .find(|line| line.contains("requests:"))
            .unwrap();
        let bytes_read: u64 = requests.split_whitespace().nth(2).unwrap().parse().unwrap();
        assert!(bytes_read < 500_000, "{requests}");
        let (digest, keys) = source.scan_digest(at);
        assert!(ran.stdout.contains(&digest), "{}", ran.stdout);
        assert_eq!(target.scan_digest(at), (digest, keys));
        assert!(get(&target, &counter_key("photos")).is_some_and(|counter| counter != COUNTER));
        assert_eq!(get(&target, &counter_key("removed")), None);
    }
}

/// A standalone snapshot that a first restore has summarized.
struct Summarized {
    source: Cluster,
    snapshot: Storage,
}

impl Summarized {
    fn new(pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Self {
        let (source, snapshot) = (Cluster::start(), Storage::new());
        let client = Client::of(&source);
        pairs
            .into_iter()
            .for_each(|(key, value)| client.put(&key, &value));
        source
            .run(&["backup", "txn", "-s", &snapshot.url(), "--json"])
            .json();
        let summarized = Summarized { source, snapshot };
        summarized.restore(&Cluster::start(), "read-back").json();
        assert!(summarized.summary().exists());
        summarized
    }

    fn summary(&self) -> PathBuf {
        self.snapshot.dir().join(SNAPSHOT_SUMMARY)
    }

    fn restore(&self, target: &Cluster, method: &str) -> Ran {
        target.run(&[
            "restore",
            "txn",
            "-s",
            &self.snapshot.url(),
            "--json",
            "--verify",
            method,
        ])
    }
}

/// Replaces the summary in a folder with that of other values. A target then differs from it as if a restore had written wrong ones.
fn expect_instead(snapshot: &Storage, folder: &str, values: &[&'static str]) {
    let storage = pitr_storage::open_existing_url(&snapshot.url()).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let files = runtime
        .block_on(base::open(&storage, folder))
        .unwrap()
        .files;
    let (dir, tables) = (tempfile::tempdir().unwrap(), Tables::portable());
    let path = dir.path().join("other.sst");
    let mut table = tables.writer.create(&path).unwrap();
    for (name, value) in (b'a'..).zip(values) {
        let key = pitr_format::EncodedKey::encode(&[name]).at(Ts::new(2));
        let record = WriteRecord::put(Ts::new(1), Some((*value).into()));
        table
            .put(
                &pitr_format::key::data_key(key.as_bytes()),
                &record.to_bytes(),
            )
            .unwrap();
    }
    table.finish().unwrap();
    let table = tables.reader.open(&path, dir.path()).unwrap();
    let known = KnownFiles::default();
    known.add_summarized(
        &files,
        &[summarize_table(table.as_ref(), Cf::Write, |_| false).unwrap()],
    );
    let summary = snapshot.dir().join(folder).join(SNAPSHOT_SUMMARY);
    fs::write(summary, known.to_bytes()).unwrap();
}

/// Changes only the SHA-256 sum of some pairs, which no restore compares, and leaves the summary well-formed.
fn flip_sha256_sum(summary: &Path, scan_digest: &str) {
    let mut bytes = fs::read(summary).unwrap();
    bytes.truncate(bytes.len() - 32);
    let sum = hex::decode(scan_digest).unwrap();
    let position = bytes.windows(16).position(|found| found == sum).unwrap();
    bytes[position] ^= 1;
    bytes.extend(Sha256::digest(&bytes));
    fs::write(summary, bytes).unwrap();
}

#[test]
fn a_summary_is_checked_if_its_files_are_shared_with_a_snapshot_without_one() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&source), archive.url());
    client.put(b"a", b"10");
    source.log_start_with(&url, &["--with-snapshot"]).json();
    let sidecar = Sidecar::start(&source);
    let at = client.now();
    source.wait_checkpoint(at);
    sidecar.stop();
    tikv_pitr(&["snapshot", "create", "--from-archive", "-s", &url, "--json"]).json();
    assert_eq!(files_ending(archive.dir(), ".sst").len(), 1);
    for summary in files_ending(archive.dir(), SNAPSHOT_SUMMARY) {
        fs::remove_file(summary).unwrap();
    }
    Cluster::start()
        .run(&["restore", "point", "-s", &url, "--json"])
        .json();

    let [summary] = &files_ending(archive.dir(), SNAPSHOT_SUMMARY)[..] else {
        panic!("the restore stores the summary of the derived snapshot");
    };
    flip_sha256_sum(summary, &source.scan_digest(at).0);
    tikv_pitr(&["verify", "data", "-s", &url]).fails_with(20, &["differs from its files"]);
}

#[test]
fn verifications_check_the_summary_and_the_files_that_it_describes() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&source), archive.url());
    client.put(b"a", b"10");
    client.put(b"b", b"20");
    let serve = Sidecar::start_with_args(&source, "", &["-s", &url]);
    wait_until("the summary", || {
        serve.said().contains("a snapshot was summarized")
    });
    let snapshot_at = client.now();
    client.put(b"c", b"30");
    let at = client.now();
    source.wait_checkpoint(at);
    serve.stop();
    let summary = files_ending(archive.dir(), SNAPSHOT_SUMMARY).remove(0);
    let path = summary
        .strip_prefix(archive.dir())
        .unwrap()
        .to_str()
        .unwrap();
    let folder = path.strip_suffix(SNAPSHOT_SUMMARY).unwrap();
    let (intact, time) = (fs::read(&summary).unwrap(), at.get().to_string());
    let flags = ["-s", &url, "--at", &time, "--json"];
    let verify = |command| match command {
        "live" => source.run(&[&["verify", "live"], &flags[..]].concat()),
        _ => tikv_pitr(&[&["verify", "restore"], &flags[..]].concat()),
    };
    let (digest, _) = source.scan_digest(at);

    for command in ["restore", "live"] {
        fs::write(&summary, &intact).unwrap();
        assert_eq!(verify(command).json()["scan_digest"], digest);
        for wrong in [&["20", "10"][..], &["10"]] {
            expect_instead(&archive, folder, wrong);
            let error = verify(command).error().to_string();
            assert!(error.contains("PITR1507"), "{error}");
            assert!(!summary.exists());
            assert_eq!(verify(command).json()["scan_digest"], digest);
        }
    }

    let verify_data = || tikv_pitr(&["verify", "data", "-s", &url, "--json"]);
    fs::write(&summary, &intact).unwrap();
    verify_data().json();
    assert!(summary.exists());
    flip_sha256_sum(&summary, &source.scan_digest(snapshot_at).0);
    let error = verify_data().error().to_string();
    assert!(error.contains("differs from its files"), "{error}");
    assert!(!summary.exists());
    verify_data().json();

    fs::write(&summary, &intact).unwrap();
    let file = &files_ending(archive.dir(), "_write.sst")[0];
    let mut damaged = fs::read(file).unwrap();
    damaged[0] ^= 1;
    fs::write(file, damaged).unwrap();
    let error = verify("restore").error().to_string();
    assert!(error.contains("SHA-256"), "{error}");
    let checked = verify_data();
    assert!(checked.code != 0 && checked.stdout.contains("SHA-256"));
    assert!(summary.exists());
}

#[test]
fn swapped_values_and_a_dropped_key_are_detected_by_default() {
    let summarized = Summarized::new([(b"a".into(), b"10".into()), (b"b".into(), b"20".into())]);
    let outcome = |expected: &[&'static str], method| {
        expect_instead(&summarized.snapshot, "", expected);
        let ran = summarized.restore(&Cluster::start(), method);
        let report: Value = serde_json::from_str(&ran.stdout).unwrap();
        assert_eq!(report["verified_by"], method);
        assert_eq!(report["verified"], ran.code == 0, "{}", ran.stderr);
        assert_eq!(
            summarized.summary().exists(),
            ran.code == 0,
            "a wrong summary is removed"
        );
        ran.code == 0
    };
    for method in ["read-back", "checksum"] {
        assert!(outcome(&["10", "20"], method));
        assert!(!outcome(&["10", "20", "30"], method));
        assert!(!outcome(&["10", "21"], method));
    }
    assert!(!outcome(&["20", "10"], "read-back"));
    assert!(
        outcome(&["20", "10"], "checksum"),
        "which is why it is not the default"
    );
}

#[test]
fn a_file_that_was_damaged_after_its_summary_leaves_the_target_empty() {
    let rows = (0..100).map(|n| (format!("k{n:02}").into_bytes(), noise(n, 20_000)));
    let summarized = Summarized::new(rows);
    let file = &files_ending(summarized.snapshot.dir(), "_default.sst")[0];
    let intact = fs::read(file).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(file, damaged).unwrap();
    let target = Cluster::start();
    for method in ["read-back", "checksum"] {
        let error = summarized.restore(&target, method).error();
        assert!(error.to_string().contains("SHA-256"), "{error}");
        assert!(error.to_string().contains("nothing was written"), "{error}");
        assert_eq!(target.scan_digest(Client::of(&target).now()).1, 0);
    }
    fs::write(file, intact).unwrap();
    summarized.restore(&target, "checksum").json();
    let now = Client::of(&summarized.source).now();
    assert_eq!(target.scan_digest(now), summarized.source.scan_digest(now));
}

#[test]
fn many_small_files_are_merged_instead_of_fetched_one_by_one() {
    let (source, snapshot) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    let keys: Vec<_> = (0..40)
        .map(|n| bytes::Bytes::from(format!("k{n:02}")))
        .collect();
    keys.iter().for_each(|key| client.put(key, b"v"));
    client.ask(async |pd| {
        pitr_cluster::kv::KvClient::new(pd)
            .split(&keys)
            .await
            .unwrap()
    });
    source
        .run(&["backup", "txn", "-s", &snapshot.url(), "--json"])
        .json();
    let checked = tikv_pitr(&["verify", "data", "-s", &snapshot.url(), "--json"]).json();
    assert_eq!(checked["snapshots"][0]["files"], 40);
    let (bucket, target) = (Bucket::of(snapshot.dir()), Cluster::start());
    let restored = target
        .run(&["restore", "txn", "-s", &bucket.url(), "--json"])
        .json();
    assert_eq!(restored["keys"], 40);
    // Each once, and one to find out whether the store could fetch them.
    assert_eq!(bucket.count("GET", ".sst"), 41);
}

#[test]
fn a_verification_does_not_hold_many_small_files_open() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&source), archive.url());
    let keys: Vec<_> = (0..100)
        .map(|n| bytes::Bytes::from(format!("k{n:02}")))
        .collect();
    // Large enough for a store to fetch them.
    keys.iter().for_each(|key| client.put(key, &[7; 300_000]));
    client.ask(async |pd| {
        let split = pitr_cluster::kv::KvClient::new(pd).split(&keys).await;
        split.unwrap()
    });
    let serve = Sidecar::start_with_args(&source, "", &["-s", &url]);
    wait_until("the summary", || {
        serve.said().contains("a snapshot was summarized")
    });
    source.wait_checkpoint(client.now());
    serve.stop();
    assert_eq!(files_ending(archive.dir(), ".sst").len(), 200);

    let verified = std::process::Command::new("bash")
        .args(["-c", "ulimit -n 160; exec \"$@\"", "bash"])
        .arg(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(["verify", "restore", "-s", &url, "--at", "latest", "--json"])
        .env("XDG_CACHE_HOME", cache_home())
        .output()
        .unwrap();
    assert!(verified.status.success(), "{verified:?}");
    let report: Value = serde_json::from_slice(&verified.stdout).unwrap();
    assert_eq!(report["keys"], 100);
}
