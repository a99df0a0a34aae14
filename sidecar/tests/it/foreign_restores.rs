//! BR and TiDB Lightning write into a cluster whose log sidecars write.

use bytes::Bytes;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, Ts};
use pitr_playground::store::change::Modify;
use pitr_restore_worker::engine::EngineCf;

use pitr_format::catalog::{CURRENT, Catalog};

use crate::command::tikv_pitr;
use crate::coordination::page;
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};

/// As `br restore` registers itself.
const BR: &str = "/tidb/brie/import/restore/restore-5f0c9c0e";
const LIGHTNING: &str = "/tidb/brie/import/lightning/1-7";

/// A row of a table.
const ROW: &[u8] = b"t\x80\0\0\0\0\0\0\x63_r\x80\0\0\0\0\0\0\x01";

/// Writes a row with an old commit timestamp and no lock, as `br restore point` has the stores do it.
fn apply_old_row(cluster: &Cluster, commit_ts: Ts) {
    let key = EncodedKey::encode(ROW);
    let store = cluster.playground.store();
    let region = store.regions().find(key.as_bytes()).map(|region| region.id);
    let write = WriteRecord::put(commit_ts.prev(), Some(Bytes::from_static(b"old")));
    let row = Modify::Put {
        cf: EngineCf::Write,
        key: key.at(commit_ts).into_bytes(),
        value: write.to_bytes(),
    };
    let mut writes = store.lock_writes();
    writes.apply(region.unwrap(), &[row], false).unwrap();
}

fn snapshots(archive: &Storage) -> usize {
    let bases = std::fs::read_dir(archive.dir().join("bases"));
    let bases = bases.into_iter().flatten().flatten();
    bases
        .filter(|base| base.path().join("backupmeta").exists())
        .count()
}

/// What is missing from the archive, by `gaps`.
fn gaps(archive: &Storage) -> serde_json::Value {
    let found = tikv_pitr(&["gaps", "-s", &archive.url(), "--json"]);
    serde_json::from_str(&found.stdout).expect(&found.stderr)
}

/// Restores the log into a new cluster, which has to show what its source shows.
fn restores_equal(source: &Cluster, archive: &Storage, at: Ts) {
    let (target, url, ts) = (Cluster::start(), archive.url(), at.to_string());
    let restore = [
        "restore",
        "point",
        "-s",
        &url,
        "--restored-ts",
        &ts,
        "--json",
    ];
    assert_eq!(target.run(&restore).json()["verified"], true);
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

#[test]
fn the_log_of_a_tikv_that_a_restore_by_br_would_end_is_paused_until_that_is_over() {
    let cluster = Cluster::start_with(|config| config.store_version = "8.1.2".to_owned());
    let (all, volume) = (Storage::new(), Storage::new());
    let client = Client::of(&cluster);
    cluster
        .log_start_with(&all.url(), &["--range", "62:", "--allow-unsafe-version"])
        .json();
    let url = volume.url();
    let start = [
        "log",
        "start",
        "--task-name",
        "volume",
        "-s",
        &url,
        "--json",
    ];
    cluster
        .run(
            &[
                &start[..],
                &["--prefix", "Volume", "--allow-unsafe-version"],
            ]
            .concat(),
        )
        .json();
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());

    let keys = Keys::of(&cluster);
    keys.put(BR.to_owned(), Vec::new());
    let state = |name: &str| {
        let page = page(&sidecar);
        let mut tasks = page["tasks"].as_array().into_iter().flatten();
        let task = tasks.find(|task| task["name"] == name);
        task.map_or(String::new(), |task| {
            task["state"].as_str().unwrap().to_owned()
        })
    };
    wait_until("the log of tables is paused", || state("t") == "paused");
    assert_eq!(state("volume"), "running");
    sidecar.wait_status(BR);
    assert!(
        sidecar
            .page("/metrics")
            .contains("\ntikv_pitr_foreign_imports 1\n")
    );
    let notes = cluster.log_status()["notes"].to_string();
    assert!(notes.contains(BR), "{notes}");
    let checked = cluster.run(&["check"]).stdout;
    assert!(checked.contains("WARN  imports"), "{checked}");
    client.write(&load(2));

    keys.delete(BR);
    cluster.wait_checkpoint(client.now());
    // Nobody knows what was restored, so all tables count, and nothing else.
    let missing = || gaps(&all)["gaps"].clone();
    wait_until("the gap is noted", || {
        !missing().as_array().unwrap().is_empty()
    });
    let ranges = missing()[0]["ranges"].to_string();
    assert_eq!(ranges, r#"["[6D4442, 6D4443)","[7480, 7481)"]"#);
    assert_eq!(gaps(&volume)["completeness"], "proven");
    wait_until("a snapshot has it", || snapshots(&all) == 1);
    client.write(&load(3));
    let at = client.now();
    cluster.wait_checkpoint(at);
    sidecar.stop();
    restores_equal(&cluster, &all, at);
}

#[test]
fn a_log_goes_on_beside_a_restore_by_br_until_that_writes_old_rows() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    let begin = client.now();
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    let keys = Keys::of(&cluster);
    keys.put(BR.to_owned(), Vec::new());
    wait_until("it is known", || {
        sidecar
            .page("/metrics")
            .contains("\ntikv_pitr_foreign_imports 1\n")
    });
    client.write(&load(2));
    cluster.wait_checkpoint(client.now());

    apply_old_row(&cluster, begin);
    sidecar.wait_status("\"state\":\"paused\"");
    keys.delete(BR);
    client.write(&load(3));
    cluster.wait_checkpoint(client.now());
    wait_until("a snapshot has the row", || snapshots(&archive) == 1);
    let at = client.now();
    cluster.wait_checkpoint(at);
    sidecar.stop();
    restores_equal(&cluster, &archive, at);
}

#[test]
fn an_import_by_lightning_is_a_gap_while_it_runs_and_the_log_goes_on() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    let keys = Keys::of(&cluster);
    keys.put(LIGHTNING.to_owned(), Vec::new());
    wait_until("the gap is noted", || {
        gaps(&archive)["completeness"] == "gaps"
    });
    client.write(&load(2));
    cluster.wait_checkpoint(client.now());
    keys.delete(LIGHTNING);
    wait_until("a snapshot has it", || snapshots(&archive) == 1);
    sidecar.stop();
}

/// Notes of imports in an archive: when each began.
fn noted_begins(archive: &Storage) -> Vec<u64> {
    let stored = std::fs::read(archive.dir().join(CURRENT)).unwrap();
    let notes = Catalog::decode(&stored).unwrap().gaps;
    notes.iter().map(|note| note.begin.get()).collect()
}

#[test]
fn an_import_that_came_and_went_while_no_sidecar_ran_is_noted_from_before_its_begin() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let checkpoint = cluster.log_status()["tasks"][0]["central_global"].as_u64();
    let keys = Keys::of(&cluster);
    keys.put(LIGHTNING.to_owned(), Vec::new());
    keys.delete(LIGHTNING);
    client.write(&load(2));

    let sidecar = Sidecar::start(&cluster);
    wait_until("it is noted", || !noted_begins(&archive).is_empty());
    assert_eq!(noted_begins(&archive), [checkpoint.unwrap()]);
    wait_until("a snapshot has it", || snapshots(&archive) == 1);
    sidecar.stop();
}
