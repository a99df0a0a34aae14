//! Sequences of ordinary commands in which two features meet, or in which something missing could be taken for "all is well".

use std::fs;

use pitr_format::Ts;
use pitr_format::catalog::{CATALOG_DIR, MARKER};
use pitr_lifecycle::{Setup, Step, World};
use sha2::{Digest as _, Sha256};

use crate::command::{cache_home, tikv_pitr};
use crate::modelled::{Modelled, flip_bit};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const START_PROBE: &str = "tikv-pitr/start.json";

#[test]
fn a_log_that_lost_its_ranges_is_not_continued_with_guessed_ones() {
    let cluster = Cluster::start();
    let archive = Storage::new();
    cluster
        .log_start_with(&archive.url(), &["--prefix", "key/"])
        .json();
    let sidecar = Sidecar::start(&cluster);
    cluster.wait_checkpoint(Client::of(&cluster).now());
    cluster
        .run(&["log", "stop", "--task-name", "t", "--json"])
        .json();
    sidecar.stop();
    fs::remove_dir_all(archive.dir().join(CATALOG_DIR)).unwrap();
    fs::remove_file(archive.dir().join(MARKER)).unwrap();
    fs::remove_file(archive.dir().join(START_PROBE)).unwrap();

    cluster
        .log_start(&archive.url())
        .fails_with(20, &[START_PROBE]);
    let serve = Sidecar::start_with_args(&cluster, "", &["-s", &archive.url()]);
    wait_until("`serve` refuses the archive", || {
        serve
            .said()
            .contains("it is not known which keys the log covers")
    });

    assert!(!archive.dir().join(START_PROBE).exists());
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
    archive.remove_catalog();
    let truncate = ["log", "truncate", "--keep-daily", "1", "--yes"];
    for verb in [
        &["gaps"][..],
        &["verify", "restore"],
        &["snapshot", "create", "--from-archive"],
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
            .run(&["log", "stop", "--wait", "0s", "--json", "--task-name", name])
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
    for has_catalog in [true, false] {
        for verb in [
            &["gaps"][..],
            &["verify", "restore"],
            &["snapshot", "create", "--from-archive"],
            &["verify", "data"],
        ] {
            if !has_catalog {
                archive.remove_catalog();
            }
            let ran = archive.run(verb);
            let said = format!("{}{}", ran.stdout, ran.stderr);
            let is_named = said.contains("backupmeta") && !said.contains("meanwhile");
            assert!(ran.code != 0 && is_named, "{verb:?}: {said}");
        }
    }
}

#[test]
fn status_reports_the_loss_of_the_only_snapshot_and_a_new_one_follows() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&cluster), archive.url());
    client.put(b"older", b"1");
    cluster.log_start_with(&url, &["--with-snapshot"]).json();
    let sidecar = Sidecar::start(&cluster);
    cluster.wait_checkpoint(client.now());
    // A coordinator could replace the snapshot before `status` reports its loss.
    sidecar.stop();
    let sidecar = Sidecar::start_with(&cluster, "coordinator = false");
    sidecar.wait_status("\"has_flushed\":true");
    wait_until("all is well", || cluster.run(&["status"]).code == 0);
    cluster.run(&["status", "--json"]).json();
    let snapshot = fs::read_dir(archive.dir().join("bases")).unwrap().next();
    fs::remove_file(snapshot.unwrap().unwrap().path().join("backupmeta")).unwrap();
    let status = cluster.run(&["status"]);
    let said = status.stdout + &status.stderr;
    assert!(status.code != 0 && said.contains("backupmeta"), "{said}");
    sidecar.stop();

    let sidecar = Sidecar::start_with(&cluster, "snapshot-interval = \"40s\"\n");
    wait_until("a new snapshot restores the older key", || {
        let read = tikv_pitr(&["get", "older", "--raw", "-s", &url]);
        read.stdout == "1"
    });
    sidecar.stop();
}

#[test]
fn a_snapshot_that_has_lost_its_list_does_not_count_as_the_newest_one() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    Client::of(&cluster).put(b"older", b"1");
    let snapshots_after_start = || {
        cluster.log_start_with(&url, &["--with-snapshot"]).json();
        let folders = fs::read_dir(archive.dir().join("bases")).unwrap();
        Vec::from_iter(folders.map(|folder| folder.unwrap().path()))
    };
    let first = snapshots_after_start();
    assert_eq!(snapshots_after_start(), first);
    fs::remove_file(first[0].join("backupmeta")).unwrap();
    // It is finished again if GC allows that, or else another one is taken.
    let has_list = |folder: &std::path::PathBuf| folder.join("backupmeta").exists();
    assert!(snapshots_after_start().iter().any(has_list));
    let verified = tikv_pitr(&["verify", "restore", "-s", &url, "--json"]);
    assert_eq!(verified.json()["keys"], 1);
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
    let made = archive
        .run(&["snapshot", "create", "--from-archive", "--memory", "16MiB"])
        .json();
    assert_eq!(made["scan_digest"], archive.digest(end));
}

#[test]
fn a_snapshot_from_the_archive_succeeds_when_nothing_has_changed() {
    let mut archive = Modelled::from_empty();
    let end = archive.put(b"a1", b"1");
    for existed in [false, true] {
        let made = archive
            .run(&["snapshot", "create", "--from-archive"])
            .json();
        assert_eq!(made["existed"], existed);
        assert_eq!(made["scan_digest"], archive.digest(end));
    }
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
        .fails_with(22, &["bypassing the log"]);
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
