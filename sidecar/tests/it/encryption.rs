//! Encrypted archives, from the first command to a restore.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pitr_format::Ts;
use pitr_format::catalog::evidence::Outcome;
use pitr_format::sorted_part::SORTED_DIR;
use pitr_proto::backup::Metadata;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::bucket::Bucket;
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// A key file of 32 bytes.
pub struct KeyFile {
    dir: TempDir,
    hex: String,
}

impl KeyFile {
    pub fn new(seed: u64) -> Self {
        let key = KeyFile {
            dir: tempfile::tempdir().unwrap(),
            hex: hex::encode(noise(seed, 32)),
        };
        std::fs::write(key.path(), format!("{}\n", key.hex)).unwrap();
        key
    }

    pub fn path(&self) -> String {
        self.dir.path().join("key").display().to_string()
    }

    pub fn url(&self) -> String {
        format!("local://{}", self.path())
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        contains(bytes, self.hex.as_bytes()) || contains(bytes, &hex::decode(&self.hex).unwrap())
    }
}

/// Bytes that compression leaves as they are.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let rng = &mut StdRng::seed_from_u64(seed);
    (0..length).map(|_| rng.random()).collect()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut files: Vec<_> = paths
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect();
    files.sort();
    files
}

fn files_with(dir: &Path, is_found: impl Fn(&[u8]) -> bool) -> Vec<PathBuf> {
    files_below(dir)
        .into_iter()
        .filter(|file| is_found(&std::fs::read(file).unwrap_or_default()))
        .collect()
}

pub fn snapshot_count(url: &str) -> usize {
    let listed = tikv_pitr(&["snapshot", "list", "-s", url, "--json"]);
    let report: serde_json::Value = serde_json::from_str(&listed.stdout).unwrap_or_default();
    report["snapshots"].as_array().map_or(0, Vec::len)
}

/// Restores into a new cluster, and compares that with the source.
#[track_caller]
pub fn assert_restores(source: &Cluster, url: &str, at: Ts, flags: &[&str]) {
    let target = Cluster::start();
    target
        .run(
            &[
                &[
                    "restore",
                    "point",
                    "-s",
                    url,
                    "--at",
                    &at.to_string(),
                    "--json",
                ],
                flags,
            ]
            .concat(),
        )
        .json();
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

fn on(archive: &Storage, command: &[&str], flags: &[&str]) -> Ran {
    tikv_pitr(&[command, &["-s", &archive.url()], flags].concat())
}

/// Runs every job and command that writes an archive. Returns the kinds of objects that then contain a planted value.
fn kinds_with_planted_values(flags: &[&str], key: &KeyFile) -> Vec<String> {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&cluster), archive.url());
    // One is stored in its write record, and one apart from it.
    let plant = |round: u64| {
        for (name, length) in [("short", 200), ("long", 3000)] {
            client.put(format!("{name}{round}").as_bytes(), &noise(round, length));
        }
    };
    plant(0);
    let settings = "snapshot-from-archive-after = \"1%\"\nverify-restore-interval = \"4s\"\nlog-sorting.enable = true";
    let serve = Sidecar::start_with_args(&cluster, settings, &[&["-s", &url], flags].concat());
    wait_until("the first snapshot", || snapshot_count(&url) >= 1);
    plant(1);
    // Less is not worth a snapshot.
    (0..4).for_each(|n| client.put(format!("filler{n}").as_bytes(), &noise(10 + n, 300_000)));
    wait_until("a snapshot is made from the archive", || {
        serve
            .said()
            .contains("a snapshot was created from the archive")
    });
    plant(2);
    cluster.run(&["snapshot", "create", "--json"]).json();
    plant(3);
    let at = client.now();
    cluster.wait_checkpoint(at);
    wait_until("a restore is verified", || {
        archive
            .evidence()
            .restore
            .is_some_and(|run| run.outcome == Outcome::Passed)
    });
    let bundle = key.dir.path().join("bundle.json").display().to_string();
    cluster
        .run(&["diagnose", "--output", &bundle, "--json"])
        .json();
    let status = cluster.run(&["status", "--json"]).stdout;
    let in_pd = client.ask(async |pd| {
        pitr_cluster::etcd::EtcdClient::of(&pd)
            .unwrap()
            .get_prefix(b"/")
            .await
            .unwrap()
            .0
    });
    let shown = [
        serve.said(),
        serve.page("/config"),
        serve.page("/status.json"),
        status,
        std::fs::read_to_string(bundle).unwrap(),
    ];
    assert!(
        shown.iter().all(|text| !key.is_in(text.as_bytes()))
            && in_pd.iter().all(|pair| !key.is_in(&pair.value))
    );
    serve.stop();

    on(&archive, &["log", "compact", "--json"], flags).json();
    assert!(!files_below(&archive.dir().join(SORTED_DIR)).is_empty());
    on(&archive, &["verify", "data", "--json"], flags).json();
    for command in [
        &["gaps"][..],
        &["archive", "stat"],
        &["archive", "ls"],
        &["estimate"],
        &["log", "metadata"],
        &["key", "list"],
    ] {
        on(&archive, command, &["--json"]).json();
    }
    on(&archive, &["get", "short3", "--json"], flags).json();
    assert_restores(&cluster, &url, at, flags);
    assert_restores(&cluster, &url, at, &[flags, &["--send-snapshot"]].concat());

    let is_revealing = |bytes: &[u8]| {
        key.is_in(bytes) || (0..4).any(|round| contains(bytes, &noise(round, 200)[100..120]))
    };
    let kind = |file: &PathBuf| {
        file.extension()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let mut kinds: Vec<_> = files_with(archive.dir(), is_revealing)
        .iter()
        .map(kind)
        .collect();
    kinds.sort();
    kinds.dedup();
    // Retention needs no key.
    let truncated = on(
        &archive,
        &["log", "truncate", "--until", "latest", "--yes", "--json"],
        &[],
    )
    .json();
    assert!(truncated["log_files"].as_u64() > Some(0), "{truncated}");
    assert_restores(&cluster, &url, at, flags);
    kinds
}

#[test]
fn a_planted_value_is_nowhere_in_an_archive_with_a_master_key() {
    let key = KeyFile::new(100);
    assert_eq!(
        kinds_with_planted_values(&["--master-key", &key.url()], &key),
        [""; 0]
    );
}

#[test]
fn a_planted_value_is_nowhere_in_an_archive_with_a_plain_data_key() {
    let key = KeyFile::new(100);
    assert_eq!(
        kinds_with_planted_values(
            &[
                "--log.crypter.method",
                "aes256-ctr",
                "--log.crypter.key-file",
                &key.path()
            ],
            &key
        ),
        [""; 0]
    );
}

#[test]
fn the_same_search_finds_the_values_in_every_kind_of_object_without_a_key() {
    let kinds = kinds_with_planted_values(&[], &KeyFile::new(100));
    assert!(
        kinds.len() >= 2
            && ["log", "sst"]
                .iter()
                .all(|kind| kinds.iter().any(|found| found == kind)),
        "{kinds:?}"
    );
}

/// A stopped log with a snapshot, and a time after it.
fn encrypted_archive(key: &str) -> (Cluster, Storage, Ts) {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    Client::of(&cluster).put(b"older", b"1");
    let at = log_for_a_while(&cluster, &archive, &["--master-key", key]);
    (cluster, archive, at)
}

pub fn log_for_a_while(cluster: &Cluster, archive: &Storage, flags: &[&str]) -> Ts {
    cluster
        .log_start_with(&archive.url(), &[flags, &["--with-snapshot"]].concat())
        .json();
    let (sidecar, client) = (Sidecar::start(cluster), Client::of(cluster));
    client.put(client.now().to_string().as_bytes(), b"newer");
    let at = client.now();
    cluster.wait_checkpoint(at);
    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    sidecar.stop();
    at
}

/// The rights of the group and of others, for a directory and anything below it.
fn foreign_rights(dir: &Path) -> u32 {
    let paths = files_below(dir).into_iter().chain([dir.to_owned()]);
    paths.fold(0, |all, path| all | path.metadata().unwrap().mode() & 0o077)
}

#[test]
fn nothing_is_open_to_others_and_what_was_decrypted_is_private() {
    let (key, outputs) = (KeyFile::new(1), tempfile::tempdir().unwrap());
    std::fs::create_dir(outputs.path().join("plain")).unwrap();
    let usual = foreign_rights(&outputs.path().join("plain")) & 0o070;

    let url = key.url();
    for (flags, expected) in [(&["--master-key", &url][..], 0), (&[], usual)] {
        let (cluster, archive) = (Cluster::start(), Storage::new());
        Client::of(&cluster).put(b"older", b"1");
        log_for_a_while(&cluster, &archive, flags);
        let [engine, snapshot] =
            ["db", "copy"].map(|name| outputs.path().join(format!("{name}-{}", flags.len())));

        let to = format!("rocksdb:{}", engine.display());
        let restored = on(&archive, &["restore", "point", "--to", &to], flags);
        let to = snapshot.to_str().unwrap();
        let exported = on(
            &archive,
            &["snapshot", "export", "--decrypt", "--to", to],
            flags,
        );

        assert_eq!(
            (restored.code, exported.code),
            (0, 0),
            "{}{}",
            restored.stderr,
            exported.stderr
        );
        assert_eq!(
            [&engine, &snapshot].map(|dir| foreign_rights(dir)),
            [expected; 2]
        );
        assert_eq!(foreign_rights(&archive.dir().join("v1")), usual);
        assert_eq!(archive.dir().metadata().unwrap().mode() & 0o007, 0);
    }
}

#[test]
fn no_object_of_an_encrypted_archive_shows_a_key() {
    let (cluster, archive, key) = (Cluster::start(), Storage::new(), KeyFile::new(1));
    let (client, flags) = (Client::of(&cluster), ["--master-key", &key.url()]);
    cluster.log_start_with(&archive.url(), &flags).json();
    let sidecar = Sidecar::start(&cluster);
    let index = b"t\x80\0\0\0\0\0\0\x64_i\x80\0\0\0\0\0\0\x01\x01";
    // Each stands alone in a slice. The encoding of keys cuts them into groups of eight bytes.
    for prefix in [&index[..], b"t", b"user/"] {
        client.put(&[prefix, b"QQQQQQQQQQQQQQQQ@example.com"].concat(), b"1");
    }
    let at = client.now();
    cluster.wait_checkpoint(at);
    sidecar.stop();

    on(
        &archive,
        &["snapshot", "create", "--from-archive", "--json"],
        &flags,
    )
    .json();
    on(
        &archive,
        &["keep", "state", "--only", "--at", "latest", "--json"],
        &flags,
    )
    .json();

    for file in files_below(archive.dir()) {
        let bytes = std::fs::read(&file).unwrap();
        assert!(!bytes.windows(7).any(|part| part == b"QQQQQQQ"), "{file:?}");
    }
    assert_restores(&cluster, &archive.url(), at, &flags);
}

#[test]
fn a_new_archive_of_stores_that_encrypt_at_rest_needs_a_choice() {
    const CONFIG: &str = r#"{"security":{"encryption":{"data-encryption-method":"aes256-ctr"}}}"#;
    let key = KeyFile::new(1);
    let choices = [
        ["--master-key", &key.url()],
        ["--log.crypter.method", "plaintext"],
    ];
    for choice in choices {
        let cluster = Cluster::start_with(|config| {
            config.advertise_status_addrs =
                vec![crate::stores::always_answering(CONFIG).to_string()];
        });
        let (archive, snapshot) = (Storage::new(), Storage::new());
        let refused = cluster.log_start(&archive.url());
        refused.fails_with(11, &["encrypts its data", "--log.crypter.method plaintext"]);
        assert!(files_below(archive.dir()).is_empty());
        cluster.log_start_with(&archive.url(), &choice).json();

        let backup = ["backup", "txn", "-s", &snapshot.url(), "--json"];
        cluster
            .run(&backup)
            .fails_with(11, &["--crypter.method plaintext"]);
        cluster
            .run(&[&backup[..], &["--crypter.method", "plaintext"]].concat())
            .json();
    }
}

#[test]
fn a_new_archive_needs_a_choice_if_no_store_shows_whether_it_encrypts_at_rest() {
    let cluster = Cluster::start_with(|config| config.status_addr = None);
    let archive = Storage::new();
    let advice = ["advertise-status-addr", "--log.crypter.method plaintext"];
    cluster.log_start(&archive.url()).fails_with(75, &advice);
    assert!(files_below(archive.dir()).is_empty());

    let plaintext = ["--log.crypter.method", "plaintext"];
    cluster.log_start_with(&archive.url(), &plaintext).json();
}

#[test]
fn a_wrong_or_missing_key_is_named_before_anything_is_written() {
    let (key, other) = (KeyFile::new(1), KeyFile::new(2));
    let (cluster, archive, at) = encrypted_archive(&key.url());
    let (target, url, other_url) = (Cluster::start(), archive.url(), other.url());
    let data = || {
        files_below(archive.dir())
            .into_iter()
            .filter(|file| !file.to_string_lossy().contains("/tikv-pitr/last"))
            .collect::<Vec<_>>()
    };
    let before = data();
    let cases: [(&[&str], &[&str]); 3] = [
        (&[], &["PITR1408", "--master-key"]),
        (&["--master-key", &other_url], &["PITR1011", &other_url]),
        (
            &["--master-key", "local:///no/such/key"],
            &["PITR1011", "/no/such/key"],
        ),
    ];
    for (flags, named) in cases {
        let commands = [
            &["verify", "restore"][..],
            &["verify", "data"],
            &["scan"],
            &["snapshot", "create", "--from-archive"],
        ];
        let mut refused: Vec<_> = commands
            .iter()
            .map(|command| on(&archive, command, flags))
            .collect();
        refused.push(target.run(&[&["restore", "point", "-s", &url], flags].concat()));
        refused.push(
            cluster.run(&[&["log", "start", "--task-name", "t", "-s", &url], flags].concat()),
        );
        for (number, ran) in refused.iter().enumerate() {
            assert!(
                ran.code != 0 && named.iter().all(|text| ran.stderr.contains(text)),
                "{flags:?}, command {number}: {}{}",
                ran.stdout,
                ran.stderr
            );
        }
    }
    assert_eq!(data(), before);
    assert_eq!(target.scan_digest(Client::of(&target).now()).1, 0);
    // None of this was taken for damage.
    assert_eq!(
        on(&archive, &["gaps", "--json"], &[]).json()["completeness"],
        "proven"
    );
    assert_restores(&cluster, &url, at, &["--master-key", &key.url()]);
}

#[test]
fn a_key_is_rotated_without_rewriting_data() {
    let (old, new) = (KeyFile::new(1), KeyFile::new(2));
    let (old_url, new_url) = (old.url(), new.url());
    let (cluster, archive, first) = encrypted_archive(&old_url);
    let is_data = |file: &PathBuf| {
        file.extension()
            .is_some_and(|kind| ["log", "meta", "sst"].iter().any(|data| kind == *data))
    };
    let stored: Vec<_> = files_below(archive.dir())
        .into_iter()
        .filter(is_data)
        .map(|file| (std::fs::read(&file).unwrap(), file))
        .collect();
    let added = on(
        &archive,
        &["key", "add", "--json"],
        &["--master-key", &old_url, "--new-key", &new_url],
    )
    .json();
    assert_eq!(added["master_keys"], serde_json::json!([old_url, new_url]));

    let remove = || {
        cluster.run(&[
            "key",
            "remove",
            "-s",
            &archive.url(),
            "--master-key",
            &new_url,
            "--old-key",
            &old_url,
            "--json",
        ])
    };
    cluster
        .log_start_with(&archive.url(), &["--master-key", &old_url])
        .json();
    assert!(
        remove().error()["message"]
            .as_str()
            .unwrap()
            .contains("still encrypts")
    );
    // A running log of sidecars takes the new key without a stop.
    let second = log_for_a_while(&cluster, &archive, &["--master-key", &new_url]);
    assert_eq!(remove().json()["master_keys"], serde_json::json!([new_url]));
    assert_ne!(
        on(&archive, &["key", "list"], &["--master-key", &old_url]).code,
        0
    );
    drop(old);

    for at in [first, second] {
        assert_restores(&cluster, &archive.url(), at, &["--master-key", &new_url]);
    }
    assert!(
        stored
            .iter()
            .all(|(bytes, file)| std::fs::read(file).unwrap() == *bytes)
    );
}

#[test]
fn a_removal_that_may_not_delete_reports_that_the_key_still_works() {
    let keys = [1, 2].map(KeyFile::new);
    let [old, new] = keys.each_ref().map(KeyFile::url);
    let (_, archive, _) = encrypted_archive(&old);
    let added = ["--master-key", &old, "--new-key", &new];
    on(&archive, &["key", "add", "--json"], &added).json();
    let bucket = Bucket::of(archive.dir());
    let url = bucket.url();
    let remove = || {
        let command = ["key", "remove", "--log-stopped", "--json", "-s", &url];
        tikv_pitr(&[&command[..], &["--master-key", &new, "--old-key", &old]].concat())
    };

    bucket.fail("DELETE", "", 403);
    let error = remove().error().to_string();
    assert!(
        error.contains("still opens") && error.contains("allow deletions"),
        "{error}"
    );
    bucket.mend();
    assert_eq!(remove().json()["master_keys"], serde_json::json!([new]));
    let with_old_key = on(&archive, &["key", "list"], &["--master-key", &old]);
    assert_ne!(with_old_key.code, 0);
}

#[test]
fn an_offline_key_opens_what_is_written_after_a_rotation() {
    let keys = [1, 2, 3].map(KeyFile::new);
    let [old, new, offline] = keys.each_ref().map(KeyFile::url);
    let (cluster, archive, _) = encrypted_archive(&old);
    for added in [&offline, &new] {
        on(
            &archive,
            &["key", "add", "--json"],
            &["--master-key", &old, "--new-key", added],
        )
        .json();
    }
    let at = log_for_a_while(&cluster, &archive, &["--master-key", &new]);
    assert_restores(&cluster, &archive.url(), at, &["--master-key", &offline]);

    let copy = Storage::new();
    on(
        &archive,
        &["archive", "copy", "--json"],
        &["--to", &copy.url()],
    )
    .json();
    on(
        &copy,
        &["key", "add"],
        &["--master-key", &new, "--new-key", &old],
    )
    .fails_with(11, &["keys of the source"]);
    // The next log makes a new key ring, which does not open the snapshots.
    for folder in ["tikv-pitr/keys", "tikv-pitr/catalog"] {
        std::fs::remove_dir_all(archive.dir().join(folder)).unwrap();
    }
    log_for_a_while(&cluster, &archive, &["--master-key", &new]);
    on(&archive, &["archive", "repair"], &["--from", &copy.url()])
        .fails_with(20, &["the key ring was lost"]);
}

#[test]
fn serve_with_a_key_refuses_a_running_plaintext_log_and_its_advice_encrypts_it() {
    let (cluster, archive, key) = (Cluster::start(), Storage::new(), KeyFile::new(1));
    let (client, url) = (Client::of(&cluster), archive.url());
    let plain_at = log_for_a_while(&cluster, &archive, &[]);
    cluster.log_start(&url).json();
    let serve =
        || Sidecar::start_with_args(&cluster, "", &["-s", &url, "--master-key", &key.url()]);
    let (code, log) = serve().wait_at_most(Duration::from_secs(120));
    assert!(code != 0 && log.contains("without encryption"), "{log}");

    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    let running = serve();
    wait_until("the log continues", || {
        running.said().contains("stay in plaintext")
    });
    let secret = noise(7, 100);
    client.put(b"secret", &secret);
    let at = client.now();
    cluster.wait_checkpoint(at);
    assert_eq!(
        files_with(archive.dir(), |bytes| contains(bytes, &secret)),
        [] as [PathBuf; 0]
    );
    assert_restores(&cluster, &url, at, &["--master-key", &key.url()]);
    assert_restores(&cluster, &url, plain_at, &[]);
}

#[test]
fn a_standalone_snapshot_is_encrypted_with_a_data_key_and_an_export_needs_a_decision() {
    let (master, data) = (KeyFile::new(1), KeyFile::new(2));
    let (cluster, archive, _) = encrypted_archive(&master.url());
    let (data_path, master_url) = (data.path(), master.url());
    let crypter = [
        "--crypter.method",
        "aes256-ctr",
        "--crypter.key-file",
        &data_path,
    ];
    let (taken, exported, decrypted) = (Storage::new(), Storage::new(), Storage::new());
    cluster
        .run(
            &[
                &["backup", "txn", "-s", &taken.url(), "--json"],
                &crypter[..],
            ]
            .concat(),
        )
        .json();
    let export = |to: &Storage, flags: &[&str]| {
        on(
            &archive,
            &[
                "snapshot",
                "export",
                "--to",
                &to.url(),
                "--master-key",
                &master_url,
            ],
            flags,
        )
    };
    export(&exported, &[]).fails_with(2, &["--decrypt"]);
    assert_eq!(
        (
            export(&exported, &crypter).code,
            export(&decrypted, &["--decrypt"]).code
        ),
        (0, 0)
    );

    for (snapshot, flags, keys) in [
        (&taken, &crypter[..], 2),
        (&exported, &crypter, 1),
        (&decrypted, &[], 1),
    ] {
        on(snapshot, &["verify", "data", "--json"], flags).json();
        let without_key = on(snapshot, &["verify", "data"], &[]);
        assert_eq!(
            (
                without_key.code == 0,
                without_key.stderr.contains("encrypted")
            ),
            (flags.is_empty(), !flags.is_empty()),
            "{}",
            without_key.stderr
        );
        let restored = Cluster::start()
            .run(&[&["restore", "txn", "-s", &snapshot.url(), "--json"], flags].concat())
            .json();
        assert_eq!(restored["keys"], keys);
    }
}

/// An archive of the first key, to which the second was added.
fn archive_with_two_keys(first: &str, second: &str) -> (Cluster, Storage) {
    let (cluster, archive, _) = encrypted_archive(first);
    on(
        &archive,
        &["key", "add", "--json"],
        &["--master-key", first, "--new-key", second],
    )
    .json();
    (cluster, archive)
}

#[test]
fn each_key_opens_what_the_writers_of_the_other_have_written() {
    let keys = [1, 2].map(KeyFile::new);
    let [first, second] = keys.each_ref().map(KeyFile::url);
    let ((cluster, archive), copy) = (archive_with_two_keys(&first, &second), Storage::new());
    let at = log_for_a_while(&cluster, &archive, &["--master-key", &second]);
    on(
        &archive,
        &["log", "compact", "--json"],
        &["--master-key", &second],
    )
    .json();
    assert!(!files_below(&archive.dir().join(SORTED_DIR)).is_empty());
    on(
        &archive,
        &["archive", "copy", "--json"],
        &["--to", &copy.url()],
    )
    .json();
    for (storage, key) in [(&archive, &first), (&archive, &second), (&copy, &first)] {
        on(
            storage,
            &["verify", "data", "--json"],
            &["--master-key", key],
        )
        .json();
        assert_restores(&cluster, &storage.url(), at, &["--master-key", key]);
    }
}

#[test]
fn key_add_and_serve_share_the_key_of_a_writer_that_encrypted_for_itself_only() {
    let keys = [1, 2].map(KeyFile::new);
    let [first, second] = keys.each_ref().map(KeyFile::url);
    let (cluster, archive) = archive_with_two_keys(&first, &second);
    log_for_a_while(&cluster, &archive, &["--master-key", &second]);
    // As TiKV and release f2dccb1b write their metas.
    for file in files_below(&archive.dir().join("v1/backupmeta")) {
        let mut meta = Metadata::decode(&std::fs::read(&file).unwrap()[..]).unwrap();
        for slice in meta
            .file_groups
            .iter_mut()
            .flat_map(|group| &mut group.data_files_info)
        {
            if let Some(Mode::MasterKeyBased(wrapped)) =
                &mut slice.file_encryption_info.as_mut().unwrap().mode
            {
                wrapped.data_key_encrypted_content.truncate(1);
            }
        }
        std::fs::write(file, meta.encode_to_vec()).unwrap();
    }
    let check = |archive| on(archive, &["key", "list"], &["--master-key", &first]);
    check(&archive).fails_with(2, &["tikv-pitr key add"]);

    let twin = Storage::new();
    crate::system::copy_dir(archive.dir(), twin.dir());
    on(
        &twin,
        &["key", "add", "--json"],
        &["--master-key", &first, "--new-key", &second],
    )
    .json();
    assert_eq!(check(&twin).code, 0);

    let _serve = Sidecar::start_with_args(
        &cluster,
        "",
        &["-s", &archive.url(), "--master-key", &second],
    );
    wait_until("the first key opens everything", || {
        check(&archive).code == 0
    });
}

#[test]
fn keys_are_read_from_standard_input_and_from_pipes() {
    let (key, new) = (KeyFile::new(1), KeyFile::new(2));
    let (_cluster, archive, _) = encrypted_archive(&key.url());
    for script in [
        r#"cat "$KEY" | "$0" verify restore -s "$URL" --master-key local:///dev/stdin"#,
        r#"mkfifo "$KEY.pipe"; cat "$KEY" > "$KEY.pipe" & timeout 120 "$0" verify data -s "$URL" --master-key "local://$KEY.pipe""#,
        r#""$0" key add -s "$URL" --master-key local://<(cat "$KEY") --new-key local://<(cat "$NEW")"#,
        r#""$0" key remove --log-stopped -s "$URL" --master-key local://<(cat "$NEW") --old-key local://<(cat "$KEY")"#,
    ] {
        let ran = Command::new("bash")
            .args(["-c", script, env!("CARGO_BIN_EXE_tikv-pitr")])
            .envs([
                ("KEY", key.path()),
                ("NEW", new.path()),
                ("URL", archive.url()),
            ])
            .env("XDG_CACHE_HOME", crate::command::cache_home())
            .output()
            .unwrap();
        assert!(ran.status.success(), "{script}: {ran:?}");
    }
    let codes =
        [key, new].map(|key| on(&archive, &["key", "list"], &["--master-key", &key.url()]).code);
    assert_eq!(codes, [2, 0]);
}

#[test]
fn serve_waits_for_a_key_file_that_is_not_mounted_yet() {
    let (cluster, archive, key) = (Cluster::start(), Storage::new(), KeyFile::new(1));
    let (client, url, unmounted) = (
        Client::of(&cluster),
        archive.url(),
        key.dir.path().join("unmounted"),
    );
    cluster
        .log_start_with(&url, &["--master-key", &key.url()])
        .json();
    std::fs::rename(key.path(), &unmounted).unwrap();
    let serve = Sidecar::start_with_args(&cluster, "", &["-s", &url, "--master-key", &key.url()]);
    wait_until("it reports the key", || {
        let health = serve.page("/healthz");
        ["503", "waiting for", &key.path()]
            .iter()
            .all(|text| health.contains(text))
    });
    serve.wait_status("failing");
    client.put(b"meanwhile", b"1");
    let at = client.now();
    std::fs::rename(&unmounted, key.path()).unwrap();
    cluster.wait_checkpoint(at);
    wait_until("it is healthy", || {
        serve.page("/healthz").contains("200 OK")
    });
    assert_restores(&cluster, &url, at, &["--master-key", &key.url()]);
}

#[test]
fn serve_waits_while_the_bucket_denies_access() {
    let (cluster, archive, key) = (Cluster::start(), Storage::new(), KeyFile::new(1));
    let bucket = Bucket::of(archive.dir());
    cluster
        .log_start_with(&bucket.url(), &["--master-key", &key.url()])
        .json();
    bucket.fail("*", "", 403);
    let serve = Sidecar::start_with_args(
        &cluster,
        "",
        &["-s", &bucket.url(), "--master-key", &key.url()],
    );
    serve.wait_status("the start of the log: permission denied");
    assert!(serve.page("/healthz").contains("503"));
    bucket.mend();
    cluster.wait_checkpoint(Client::of(&cluster).now());
    wait_until("it is healthy", || {
        serve.page("/healthz").contains("200 OK")
    });
}
