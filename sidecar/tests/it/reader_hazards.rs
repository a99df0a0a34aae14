//! Every reader of an archive against every hazard, with cold and warm caches: all of them refuse the same, and warn of the same.

use std::fs;

use pitr_format::Ts;
use pitr_lifecycle::Step;

use crate::command::Ran;
use crate::modelled::{Modelled, flip_bit};
use crate::system::Cluster;
use crate::views::View;

const SETTING: &[u8] = b"a\xFDsetting";
const FILE: &[u8] = b"a\xFDA1";
const FILE_IN_HEX: &str = "hex:61FD4131";
const NEWEST: &str = "the newest value";

/// A reader of a point in time, and whether its answer has the digest of all keys or the value of [`FILE`].
struct Reader {
    name: &'static str,
    read: fn(&Modelled, &str) -> Ran,
    answer: Answer,
}

enum Answer {
    Digest,
    Value,
    Text(&'static str),
}

/// `snapshot create --from-archive` is the last one, because it changes what the others read.
const READERS: [Reader; 10] = [
    Reader {
        name: "restore point",
        read: restore_into_cluster,
        answer: Answer::Digest,
    },
    Reader {
        name: "restore point --to",
        read: restore_into_directory,
        answer: Answer::Digest,
    },
    Reader {
        name: "verify restore",
        read: |archive, at| archive.run(&["verify", "restore", "--at", at]),
        answer: Answer::Digest,
    },
    Reader {
        name: "view",
        read: |archive, at| View::scan_once(&archive.storage.url(), at),
        answer: Answer::Digest,
    },
    Reader {
        name: "get",
        read: |archive, at| archive.run(&["get", FILE_IN_HEX, "--at", at]),
        answer: Answer::Value,
    },
    Reader {
        name: "scan",
        read: |archive, at| archive.run(&["scan", "--at", at]),
        answer: Answer::Value,
    },
    Reader {
        name: "history",
        read: |archive, at| archive.run(&["history", FILE_IN_HEX, "--at", at]),
        answer: Answer::Value,
    },
    Reader {
        name: "diff",
        read: diff,
        answer: Answer::Text("\"bytes_before\":3,\"bytes_after\":16"),
    },
    Reader {
        name: "volumes",
        read: |archive, _| archive.run(&["volumes", "--count"]),
        answer: Answer::Text("\"keys\": 2"),
    },
    Reader {
        name: "snapshot create",
        read: |archive, at| archive.run(&["snapshot", "create", "--from-archive", "--at", at]),
        answer: Answer::Digest,
    },
];

fn restore_into_cluster(archive: &Modelled, at: &str) -> Ran {
    let url = archive.storage.url();
    Cluster::start().run(&[
        "restore",
        "point",
        "--json",
        "--keep-counters",
        "-s",
        &url,
        "--restored-ts",
        at,
    ])
}

fn restore_into_directory(archive: &Modelled, at: &str) -> Ran {
    let dir = tempfile::tempdir().unwrap();
    let to = format!("rocksdb:{}", dir.path().join("db").display());
    archive.run(&["restore", "point", "--to", &to, "--restored-ts", at])
}

fn diff(archive: &Modelled, at: &str) -> Ran {
    // The first flush after the snapshot.
    let from = Ts::compose(archive.world.start.physical_ms() + 6_000, 0);
    archive.run(&["diff", "--since", &from.to_string(), "--until", at])
}

enum Expected {
    Answer,
    Warning(&'static str),
    /// The answer, with exit code 23 and this text.
    Unverified(&'static str),
    Refusal(&'static str),
}

/// A volume, a snapshot of it, and three flushes since.
fn healthy() -> Modelled {
    let mut archive = Modelled::from_empty();
    archive
        .world
        .commit(SETTING, Some(br#"{"Name":"a","UUID":"first"}"#));
    archive.put(FILE, b"in the snapshot");
    archive.steps(&[Step::Snapshot]);
    for value in ["old", "newer", NEWEST] {
        archive.put(FILE, value.as_bytes());
    }
    archive
}

/// `hazard` changes the archive, and returns the time to read.
fn assert_readers_agree(hazard: fn(&mut Modelled) -> Ts, expected: &Expected, except: &[&str]) {
    let mut wrong = Vec::new();
    for is_warm in [false, true] {
        let mut archive = healthy();
        if is_warm {
            let at = archive.world.checkpoint.to_string();
            archive.run(&["gaps"]).json();
            for reader in READERS
                .iter()
                .filter(|reader| ["get", "scan", "history", "diff"].contains(&reader.name))
            {
                assert_eq!((reader.read)(&archive, &at).code, 0, "{}", reader.name);
            }
        }
        let at = hazard(&mut archive);
        for reader in READERS
            .iter()
            .filter(|reader| !except.contains(&reader.name))
        {
            let ran = (reader.read)(&archive, &at.to_string());
            let answer = match reader.answer {
                Answer::Digest => archive.digest(at),
                Answer::Value => hex::encode(NEWEST),
                Answer::Text(text) => text.to_owned(),
            };
            let is_answered = ran.code == 0 && ran.stdout.contains(&answer);
            let said = format!("{}{}", ran.stdout, ran.stderr);
            let is_expected = match expected {
                Expected::Answer => is_answered,
                Expected::Warning(text) => is_answered && said.contains(text),
                Expected::Unverified(text) => {
                    // A view serves nothing without consent.
                    let is_delivered = ran.stdout.contains(&answer);
                    let is_verified = ran.stdout.replace(' ', "").contains("\"verified\":true");
                    ran.code == 23
                        && said.contains(text)
                        && !is_verified
                        && is_delivered == (reader.name != "view")
                }
                Expected::Refusal(code) => ran.code != 0 && ran.stderr.contains(code),
            };
            if !is_expected {
                wrong.push(format!(
                    "{} (warm: {is_warm}) exits with {}: {said}",
                    reader.name, ran.code
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_lost_flush_is_refused() {
    let hazard = |archive: &mut Modelled| {
        let metas = archive.files("v1/backupmeta/", ".meta");
        fs::remove_file(&metas[metas.len() - 2]).unwrap();
        archive.world.checkpoint
    };
    assert_readers_agree(hazard, &Expected::Refusal("PITR1414"), &[]);
}

#[test]
fn a_damaged_log_file_is_refused() {
    let hazard = |archive: &mut Modelled| {
        flip_bit(archive.files("v1/", ".log").last().unwrap());
        archive.world.checkpoint
    };
    assert_readers_agree(hazard, &Expected::Refusal("PITR1407"), &[]);
}

#[test]
fn keys_that_bypassed_the_log_are_refused() {
    let hazard = |archive: &mut Modelled| {
        archive.steps(&[Step::Bypass, Step::Flush]);
        archive.world.checkpoint
    };
    // They read one key, which is not among those.
    assert_readers_agree(hazard, &Expected::Refusal("PITR1414"), &["get", "history"]);
}

#[test]
fn a_volume_that_was_destroyed_and_formatted_again_is_refused() {
    let hazard = |archive: &mut Modelled| archive.put(SETTING, br#"{"Name":"a","UUID":"second"}"#);
    // It shows each version with its time, so those of the two volumes are not mixed up.
    // The first reader records the range delete, for which a snapshot from the archive has its own error.
    assert_readers_agree(
        hazard,
        &Expected::Refusal("PITR1515"),
        &["history", "snapshot create"],
    );
}

#[test]
fn a_snapshot_that_lost_a_file_is_avoided_with_a_warning() {
    let hazard = |archive: &mut Modelled| {
        fs::remove_file(&archive.files("bases/", ".sst")[0]).unwrap();
        archive.world.checkpoint
    };
    // It reads the whole log in any case.
    assert_readers_agree(
        hazard,
        &Expected::Warning("is damaged and is not used"),
        &["history"],
    );
}

#[test]
fn a_range_delete_that_may_have_happened_by_then_is_unverified() {
    let hazard = |archive: &mut Modelled| {
        let from = archive.world.checkpoint;
        archive.steps(&[Step::DeleteRange, Step::Flush]);
        Ts::compose(from.physical_ms() + 1500, 0)
    };
    // One takes no time, and the other refuses.
    let expected = Expected::Unverified("a range of keys was deleted");
    assert_readers_agree(hazard, &expected, &["volumes", "snapshot create"]);
}

#[test]
fn a_rounded_tso_is_refused() {
    let hazard = |archive: &mut Modelled| {
        let committed = archive.put(FILE, NEWEST.as_bytes());
        Ts::new(committed.get() + 64)
    };
    // One takes no time, and the others deliver no data.
    let except = ["volumes", "verify restore", "snapshot create"];
    assert_readers_agree(hazard, &Expected::Refusal("looks rounded"), &except);
}

#[test]
fn the_catalog_stands_in_for_the_lost_record_of_the_ranges() {
    let hazard = |archive: &mut Modelled| {
        fs::remove_file(archive.path("tikv-pitr/start.json")).unwrap();
        archive.world.checkpoint
    };
    assert_readers_agree(hazard, &Expected::Answer, &[]);
}
