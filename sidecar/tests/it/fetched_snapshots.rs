//! The stores of a target fetch the files of a snapshot themselves, and the restore sends only what the log adds.

use pitr_format::EncodedKey;

use crate::bucket::Bucket;
use crate::command::Ran;
use crate::system::{Client, Cluster, Sidecar, Storage};
use crate::views::walk;

/// A cluster whose log changed some of the keys that its snapshot has.
struct Changed {
    source: Cluster,
    archive: Storage,
    base: Storage,
}

impl Changed {
    fn new() -> Self {
        let (source, archive, base) = (Cluster::start(), Storage::new(), Storage::new());
        let client = Client::of(&source);
        source.log_start(&archive.url()).json();
        let sidecar = Sidecar::start(&source);
        let long = [7; 5000];
        for n in 0..100 {
            client.put(format!("k{n:02}").as_bytes(), &long[..n * 50]);
        }
        let url = base.url();
        source.run(&["backup", "txn", "-s", &url, "--json"]).json();
        for n in (0..100).step_by(3) {
            client.delete(format!("k{n:02}").as_bytes());
        }
        for n in (0..100).step_by(5) {
            client.put(format!("k{n:02}").as_bytes(), b"after the snapshot");
        }
        client.put(b"a new key", b"after the snapshot");
        client.put(b"a short life", b"after the snapshot");
        client.delete(b"a short life");
        source.wait_checkpoint(client.now());
        sidecar.stop();
        Changed {
            source,
            archive,
            base,
        }
    }

    /// Restores it with the snapshot in a bucket, and returns how often files of that were read.
    fn restore(&self, bucket: &Bucket, more: &[&str]) -> (usize, Ran) {
        let (archive, base) = (self.archive.url(), bucket.url());
        let (target, before) = (Cluster::start(), bucket.count("GET", ".sst"));
        let verb = [
            "restore",
            "point",
            "--json",
            "-s",
            &archive,
            "--snapshot",
            &base,
        ];
        let ran = target.run(&[&verb[..], more].concat());
        let restored = ran.json();
        assert_eq!(restored["verified"], true, "{restored}");
        let now = Client::of(&self.source).now();
        assert_eq!(target.scan_digest(now), self.source.scan_digest(now));
        (bucket.count("GET", ".sst") - before, ran)
    }
}

#[test]
fn keys_that_the_log_deleted_or_changed_do_not_reappear_from_a_snapshot_that_the_stores_fetched() {
    let changed = Changed::new();
    let bucket = Bucket::of(changed.base.dir());
    let (sent, _) = changed.restore(&bucket, &["--send-snapshot"]);
    assert!(sent > 0);
    for versions in ["newest", "all"] {
        let (fetched, _) = changed.restore(&bucket, &["--versions", versions]);
        assert!(
            fetched >= 2 * sent,
            "the stores have read {fetched} - {sent} files"
        );
    }
}

#[test]
fn a_snapshot_that_the_stores_cannot_read_is_sent_to_them() {
    let changed = Changed::new();
    let bucket = Bucket::of(changed.base.dir());
    let (sent, _) = changed.restore(&bucket, &["--send-snapshot"]);
    bucket.fail_next("GET", ".sst", 403);
    let (read, ran) = changed.restore(&bucket, &[]);
    assert_eq!(read, sent + 1, "one file was tried");
    assert!(
        ran.stderr.contains("the stores cannot fetch them"),
        "{}",
        ran.stderr
    );
}

#[test]
fn a_file_that_a_store_cannot_fetch_after_the_probe_is_uploaded() {
    let changed = Changed::new();
    let bucket = Bucket::of(changed.base.dir());
    // The probe is for a file of write records. The restore reads the values once, and then the store tries three times. The fault
    // also outlasts the first two reads for the upload.
    bucket.fail_some("GET", "default.sst", 403, 1..6);
    let (_, ran) = changed.restore(&bucket, &[]);
    assert_eq!(bucket.count("GET", "default.sst"), 7);
    let warnings = ran.stderr.matches("its files are uploaded instead");
    assert_eq!(warnings.count(), 1, "{}", ran.stderr);
}

#[test]
fn a_store_that_cannot_rewrite_never_gets_a_file_with_a_damaged_end() {
    const PROPERTY: &[u8] = b"global_seqno";
    let (source, base) = (Cluster::start(), Storage::new());
    Client::of(&source).put(b"key", b"value");
    let url = base.url();
    source.run(&["backup", "txn", "-s", &url, "--json"]).json();
    let restore = |version: &str| {
        let target = Cluster::start_with(|config| config.store_version = version.to_owned());
        let ran = target.run(&["restore", "txn", "--json", "-s", &url]);
        (ran, target.scan_digest(Client::of(&target).now()).1)
    };
    // This stores the summary, after which only the stores read the file.
    assert_eq!(restore("8.1.2").1, 1);

    let [file] = &walk(base.dir(), "sst")[..] else {
        panic!("one key needs one file");
    };
    let mut bytes = std::fs::read(file).unwrap();
    let mut windows = bytes.windows(PROPERTY.len());
    let property = windows.rposition(|window| window == PROPERTY).unwrap();
    bytes[property + PROPERTY.len()] ^= 1;
    std::fs::write(file, bytes).unwrap();

    let (refused, keys) = restore("8.1.2");
    refused.fails_with(20, &[file.file_name().unwrap().to_str().unwrap()]);
    assert_eq!(keys, 0);
}

#[test]
fn files_that_the_log_has_not_changed_are_read_once_however_often_they_are_restored() {
    let (source, base) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    for n in 0..10 {
        client.put(format!("k{n}").as_bytes(), &[n; 1000]);
    }
    let store = source.playground.store();
    let cuts = (1..10).map(|n| EncodedKey::encode(format!("k{n}").as_bytes()).into_bytes());
    let (regions, key) = (store.regions(), EncodedKey::encode(b"k"));
    let first = regions.find(key.as_bytes());
    let first = first.map(|region| regions.context(region));
    store.split(first.as_ref(), cuts).unwrap();
    source
        .run(&["backup", "txn", "-s", &base.url(), "--json"])
        .json();
    let bucket = Bucket::of(base.dir());
    let restore = |more: &[&str]| {
        let (target, before) = (Cluster::start(), bucket.count("GET", ".sst"));
        let url = bucket.url();
        let verb = ["restore", "txn", "--json", "-s", &url];
        let restored = target.run(&[&verb[..], more].concat()).json();
        assert_eq!(restored["verified"], true, "{restored}");
        let now = Client::of(&source).now();
        assert_eq!(target.scan_digest(now), source.scan_digest(now));
        (restored, bucket.count("GET", ".sst") - before)
    };
    let (first, read_and_fetched) = restore(&[]);
    let (second, fetched) = restore(&[]);
    assert!(
        fetched < read_and_fetched,
        "{fetched} of {read_and_fetched}"
    );
    assert_eq!(first["scan_digest"], second["scan_digest"]);
    assert_eq!(first["records_written"], second["records_written"]);
    assert!(first["bytes_written"].as_u64() >= Some(10_000), "{first}");
    assert_eq!(first["bytes_written"], second["bytes_written"]);

    let kept = base.dir().join("tikv-pitr/restored-files");
    let mut bytes = std::fs::read(&kept).unwrap();
    bytes[30] ^= 1;
    std::fs::write(&kept, &bytes).unwrap();
    assert_eq!(restore(&[]).1, read_and_fetched, "damage costs only time");
}
