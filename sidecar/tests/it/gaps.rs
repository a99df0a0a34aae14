//! Objects that are gone are noticed, whatever took them; a restore brings nothing back without a word.

use std::fs;
use std::path::{Path, PathBuf};

use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::{META_DIR, META_INDEX_DIR};
use pitr_lifecycle::steps::Sealing;
use pitr_lifecycle::{Setup, Step, World};

use crate::archives::copy;
use crate::command::{Ran, tikv_pitr};
use crate::modelled::Modelled;
use crate::system::{Client, Cluster, Sidecar, Storage, load};

/// An archive of several flushes of one store, written by two sidecars one after the other.
fn written() -> Storage {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    for round in 0..2 {
        let sidecar = Sidecar::start(&source);
        for flush in 0..3 {
            client.write(&load(10 * round + flush));
            client.put(b"vol\xFDA1I", b"an inode of JuiceFS");
            source.wait_checkpoint(client.now());
        }
        sidecar.stop();
    }
    archive
}

/// All objects below a folder, sorted by name.
pub fn objects(archive: &Storage, folder: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![archive.dir().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => folders.push(path),
                false => found.push(path),
            }
        }
    }
    found.sort();
    found
}

/// Metas that refer to something: their names have no mark of an empty flush.
pub fn metas(archive: &Storage) -> Vec<PathBuf> {
    let mut metas = objects(archive, "v1/backupmeta");
    metas.retain(|path| !path.to_str().unwrap().contains("p0000000000000003"));
    metas
}

fn gaps(archive: &Storage) -> Ran {
    tikv_pitr(&["gaps", "-s", &archive.url(), "--json"])
}

pub fn remove(path: &Path) {
    fs::remove_file(path).unwrap();
}

#[test]
fn whatever_takes_objects_away_is_noticed() {
    let whole = written();
    let found = gaps(&whole).json();
    assert_eq!(found["completeness"], "proven", "{found}");
    assert!(metas(&whole).len() >= 4, "{:?}", metas(&whole));
    type Harm = fn(&Storage);
    let harms: [(&str, Harm); 6] = [
        ("a meta in the middle", |archive| {
            remove(&metas(archive)[2]);
        }),
        ("everything that is old", |archive| {
            let old = metas(archive)[1].clone();
            let old = objects(archive, "v1/backupmeta")
                .into_iter()
                .filter(|path| *path <= old);
            old.for_each(|path| remove(&path));
        }),
        ("the newest metas", |archive| {
            let new = metas(archive).pop().unwrap();
            let new = objects(archive, "v1/backupmeta")
                .into_iter()
                .filter(|path| *path >= new);
            new.for_each(|path| remove(&path));
        }),
        ("a log object", |archive| {
            let logs = objects(archive, "v1").into_iter();
            remove(
                &logs
                    .filter(|path| path.extension().unwrap() == "log")
                    .nth(1)
                    .unwrap(),
            );
        }),
        ("the head and the first meta", |archive| {
            remove(&archive.dir().join("backupmeta"));
            remove(&metas(archive)[0]);
        }),
        ("everything but the checkpoint", |archive| {
            objects(archive, "v1/backupmeta")
                .iter()
                .for_each(|path| remove(path));
        }),
    ];
    for (what, harm) in harms {
        let archive = Storage::new();
        copy(whole.dir(), archive.dir());
        harm(&archive);
        let ran = gaps(&archive);
        let code = if what == "a log object" { 20 } else { 22 };
        assert_eq!(ran.code, code, "{what}: {}{}", ran.stdout, ran.stderr);
        let ran = tikv_pitr(&["verify", "data", "-s", &archive.url()]);
        assert!(
            [20, 22].contains(&ran.code),
            "{what}: {}{}",
            ran.stdout,
            ran.stderr
        );
    }
}

#[test]
fn a_restore_refuses_an_archive_with_a_gap_unless_it_is_told_to() {
    let archive = written();
    let gone = metas(&archive)[2].clone();
    remove(&gone);
    let target = Cluster::start();
    let restore = |more: &[&str]| {
        let url = archive.url();
        target.run(&[&["restore", "point", "-s", &url][..], more].concat())
    };
    let name = gone.file_name().unwrap().to_str().unwrap();
    restore(&[]).fails_with(22, &["changes are missing", &name[..32], "--accept-gaps"]);
    restore(&["--dry-run"]).fails_with(22, &["changes are missing"]);
    let complete_until = {
        let found: serde_json::Value = serde_json::from_str(&gaps(&archive).stdout).unwrap();
        // Regions advance separately, so their gaps can have different times.
        let mut gaps = found["gaps"].as_array().unwrap().iter();
        assert!(gaps.any(|gap| gap["volumes"][0] == "vol"), "{found}");
        found["complete_until"]["tso"].to_string()
    };
    let before = Cluster::start();
    let url = archive.url();
    let before = before.run(&[
        "restore",
        "point",
        "-s",
        &url,
        "--restored-ts",
        &complete_until,
        "--json",
    ]);
    let before = before.json();
    assert_eq!(before["verified"], true, "{before}");
    assert_eq!(before["completeness"], "proven", "{before}");
    let ran = restore(&["--accept-gaps", "--json"]);
    assert_eq!(ran.code, 23, "{}", ran.stderr);
    let report: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(report["verified"], false, "{report}");
    assert_eq!(report["completeness"], "gaps", "{report}");
}

#[test]
fn what_an_earlier_look_kept_never_stands_for_an_object_that_is_gone() {
    let archive = written();
    // On a slow machine, there are enough flushes for an index. Readers would use its copy of the damaged meta.
    let index = archive.dir().join(META_INDEX_DIR);
    if index.exists() {
        fs::remove_dir_all(index).unwrap();
    }
    let first = gaps(&archive).json();
    assert_eq!(first, gaps(&archive).json());
    // Damage leaves the size as it was.
    let meta = metas(&archive)[1].clone();
    let whole = fs::read(&meta).unwrap();
    fs::write(&meta, vec![0xFF; whole.len()]).unwrap();
    assert_eq!(gaps(&archive).code, 20);
    fs::write(&meta, whole).unwrap();
    assert_eq!(first["completeness"], gaps(&archive).json()["completeness"]);
    remove(&meta);
    assert_eq!(gaps(&archive).code, 22);
}

#[test]
fn a_log_file_without_a_meta_is_a_known_loss_unless_serve_supervised_the_log() {
    let mut archive = Modelled {
        world: World::new(Setup {
            is_written_by_tikv: true,
            ..Setup::default()
        }),
        storage: Storage::new(),
    };
    for key in 64..67 {
        archive.steps(&[Step::Write(key), Step::FlushSealed(Sealing::Later)]);
    }
    let (url, at) = (archive.storage.url(), archive.world.checkpoint.to_string());
    let verify = || {
        tikv_pitr(&[
            "verify",
            "restore",
            "-s",
            &url,
            "--at",
            &at,
            "--accept-doubts",
        ])
    };

    remove(&archive.files(META_DIR, ".meta")[1]);
    let warned = verify();
    assert_eq!(warned.code, 0, "{}{}", warned.stdout, warned.stderr);

    for claim in archive.files(CLAIM_DIR, "") {
        remove(&claim);
    }
    verify().fails_with(23, &["a meta is probably lost"]);
}
