//! Objects and files of 8 GiB are refused by name, by a process that has 1.5 GB.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use crate::command::{Ran, cache_home};
use crate::encryption::{files_below, log_for_a_while};
use crate::lineage::image_of;
use crate::system::{Client, Cluster, Storage};

/// The file is sparse.
fn inflate(file: &Path) {
    let file = File::options().write(true).open(file).unwrap();
    file.set_len(8 << 30).unwrap();
}

fn run_with_little_memory(args: &[&str]) -> Ran {
    let output = Command::new("bash")
        .args(["-c", "ulimit -d 1500000 && exec \"$@\"", "bash"])
        .arg(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(args)
        .env("XDG_CACHE_HOME", cache_home())
        .output()
        .unwrap();
    Ran {
        code: output.status.code().expect("it does not abort"),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[test]
fn an_oversized_object_is_named_or_not_needed() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    Client::of(&cluster).put(b"older", b"1");
    let at = log_for_a_while(&cluster, &archive, &[]).to_string();
    let scan =
        |archive: &Storage| run_with_little_memory(&["scan", "--at", &at, "-s", &archive.url()]);
    let expected = scan(&archive).stdout;
    assert_eq!(expected.lines().count(), 2, "{expected}");

    let mut refusals = 0;
    for file in files_below(archive.dir()) {
        let object = file.strip_prefix(archive.dir()).unwrap();
        let (harmed, name) = (image_of(&archive), object.to_str().unwrap());
        inflate(&harmed.dir().join(object));

        let read = scan(&harmed);
        let verified = run_with_little_memory(&["verify", "data", "-s", &harmed.url()]);

        assert!(read.code != 0 || read.stdout == expected, "{name}");
        for ran in [read, verified].iter().filter(|ran| ran.code != 0) {
            let messages = format!("{}{}", ran.stdout, ran.stderr);
            let file_name = name.rsplit('/').next().unwrap();
            assert!(messages.contains(file_name), "{name}: {messages}");
            refusals += 1;
        }
    }
    assert!(refusals > 0);
}

#[test]
fn an_oversized_input_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("huge");
    fs::write(&file, "").unwrap();
    inflate(&file);

    let file = file.to_str().unwrap();
    for command in [
        &["serve", "--config"][..],
        &["config", "check", "--config"],
        &["status", "--config"],
        &["operator", "import"],
    ] {
        let ran = run_with_little_memory(&[command, &[file]].concat());
        assert_ne!(ran.code, 0);
        let is_named = ran.stderr.contains(file) && ran.stderr.contains("longer than");
        assert!(is_named, "{command:?}: {}", ran.stderr);
    }
}
