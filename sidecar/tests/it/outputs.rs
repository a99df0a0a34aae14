//! Output that cannot be written: an error of every verb, unless the reader has closed the pipe.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::archives::GoldenArchive;
use crate::command::{Ran, tikv_pitr, tikv_pitr_into};
use crate::system::{Cluster, Storage};

/// Runs a verb as if the disk behind its `> file` were full.
fn onto_a_full_disk(args: &[&str]) -> Ran {
    let full = File::options().write(true).open("/dev/full").unwrap();
    tikv_pitr_into(full, args)
}

#[track_caller]
fn tells_of_lost_output(args: &[&str]) {
    let ran = onto_a_full_disk(args);
    assert_eq!(ran.code, 30, "{args:?}: {}", ran.stderr);
    for text in ["PITR1012", "No space left on device", "stdout"] {
        assert!(ran.stderr.contains(text), "{args:?}: {}", ran.stderr);
    }
}

/// The words of every verb, as its manual page is named.
fn verbs() -> Vec<Vec<String>> {
    let pages = tikv_pitr(&["man", "--json"]).json();
    let pages = pages["pages"].as_array().unwrap().clone();
    let known = ["speed-test"];
    let words = |file: &str| {
        let name = file.trim_end_matches(".1").trim_start_matches("tikv-pitr");
        let name = name.trim_start_matches('-');
        match known.contains(&name) || name.is_empty() {
            true => vec![name.to_owned()],
            false => name.split('-').map(str::to_owned).collect(),
        }
    };
    let files = pages.iter().map(|page| page["file"].as_str().unwrap());
    files.map(words).collect()
}

#[test]
fn no_help_is_lost_in_silence() {
    let verbs = verbs();
    assert!(verbs.len() > 30, "{verbs:?}");
    for words in verbs {
        let mut args: Vec<_> = words.iter().map(String::as_str).collect();
        args.retain(|word| !word.is_empty());
        args.push("--help");
        tells_of_lost_output(&args);
    }
    tells_of_lost_output(&["--version"]);
}

#[test]
fn every_verb_without_a_cluster_fails_when_its_output_is_lost() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let url = archive.url();
    let log = archive.objects(".log").remove(0);
    let config = archive.file("c.toml");
    std::fs::write(&config, "pd-endpoints = [\"a:1\"]\nstore-id = 1\n").unwrap();
    let config = config.to_str().unwrap();
    let of_archive: [&[&str]; 10] = [
        &["archive", "ls"],
        &["archive", "stat"],
        &["archive", "cat", &log],
        &["archive", "cat", "backupmeta"],
        &["archive", "find", "--contains", "a"],
        &["gaps"],
        &["log", "metadata"],
        &["restore", "point", "--dry-run"],
        &["verify", "data"],
        &["volumes"],
    ];
    for verb in of_archive {
        tells_of_lost_output(&[verb, &["-s", &url]].concat());
        tells_of_lost_output(&[verb, &["-s", &url, "--json"]].concat());
    }
    let others: [&[&str]; 9] = [
        &["completions", "bash"],
        &["config", "check", "--config", config],
        &["config", "show", "--config", config],
        &["config", "schema"],
        &["explain"],
        &["explain", "1012"],
        &["man"],
        &["speed-test", "--time", "1ms"],
        &["version"],
    ];
    for verb in others {
        tells_of_lost_output(verb);
        tells_of_lost_output(&[verb, &["--json"]].concat());
    }
}

/// What was asked for is done all the same, and said to be.
#[test]
fn a_verb_that_changes_a_cluster_does_its_work_before_it_tells_of_lost_output() {
    let (cluster, storage) = (Cluster::start(), Storage::new());
    let (pd, url) = (cluster.pd(), storage.url());
    let start = ["log", "start", "--task-name", "t", "-s", &url, "-u", &pd];
    tells_of_lost_output(&start);
    assert_eq!(cluster.log_status()["tasks"][0]["name"], "t");
    for verb in [&["log", "list"][..], &["volumes"], &["verify", "scan"]] {
        tells_of_lost_output(&[verb, &["-u", &pd, "--json"]].concat());
    }
    // Nobody would see the next page either.
    tells_of_lost_output(&["status", "--watch", "1h", "-u", &pd]);
    tells_of_lost_output(&["log", "stop", "--wait", "0s", "--task-name", "t", "-u", &pd]);
    assert_eq!(cluster.log_status()["tasks"], serde_json::json!([]));
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    tells_of_lost_output(&["restore", "point", "-s", &archive.url(), "-u", &pd]);
    let (digest, keys) = cluster.scan_digest(pitr_format::Ts::new(archive.end_ts));
    assert!(keys > 0, "{digest}");
}

#[test]
fn a_verb_whose_reader_has_gone_ends_quietly() {
    let archive = GoldenArchive::with_head("log-basic");
    let mut child = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(["archive", "find", "--contains", "", "-s", &archive.url()])
        .args(["--until", &archive.end_ts.to_string()])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().is_ok());
    drop(lines);
    let ended = child.wait_with_output().unwrap();
    assert_eq!(
        (ended.status.code(), &ended.stderr[..]),
        (Some(0), &b""[..])
    );
}
