//! Snapshots that refer to files of older ones: they equal the cluster, and nothing to which they refer goes or is missing unnoticed.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::scope;

use pitr_format::{EncodedKey, Ts};
use serde_json::Value;

use crate::bucket::Bucket;
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// Ten regions, whose files a snapshot in the archive has.
pub struct Regions {
    pub source: Cluster,
    pub archive: Storage,
    client: Client,
    sidecar: Option<Sidecar>,
    first: Ts,
}

impl Regions {
    pub fn new() -> Self {
        let (source, archive) = (Cluster::start(), Storage::new());
        let client = Client::of(&source);
        for n in 0..10 {
            client.put(format!("k{n}").as_bytes(), &[n; 1000]);
            client.put(format!("k{n}/short").as_bytes(), b"v");
        }
        let store = source.playground.store();
        let cuts = (1..10).map(|n| EncodedKey::encode(format!("k{n}").as_bytes()).into_bytes());
        let (regions, key) = (store.regions(), EncodedKey::encode(b"k"));
        let first = regions.find(key.as_bytes());
        let first = first.map(|region| regions.context(region));
        store.split(first.as_ref(), cuts).unwrap();
        let started = source.log_start_with(&archive.url(), &["--with-snapshot"]);
        let first = Ts::new(started.json()["base"]["at"]["tso"].as_u64().unwrap());
        let sidecar = Sidecar::start(&source);
        Regions {
            source,
            archive,
            client,
            sidecar: Some(sidecar),
            first,
        }
    }

    /// Ends the log, so that nothing changes the archive any more.
    pub fn stop_log(&mut self) {
        self.sidecar.take().into_iter().for_each(Sidecar::stop);
    }

    /// Changes some regions, and waits until the log has it.
    pub fn change(&self, regions: &[usize]) -> Ts {
        for n in regions {
            let key = format!("k{n}");
            self.client
                .put(key.as_bytes(), &self.client.now().get().to_be_bytes());
            self.client.delete(format!("{key}/short").as_bytes());
            self.client.put(format!("{key}/new").as_bytes(), &[7; 2000]);
        }
        let at = self.client.now();
        self.source.wait_checkpoint(at);
        at
    }

    /// Makes a snapshot, which has to equal the cluster, and returns how many files it has of others.
    pub fn make(&self, at: Ts) -> u64 {
        let made = make(&self.archive.url(), at).json();
        let (digest, keys) = self.source.scan_digest(at);
        assert_eq!(
            (&made["scan_digest"], &made["keys"]),
            (&digest.into(), &keys.into()),
            "{made}"
        );
        made["referenced_files"].as_u64().unwrap()
    }

    fn truncate(&self, until: Ts) -> Value {
        let (url, until) = (self.archive.url(), until.to_string());
        let verb = ["log", "truncate", "-s", &url, "--until", &until];
        tikv_pitr(&[&verb[..], &["--yes", "--json"]].concat()).json()
    }

    fn restores(&self, at: Ts) {
        let target = Cluster::start();
        let restored = restore(&target, &self.archive, at).json();
        assert_eq!(restored["verified"], true, "{restored}");
        assert_eq!(target.scan_digest(at), self.source.scan_digest(at));
    }

    /// The folder of a snapshot that refers to others.
    fn folder(&self, at: Ts) -> PathBuf {
        let bases = self.archive.dir().join("tikv-pitr/bases");
        bases.join(at.to_string())
    }

    /// Files of the snapshot with which the log began.
    fn first_files(&self) -> Vec<PathBuf> {
        files(&self.archive.dir().join(format!("bases/{}", self.first)))
    }
}

fn make(url: &str, at: Ts) -> Ran {
    tikv_pitr(&[
        "snapshot",
        "create",
        "--from-archive",
        "-s",
        url,
        "--at",
        &at.to_string(),
        "--json",
    ])
}

fn restore(target: &Cluster, archive: &Storage, at: Ts) -> Ran {
    let (url, at) = (archive.url(), at.to_string());
    target.run(&[
        "restore",
        "point",
        "-s",
        &url,
        "--restored-ts",
        &at,
        "--json",
    ])
}

/// All SST files below a folder.
fn files(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else {
        return Vec::new();
    };
    let paths = entries.map(|entry| entry.unwrap().path());
    let below = paths.flat_map(|path| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    });
    below
        .filter(|path| path.extension().is_some_and(|end| end == "sst"))
        .collect()
}

#[test]
fn three_generations_equal_the_cluster_while_the_snapshots_before_them_go() {
    let regions = Regions::new();
    let mut all = Vec::new();
    for changed in [&[3, 4][..], &[4, 5], &[9]] {
        let at = regions.change(changed);
        let referenced = regions.make(at);
        assert!(referenced >= 7, "{referenced}");
        all.push(at);
    }

    let before = regions.first_files().len();
    let truncated = regions.truncate(all[2]);
    assert_eq!(truncated["snapshots_removed"].as_array().unwrap().len(), 3);
    let kept = regions.first_files().len();
    assert!(0 < kept && kept < before, "{kept} of {before}");
    assert!(
        truncated["files_kept"].as_u64() >= Some(kept as u64),
        "{truncated}"
    );
    regions.restores(all[2]);
    let later = regions.change(&[1]);
    regions.restores(later);

    // One in which everything has changed needs nothing of the others.
    let last = regions.change(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(regions.make(last), 0);
    regions.truncate(last);
    assert_eq!(regions.first_files().len(), 0);
    assert!(files(&regions.folder(all[2])).is_empty());
    regions.restores(last);
}

#[test]
fn gaps_follows_a_snapshot_back_to_that_of_the_cluster() {
    let regions = Regions::new();
    let all = [3, 7].map(|changed| {
        let at = regions.change(&[changed]);
        regions.make(at);
        at.get()
    });
    let (first, url) = (regions.first.get(), regions.archive.url());
    let tso = |at: &Value| at["tso"].as_u64().unwrap();
    let derivations = || {
        let gaps = tikv_pitr(&["gaps", "-s", &url, "--json"]).json();
        let made = gaps["made_snapshots"]
            .as_array()
            .unwrap()
            .iter()
            .map(|made| {
                let files = made["uses_files_of"].as_array().unwrap().iter().map(tso);
                (
                    tso(&made["at"]),
                    tso(&made["began_with"]),
                    files.collect::<Vec<_>>(),
                )
            });
        made.collect::<Vec<_>>()
    };
    let newest = (all[1], all[0], vec![first, all[0]]);
    assert_eq!(
        derivations(),
        [(all[0], first, vec![first]), newest.clone()]
    );
    let text = tikv_pitr(&["gaps", "-s", &url]).stdout;
    assert!(
        text.contains(", created from the snapshot of ") && text.contains("; it uses files of "),
        "{text}"
    );
    regions.truncate(Ts::new(all[1]));
    assert_eq!(derivations(), [newest]);
}

/// Counted by the server: one call of the storage can be thousands of requests.
#[test]
fn older_log_objects_cost_a_restore_from_a_bucket_no_requests() {
    let mut regions = Regions::new();
    regions.make(regions.change(&[3]));
    let at = regions.change(&[7]);
    regions.stop_log();
    let listings = || {
        let (bucket, target) = (Bucket::of(regions.archive.dir()), Cluster::start());
        bucket.cut_listings(10);
        let (url, ts) = (bucket.url(), at.to_string());
        let verb = ["restore", "point", "-s", &url, "--restored-ts", &ts];
        target.run(&[&verb[..], &["--json"]].concat()).json();
        assert_eq!(target.scan_digest(at), regions.source.scan_digest(at));
        bucket.count("GET", "list-type")
    };
    let before = listings();
    let old_hour = regions.archive.dir().join("v1/20200101/00/1");
    fs::create_dir_all(&old_hour).unwrap();
    for n in 0..100 {
        fs::write(old_hour.join(format!("{n}-old.log")), b"old").unwrap();
    }
    assert_eq!(listings(), before);
}

#[test]
fn a_file_that_is_gone_is_reported_and_no_restore_leaves_it_out() {
    let regions = Regions::new();
    let at = regions.change(&[3]);
    regions.make(at);
    regions.truncate(at);
    let url = regions.archive.url();
    let lost = regions.first_files().pop().unwrap();
    let content = fs::read(&lost).unwrap();
    let name = lost.file_name().unwrap().to_str().unwrap();

    fs::write(&lost, &content[1..]).unwrap();
    tikv_pitr(&["verify", "data", "-s", &url, "--json"]).fails_with(20, &[name]);
    fs::remove_file(&lost).unwrap();
    tikv_pitr(&["verify", "data", "-s", &url, "--json"]).fails_with(20, &[name]);
    let gaps = tikv_pitr(&["gaps", "-s", &url, "--json"]);
    for part in [name, "the file came from the snapshot of"] {
        assert!(
            gaps.stdout.contains(part),
            "{} {}",
            gaps.stdout,
            gaps.stderr
        );
    }
    let target = Cluster::start();
    let refused = restore(&target, &regions.archive, at);
    refused.fails_with(2, &["PITR1502", name, "othing was written"]);
    let copy = Storage::new();
    let export = [
        "snapshot",
        "export",
        "-s",
        &url,
        "--to",
        &copy.url(),
        "--json",
    ];
    tikv_pitr(&export).fails_with(20, &[name]);
    assert!(!copy.dir().join("backupmeta").exists());

    fs::write(&lost, &content).unwrap();
    tikv_pitr(&["verify", "data", "-s", &url, "--json"]).json();
    regions.restores(at);
}

#[test]
fn two_runs_at_a_time_and_one_after_a_killed_one_make_a_snapshot_that_restores() {
    let regions = Regions::new();
    let url = regions.archive.url();
    let at = regions.change(&[3, 7]);
    let made = scope(|scope| {
        let runs = [(); 2].map(|()| scope.spawn(|| make(&url, at)));
        runs.map(|run| run.join().unwrap())
    });
    let finished = made.iter().filter(|ran| ran.code == 0).count();
    assert!(finished > 0, "{} {}", made[0].stderr, made[1].stderr);
    regions.restores(at);

    // As if the process had been killed before its last step.
    let next = regions.change(&[3]);
    regions.make(next);
    fs::remove_file(regions.folder(next).join("files")).unwrap();
    regions.make(next);
    regions.restores(next);
}

#[test]
fn a_copy_needs_no_other_snapshot_and_is_continued() {
    let regions = Regions::new();
    let at = regions.change(&[3, 7]);
    regions.make(at);
    // So that the first restore need not read the files.
    let folders = ["bases", "tikv-pitr/bases"].map(|folder| regions.archive.dir().join(folder));
    let mut notes = folders.iter().map(|folder| folder.join(at.to_string()));
    assert!(notes.any(|folder| folder.join("tikv-pitr/restored-files").exists()));
    let copy = Storage::new();
    let (from, to) = (regions.archive.url(), copy.url());
    let export = || tikv_pitr(&["snapshot", "export", "-s", &from, "--to", &to, "--json"]);
    let exported = export().json();
    assert_eq!(exported["files_there"], 0);
    let lost = files(copy.dir()).pop().unwrap();
    fs::remove_file(&lost).unwrap();
    let damaged = files(copy.dir()).pop().unwrap();
    let mut bytes = fs::read(&damaged).unwrap();
    bytes[9] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    fs::remove_file(copy.dir().join("backupmeta")).unwrap();
    let files = exported["files"].as_u64().unwrap();
    assert_eq!(export().json()["files_there"], files - 2);

    let target = Cluster::start();
    target.run(&["restore", "txn", "-s", &to, "--json"]).json();
    assert_eq!(target.scan_digest(at), regions.source.scan_digest(at));

    let next = regions.change(&[5]);
    regions.make(next);
    export().fails_with(11, &["PITR1701", "another snapshot"]);
    let archive = ["snapshot", "export", "-s", &from, "--to", &from, "--json"];
    tikv_pitr(&archive).fails_with(11, &["PITR1701", "not empty"]);
}

#[test]
fn a_sidecar_makes_a_snapshot_of_the_archive_once_the_log_has_grown_enough() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.put(b"k", &[1; 1000]);
    source
        .log_start_with(&archive.url(), &["--with-snapshot"])
        .json();
    let sidecar = Sidecar::start_with(&source, "snapshot-from-archive-after = \"50%\"\n");
    let mut random = 1_u64;
    let value = std::iter::repeat_with(|| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (random >> 56) as u8
    });
    let value: Vec<_> = value.take(300_000).collect();
    for n in 0..5 {
        client.put(format!("k{n}").as_bytes(), &value[n..]);
        client.put(format!("k{n}/reversed").as_bytes(), &value[n * 1000..]);
    }
    let bases = archive.dir().join("bases");
    let finished = || {
        let folders = fs::read_dir(&bases).unwrap();
        let lists = folders.map(|folder| folder.unwrap().path().join("backupmeta"));
        lists.filter(|list| list.exists()).count()
    };
    wait_until("there is a second snapshot", || finished() == 2);
    wait_until("the sidecar reports it", || {
        sidecar
            .said()
            .contains("a snapshot was created from the archive")
    });
}
