//! Each small object of an archive is lost, emptied, cut and changed by one bit: readers do without it, the log continues, and the
//! objects that others depend on come back.

use std::fs;
use std::path::{Path, PathBuf};

use pitr_catalog::catalog;
use pitr_catalog::states::store::INDEX_DIR;
use pitr_catalog::states::{STATE_RECORD, STATES_DIR};
use pitr_format::catalog::{CURRENT, Catalog, MARKER};
use pitr_format::ingested::Ingested;
use pitr_format::object_name::{CHECKPOINT_DIR, SNAPSHOT_HEAD};
use pitr_format::{Ts, backup_meta, checkpoint_ts, claim};
use serde_json::Value;

use crate::command::tikv_pitr;
use crate::encryption::files_below;
use crate::lineage::image_of;
use crate::second_copies::copy;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};
use crate::troubles::assert_restores;

/// What becomes of a damaged object once `serve` runs.
#[derive(Clone, Copy)]
enum Outcome {
    /// It has its old content again.
    Restored,
    /// It has a content that passes this check.
    Replaced(fn(&[u8]) -> bool),
    /// It is gone, or a lock that ends by itself.
    Expires,
    /// Nothing depends on it.
    Ignored,
}

/// The folder of the snapshot.
const SNAPSHOT: &str = "bases/<ts>/";

/// The objects. A folder stands for the last object in it.
const OBJECTS: [(&str, Outcome); 20] = [
    ("backupmeta", Outcome::Restored),
    ("backup.lock", Outcome::Ignored),
    ("v1_stream_trancate_safepoint.txt", Outcome::Restored),
    (CHECKPOINT_DIR, Outcome::Replaced(is_checkpoint)),
    ("truncating.lock", Outcome::Expires),
    ("truncating.lock.INTENT.0", Outcome::Expires),
    ("tikv-pitr/start.json", Outcome::Restored),
    ("tikv-pitr/claim/", Outcome::Replaced(is_claim)),
    ("tikv-pitr/catalog/current", Outcome::Replaced(is_catalog)),
    ("tikv-pitr/catalog/generations/", Outcome::Ignored),
    (MARKER, Outcome::Replaced(|_| true)),
    ("tikv-pitr/pinned.json", Outcome::Ignored),
    ("tikv-pitr/cost.json", Outcome::Ignored),
    ("tikv-pitr/raw-keys.json", Outcome::Ignored),
    ("tikv-pitr/br-backups.json", Outcome::Ignored),
    ("tikv-pitr/lock-probe.txt", Outcome::Ignored),
    ("tikv-pitr/embedded-writer", Outcome::Ignored),
    ("bases/<ts>/tikv-pitr/restored-files", Outcome::Ignored),
    ("bases/<ts>/tikv-pitr/file-digests", Outcome::Ignored),
    ("bases/<ts>/tikv-pitr/snapshot.json", Outcome::Restored),
];

/// Objects of a second copy, with the ends of their paths. No coordinator writes them again, so readers have to do without them.
const OBJECTS_OF_COPY: [(&str, &str); 3] = [
    ("v1/global_checkpoint/copy-<ts>.ts", ".ts"),
    ("copy-<ts>.ts.twin", ".ts.twin"),
    (SNAPSHOT_HEAD, SNAPSHOT_HEAD),
];

/// The objects of `STORED_FORMS.md` that are not in the table, and why.
const EXCEPTIONS: [(&str, &str); 20] = [
    (
        "v1/global_checkpoint/0.ts",
        "only TiKV's own log has it: `an_interval_below_that_of_tikv_is_requested` harms it",
    ),
    ("bases/<ts>/", DATA),
    ("tikv-pitr/bases/<ts>/", DATA),
    (
        STATES_DIR,
        "`assert_state_outlasts_harm` harms the index and a record. Damaged data is reported, and repaired from the second copy",
    ),
    ("tikv-pitr/metas/", COPIES),
    ("tikv-pitr/sorted/", COPIES),
    ("tikv-pitr/keys/<generation>", IN_REPAIR),
    ("tikv-pitr/holds/snapshot=<ts>.json", SUPERSEDED),
    ("tikv-pitr/holds/<name>.json", SUPERSEDED),
    ("tikv-pitr/ingested/<ts>.json", SUPERSEDED),
    ("tikv-pitr/catalog-additions", SUPERSEDED),
    ("tikv-pitr/last-proof.json", SUPERSEDED),
    ("tikv-pitr/last-verify-restore.json", SUPERSEDED),
    ("tikv-pitr/last-verify-live.json", SUPERSEDED),
    ("tikv-pitr/findings/<n>", SUPERSEDED),
    ("tikv-pitr/moved-out/", "nothing reads it"),
    (
        "tikv-pitr/snapshot-answers/",
        "a finished snapshot has none",
    ),
    (
        "tikv-pitr/seals/",
        "only TiKV's own log has them: `a_lost_or_damaged_seal_makes_its_time_unknown_and_a_snapshot_follows` harms them",
    ),
    (
        "v1/migrations/",
        "other tools write them too, so a damaged one may have removed records, and is reported",
    ),
    (
        "tikv-pitr/forks/<checkpoint>.json",
        "only the copy of a forked archive has it, and the next refusal writes it",
    ),
];
const DATA: &str =
    "data that cannot be rebuilt: the damage is reported, and a new snapshot follows";
const COPIES: &str = "large copies of the log, which readers replace with the originals";
const SUPERSEDED: &str = "only format 1 has it: the tests of the migration harm it";
const IN_REPAIR: &str = "this archive has none: the tests of `pitr_catalog::repair` harm it";

fn has_expiry(bytes: &[u8]) -> bool {
    serde_json::from_slice::<Value>(bytes).is_ok_and(|lock| lock["expire_at"].is_string())
}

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
    let path = match object.strip_prefix(SNAPSHOT) {
        Some(name) => {
            // The oldest one, because the coordinator may add another.
            let snapshots = fs::read_dir(archive.dir().join("bases")).unwrap();
            let oldest = snapshots.map(|folder| folder.unwrap().path()).min();
            oldest.unwrap().join(name)
        }
        None => archive.dir().join(object),
    };
    files_below(&path).pop().unwrap_or(path)
}

pub fn change_catalog(archive: &Storage, change: impl Fn(&mut Catalog)) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let storage = pitr_storage::open_url(&archive.url()).unwrap();
        let opened = catalog::open(&storage).await.unwrap();
        catalog::record(&opened, change).await.unwrap();
    });
}

/// Drops the heads of snapshots from the catalog, as a released version does.
pub fn forget_heads(archive: &Storage) {
    change_catalog(archive, |catalog| {
        let snapshots = std::mem::take(&mut catalog.snapshots);
        catalog.prune_snapshot_heads();
        catalog.snapshots = snapshots;
    });
}

/// Records an import that ended before the log began.
fn add_import(archive: &Storage) {
    let note = Ingested {
        begin: Ts::new(1),
        end: Some(Ts::new(2)),
        ranges: vec![("a".into(), "b".into())],
        restore: "import".to_owned(),
    };
    change_catalog(archive, |catalog| catalog.put_gap(&note));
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

/// A truncated archive with a snapshot, a pin and the note of an import, and a time after them.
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
    add_import(archive);
    at
}

/// Gives an image of the archive a long-term state of `at`, and harms each object of its index, and its record.
fn assert_state_outlasts_harm(archive: &Storage, at: &str, expected: &str) {
    let run = |archive: &Storage, command: &[&str]| {
        tikv_pitr(&[command, &["-s", &archive.url()]].concat())
    };
    let intact = image_of(archive);
    run(&intact, &["keep", "state", "--only", "--at", at, "--json"]).json();

    let index = files_below(&intact.dir().join(INDEX_DIR));
    let twin = index.into_iter().max().unwrap();
    let mut files = files_below(&intact.dir().join(STATES_DIR)).into_iter();
    let record = files.find(|file| file.ends_with(STATE_RECORD)).unwrap();

    for file in [twin.with_extension(""), twin, record] {
        let object = file.strip_prefix(intact.dir()).unwrap();
        for harm in HARMS {
            let harmed = image_of(&intact);
            harm.inflict(&harmed.dir().join(object));
            if object.ends_with(STATE_RECORD) {
                // Verification writes the record again, so that it can replace a lost index.
                run(&harmed, &["verify", "data", "--json"]).json();
                fs::remove_dir_all(harmed.dir().join(INDEX_DIR)).unwrap();
            }

            let read = run(&harmed, &["scan", "--at", "state"]);
            assert_eq!(
                (read.code, read.stdout.as_str()),
                (0, expected),
                "{object:?}, {harm:?}: {}",
                read.stderr
            );
        }
    }
}

#[test]
fn every_stored_object_is_in_the_table_or_an_exception() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/format/STORED_FORMS.md");
    let forms = fs::read_to_string(path).unwrap();
    let of_archives = ["archive", "second copy", "summary of a snapshot"];
    let names: Vec<_> = forms
        .lines()
        .map(|row| row.split(" | ").collect::<Vec<_>>())
        .filter(|cells| {
            let mut places = cells[0].trim_start_matches("| ").split(", ");
            places.any(|place| of_archives.contains(&place))
        })
        .flat_map(|cells| cells[3].split('`').skip(1).step_by(2))
        // The others are members, commands, source files and suffixes.
        .filter(|name| {
            name.contains(['/', '.']) && !name.ends_with(".rs") && !name.starts_with('.')
        })
        .collect();

    for name in &names {
        let is_in_table = OBJECTS.iter().any(|(object, _)| {
            let object = object.trim_start_matches(SNAPSHOT);
            name.split_once('<')
                .map_or(object == *name, |(prefix, _)| object.starts_with(prefix))
        });
        let is_exception = EXCEPTIONS.iter().any(|(object, _)| object == name);
        let is_of_copy = OBJECTS_OF_COPY.iter().any(|(object, _)| object == name);
        assert!(
            is_in_table || is_of_copy || is_exception,
            "add `{name}` to `OBJECTS`"
        );
    }
    for (object, reason) in EXCEPTIONS {
        assert!(names.contains(&object), "`{object}` is gone: {reason}");
    }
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

    // No sidecar has logged this.
    let client = Client::of(&cluster);
    client.put(b"unlogged", b"value");
    let unlogged = client.now().to_string();

    // What nothing depends on is harmed together, which saves time.
    let (ignored, others): (Vec<_>, Vec<_>) = OBJECTS
        .into_iter()
        .partition(|(_, outcome)| matches!(outcome, Outcome::Ignored | Outcome::Expires));
    for group in others.chunks(1).chain([&ignored[..]]) {
        for harm in HARMS {
            let harmed = image_of(&archive);
            for (object, _) in group {
                harm.inflict(&file_of(&harmed, object));
            }

            let (object, _) = group[0];
            let mut read = scan(&harmed, &[]);
            if object == CHECKPOINT_DIR && matches!(harm, Harm::Lost) {
                // Without any checkpoint, this may be an unfinished copy, which a reader has to accept.
                assert_ne!(read.code, 0);
                read = scan(&harmed, &["--accept-gaps"]);
            }
            if object == CHECKPOINT_DIR {
                let late = tikv_pitr(&["scan", "--at", &unlogged, "-s", &harmed.url()]);
                assert_ne!(late.code, 0, "{harm:?}: read beyond the proven log");
            }
            assert_eq!(
                (read.code, &read.stdout),
                (0, &expected),
                "{object}, {harm:?}: {}",
                read.stderr
            );
        }
    }

    let second = Storage::new();
    copy(&archive.url(), &second.url()).json();
    for (object, suffix) in OBJECTS_OF_COPY {
        for harm in HARMS {
            let harmed = image_of(&second);
            let mut files = files_below(harmed.dir());
            files.retain(|file| file.to_string_lossy().ends_with(suffix));
            harm.inflict(files.last().unwrap());

            let read = scan(&harmed, &[]);
            assert_eq!(
                (read.code, &read.stdout),
                (0, &expected),
                "{object} of the copy, {harm:?}: {}",
                read.stderr
            );
        }
    }

    assert_state_outlasts_harm(&archive, &at, &expected);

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
                    Outcome::Expires => now.is_none_or(|now| has_expiry(&now)),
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
