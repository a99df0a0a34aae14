//! `log truncate` beside holds, damage and restores: it removes nothing that a retained time needs.

use std::fs;

use pitr_format::Ts;
use pitr_format::ingested::Ingested;
use pitr_lifecycle::{Step, World};
use pitr_notation::ranges::prefix_range;

use crate::command::tikv_pitr;
use crate::modelled::{CATALOG, Modelled, flip_bit};
use crate::small_objects::change_catalog;
use crate::system::{Storage, copy_dir};

const SAFEPOINT: &str = "v1_stream_trancate_safepoint.txt";

#[test]
fn keep_daily_does_not_shorten_a_younger_history_nor_remove_a_held_time() {
    for (days, is_held) in [("7", false), ("7", true), ("1", true)] {
        let mut archive = Modelled::with_older_data();
        archive.steps(&[Step::Snapshot]);
        let early = archive.put(b"a1", b"early");
        archive.put(b"a1", b"late");
        archive.steps(&[Step::Snapshot, Step::Flush]);
        if is_held {
            archive
                .run(&["keep", "audit", "--at", &early.to_string()])
                .json();
        }
        archive
            .run(&["log", "truncate", "--keep-daily", days, "--yes"])
            .json();
        archive.assert_restores(early);
    }
}

#[test]
fn a_hold_protects_the_log_since_a_snapshot_that_lies_elsewhere() {
    let (mut archive, snapshot) = (Modelled::with_older_data(), Storage::new());
    archive.steps(&[Step::SnapshotElsewhere]);
    World::export(&archive.world.elsewhere[0].1, snapshot.dir());
    archive.put(b"a2", b"before the hold");
    let held = archive.put(b"m2", b"held").to_string();
    let end = archive.put(b"m2", b"later").to_string();
    archive.run(&["keep", "audit", "--at", &held]).json();
    archive
        .run(&["log", "truncate", "--until", &end, "--yes"])
        .json();
    let read = archive.run(&["scan", "--at", &held, "--snapshot", &snapshot.url()]);
    assert!(
        read.stdout.contains(&hex::encode("before the hold")),
        "{}",
        read.stderr
    );
}

#[test]
fn the_log_stays_until_a_snapshot_without_damage_can_take_its_place() {
    for (is_verified, is_referenced_before) in
        [(false, false), (true, false), (false, true), (true, true)]
    {
        let mut archive = Modelled::from_empty();
        archive.put(b"a1", b"only in the first file");
        archive.steps(&[Step::Snapshot]);
        let middle = archive.put(b"z1", b"1");
        archive.put(b"z1", b"2");
        let end = archive.world.checkpoint;
        if is_referenced_before {
            let made = archive
                .run(&[
                    "snapshot",
                    "create",
                    "--from-archive",
                    "--at",
                    &middle.to_string(),
                ])
                .json();
            assert_eq!(made["referenced_files"], 1);
        }
        flip_bit(&archive.files("bases/", "0_write.sst")[0]);
        if is_verified {
            archive
                .run(&["verify", "data"])
                .fails_with(20, &["0_write.sst"]);
        }
        archive
            .run(&["snapshot", "create", "--from-archive"])
            .json();
        let truncate = ["log", "truncate", "--keep-daily", "1", "--yes"];
        if is_referenced_before && !is_verified {
            archive.run(&truncate).fails_with(20, &["0_write.sst"]);
            archive.assert_restores(end);
            archive
                .run(&["snapshot", "create", "--from-archive"])
                .json();
        }
        assert_ne!(archive.run(&truncate).json()["flushes"], 0);
        archive.assert_restores(end);
    }
}

/// Two snapshots, and the time of a write between them.
fn with_two_snapshots() -> (Modelled, Ts) {
    let mut archive = Modelled::with_older_data();
    archive.steps(&[Step::Snapshot]);
    let early = archive.put(b"a1", b"early");
    archive.steps(&[Step::Snapshot]);
    archive.put(b"a1", b"late");
    (archive, early)
}

fn keep_daily(archive: &Modelled, days: &str) {
    archive
        .run(&["log", "truncate", "--keep-daily", days, "--yes"])
        .json();
}

#[test]
fn a_damaged_safepoint_does_not_remove_the_snapshot_that_it_hides() {
    for has_catalog in [true, false] {
        let (archive, _) = with_two_snapshots();
        keep_daily(&archive, "1");
        let right = fs::read_to_string(archive.path(SAFEPOINT)).unwrap();
        fs::write(
            archive.path(SAFEPOINT),
            (right.parse::<u64>().unwrap() + 11).to_string(),
        )
        .unwrap();
        if !has_catalog {
            archive.remove_catalog();
        }
        keep_daily(&archive, "7");
        keep_daily(&archive, "7");
        archive
            .run(&["log", "truncate", "--until", "latest", "--yes"])
            .json();
        if has_catalog {
            let checked = archive.run(&["verify", "data"]);
            assert!((checked.stdout + &checked.stderr).contains("is damaged: delete it"));
            fs::remove_file(archive.path(SAFEPOINT)).unwrap();
        } else {
            // The new catalog must not have adopted the wrong value.
            fs::write(archive.path(SAFEPOINT), right).unwrap();
        }
        archive.assert_restores(archive.world.checkpoint);
    }
}

#[test]
fn a_new_copy_does_not_adopt_a_safepoint_that_is_too_late() {
    for (is_truncated, has_catalog) in [(false, true), (true, true), (true, false)] {
        let ((archive, early), copy) = (with_two_snapshots(), Storage::new());
        let end = archive.world.checkpoint;
        if is_truncated {
            keep_daily(&archive, "1");
        }
        if !has_catalog {
            archive.remove_catalog();
        }
        fs::write(archive.path(SAFEPOINT), end.prev().to_string()).unwrap();

        archive
            .run(&["archive", "copy", "--to", &copy.url()])
            .json();

        let oldest = if is_truncated { end } else { early };
        let (url, at) = (copy.url(), oldest.to_string());
        let verified = tikv_pitr(&["verify", "restore", "--json", "-s", &url, "--at", &at]).json();
        assert_eq!(verified["scan_digest"], archive.digest(oldest));
    }
}

#[test]
fn objects_that_come_back_from_a_copy_after_a_truncation_are_not_removed_again() {
    let ((archive, early), copy) = (with_two_snapshots(), Storage::new());
    copy_dir(archive.storage.dir(), copy.dir());
    keep_daily(&archive, "1");
    copy_dir(copy.dir(), archive.storage.dir());
    fs::remove_file(archive.path(SAFEPOINT)).unwrap();
    keep_daily(&archive, "7");
    let checked = archive.run(&["verify", "data"]);
    assert!((checked.stdout + &checked.stderr).contains("delete `tikv-pitr/catalog/`"));
    fs::remove_dir_all(archive.path(CATALOG)).unwrap();
    let at = early.to_string();
    let restored = archive.run(&["verify", "restore", "--accept-doubts", "--at", &at]);
    assert_eq!(restored.json()["scan_digest"], archive.digest(early));
}

#[test]
fn a_lost_catalog_leaves_the_log_unproven_and_pinned_until_the_user_releases_it() {
    let (archive, early) = with_two_snapshots();
    let at = early.to_string();
    archive.run(&["keep", "audit", "--at", &at]).json();
    fs::remove_dir_all(archive.path(CATALOG)).unwrap();

    // Before and after the catalog is rebuilt.
    for _ in 0..2 {
        let restored = archive.run(&["verify", "restore", "--at", &at]);
        assert_eq!(restored.code, 23, "{}", restored.stderr);
        assert!((restored.stdout + &restored.stderr).contains("the catalog was lost"));
        keep_daily(&archive, "1");
        assert!(!archive.path(SAFEPOINT).exists());

        let checked = archive.run(&["verify", "data"]);
        assert!((checked.stdout + &checked.stderr).contains("release catalog-lost"));
    }

    archive.run(&["release", "catalog-lost"]).json();
    keep_daily(&archive, "1");
    assert!(archive.path(SAFEPOINT).exists());
}

#[test]
fn the_archive_does_not_begin_at_a_snapshot_that_was_taken_during_a_restore() {
    let (archive, early) = with_two_snapshots();
    let open = Ingested {
        begin: Ts::new(early.get() + 1),
        end: None,
        ranges: vec![prefix_range(b"w")],
        restore: "running".to_owned(),
    };
    change_catalog(&archive.storage, |catalog| catalog.put_gap(&open));
    keep_daily(&archive, "1");
    archive.assert_restores(early);
}

#[test]
fn a_snapshot_that_was_taken_during_a_restore_stays_for_the_other_keys() {
    let mut archive = Modelled::with_older_data();
    archive.steps(&[Step::SnapshotDuringBypass]);
    archive.put(b"a2", b"1");
    archive
        .run(&["log", "truncate", "--until", "latest", "--yes"])
        .json();
    assert_eq!(
        archive
            .run(&["scan", "--prefix", "a"])
            .stdout
            .lines()
            .count(),
        2
    );
}
