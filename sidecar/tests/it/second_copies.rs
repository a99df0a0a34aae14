//! `archive copy` and `archive repair` as commands, and the copy job of `serve`. The life-cycle model interrupts them.

use std::path::PathBuf;

use pitr_format::{Ts, object_name};

use crate::bucket::Bucket;
use crate::command::{Ran, tikv_pitr};
use crate::encryption::{KeyFile, assert_restores, files_below, log_for_a_while};
use crate::lineage::image_of;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

pub fn copy(from: &str, to: &str) -> Ran {
    tikv_pitr(&["archive", "copy", "-s", from, "--to", to, "--json"])
}

fn logged() -> (Cluster, Storage, Ts) {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    Client::of(&cluster).put(b"older", b"1");
    let at = log_for_a_while(&cluster, &archive, &[]);
    (cluster, archive, at)
}

fn first_of(archive: &Storage, extension: &str) -> PathBuf {
    files_below(archive.dir())
        .into_iter()
        .find(|file| file.extension().is_some_and(|found| found == extension))
        .unwrap()
}

fn flip_a_bit(file: &PathBuf) {
    let mut bytes = std::fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[test]
fn changed_bytes_of_a_copy_are_found_and_replaced_within_a_week() {
    let ((_cluster, archive, _), second) = (logged(), Storage::new());
    copy(&archive.url(), &second.url()).json();
    let let_a_week_pass = || {
        let storage = pitr_storage::open_url(&second.url()).unwrap();
        let clock = pitr_env::SystemClock::new();
        let updating = pitr_archive::catalog::update(storage.as_ref(), &clock, |catalog| {
            catalog.evidence.log_read_at = catalog.evidence.log_read_at.earlier(7 * 24 * 3_600_000);
        });
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(updating).unwrap();
    };

    let file = first_of(&second, "log");
    let intact = std::fs::read(&file).unwrap();
    flip_a_bit(&file);
    let_a_week_pass();
    copy(&archive.url(), &second.url()).json();
    assert_eq!(std::fs::read(&file).unwrap(), intact);

    flip_a_bit(&file);
    flip_a_bit(&archive.dir().join(file.strip_prefix(second.dir()).unwrap()));
    let_a_week_pass();
    assert_eq!(copy(&archive.url(), &second.url()).code, 20);
}

#[test]
fn a_new_copy_of_an_archive_with_server_side_encryption_needs_a_choice_of_its_own() {
    const CONFIG: &str = r#"{"security":{"encryption":{"data-encryption-method":"aes256-ctr"}}}"#;
    let cluster = Cluster::start_with(|config| {
        config.advertise_status_addrs = vec![crate::stores::always_answering(CONFIG).to_string()];
    });
    let archive = Storage::new();
    let bucket = Bucket::of(archive.dir());
    let second = Storage::new();
    let url = format!("{}&sse=aws:kms", bucket.url());
    let flags = ["-s", &url, "--copy-to", &second.url()];

    let serve = Sidecar::start_with_args(&cluster, "", &flags);
    wait_until("the copy is refused", || {
        let status = cluster.run(&["status", "--json"]);
        status.stdout.contains("encrypts its data at rest")
    });
    serve.stop();
    assert!(files_below(second.dir()).is_empty());

    let flags = [&flags[..], &["--log.crypter.method", "plaintext"]].concat();
    let serve = Sidecar::start_with_args(&cluster, "", &flags);
    wait_until("the copy begins", || {
        second.dir().join(object_name::BACKUP_META).exists()
    });
    serve.stop();
}

#[test]
fn serve_maintains_a_copy_that_outlives_the_archive_and_reports_its_lag() {
    let (cluster, archive, second, key) = (
        Cluster::start(),
        Storage::new(),
        Storage::new(),
        KeyFile::new(1),
    );
    let (client, bucket) = (Client::of(&cluster), Bucket::of(second.dir()));
    client.put(b"older", b"1");
    let flags = [
        "-s",
        &archive.url(),
        "--master-key",
        &key.url(),
        "--copy-to",
        &bucket.url(),
    ];
    let serve = Sidecar::start_with_args(&cluster, "copy.interval = \"1s\"", &flags);
    let shown = || cluster.run(&["status", "--json"]).shown()["copies"][0].clone();
    let wait_copied = || {
        client.put(client.now().to_string().as_bytes(), b"newer");
        let at = client.now();
        wait_until("the copy has the write", || {
            shown()["latest"]["tso"].as_u64() >= Some(at.get())
        });
        at
    };
    wait_until("the first snapshot", || {
        serve.said().contains("a snapshot was taken")
    });
    wait_copied();
    assert!(
        serve
            .page("/metrics")
            .contains("tikv_pitr_copy_lag_seconds{copy=")
    );
    assert_eq!(cluster.run(&["status", "--max-copy-lag", "1h"]).code, 0);
    assert!(!serve.page("/config").contains("secret-access-key"));

    for kind in ["log", "sst"] {
        let lost = first_of(&second, kind);
        std::fs::remove_file(&lost).unwrap();
        wait_until("the object is copied again", || lost.exists());
    }
    wait_copied();

    bucket.fail("PUT", "", 403);
    wait_until("status shows the failure", || {
        shown()["problem"].is_string()
    });
    cluster
        .run(&["status", "--max-copy-lag", "1ms"])
        .fails_with(21, &["a second copy lags"]);
    assert!(
        serve
            .page("/metrics")
            .lines()
            .any(|line| line.starts_with("tikv_pitr_copy_failures{") && !line.ends_with(" 0"))
    );
    bucket.mend();
    let at = wait_copied();
    serve.stop();

    let without_copy = Sidecar::start_with_args(&cluster, "", &flags[..4]);
    wait_until("the record is removed", || {
        without_copy
            .said()
            .contains("the copy is no longer maintained")
    });
    assert_ne!(cluster.run(&["status", "--max-copy-lag", "1h"]).code, 0);
    let read = cluster
        .run(&["status", "--copy", &second.url(), "--json"])
        .shown();
    assert!(
        read["copies"][0]["latest"]["tso"].as_u64() >= Some(at.get()),
        "{read}"
    );
    without_copy.stop();
    drop(archive);
    assert_restores(&cluster, &second.url(), at, &["--master-key", &key.url()]);
}

#[test]
fn the_source_is_only_read_and_the_copy_can_be_under_a_retention_policy() {
    let ((cluster, archive, _), second) = (logged(), Storage::new());
    let (source, vault) = (Bucket::of(archive.dir()), Bucket::of(second.dir()));
    vault.retain(true);
    let mut at = Ts::ZERO;
    for _ in 0..4 {
        at = log_for_a_while(&cluster, &archive, &[]);
        copy(&source.url(), &vault.url()).json();
    }
    assert_eq!(copy(&source.url(), &vault.url()).json()["objects"], 0);
    assert_eq!(
        ["PUT", "POST", "DELETE"].map(|method| source.count(method, "")),
        [0; 3]
    );
    assert_restores(&cluster, &vault.url(), at, &[]);
}

#[test]
fn the_advice_for_damage_repairs_the_archive() {
    let ((cluster, archive, at), second) = (logged(), Storage::new());
    let url = archive.url();
    copy(&url, &second.url()).json();
    flip_a_bit(&first_of(&archive, "log"));
    std::fs::remove_file(first_of(&archive, "sst")).unwrap();
    tikv_pitr(&["verify", "data", "-s", &url]).fails_with(
        20,
        &[&format!("`tikv-pitr archive repair -s {url} --from COPY`")],
    );

    let repair = |flags: &[&str]| {
        tikv_pitr(
            &[
                &[
                    "archive",
                    "repair",
                    "-s",
                    &url,
                    "--from",
                    &second.url(),
                    "--json",
                ],
                flags,
            ]
            .concat(),
        )
    };
    let before = files_below(archive.dir());
    assert_eq!(
        (repair(&["--dry-run"]).code, files_below(archive.dir())),
        (20, before)
    );
    assert_eq!(repair(&[]).json()["repaired_objects"], 2);
    assert_restores(&cluster, &url, at, &[]);
    tikv_pitr(&["verify", "data", "-s", &url, "--json"]).json();

    // A changed digit leaves the description of a snapshot valid JSON.
    let mut files = files_below(archive.dir()).into_iter();
    let head = files
        .find(|file| file.ends_with(object_name::SNAPSHOT_HEAD))
        .unwrap();
    let intact = std::fs::read(&head).unwrap();
    let mut changed: serde_json::Value = serde_json::from_slice(&intact).unwrap();
    changed["ts"] = (changed["ts"].as_u64().unwrap() ^ 1).into();
    std::fs::write(&head, changed.to_string()).unwrap();
    assert_eq!(repair(&[]).json()["repaired_objects"], 1);
    assert_eq!(std::fs::read(&head).unwrap(), intact);

    // Damage on both sides is reported, and does not spread.
    let (own, other) = (first_of(&archive, "log"), first_of(&second, "log"));
    std::fs::remove_file(&own).unwrap();
    flip_a_bit(&other);
    assert_eq!((repair(&[]).code, own.exists()), (20, false));
}

#[test]
fn a_damaged_object_is_not_copied_and_its_time_is_not_claimed() {
    let ((_, archive, at), second) = (logged(), Storage::new());
    flip_a_bit(&first_of(&archive, "log"));
    let copied = copy(&archive.url(), &second.url());
    assert_eq!(
        (copied.code, &copied.error()["code"]),
        (20, &"PITR1418".into())
    );
    assert!(
        files_below(second.dir())
            .iter()
            .all(|file| file.extension().is_none_or(|kind| kind != "log"))
    );
    assert_ne!(
        tikv_pitr(&["scan", "-s", &second.url(), "--at", &at.to_string()]).code,
        0
    );
}

#[test]
fn only_an_empty_storage_or_its_own_copy_is_written_and_no_log_continues_in_a_copy() {
    let ((cluster, archive, _), (_, other, _), second) = (logged(), logged(), Storage::new());
    copy(&other.url(), &second.url()).json();
    let before = [&archive, &other, &second].map(|storage| files_below(storage.dir()));
    for to in [
        archive.url(),
        format!("{}/inside", archive.url()),
        other.url(),
        second.url(),
    ] {
        assert_eq!(
            copy(&archive.url(), &to).error()["code"],
            "PITR1417",
            "{to}"
        );
        let following = tikv_pitr(&[
            "archive",
            "copy",
            "-s",
            &archive.url(),
            "--to",
            &to,
            "--follow",
        ]);
        following.fails_with(11, &["PITR1417"]);
    }
    assert_ne!(copy(&Storage::new().url(), &second.url()).code, 0);
    assert_ne!(
        tikv_pitr(&[
            "archive",
            "repair",
            "-s",
            &archive.url(),
            "--from",
            &second.url()
        ])
        .code,
        0
    );
    assert_eq!(
        [&archive, &other, &second].map(|storage| files_below(storage.dir())),
        before
    );

    let own = Storage::new();
    copy(&archive.url(), &own.url()).json();
    assert_eq!(cluster.log_start(&own.url()).error()["code"], "PITR1417");
}

/// BR's replication records how far the objects of a replicated bucket have arrived.
#[test]
fn no_reader_goes_past_the_safe_checkpoint_of_a_replicated_bucket() {
    let (cluster, archive, safe) = logged();
    let (later, url) = (log_for_a_while(&cluster, &archive, &[]), archive.url());
    let state = archive
        .dir()
        .join(pitr_format::object_name::REPLICATION_STATE);
    std::fs::create_dir_all(state.parent().unwrap()).unwrap();
    std::fs::write(
        &state,
        format!(r#"{{"last_checkpoint":{safe},"synced_ts":{safe}}}"#),
    )
    .unwrap();
    assert_eq!(
        tikv_pitr(&["log", "metadata", "-s", &url, "--json"]).json()["max"]["tso"],
        safe.get()
    );
    assert_ne!(
        tikv_pitr(&["scan", "-s", &url, "--at", &later.to_string()]).code,
        0
    );
    assert_restores(&cluster, &url, safe, &[]);
    std::fs::write(&state, "{").unwrap();
    assert_ne!(
        tikv_pitr(&["scan", "-s", &url, "--at", &later.to_string()]).code,
        0
    );
}

#[test]
fn a_copy_that_can_restore_nothing_is_a_failure() {
    let ((_cluster, archive, _), second) = (logged(), Storage::new());
    copy(&archive.url(), &second.url()).json();
    std::fs::remove_dir_all(second.dir().join("bases")).unwrap();
    copy(&archive.url(), &second.url()).json();
    assert!(first_of(&second, "sst").exists());

    for storage in [&archive, &second] {
        std::fs::remove_dir_all(storage.dir().join("bases")).unwrap();
    }
    copy(&archive.url(), &second.url()).fails_with(20, &["lost a snapshot"]);
    copy(&archive.url(), &Storage::new().url()).fails_with(20, &["PITR1418"]);
}

#[test]
fn a_checkpoint_that_is_too_low_and_a_damaged_truncation_point_are_repaired() {
    let ((cluster, archive, at), second) = (logged(), Storage::new());
    copy(&archive.url(), &second.url()).json();
    for checkpoint in files_below(&archive.dir().join(object_name::CHECKPOINT_DIR)) {
        std::fs::write(checkpoint, at.earlier(1).get().to_le_bytes()).unwrap();
    }
    std::fs::write(
        archive.dir().join(object_name::TRUNCATE_SAFEPOINT),
        "damaged",
    )
    .unwrap();
    let repaired = tikv_pitr(&[
        "archive",
        "repair",
        "-s",
        &archive.url(),
        "--from",
        &second.url(),
        "--json",
    ])
    .json();
    assert_eq!(repaired["repaired_objects"], 2);
    assert_restores(&cluster, &archive.url(), at, &[]);
    copy(&second.url(), &archive.url()).fails_with(11, &["PITR1417"]);
}

#[test]
fn any_object_that_is_missing_or_truncated_in_the_copy_is_copied_again() {
    let (cluster, archive, intact, key) = (
        Cluster::start(),
        Storage::new(),
        Storage::new(),
        KeyFile::new(1),
    );
    Client::of(&cluster).put(b"older", b"1");
    log_for_a_while(&cluster, &archive, &["--master-key", &key.url()]);
    let expected = copy(&archive.url(), &intact.url()).json();
    for file in files_below(intact.dir()) {
        let (name, bytes) = (
            file.strip_prefix(intact.dir()).unwrap(),
            std::fs::read(&file).unwrap(),
        );
        for is_missing in [true, false] {
            let second = image_of(&intact);
            let harmed = second.dir().join(name);
            std::fs::write(&harmed, &bytes[..bytes.len() / 2]).unwrap();
            if is_missing {
                std::fs::remove_file(&harmed).unwrap();
            }
            let ran = copy(&archive.url(), &second.url());
            assert_eq!(
                ran.code, 0,
                "{name:?}, missing: {is_missing}: {}",
                ran.stderr
            );
            assert_eq!(ran.json()["restorable"], expected["restorable"], "{name:?}");
            if name.ends_with(pitr_format::catalog::MARKER) {
                // Only its existence matters.
                assert!(harmed.exists());
                continue;
            }
            // Newer versions of these have other names.
            if !name.starts_with("tikv-pitr/catalog") && !name.starts_with("tikv-pitr/claim") {
                assert_eq!(
                    std::fs::read(&harmed).ok().as_ref(),
                    Some(&bytes),
                    "{name:?}"
                );
            }
        }
    }
}

#[test]
fn a_time_whose_log_is_lost_on_both_sides_is_not_offered_until_it_is_recovered() {
    let ((cluster, archive, at), second) = (logged(), Storage::new());
    copy(&archive.url(), &second.url()).json();
    let original = first_of(&archive, "log");
    let bytes = std::fs::read(&original).unwrap();
    std::fs::remove_file(&original).unwrap();
    std::fs::remove_file(first_of(&second, "log")).unwrap();
    for _ in 0..2 {
        copy(&archive.url(), &second.url())
            .fails_with(20, &["PITR1418", "could not be copied again", ".log"]);
    }
    let status = cluster
        .run(&["status", "--copy", &second.url(), "--json"])
        .shown();
    assert!(
        status["copies"][0]["latest"]["tso"].as_u64().unwrap() < at.get(),
        "{status}"
    );

    std::fs::write(original, bytes).unwrap();
    copy(&archive.url(), &second.url()).json();
    assert_restores(&cluster, &second.url(), at, &[]);
}
