//! Each small object of an archive is lost, emptied, cut and changed by one bit: readers do without it, the log continues, and the
//! objects that others depend on come back.

use std::fs;
use std::path::{Path, PathBuf};

use pitr_format::catalog::{CURRENT, Catalog};
use pitr_format::object_name::CHECKPOINT_DIR;
use pitr_format::{Ts, backup_meta, checkpoint_ts, claim};

use crate::command::tikv_pitr;
use crate::encryption::files_below;
use crate::lineage::image_of;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};
use crate::troubles::assert_restores;

/// What becomes of a damaged object once `serve` runs.
#[derive(Clone, Copy)]
enum Outcome {
    /// It has its old content again.
    Restored,
    /// It has a content that passes this check.
    Replaced(fn(&[u8]) -> bool),
    /// Nothing depends on it.
    Ignored,
}

/// The objects. A folder stands for the last object in it.
const OBJECTS: [(&str, Outcome); 15] = [
    ("backupmeta", Outcome::Restored),
    ("backup.lock", Outcome::Ignored),
    ("v1_stream_trancate_safepoint.txt", Outcome::Restored),
    (CHECKPOINT_DIR, Outcome::Replaced(is_checkpoint)),
    ("tikv-pitr/start.json", Outcome::Restored),
    ("tikv-pitr/claim/", Outcome::Replaced(is_claim)),
    ("tikv-pitr/catalog/current", Outcome::Replaced(is_catalog)),
    ("tikv-pitr/catalog/generations/", Outcome::Ignored),
    ("tikv-pitr/catalog-additions", Outcome::Ignored),
    ("tikv-pitr/holds/audit.json", Outcome::Ignored),
    ("tikv-pitr/last-proof.json", Outcome::Ignored),
    ("tikv-pitr/last-verify-restore.json", Outcome::Ignored),
    ("tikv-pitr/pinned.json", Outcome::Ignored),
    ("tikv-pitr/cost.json", Outcome::Ignored),
    ("tikv-pitr/raw-keys.json", Outcome::Ignored),
];

fn is_checkpoint(bytes: &[u8]) -> bool {
    checkpoint_ts::decode(bytes).is_ok_and(|ts| ts.get() < 1 << 62)
}

fn is_claim(bytes: &[u8]) -> bool {
    claim::decode(bytes).is_ok()
}

fn is_catalog(bytes: &[u8]) -> bool {
    Catalog::decode(bytes).is_ok()
}

#[derive(Clone, Copy, Debug)]
enum Harm {
    Lost,
    Emptied,
    Cut,
    Flipped,
}

const HARMS: [Harm; 4] = [Harm::Lost, Harm::Emptied, Harm::Cut, Harm::Flipped];

impl Harm {
    fn inflict(self, file: &Path) {
        // An object that this archive lacks, or that is still empty, is made up.
        let stored = fs::read(file).ok().filter(|bytes| bytes.len() > 1);
        let mut bytes = stored.unwrap_or_else(|| b"{\"at\":123}".to_vec());
        let length = bytes.len();
        match self {
            Harm::Lost => return fs::remove_file(file).unwrap_or_default(),
            Harm::Emptied => bytes.clear(),
            Harm::Cut => bytes.truncate(length / 2),
            // This dates a checkpoint centuries ahead, and changes the cluster in `backupmeta`.
            Harm::Flipped if length == 8 => bytes[7] ^= 0x40,
            Harm::Flipped if backup_meta::decode(&bytes).is_ok() => bytes[1] ^= 1,
            Harm::Flipped => bytes[length / 2] ^= 1,
        }
        fs::write(file, bytes).unwrap();
    }
}

fn file_of(archive: &Storage, object: &str) -> PathBuf {
    let path = archive.dir().join(object);
    files_below(&path).pop().unwrap_or(path)
}

fn log(cluster: &Cluster, key: &str) -> Ts {
    let client = Client::of(cluster);
    client.put(key.as_bytes(), b"value");
    let written = client.now();
    cluster.wait_checkpoint(written);
    written
}

fn has_recorded_claim(archive: &Storage) -> bool {
    let bytes = fs::read(archive.dir().join(CURRENT)).unwrap_or_default();
    Catalog::decode(&bytes).is_ok_and(|catalog| catalog.claim.is_some())
}

/// A truncated archive with a snapshot and a pin, and a time after them.
fn logged(cluster: &Cluster, archive: &Storage) -> String {
    let url = archive.url();
    cluster.log_start(&url).json();
    let sidecar = Sidecar::start(cluster);
    log(cluster, "first");
    cluster
        .run(&["snapshot", "create", "-s", &url, "--json"])
        .json();
    let at = log(cluster, "second").to_string();
    wait_until("the catalog has the claim", || has_recorded_claim(archive));
    sidecar.stop();

    for command in [
        &["log", "truncate", "--until", &at, "--yes"][..],
        &["keep", "audit", "--at", &at],
        &["verify", "restore"],
    ] {
        tikv_pitr(&[command, &["-s", &url, "--json"]].concat()).json();
    }
    at
}

#[test]
fn no_small_object_stops_a_reader_or_the_log() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let at = logged(&cluster, &archive);
    let scan = |archive: &Storage, flags: &[&str]| {
        tikv_pitr(&[&["scan", "--at", &at, "-s", &archive.url()], flags].concat())
    };
    let expected = scan(&archive, &[]).stdout;
    assert_eq!(expected.lines().count(), 2, "{expected}");

    for (object, _) in OBJECTS {
        for harm in HARMS {
            let harmed = image_of(&archive);
            harm.inflict(&file_of(&harmed, object));
            let read = if object == CHECKPOINT_DIR {
                // Without its only checkpoint, the end of the log is unknown, which a reader has to accept.
                assert_ne!(scan(&harmed, &[]).code, 0, "{harm:?}");
                scan(&harmed, &["--accept-gaps"])
            } else {
                scan(&harmed, &[])
            };
            assert_eq!(
                (read.code, &read.stdout),
                (0, &expected),
                "{object}, {harm:?}: {}",
                read.stderr
            );
        }
    }

    // All at once, except for one of the two copies of the catalog.
    for harm in HARMS {
        let mut harmed = Vec::new();
        for (object, outcome) in OBJECTS {
            if !object.ends_with("generations/") {
                let file = file_of(&archive, object);
                harmed.push((object, outcome, fs::read(&file).ok()));
                harm.inflict(&file);
            }
        }

        let sidecar = Sidecar::start(&cluster);
        log(&cluster, &format!("{harm:?}"));
        for (object, outcome, before) in harmed {
            wait_until(&format!("{object} is written again: {harm:?}"), || {
                let now = fs::read(file_of(&archive, object)).ok();
                match outcome {
                    Outcome::Restored => now == before,
                    Outcome::Replaced(is_intact) => now.is_some_and(|now| is_intact(&now)),
                    Outcome::Ignored => true,
                }
            });
        }
        sidecar.stop();
    }

    let pins = tikv_pitr(&["keep", "-s", &archive.url(), "--json"]).json();
    assert_eq!(pins["held"][0]["name"], "audit", "{pins}");
    assert_restores(&cluster, &archive, &Cluster::start());
}
