//! A restore that cannot proceed reports the store, the cause and the remedy, once.

use std::io::{BufRead, BufReader};

use crate::archives::GoldenArchive;
use crate::recorder::Recorder;
use crate::resumed_restores::{end_of, start_restore};
use crate::spread_restores::start_worker;
use crate::system::{Client, Cluster};

const UPLOAD: &str = "import_sstpb.ImportSST/Upload";

#[test]
fn a_store_that_is_down_is_named_before_the_first_write() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let target = Cluster::start_with(|config| config.stores = 3);
    let down = target.playground.addresses().pop().unwrap();
    target.playground.stop_store(down.id).unwrap();
    let restore = ["restore", "point", "-s", &archive.url(), "--json"];
    let store = format!("store {} at {}", down.id, down.store);
    let texts = [
        &store,
        "nothing was written",
        "start the store",
        "store delete",
    ];
    target.run(&restore).fails_with(75, &texts);
    assert_eq!(target.scan_digest(Client::of(&target).now()).1, 0);
    target.playground.start_store(down.id).unwrap();
    assert_eq!(target.run(&restore).json()["verified"], true);
}

/// The output of a restore whose uploads fail with `error` until it has warned.
fn output_of(error: &'static str, has_worker: bool, flags: &[&str]) -> String {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let (mut target, url) = (Cluster::start(), archive.url());
    let proxy = Recorder::before(&mut target);
    let _worker = has_worker.then(|| start_worker(&target, &url));
    proxy.fail(UPLOAD, error);
    let mut restoring = start_restore(&target, &[&["point", "-s", &url], flags].concat());
    let lines = BufReader::new(restoring.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let mut output = String::new();
    for line in lines {
        if line.contains("keeps trying") {
            proxy.mend();
        }
        output += &line;
    }
    let report = end_of(restoring).json();
    assert_eq!(report["verified"], true);
    assert_eq!(report["workers"][0]["partitions"] == 1, has_worker);
    assert_eq!(
        output.matches("store 1 at 127.0.0.1:").count(),
        1,
        "{output}"
    );
    output
}

#[test]
fn a_full_disk_gets_one_warning_and_retries_need_verbose() {
    for (has_worker, flags) in [(false, &[][..]), (true, &[]), (false, &["--verbose"])] {
        // The status with which TiKV refuses an upload.
        let output = output_of("DiskSpaceNotEnough", has_worker, flags);
        assert!(
            output.contains("out of disk space") && output.contains("free space"),
            "{output}"
        );
        assert_eq!(
            output.contains("restore_retries"),
            !flags.is_empty(),
            "{output}"
        );
    }
}

#[test]
fn any_other_lasting_error_gets_one_warning() {
    let output = output_of("ResourceNotEnough", false, &[]);
    assert_eq!(output.matches("ResourceNotEnough").count(), 1, "{output}");
}
