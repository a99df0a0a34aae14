//! Sequences of ordinary commands in which two features meet, or in which something missing could be taken for "all is well".

use std::fs;

use pitr_format::Ts;
use pitr_format::ingested::Ingested;
use pitr_lifecycle::{Setup, Step, World};
use pitr_operations::ranges::prefix_range;
use sha2::{Digest as _, Sha256};

use crate::command::{cache_home, tikv_pitr};
use crate::modelled::{CATALOG, Modelled, flip_bit};
use crate::system::{Client, Cluster, Sidecar, Storage, copy_dir};

const SAFEPOINT: &str = "v1_stream_trancate_safepoint.txt";
const START_PROBE: &str = "tikv-pitr/start.json";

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
    let read = archive.run(&["scan", "--at", &held, "--base", &snapshot.url()]);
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
                .run(&["base", "make", "--at", &middle.to_string()])
                .json();
            assert_eq!(made["referenced_files"], 1);
        }
        flip_bit(&archive.files("bases/", "0_write.sst")[0]);
        if is_verified {
            archive
                .run(&["verify", "data"])
                .fails_with(20, &["0_write.sst"]);
        }
        archive.run(&["base", "make"]).json();
        let truncate = ["log", "truncate", "--keep-daily", "1", "--yes"];
        if is_referenced_before && !is_verified {
            archive.run(&truncate).fails_with(20, &["0_write.sst"]);
            archive.assert_restores(end);
            archive.run(&["base", "make"]).json();
        }
        assert_ne!(archive.run(&truncate).json()["flushes"], 0);
        archive.assert_restores(end);
    }
}

#[test]
fn an_archive_that_lost_its_ranges_is_restored_completely_or_refused() {
    let mut archive = Modelled::from_empty();
    archive.put(b"a1", b"outside of the ranges of BR");
    let end = archive.put(b"m1", b"inside");
    fs::remove_file(archive.path(START_PROBE)).unwrap();
    archive.assert_restores(end);
    let checked = archive.run(&["verify", "data"]);
    assert!(archive.path(START_PROBE).exists(), "{}", checked.stderr);

    // As a released version has left it.
    fs::remove_file(archive.path(START_PROBE)).unwrap();
    fs::remove_dir_all(archive.path(CATALOG)).unwrap();
    let truncate = ["log", "truncate", "--keep-daily", "1", "--yes"];
    for verb in [
        &["gaps"][..],
        &["verify", "restore"],
        &["base", "make"],
        &truncate,
    ] {
        archive.run(verb).fails_with(20, &[START_PROBE]);
    }
    let advice = archive.run(&["gaps"]).error().to_string().replace('\\', "");
    let (first, last) = (
        advice.find("{\"task\"").unwrap(),
        advice.find("false}").unwrap(),
    );
    fs::write(
        archive.path(START_PROBE),
        &advice[first..last + "false}".len()],
    )
    .unwrap();
    assert_eq!(
        archive.run(&["scan", "--log-only"]).stdout.lines().count(),
        2
    );
}

#[test]
fn a_snapshot_that_saw_a_later_range_delete_is_not_used_for_earlier_times() {
    let mut archive = Modelled::from_empty();
    archive.steps(&[Step::Bypass, Step::Snapshot]);
    archive.put(b"a1", b"1");
    archive.steps(&[Step::SnapshotDuringBypass, Step::Flush]);
    let found = archive.files("bases/", "/backupmeta");
    let name = found[1].parent().unwrap().file_name().unwrap();
    let at = Ts::new(name.to_str().unwrap().parse().unwrap());
    assert!(archive.world.model.at(at).contains_key(&b"w1"[..]));
    archive.assert_restores(at);
    archive.assert_restores(Ts::new(at.get() + 1));
}

#[test]
fn a_log_is_not_continued_across_any_restore_since_it_was_stopped() {
    let (cluster, all, part) = (Cluster::start(), Storage::new(), Storage::new());
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    let start = |name: &str, storage: &Storage, more: &[&str]| {
        let verb = [
            "log",
            "start",
            "--json",
            "--task-name",
            name,
            "-s",
            &storage.url(),
        ];
        cluster.run(&[&verb[..], more].concat())
    };
    let log_and_stop = |name: &str| {
        cluster.wait_checkpoint(client.now());
        cluster
            .run(&["log", "stop", "--json", "--task-name", name])
            .json();
    };
    start("t", &all, &[]).json();
    for volume in ["photos", "docs"] {
        let setting = format!(r#"{{"Name":"{volume}","UUID":"{volume}"}}"#);
        client.put(
            &[volume.as_bytes(), b"\xFDsetting"].concat(),
            setting.as_bytes(),
        );
    }
    log_and_stop("t");
    // Only the first copy will be among its keys.
    start("t", &part, &["--prefix", "photos"]).json();
    log_and_stop("t");
    for volume in ["photos", "docs"] {
        let copy = format!("{volume}-copy");
        let verb = [
            "restore",
            "point",
            "--json",
            "--volume",
            volume,
            "--as",
            &copy,
            "-s",
            &all.url(),
        ];
        cluster.run(&verb).json();
    }
    start("t", &part, &["--prefix", "photos"]).fails_with(11, &["PITR1319"]);
    sidecar.stop();
}

#[test]
fn a_damaged_cache_of_queries_is_made_again() {
    let mut archive = Modelled::with_older_data();
    archive.steps(&[Step::Snapshot]);
    archive.put(b"a2", b"1");
    let home = tempfile::tempdir_in(cache_home().parent().unwrap()).unwrap();
    let scan = || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tikv-pitr"));
        command.args(["scan", "--json", "-s", &archive.storage.url()]);
        let output = command.env("XDG_CACHE_HOME", home.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().count()
    };
    assert_eq!(scan(), 5);
    let mut folders = vec![home.path().to_owned()];
    let mut damaged = 0;
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let intact = fs::read(&path).unwrap();
            let mut changed = intact.clone();
            changed.iter_mut().take(18).for_each(|byte| *byte ^= 1);
            for wrong in [changed, vec![0; intact.len()], Vec::new()] {
                fs::write(&path, wrong).unwrap();
                assert_eq!(scan(), 5, "{}", path.display());
            }
            damaged += 1;
        }
    }
    assert!(damaged >= 2, "{damaged}");
}

#[test]
fn the_loss_of_the_only_snapshot_is_damage() {
    let mut archive = Modelled::from_empty();
    archive.put(b"a1", b"1");
    archive.steps(&[Step::Snapshot]);
    archive.put(b"a1", b"2");
    archive
        .run(&["log", "truncate", "--keep-daily", "1", "--yes"])
        .json();
    fs::remove_file(&archive.files("bases/", "/backupmeta")[0]).unwrap();
    for verb in [&["gaps"][..], &["verify", "data"], &["verify", "restore"]] {
        let ran = archive.run(verb);
        let said = format!("{}{}", ran.stdout, ran.stderr);
        assert!(
            ran.code != 0 && said.contains("backupmeta"),
            "{verb:?}: {said}"
        );
    }
}

#[test]
fn a_check_of_nothing_does_not_pass() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    let stat = tikv_pitr(&["archive", "stat", "--json", "-s", &url]);
    stat.fails_with(10, &[]);
    cluster.log_start(&url).json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    client.put(b"vol\xFDsetting", br#"{"Name":"vol","UUID":"u"}"#);
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let verify =
        |volume| cluster.run(&["verify", "live", "--json", "-s", &url, "--volume", volume]);
    verify("vol").json();
    verify("vlo").fails_with(10, &[]);
}

#[test]
fn a_snapshot_in_a_storage_of_its_own_is_verified() {
    let (mut archive, snapshot) = (Modelled::with_older_data(), Storage::new());
    archive.steps(&[Step::SnapshotElsewhere]);
    World::export(&archive.world.elsewhere[0].1, snapshot.dir());
    let verify = || tikv_pitr(&["verify", "data", "--json", "-s", &snapshot.url()]);
    verify().json();
    flip_bit(&snapshot.dir().join("1/0_write.sst"));
    verify().fails_with(20, &["0_write.sst"]);
}

#[test]
fn a_snapshot_file_of_10_mb_is_read_with_the_least_memory() {
    let mut archive = Modelled::from_empty();
    for number in 0..100u32 {
        let noise =
            (0..3200u32).flat_map(|part| Sha256::digest((number << 16 | part).to_le_bytes()));
        archive.world.commit(
            format!("a{number}").as_bytes(),
            Some(&noise.collect::<Vec<_>>()),
        );
    }
    archive.steps(&[Step::Flush, Step::Snapshot]);
    let end = archive.put(b"a1", b"1");
    assert!(
        archive.files("bases/", "0_default.sst")[0]
            .metadata()
            .unwrap()
            .len()
            > 10_000_000
    );
    archive
        .run(&["scan", "--limit", "1", "--memory", "16MiB"])
        .json();
    let made = archive.run(&["base", "make", "--memory", "16MiB"]).json();
    assert_eq!(made["scan_digest"], archive.digest(end));
}

#[test]
fn base_make_succeeds_when_nothing_has_changed() {
    let mut archive = Modelled::from_empty();
    let end = archive.put(b"a1", b"1");
    for existed in [false, true] {
        let made = archive.run(&["base", "make"]).json();
        assert_eq!(made["existed"], existed);
        assert_eq!(made["scan_digest"], archive.digest(end));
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
            (right.parse::<u64>().unwrap() + 10).to_string(),
        )
        .unwrap();
        if !has_catalog {
            fs::remove_dir_all(archive.path(CATALOG)).unwrap();
        }
        keep_daily(&archive, "7");
        keep_daily(&archive, "7");
        archive
            .run(&["log", "truncate", "--until", "latest", "--yes"])
            .json();
        fs::write(archive.path(SAFEPOINT), right).unwrap();
        if !has_catalog {
            let checked = archive.run(&["verify", "data"]);
            assert!((checked.stdout + &checked.stderr).contains("delete `tikv-pitr/catalog/`"));
            fs::remove_dir_all(archive.path(CATALOG)).unwrap();
        }
        archive.assert_restores(archive.world.checkpoint);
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
    archive.assert_restores(early);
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
    fs::create_dir_all(archive.path("tikv-pitr/ingested")).unwrap();
    fs::write(archive.path(&open.path()), open.encode()).unwrap();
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

#[test]
fn keys_that_bypassed_a_log_of_tikv_are_missed_although_it_has_no_meta() {
    let setup = Setup {
        is_written_by_tikv: true,
        ..Setup::default()
    };
    let mut archive = Modelled {
        world: World::new(setup),
        storage: Storage::new(),
    };
    archive.steps(&[Step::Snapshot, Step::Bypass, Step::Flush]);
    let at = archive.world.checkpoint.to_string();
    archive
        .run(&["verify", "restore", "--at", &at])
        .fails_with(22, &["past the log"]);
}

#[test]
fn a_snapshot_that_was_repaired_is_used_again_if_nothing_else_leads_past_a_gap() {
    let mut archive = Modelled::from_empty();
    archive.steps(&[Step::Bypass, Step::Snapshot]);
    let end = archive.put(b"a1", b"1");
    let file = &archive.files("bases/", ".sst")[0];
    flip_bit(file);
    archive
        .run(&["verify", "restore", "--at", "latest"])
        .fails_with(20, &["SHA-256"]);
    flip_bit(file);
    archive.assert_restores(end);
    assert_eq!(archive.run(&["scan"]).stdout.lines().count(), 3);
}
