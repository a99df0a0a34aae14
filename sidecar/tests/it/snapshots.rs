//! Snapshots of a cluster that has been living for long, and restores that begin with one.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::Duration;

use pitr_failure::Code;
use pitr_format::Ts;
use pitr_format::digest::ScanDigest;
use pitr_snapshots::backup::{Progress, Request};
use pitr_snapshots::due;
use pitr_tikv::cluster::Cluster as Connection;

use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};

fn backup(cluster: &Cluster, storage: &Storage, more: &[&str]) -> Ran {
    let url = storage.url();
    cluster.run(&[&["backup", "txn", "-s", &url, "--json"][..], more].concat())
}

fn restore(archive: &Storage, more: &[&str]) -> (Cluster, Ran) {
    let target = Cluster::start();
    let url = archive.url();
    let ran = target.run(&[&["restore", "point", "-s", &url, "--json"][..], more].concat());
    (target, ran)
}

#[test]
fn a_cluster_that_held_data_before_its_log_comes_back_whole_from_a_snapshot_and_the_log() {
    let (source, archive, base) = (Cluster::start(), Storage::new(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    client.write(&load(2));
    let taken = backup(&source, &base, &[]).json();
    let taken_at = Ts::new(taken["at"]["tso"].as_u64().unwrap());
    assert_eq!(taken["keys"], source.scan_digest(taken_at).1);
    client.write(&load(3));
    let at = client.now();
    source.wait_checkpoint(at);
    client.write(&load(4));
    let last = client.now();
    source.wait_checkpoint(last);
    sidecar.stop();

    restore(&archive, &[]).1.fails_with(2, &["--log-only"]);
    let url = base.url();
    for at in [taken_at, at, last] {
        let (target, ran) = restore(
            &archive,
            &["--snapshot", &url, "--restored-ts", &at.to_string()],
        );
        let restored = ran.json();
        assert_eq!(restored["verified"], true, "{restored}");
        assert_eq!(restored["changes_only"], false, "{restored}");
        assert_eq!(restored["base"]["at"]["tso"], taken["at"]["tso"]);
        assert_eq!(target.scan_digest(at), source.scan_digest(at));
    }
    let early = taken_at.prev().to_string();
    restore(&archive, &["--snapshot", &url, "--restored-ts", &early])
        .1
        .fails_with(2, &["PITR1501"]);

    // In the archive itself it is found.
    let inside = archive.dir().join("bases").join(taken_at.to_string());
    crate::archives::copy(base.dir(), &inside);
    let (target, ran) = restore(&archive, &["--restored-ts", &at.to_string()]);
    assert_eq!(ran.json()["verified"], true);
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

#[test]
fn locks_splits_and_an_interrupted_run_cost_no_key() {
    let (source, base) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    // Of a client that is dead, and of one that lives for some seconds more.
    client.lock_for("dead", Duration::from_millis(1));
    client.lock_for("alive", Duration::from_secs(3));
    let store = source.playground.store();
    let cuts = (0..20)
        .map(|n| pitr_format::EncodedKey::encode(format!("k{n:02}").as_bytes()).into_bytes());
    let first = store
        .regions()
        .find(b"")
        .map(|region| store.regions().context(region));
    store.split(first.as_ref(), cuts).unwrap();
    let taken = backup(&source, &base, &[]).json();
    let at = Ts::new(taken["at"]["tso"].as_u64().unwrap());
    assert_eq!(taken["keys"], source.scan_digest(at).1);
    backup(&source, &base, &[]).fails_with(11, &["PITR1701"]);
}

#[test]
fn a_snapshot_scans_for_locks_only_in_the_regions_that_report_one() {
    let (source, base) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    let cuts: Vec<_> = (0..20).map(|n| format!("k{n:02}")).collect();
    let cuts: Vec<_> = cuts.iter().map(String::as_str).collect();
    crate::troubles::split(&source, &cuts);
    for key in ["k03-dead", "k11-dead"] {
        client.lock_for(key, Duration::from_millis(1));
    }

    backup(&source, &base, &[]).json();

    let (pds, security) = (source.pds(), source.security());
    let cluster = client
        .ask(|_| Connection::connect(&pds, &security))
        .unwrap();
    let address = source.playground.status_addr().unwrap().to_string();
    let reading = client
        .ask(|_| cluster.metrics.read(&address, Ts::ZERO))
        .unwrap();
    let page = String::from_utf8_lossy(&reading.lines);
    let series = "tikv_grpc_msg_duration_seconds_count{type=\"kv_scan_lock\"} ";
    let scans = page.lines().find_map(|line| line.strip_prefix(series));
    let scans: usize = scans.unwrap().parse().unwrap();
    assert!(scans < cuts.len(), "{scans} scans for two locks");
}

#[test]
fn a_snapshot_that_gc_has_passed_is_not_finished() {
    let (source, base) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    client.lock_for("alive", Duration::from_secs(4));
    let ran = scope(|threads| {
        let taking = threads.spawn(|| backup(&source, &base, &[]));
        sleep(Duration::from_secs(2));
        // As JuiceFS does it, past everybody who holds GC.
        let now = client.now();
        client.ask(|pd| async move { pd.raise_gc_safe_point(now).await.unwrap() });
        taking.join().unwrap()
    });
    ran.fails_with(22, &["GC has passed"]);
    assert!(!base.dir().join("backupmeta").exists());
}

/// PD ignores a safepoint that comes too late without an error, so hours of copying would be lost once GC comes.
#[test]
fn an_interrupted_snapshot_for_which_gc_cannot_be_held_any_more_is_not_resumed() {
    let (source, base, archive) = (Cluster::start(), Storage::new(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    backup(&source, &base, &[]).json();
    let url = archive.url();
    let started = source.log_start_with(&url, &["--with-snapshot"]).json();
    let interrupted = started["base"]["at"]["tso"].as_u64().unwrap();
    // As processes leave them that were killed before the end.
    std::fs::remove_file(base.dir().join("backupmeta")).unwrap();
    let inside = format!("bases/{interrupted}/backupmeta");
    std::fs::remove_file(archive.dir().join(inside)).unwrap();
    // The log continues after the snapshots, so nothing holds GC at their moments.
    let sidecar = Sidecar::start(&source);
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    source.run(&stop).json();
    source.log_start(&url).json();
    // Somebody who drives GC has asked PD how far it may go; storage has removed nothing yet.
    let now = client.now();
    client.ask(|pd| async move { pd.raise_txn_safe_point(now).await.unwrap() });

    let refused = backup(&source, &base, &[]);
    refused.fails_with(22, &["PITR1310", "GC can no longer be blocked"]);
    let taken = source.log_start_with(&url, &["--with-snapshot"]).json();
    assert_eq!(taken["base"]["resumed"], false, "{taken}");
    assert!(taken["base"]["at"]["tso"].as_u64().unwrap() > interrupted);
}

fn request_for(archive: &str) -> Request {
    Request {
        storage: pitr_storage::backend_of_url(archive).unwrap(),
        clouds: Default::default(),
        ranges: vec![pitr_notation::ranges::everything()],
        at: None,
        archive: None,
        keys: Default::default(),
        rate_limit: Default::default(),
        written_by: "test".to_owned(),
    }
}

#[test]
fn a_snapshot_that_another_process_finishes_first_is_no_failure() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    let url = archive.url();
    let started = source.log_start_with(&url, &["--with-snapshot"]).json();
    let at = started["base"]["at"]["tso"].as_u64().unwrap();
    // The snapshot is unfinished when this process decides to resume it.
    let list = archive.dir().join(format!("bases/{at}/backupmeta"));
    std::fs::remove_file(&list).unwrap();
    let request = || request_for(&url);
    let (pds, security) = (source.pds(), source.security());
    let cluster = client
        .ask(|_| Connection::connect(&pds, &security))
        .unwrap();
    let [first, second] = [request(), request()].map(|request| {
        let found = client.ask(|_| due::find_due(&cluster, &request, None));
        found.unwrap().unwrap()
    });
    let finished = source.log_start_with(&url, &["--with-snapshot"]).json();
    assert_eq!(finished["base"]["at"]["tso"], at);

    let progress = Progress::default();
    let take = |found| client.ask(|_| due::take(&cluster, request(), found, &progress));
    let report = take(first).unwrap();
    assert_eq!((report.at.ts(), report.resumed), (Ts::new(at), true));
    assert_eq!(report.keys, source.scan_digest(Ts::new(at)).1);

    std::fs::write(&list, b"not a list").unwrap();
    assert_eq!(take(second).unwrap_err().code, Code::SnapshotInTheWay);
}

#[test]
fn a_damaged_snapshot_that_another_process_published_first_is_no_success() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    let url = archive.url();
    let started = source.log_start_with(&url, &["--with-snapshot"]).json();
    let folder = archive
        .dir()
        .join(format!("bases/{}", started["base"]["at"]["tso"]));
    let list = std::fs::read(folder.join("backupmeta")).unwrap();
    let mut files = crate::encryption::files_below(&folder);
    files.retain(|file| file.extension().is_some_and(|kind| kind == "sst"));
    for file in files.iter().chain([&folder.join("backupmeta")]) {
        std::fs::remove_file(file).unwrap();
    }
    let request = || request_for(&url);
    let (pds, security) = (source.pds(), source.security());
    let cluster = client
        .ask(|_| Connection::connect(&pds, &security))
        .unwrap();

    let progress = Progress::default();
    let failure = client.ask(|_| async {
        let found = due::find_due(&cluster, &request(), None).await.unwrap();
        let mut taking = pin!(due::take(&cluster, request(), found.unwrap(), &progress));
        // The other list appears between two steps of this process, after it has begun to copy.
        poll_fn(|context| {
            if progress.regions.load(Relaxed) > 0 && !folder.join("backupmeta").exists() {
                std::fs::write(folder.join("backupmeta"), &list).unwrap();
            }
            taking.as_mut().poll(context)
        })
        .await
        .unwrap_err()
    });
    assert!(failure.what.contains("another process"), "{failure:?}");
}

#[test]
fn one_command_protects_a_cluster_that_holds_data_and_finishes_what_was_interrupted() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    let url = archive.url();
    let started = source.log_start_with(&url, &["--with-snapshot"]).json();
    assert_eq!(started["ranges_were_empty"], false);
    let taken = started["base"]["at"]["tso"].as_u64().unwrap();
    let sidecar = Sidecar::start(&source);
    client.write(&load(2));
    let at = client.now();
    source.wait_checkpoint(at);
    let again = source.log_start_with(&url, &["--with-snapshot"]).json();
    assert_eq!(again["base"], serde_json::Value::Null, "{again}");
    let status = source.log_status();
    let window = &status["tasks"][0]["recoverable"];
    assert_eq!(
        (&window["from"]["tso"], &window["needs_full_copy"]),
        (&taken.into(), &false.into())
    );

    // Otherwise it could finish the snapshot first.
    sidecar.stop();
    // As a process leaves it that was killed before the end.
    std::fs::remove_file(archive.dir().join(format!("bases/{taken}/backupmeta"))).unwrap();
    let finished = source.log_start_with(&url, &["--with-snapshot"]).json();
    assert_eq!(finished["base"]["at"]["tso"], taken);
    assert_eq!(finished["base"]["resumed"], true);
    source
        .log_start_with(&url, &["--with-snapshot", "--prefix", "a"])
        .fails_with(11, &["PITR1301"]);

    let (target, ran) = restore(&archive, &["--restored-ts", &at.to_string()]);
    let restored = ran.json();
    assert_eq!(
        (&restored["verified"], &restored["changes_only"]),
        (&true.into(), &false.into())
    );
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

#[test]
fn a_snapshot_alone_is_restored_and_a_damaged_one_is_refused_before_anything_is_written() {
    let (source, base) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    client.put(b"long", &[7; 5000]);
    let taken = backup(&source, &base, &["--ratelimit", "1000"]).json();
    let at = Ts::new(taken["at"]["tso"].as_u64().unwrap());
    let url = base.url();
    let verb = ["restore", "txn", "-s", &url, "--json"];
    let target = Cluster::start();
    assert_eq!(target.run(&verb).json()["verified"], true);
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
    let again = target.run(&verb);
    assert_eq!(again.json()["verified"], true);
    assert!(again.stderr.contains("already completed and verified"));

    let store = std::fs::read_dir(base.dir().join("1")).unwrap();
    let file = store.map(|file| file.unwrap().path()).next().unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let empty = Cluster::start();
    empty.run(&verb).fails_with(20, &["SHA-256"]);
    std::fs::remove_file(&file).unwrap();
    empty.run(&verb).fails_with(20, &["missing"]);
    assert_eq!(empty.scan_digest(Client::of(&empty).now()).1, 0);
}

#[test]
fn the_coordinator_takes_snapshots_when_the_newest_is_too_old() {
    let (source, archive) = (Cluster::start(), Storage::new());
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start_with(&source, "snapshot-interval = \"4s\"\n");
    Client::of(&source).write(&load(1));
    let taken = || {
        let bases = std::fs::read_dir(archive.dir().join("bases"));
        let finished = bases.into_iter().flatten().flatten();
        let finished = finished.filter(|base| base.path().join("backupmeta").exists());
        finished.count()
    };
    wait_until("two snapshots were taken", || taken() >= 2);
    sidecar.stop();
}

#[test]
fn a_snapshot_of_more_keys_than_the_log_has_brings_back_those_of_the_log_only() {
    let (source, archive, base) = (Cluster::start(), Storage::new(), Storage::new());
    let client = Client::of(&source);
    client.put(b"logged/1", b"1");
    client.put(b"other/1", b"1");
    let url = archive.url();
    source.log_start_with(&url, &["--prefix", "logged/"]).json();
    let sidecar = Sidecar::start(&source);
    backup(&source, &base, &[]).json();
    // Nobody would know of this one.
    client.put(b"other/1", b"2");
    client.put(b"logged/2", b"1");
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let (_target, ran) = restore(&archive, &["--snapshot", &base.url()]);
    let restored = ran.json();
    assert_eq!(
        (&restored["verified"], &restored["keys"]),
        (&true.into(), &2.into())
    );
}

#[test]
fn a_snapshot_of_fewer_keys_or_of_another_cluster_is_no_begin_of_a_restore() {
    let (source, archive, other) = (Cluster::start(), Storage::new(), Cluster::start());
    let client = Client::of(&source);
    client.write(&load(1));
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    let (part, strange) = (Storage::new(), Storage::new());
    backup(&source, &part, &["--prefix", "demo/"]).json();
    backup(&other, &strange, &[]).json();
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let begin = |base: &Storage| restore(&archive, &["--snapshot", &base.url()]).1;
    begin(&part).fails_with(11, &["does not have all keys"]);
    begin(&strange).fails_with(11, &["the snapshot belongs to cluster"]);
}

#[test]
fn a_snapshot_that_br_took_of_a_real_cluster_shows_what_that_cluster_showed() {
    let golden = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let golden = golden.parent().unwrap().join("tests/golden/txn-snapshot");
    let packed = std::fs::File::open(golden.join("scan.tsv.gz")).unwrap();
    let lines = std::io::read_to_string(flate2::read::GzDecoder::new(packed)).unwrap();
    let mut expected = ScanDigest::default();
    for line in lines.lines() {
        let (key, value) = line.split_once('\t').unwrap();
        expected.add(&hex::decode(key).unwrap(), &hex::decode(value).unwrap());
    }
    // A restore leaves a note beside the snapshot.
    let (target, snapshot) = (Cluster::start(), Storage::new());
    crate::archives::copy(&golden.join("archive"), snapshot.dir());
    let url = snapshot.url();
    let restored = target
        .run(&["restore", "txn", "-s", &url, "--json", "--keep-counters"])
        .json();
    assert_eq!(restored["verified"], true);
    assert_eq!(restored["scan_digest"], expected.to_string());
    let now = Client::of(&target).now();
    assert_eq!(
        target.scan_digest(now),
        (expected.to_string(), expected.count())
    );
}

#[test]
fn the_rate_of_a_snapshot_is_changed_while_it_is_taken() {
    let (source, base) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    // Each region would take a second and more at this rate.
    let mut noise = 7u64;
    for n in 0..8 {
        let value: Vec<_> = (0..1 << 20)
            .map(|_| {
                noise = noise
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (noise >> 56) as u8
            })
            .collect();
        client.put(format!("k{n}").as_bytes(), &value);
    }
    let store = source.playground.store();
    let cuts =
        (1..8).map(|n| pitr_format::EncodedKey::encode(format!("k{n}").as_bytes()).into_bytes());
    let key = pitr_format::EncodedKey::encode(b"k");
    let region = store
        .regions()
        .find(key.as_bytes())
        .map(|region| store.regions().context(region));
    store.split(region.as_ref(), cuts).unwrap();
    let (pd, url) = (source.pd(), base.url());
    let slow = [
        "backup",
        "txn",
        "-u",
        &pd,
        "-s",
        &url,
        "--ratelimit",
        "1",
        "--json",
    ];
    let (slow, fast) = scope(|threads| {
        let taking = threads.spawn(|| tikv_pitr(&slow).json()["seconds"].as_f64().unwrap());
        // After it has looked at the rate for the first time.
        sleep(Duration::from_secs(2));
        let changed = source.run(&["backup", "ratelimit", "0", "--json"]).json();
        assert_eq!(changed["ratelimit"], 0);
        (taking.join().unwrap(), 8.0)
    });
    assert!(slow < fast, "{slow} s");
}
