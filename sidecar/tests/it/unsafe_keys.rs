//! Keys that TiKV's own log backup ignores or can abort with, and plaintext in an encrypted archive.

use std::path::PathBuf;

use pitr_cluster::tasks::keys;
use pitr_proto::metapb::Store;
use serde_json::Value;

use crate::builtin::{BACKS_UP, start_into};
use crate::command::{Ran, tikv_pitr};
use crate::encryption::{KeyFile, files_below, log_for_a_while};
use crate::kms::Emulator;
use crate::pauses::Keys;
use crate::recorder::Recorder;
use crate::stores::always_answering;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const ALLOW: &str = "--allow-unsafe-version";
const OWN_LOG_OFF: &str = r#"{"log-backup":{"enable":false}}"#;

fn with_own_log(version: &str) -> Cluster {
    Cluster::start_with(|config| {
        config.store_version = version.to_owned();
        config.advertise_status_addrs = vec![always_answering(BACKS_UP).to_string()];
    })
}

fn reconfigured(cluster: Cluster, page: &'static str) -> Cluster {
    cluster.again_with(|config| {
        config.advertise_status_addrs = vec![always_answering(page).to_string()]
    })
}

fn log(cluster: &Cluster, args: &[&str]) -> Ran {
    cluster.run(&[&["log"], args, &["--task-name", "t", "--json"]].concat())
}

fn hazards(cluster: &Cluster) -> Vec<Value> {
    let status = cluster.log_status();
    let found = status["tasks"][0]["hazards"]
        .as_array()
        .into_iter()
        .flatten();
    found.map(|hazard| hazard["name"].clone()).collect()
}

fn wait_metric(serve: &Sidecar, name: &str, value: u8) {
    let line = format!("tikv_pitr_{name}{{task=\"t\"}} {value}");
    wait_until(&line, || serve.page("/metrics").contains(&line));
}

fn settings(archive: &Storage, key: &str) -> String {
    format!(
        "storage.url = {:?}\nencryption.master-keys = [{key:?}]\n",
        archive.url()
    )
}

#[test]
fn a_new_task_with_an_unsafe_key_is_refused_before_anything_is_written() {
    let (file, kms) = (KeyFile::new(1), Emulator::start());
    let (file_url, path, kms_url) = (file.url(), file.path(), kms.aws("right"));
    let google = kms.google("right");
    let both = format!("{file_url},{kms_url}");
    let data_key = [
        "--log.crypter.method",
        "aes256-ctr",
        "--log.crypter.key-file",
        &path,
    ];
    for (version, flags, harm) in [
        ("7.5.7", &["--master-key", &file_url][..], "plaintext"),
        ("8.1.2", &data_key, "plaintext"),
        ("8.3.0", &["--master-key", &kms_url], "plaintext"),
        ("8.5.7", &["--master-key", &kms_url], "abort"),
        ("8.5.7", &["--master-key", &both], "abort"),
        (
            "8.5.7",
            &["--master-key", &google],
            "cloudkms.locations.generateRandomBytes",
        ),
    ] {
        let (cluster, archive) = (with_own_log(version), Storage::new());
        let url = archive.url();
        // TiKV also loads a task that is meant for sidecars.
        for source in ["builtin", "cdc"] {
            let refused = cluster.log_start_with(&url, &[flags, &["--source", source]].concat());
            // Sidecars can abort the older versions, which is reported first.
            let is_too_old = source == "cdc" && version != "8.5.7";
            let harm = if is_too_old { "abort" } else { harm };
            refused.fails_with(11, &["PITR1107", version, harm, ALLOW]);
        }
        assert_eq!(files_below(archive.dir()), Vec::<PathBuf>::new());
        let started = start_into(&cluster, &url, &[flags, &[ALLOW]].concat());
        assert!(started.json().to_string().contains(harm));
    }
}

#[test]
fn the_recommended_alternatives_are_accepted() {
    let (file, kms) = (KeyFile::new(1), Emulator::start());
    for (version, page, key) in [
        ("8.4.0", BACKS_UP, file.url()),
        ("8.5.7", OWN_LOG_OFF, kms.aws("right")),
        ("8.5.7", OWN_LOG_OFF, kms.google("right")),
    ] {
        let (cluster, archive) = (reconfigured(with_own_log(version), page), Storage::new());
        cluster
            .log_start_with(&archive.url(), &["--master-key", &key])
            .json();
        assert!(hazards(&cluster).is_empty(), "{version}");
        log(&cluster, &["stop", "--wait", "0s"]).json();
    }
}

#[test]
fn serve_and_check_refuse_a_configured_key_that_tikv_ignores() {
    let (cluster, archive, key) = (with_own_log("7.5.7"), Storage::new(), KeyFile::new(1));
    let lines = settings(&archive, &key.url());
    let (code, output) = Sidecar::start_builtin(&cluster, &lines).wait();
    assert!(code == 11 && output.contains("plaintext"), "{output}");

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        format!("pd-endpoints = {:?}\n{lines}", cluster.pds()),
    )
    .unwrap();
    let checked = tikv_pitr(&["check", "--config", file.path().to_str().unwrap()]).stdout;
    assert!(
        checked
            .lines()
            .any(|line| line.starts_with("FAIL") && line.contains("plaintext")),
        "{checked}"
    );

    let allowed = Sidecar::start_builtin(
        &cluster,
        &format!("{lines}task-name = \"t\"\nallow-unsafe-version = true"),
    );
    wait_metric(&allowed, "version_hazards", 1);
    allowed.stop();
}

#[test]
fn an_adopted_task_continues_and_is_reported_until_its_store_is_upgraded() {
    let (cluster, archive, key) = (with_own_log("8.1.2"), Storage::new(), KeyFile::new(1));
    start_into(
        &cluster,
        &archive.url(),
        &["--master-key", &key.url(), ALLOW],
    )
    .json();
    let serve = Sidecar::start_builtin(&cluster, &settings(&archive, &key.url()));
    wait_metric(&serve, "version_hazards", 1);
    assert_eq!(hazards(&cluster), ["ignores_log_key"]);
    for command in ["status", "check"] {
        let output = cluster.run(&[command]).stdout;
        assert!(output.contains("writes plaintext"), "{output}");
    }
    wait_until("the page has the hazard", || {
        serve.page("/").contains("writes plaintext")
    });
    let cluster = cluster.again_with(|config| config.store_version = "8.5.7".to_owned());
    wait_metric(&serve, "version_hazards", 0);
    assert!(hazards(&cluster).is_empty());
    serve.stop();
}

#[test]
fn a_store_that_joins_with_an_unsafe_version_is_reported() {
    let (mut cluster, archive, key) = (with_own_log("8.5.7"), Storage::new(), KeyFile::new(1));
    let recorder = Recorder::before(&mut cluster);
    start_into(&cluster, &archive.url(), &["--master-key", &key.url()]).json();
    let serve = Sidecar::start_builtin(&cluster, "");
    wait_metric(&serve, "version_hazards", 0);
    recorder.add_store(Store {
        id: 77,
        version: "8.1.2".to_owned(),
        status_address: always_answering(BACKS_UP).to_string(),
        ..Store::default()
    });
    wait_metric(&serve, "version_hazards", 1);
    assert_eq!(hazards(&cluster), ["ignores_log_key"]);
    let task = &cluster.log_status()["tasks"][0];
    assert_eq!(task["status"], "NORMAL");
    assert!(task["hazards"].to_string().contains("8.1.2"), "{task}");
    serve.stop();
}

#[test]
fn a_kms_task_is_changed_only_while_no_tikv_has_it_loaded() {
    let (cluster, archive, kms) = (with_own_log("8.5.7"), Storage::new(), Emulator::start());
    let (url, key) = (archive.url(), kms.aws("right"));
    start_into(&cluster, &url, &["--master-key", &key, ALLOW]).json();
    assert_eq!(hazards(&cluster), ["kms_aborts"]);
    let other_keys = format!("{key},{}", kms.aws("other"));
    let renewal = [
        "start",
        "--source",
        "cdc",
        "-s",
        &url,
        "--master-key",
        &other_keys,
    ];
    for change in [&["pause"][..], &["stop", "--wait", "0s"], &renewal] {
        log(&cluster, change).fails_with(11, &["PITR1107", "Restart the TiKVs"]);
    }
    assert_eq!(cluster.log_status()["tasks"][0]["status"], "NORMAL");

    let cluster = reconfigured(cluster, "no configuration");
    log(&cluster, &["pause"]).fails_with(11, &["status address"]);
    let cluster = reconfigured(cluster, OWN_LOG_OFF);
    log(&cluster, &["pause"]).json();

    let cluster = reconfigured(cluster, BACKS_UP);
    log(&cluster, &["resume"]).fails_with(11, &["key add"]);
    log(&cluster, &["resume", ALLOW]).json();
    log(&cluster, &["pause", ALLOW]).json();
    log(&cluster, &["stop", "--wait", "0s"]).json();
}

#[test]
fn the_coordinator_does_not_pause_a_kms_task_at_its_lag_limit() {
    let (cluster, archive, kms) = (with_own_log("8.5.7"), Storage::new(), Emulator::start());
    start_into(
        &cluster,
        &archive.url(),
        &["--master-key", &kms.aws("right"), ALLOW, "--start-ts=-55s"],
    )
    .json();
    let serve = Sidecar::start_builtin(&cluster, "pause-lag-limit = \"1m\"");
    wait_until("the pause is skipped", || {
        serve.said().contains("but is not paused")
    });
    assert_eq!(Keys::of(&cluster).get(&keys::pause("t")), None);
    serve.stop();
}

/// Adds flushes as a writer leaves them that ignores the key, and returns their files.
fn add_plaintext(archive: &Storage) -> Vec<PathBuf> {
    let plain = Storage::new();
    log_for_a_while(&Cluster::start(), &plain, &[]);
    let mut added = Vec::new();
    for file in files_below(&plain.dir().join("v1")) {
        if file
            .extension()
            .is_some_and(|kind| kind == "log" || kind == "meta")
        {
            let to = archive.dir().join(file.strip_prefix(plain.dir()).unwrap());
            std::fs::create_dir_all(to.parent().unwrap()).unwrap();
            std::fs::rename(&file, &to).unwrap();
            added.push(to);
        }
    }
    added
}

fn reports_new_plaintext(cluster: &Cluster, archive: &Storage, key: &KeyFile, serve: &Sidecar) {
    wait_metric(serve, "plaintext_written", 0);
    assert!(hazards(cluster).is_empty());
    let added = add_plaintext(archive);
    wait_metric(serve, "plaintext_written", 1);
    assert_eq!(hazards(cluster), ["plaintext_written"]);
    let names_the_file = |text: &str| {
        let mut names = added
            .iter()
            .map(|file| file.file_name().unwrap().to_str().unwrap());
        names.any(|name| {
            text.lines()
                .any(|line| line.contains("plaintext") && line.contains(name))
        })
    };
    let status = cluster.run(&["status"]);
    assert_eq!(status.code, 21, "{}", status.stdout);
    assert!(names_the_file(&status.stdout), "{}", status.stdout);
    wait_until("the page has the plaintext", || {
        serve.page("/").contains("plaintext was written")
    });
    let verified = tikv_pitr(&[
        "verify",
        "data",
        "-s",
        &archive.url(),
        "--master-key",
        &key.url(),
    ]);
    assert!(names_the_file(&verified.stderr), "{}", verified.stderr);

    for file in added.iter().rev() {
        std::fs::remove_file(file).unwrap();
    }
    wait_metric(serve, "plaintext_written", 0);
    assert!(hazards(cluster).is_empty());
}

#[test]
fn new_plaintext_in_a_log_of_sidecars_is_reported_and_that_from_before_the_key_is_not() {
    let (cluster, archive, key) = (Cluster::start(), Storage::new(), KeyFile::new(1));
    log_for_a_while(&cluster, &archive, &[]);
    cluster
        .log_start_with(&archive.url(), &["--master-key", &key.url()])
        .json();
    let (sidecar, client) = (Sidecar::start(&cluster), Client::of(&cluster));
    client.put(b"encrypted", b"1");
    cluster.wait_checkpoint(client.now());
    reports_new_plaintext(&cluster, &archive, &key, &sidecar);
    sidecar.stop();
}

#[test]
fn new_plaintext_in_an_adopted_log_of_tikv_is_reported() {
    let (cluster, archive, key) = (with_own_log("8.5.7"), Storage::new(), KeyFile::new(1));
    start_into(&cluster, &archive.url(), &["--master-key", &key.url()]).json();
    // Neither `br` nor older versions write it.
    Keys::of(&cluster).delete(&format!("/tikv-pitr/v1/plaintext/{}", archive.url()));
    let serve = Sidecar::start_builtin(&cluster, "");
    reports_new_plaintext(&cluster, &archive, &key, &serve);
    serve.stop();
}
