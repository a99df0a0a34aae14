//! Mistakes and early states that a new user meets.

use std::fs;

use pitr_format::object_name;
use pitr_lifecycle::Step;

use crate::archives::GoldenArchive;
use crate::command::tikv_pitr;
use crate::modelled::Modelled;

fn with_snapshot() -> Modelled {
    let mut archive = Modelled::from_empty();
    archive.put(b"key", b"old");
    archive.steps(&[Step::Snapshot]);
    archive.put(b"key", b"new");
    archive
}

#[test]
fn diff_from_before_the_archive_starts_at_its_earliest_point() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let url = archive.url();
    let diff = |from: &str| tikv_pitr(&["diff", "--count", "--since", from, "-s", &url]);
    let (early, exact) = (
        diff("2020-01-01T00:00:00Z"),
        diff(&archive.start_ts.to_string()),
    );
    assert_eq!((early.code, exact.code), (0, 0), "{}", early.stderr);
    assert_eq!(early.stdout, exact.stdout);
    let note = format!("comparing from {}", archive.start_ts);
    assert!(early.stderr.contains(&note), "{}", early.stderr);
    assert!(!exact.stderr.contains(&note), "{}", exact.stderr);
    // A time after the end is still refused.
    assert_eq!(diff("2080-01-01T00:00:00Z").code, 2);
}

#[test]
fn gaps_before_the_first_flush_reports_that_it_is_waiting() {
    let archive = GoldenArchive::with_head("log-basic");
    fs::remove_file(archive.file(&object_name::checkpoint_path(1))).unwrap();
    tikv_pitr(&["gaps", "-s", &archive.url()])
        .fails_with(10, &["PITR1402", "no checkpoint covers"]);
    fs::remove_dir_all(archive.file(object_name::META_DIR)).unwrap();
    tikv_pitr(&["gaps", "-s", &archive.url()])
        .fails_with(10, &["PITR1402", "waiting for the first flush"]);
}

#[test]
fn an_export_into_the_archive_is_refused() {
    let archive = with_snapshot();
    let url = archive.storage.url();
    let inside = format!("{url}/copy");
    tikv_pitr(&["snapshot", "export", "-s", &url, "--to", &inside])
        .fails_with(11, &["inside the archive"]);
    assert!(!archive.storage.dir().join("copy").exists());
}

#[test]
fn verify_data_of_a_directory_without_an_archive_fails() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("other file"), "").unwrap();
    tikv_pitr(&["verify", "data", "-s", dir.path().to_str().unwrap()])
        .fails_with(10, &["holds no archive"]);
}
