//! One volume, brought back beside the living one, in a cluster that is in use and whose log runs.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;

use pitr_cluster::kv::KvClient;
use pitr_cluster::pd::PdClient;
use pitr_format::{EncodedKey, Ts};
use serde_json::Value;

use crate::command::{Ran, tikv_pitr};
use crate::pauses::Keys;
use crate::recorder::Recorder;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const RANGE_OF_B: &str = "622D31FD:622D31FE";

/// A volume as it was at some time: keys behind its separator, and values.
type Volume = Vec<(String, Vec<u8>)>;

fn volume(round: usize) -> Volume {
    let files = (0..60).map(|n| (format!("A{n:08}I"), vec![round as u8; 40 + n * 11]));
    let setting = format!(r#"{{"Name":"a","UUID":"u","TrashDays":1,"Round":{round}}}"#);
    files
        .chain([("setting".to_owned(), setting.into_bytes())])
        .collect()
}

fn write(client: &Client, name: &str, volume: &Volume) {
    for (key, value) in volume {
        client.put(&[name.as_bytes(), b"\xFD", key.as_bytes()].concat(), value);
    }
}

fn scan(cluster: &Cluster, range: &str) -> Value {
    cluster
        .run(&["verify", "scan", "--range", range, "--json"])
        .json()
}

fn bring_back(cluster: &Cluster, archive: &Storage, more: &[&str]) -> Ran {
    let url = archive.url();
    let verb = [
        "restore", "point", "-s", &url, "--json", "--volume", "a", "--as", "b-1",
    ];
    cluster.run(&[&verb[..], more].concat())
}

fn restore_all(archive: &Storage) -> (Cluster, Ran) {
    let target = Cluster::start();
    let url = archive.url();
    let ran = target.run(&["restore", "point", "-s", &url, "--json", "--keep-counters"]);
    (target, ran)
}

struct Living {
    source: Cluster,
    client: Client,
    archive: Storage,
    sidecar: Sidecar,
    /// When `volume(1)` was there.
    at: Ts,
}

/// A cluster with a volume that has changed since, and whose log runs.
fn living() -> Living {
    living_with("")
}

fn living_with(lines: &str) -> Living {
    living_in(Cluster::start(), lines)
}

/// A version on which files can be ingested next to live data. On that of the playground, transactions are written.
fn with_safe_ingests() -> Cluster {
    Cluster::start_with(|config| config.store_version = "8.5.8".to_owned())
}

fn living_in(source: Cluster, lines: &str) -> Living {
    let archive = Storage::new();
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start_with(&source, &format!("snapshot-interval = \"1h\"\n{lines}"));
    write(&client, "a", &volume(1));
    client.put(b"other", b"1");
    let at = client.now();
    write(&client, "a", &volume(2));
    source.wait_checkpoint(client.now());
    Living {
        source,
        client,
        archive,
        sidecar,
        at,
    }
}

#[test]
fn a_volume_of_yesterday_stands_beside_the_living_one_and_its_log_knows_that_it_lacks_it() {
    let living = living_in(with_safe_ingests(), "");
    let (source, archive, client) = (&living.source, &living.archive, &living.client);
    let before = scan(source, "61FD:61FE");
    let at = living.at.to_string();
    bring_back(source, archive, &["--as", "a"]).fails_with(2, &["--as"]);
    let restored = bring_back(source, archive, &["--restored-ts", &at, "--keep-counters"]).json();
    assert_eq!(
        (&restored["verified"], &restored["keys"]),
        (&true.into(), &61.into()),
        "{restored}"
    );
    assert_eq!(
        scan(source, "61FD:61FE")["digest"],
        before["digest"],
        "the living one is as it was"
    );

    // What must be there, written by hand elsewhere.
    let elsewhere = Cluster::start();
    write(&Client::of(&elsewhere), "b-1", &volume(1));
    assert_eq!(
        scan(source, RANGE_OF_B)["digest"],
        scan(&elsewhere, RANGE_OF_B)["digest"]
    );
    let again = bring_back(source, archive, &["--restored-ts", &at, "--keep-counters"]);
    assert_eq!(again.json()["verified"], true);
    assert!(again.stderr.contains("already completed and verified"));

    // Until a snapshot has it, the log is not the whole cluster any more.
    client.put(b"other", b"2");
    source.wait_checkpoint(client.now());
    restore_all(archive)
        .1
        .fails_with(22, &["PITR1414", "b-1", "next snapshot"]);
    let early = Cluster::start();
    let to_before = [
        "restore",
        "point",
        "-s",
        &archive.url(),
        "--json",
        "--restored-ts",
        &at,
    ];
    assert_eq!(early.run(&to_before).json()["verified"], true);
    wait_until("a snapshot has the volume", || {
        let bases = std::fs::read_dir(archive.dir().join("bases"))
            .into_iter()
            .flatten()
            .flatten();
        bases
            .into_iter()
            .any(|base| base.path().join("backupmeta").exists())
    });
    client.put(b"other", b"3");
    let last = client.now();
    source.wait_checkpoint(last);
    let (target, ran) = restore_all(archive);
    assert_eq!(ran.json()["verified"], true);
    assert_eq!(
        scan(&target, RANGE_OF_B)["digest"],
        scan(source, RANGE_OF_B)["digest"]
    );

    // The gap has ended for everybody.
    let url = archive.url();
    let gaps = || tikv_pitr(&["gaps", "-s", &url, "--json"]);
    let found = gaps().json();
    assert_eq!(found["completeness"], "proven", "{found}");
    assert_eq!(found["gaps"][0]["ingested"], true, "{found}");
    let checked = source.run(&["check", "--json"]);
    assert_eq!(checked.code, 0, "{}{}", checked.stdout, checked.stderr);

    // No log has the removal either, so that another snapshot is needed.
    let before = client.now().get();
    bring_back(source, archive, &["--remove-volume", "--yes"]).json();
    client.put(b"other", b"4");
    source.wait_checkpoint(client.now());
    let found = gaps().shown();
    let mut holes = found["gaps"].as_array().unwrap().iter();
    assert!(
        holes.any(|gap| gap["from"]["tso"].as_u64() >= Some(before)),
        "{found}"
    );
    wait_until("a snapshot lacks the volume", || gaps().code == 0);
    client.put(b"other", b"5");
    source.wait_checkpoint(client.now());
    let (target, ran) = restore_all(archive);
    assert_eq!(ran.json()["verified"], true);
    assert_eq!(scan(&target, RANGE_OF_B)["keys"], 0);
    let again = source.run(&["log", "stop", "--wait", "0s", "--task-name", "t"]);
    assert_eq!(again.code, 0);
    source.log_start(&archive.url()).json();
    living.sidecar.stop();
}

#[test]
fn a_volume_that_comes_back_names_its_next_files_as_no_other_does() {
    let living = living();
    let at = living.at.to_string();
    bring_back(&living.source, &living.archive, &["--restored-ts", &at]).json();
    let keys = scan(&living.source, RANGE_OF_B)["keys"].as_u64();
    assert_eq!(keys, Some(62), "the counter of slices is there");
    living.sidecar.stop();
}

/// Begins to bring the volume back, in small parts, and kills that once something was written.
fn killed(living: &Living, proxy: &Recorder, at: &str) {
    proxy.hold_ingests_below(b"b-1\xFDb");
    let (pd, url) = (living.source.pd(), living.archive.url());
    let args = [
        "restore",
        "point",
        "-u",
        &pd,
        "-s",
        &url,
        "--volume",
        "a",
        "--as",
        "b-1",
        "--restored-ts",
        at,
    ];
    let mut child = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(args)
        .args(["--ratelimit", "1"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("a part is there", || {
        scan(&living.source, RANGE_OF_B)["keys"] != 0
    });
    child.kill().unwrap();
    child.wait().unwrap();
    proxy.mend();
}

#[test]
fn a_volume_that_came_back_in_part_is_finished_by_the_same_command_or_taken_back() {
    interrupt_and_repeat(living_in(with_safe_ingests(), ""));
}

#[test]
fn the_transactions_of_an_interrupted_restore_are_not_taken_for_those_of_clients() {
    interrupt_and_repeat(living());
}

fn interrupt_and_repeat(mut living: Living) {
    let proxy = Recorder::before(&mut living.source);
    // Several partitions, and nothing that gets smaller.
    let mut noise = 1u64;
    let mut bytes = || {
        noise = noise
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (noise >> 56) as u8
    };
    for n in 0..3 {
        let value: Vec<_> = (0..1 << 20).map(|_| bytes()).collect();
        living
            .client
            .put(&[b"a\xFDblob", &[n][..]].concat(), &value);
    }
    // What comes first is in a region of its own, so that it can be held alone.
    let store = living.source.playground.store();
    let (key, cut) = (
        EncodedKey::encode(b"b-1\xFD"),
        EncodedKey::encode(b"b-1\xFDb"),
    );
    let region = store
        .regions()
        .find(key.as_bytes())
        .map(|region| store.regions().context(region));
    store.split(region.as_ref(), [cut.into_bytes()]).unwrap();
    living.at = living.client.now();
    living.source.wait_checkpoint(living.at);
    let (source, archive) = (&living.source, &living.archive);
    let at = living.at.to_string();
    bring_back(source, archive, &["--remove-volume"]).fails_with(10, &["PITR1513"]);
    killed(&living, &proxy, &at);
    let other = living.at.prev().to_string();
    let refusal = ["PITR1514", &format!("{at}` selects the original one")];
    bring_back(source, archive, &["--restored-ts", &other]).fails_with(11, &refusal);
    source.wait_checkpoint(living.client.now());
    bring_back(source, archive, &[]).fails_with(11, &refusal);
    let status = source.run(&["status"]);
    assert!(
        status.stdout.contains("`--remove-volume --yes`"),
        "{}",
        status.stdout
    );
    assert_eq!(
        bring_back(source, archive, &["--keep-counters", "--restored-ts", &at]).json()["keys"],
        64
    );

    // A copy that is of no more use; but not another volume that stands there.
    let foreign = br#"{"Name":"a","UUID":"formatted since"}"#;
    let setting = scan(source, "622D31FD73:622D31FD74");
    living.client.put(b"b-1\xFDsetting", foreign);
    bring_back(source, archive, &["--remove-volume"])
        .fails_with(10, &["PITR1513", "formatted since"]);
    assert_eq!(scan(source, RANGE_OF_B)["keys"], 64);
    living.client.put(b"b-1\xFDsetting", &volume(2)[60].1);
    assert_eq!(
        scan(source, "622D31FD73:622D31FD74")["digest"],
        setting["digest"]
    );
    let remove = ["--remove-volume", "--yes"];
    bring_back(source, archive, &remove).fails_with(11, &["PITR1518", "setting"]);
    let remove_anyway = ["--remove-volume", "--yes", "--discard-changes"];
    assert_eq!(bring_back(source, archive, &remove_anyway).code, 0);
    assert_eq!(scan(source, RANGE_OF_B)["keys"], 0);

    // The same again, interrupted, and then a client writes where a part of the volume lies.
    killed(&living, &proxy, &at);
    living.client.put(b"b-1\xFDCnextInode", b"2");
    bring_back(source, archive, &["--restored-ts", &at])
        .fails_with(11, &["PITR1505", "CnextInode", "othing was written"]);
    bring_back(source, archive, &remove).fails_with(11, &["PITR1518", "CnextInode"]);
    assert_eq!(bring_back(source, archive, &remove_anyway).code, 0);
    assert_eq!(scan(source, RANGE_OF_B)["keys"], 0);
    assert_eq!(
        bring_back(source, archive, &["--restored-ts", &at]).json()["verified"],
        true
    );
    living.sidecar.stop();
}

#[test]
fn a_volume_that_was_destroyed_and_formatted_anew_needs_a_word_from_the_operator() {
    // Otherwise a snapshot follows the range delete.
    let living = living_with("unlogged-check-interval = \"0s\"\n");
    let (start, end) = (&b"a\xFD"[..], &b"a\xFE"[..]);
    // As `juicefs destroy` does it.
    let destroy = |pd| async move {
        KvClient::new(pd)
            .delete_range(start.into(), end.into())
            .await
    };
    living.client.ask(destroy).unwrap();
    living
        .client
        .put(b"a\xFDsetting", br#"{"Name":"a","UUID":"another"}"#);
    living.source.wait_checkpoint(living.client.now());
    living.sidecar.stop();
    let (empty, ran) = restore_all(&living.archive);
    ran.fails_with(11, &["PITR1515", "\\\"a\\\""]);
    let url = living.archive.url();
    // A snapshot would have the files of both for ever.
    tikv_pitr(&["snapshot", "create", "--from-archive", "-s", &url, "--json"])
        .fails_with(11, &["a range of keys was deleted"]);
    let status = living.source.log_status();
    assert_eq!(status["tasks"][0]["verdict"]["defect"]["grade"], "inexact");
    let verb = [
        "restore",
        "point",
        "-s",
        &url,
        "--json",
        "--accept-destroyed",
    ];
    assert_eq!(empty.run(&verb).json()["verified"], false);
}

#[test]
fn names_of_any_length_and_with_any_first_letter_are_renamed_key_by_key() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    // The last region has no end, and the name without a letter has no prefix but the separator.
    let names = [
        "",
        "m",
        "tables",
        "x-seven",
        "eight-08",
        "nine-long",
        "a-name-of-24-letters-or-so",
    ];
    for (round, name) in names.iter().enumerate() {
        write(&client, name, &volume(round));
    }
    source.wait_checkpoint(client.now());
    let (url, elsewhere) = (archive.url(), Cluster::start());
    let there = Client::of(&elsewhere);
    for (round, name) in names.iter().enumerate() {
        // Each gets the length of another.
        let new = format!("new-{}", names[names.len() - 1 - round]);
        let verb = [
            "restore",
            "point",
            "-s",
            &url,
            "--json",
            "--volume",
            name,
            "--as",
            &new,
            "--keep-counters",
        ];
        assert_eq!(source.run(&verb).json()["verified"], true, "{name:?}");
        write(&there, &new, &volume(round));
        let start = hex::encode([new.as_bytes(), b"\xFD"].concat());
        let end = hex::encode([new.as_bytes(), b"\xFE"].concat());
        let range = format!("{start}:{end}");
        let [found, expected] = [&source, &elsewhere].map(|cluster| scan(cluster, &range));
        assert_eq!(found["digest"], expected["digest"], "{name:?}");
        assert_eq!(found["keys"], 61);
    }
    sidecar.stop();
}

#[test]
fn a_log_of_some_keys_comes_back_into_a_cluster_that_is_used_for_others() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    let url = archive.url();
    source.log_start_with(&url, &["--prefix", "b-1"]).json();
    let sidecar = Sidecar::start(&source);
    write(&client, "b-1", &volume(1));
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let target = Cluster::start();
    let there = Client::of(&target);
    for name in ["a", "c"] {
        write(&there, name, &volume(2));
    }
    let others = || ["61FD:61FE", "63FD:63FE"].map(|range| scan(&target, range)["digest"].clone());
    let before = others();
    let restore = ["restore", "point", "-s", &url, "--json"];
    let restored = target.run(&restore).json();
    assert_eq!(
        (&restored["verified"], &restored["keys"]),
        (&true.into(), &61.into()),
        "{restored}"
    );
    assert_eq!(others(), before, "not even their counters");
    assert_eq!(scan(&target, RANGE_OF_B)["keys"], 62);
    let again = target.run(&restore);
    assert_eq!(again.json()["verified"], true);
    assert!(again.stderr.contains("already completed and verified"));

    // A snapshot of some keys too.
    let (storage, another) = (Storage::new(), Cluster::start());
    let alone = storage.url();
    let taken = source.run(&["backup", "txn", "-s", &alone, "--prefix", "b-1"]);
    assert_eq!(taken.code, 0, "{}", taken.stderr);
    write(&Client::of(&another), "a", &volume(2));
    let restore = ["restore", "txn", "-s", &alone, "--json"];
    assert_eq!(another.run(&restore).json()["verified"], true);
    assert_eq!(scan(&another, "61FD:61FE")["digest"], before[0]);
    let again = another.run(&restore);
    assert_eq!(again.json()["verified"], true);
    assert!(again.stderr.contains("already completed and verified"));
}

/// PD splits at the bounds of a region label while the restore asks for the same split.
#[test]
fn a_split_that_somebody_else_makes_at_the_same_time_counts_as_done() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    let split = |pd: Arc<PdClient>| async move {
        let attempts = (0..8).map(async |_| KvClient::new(pd.clone()).split(&["m".into()]).await);
        futures::future::join_all(attempts).await
    };
    let made = client.ask(split).into_iter().map(Result::unwrap);
    assert_eq!(made.filter(|regions| !regions.is_empty()).count(), 1);
}

#[test]
fn existing_bounds_are_not_looked_up_one_by_one() {
    let mut cluster = Cluster::start();
    crate::troubles::split(&cluster, &["g", "m", "p"]);
    let recorder = Recorder::before(&mut cluster);
    let client = Client::of(&cluster);
    recorder.refuse("pdpb.PD/GetRegion");

    let keys = ["g", "m", "p"].map(bytes::Bytes::from);
    let made = client.ask(async |pd| KvClient::new(pd).split(&keys).await);
    assert!(made.unwrap().is_empty());
}

#[test]
fn nothing_is_ingested_next_to_live_data_on_a_version_where_that_is_unsafe() {
    for (source, is_safe) in [(Cluster::start(), false), (with_safe_ingests(), true)] {
        let mut live = living_in(source, "");
        // More than one transaction takes, and values that are too long for a write record.
        let keys: Vec<_> = (0..3u8)
            .map(|n| [b"a\xFDblob", &[n][..]].concat())
            .collect();
        keys.iter()
            .for_each(|key| live.client.put(key, &vec![7; 400_000]));
        live.source.wait_checkpoint(live.client.now());
        let proxy = Recorder::before(&mut live.source);
        let restored = bring_back(&live.source, &live.archive, &[]).json();
        assert_eq!(
            (&restored["verified"], &restored["keys"]),
            (&true.into(), &64.into())
        );
        assert_eq!(
            bring_back(&live.source, &live.archive, &["--remove-volume", "--yes"]).code,
            0
        );
        assert_eq!(
            proxy.end().contains("import_sstpb.ImportSST/MultiIngest"),
            is_safe
        );
    }
}

#[test]
fn a_restore_of_all_versions_is_refused_where_an_ingest_is_unsafe() {
    let live = living();
    let ran = bring_back(&live.source, &live.archive, &["--versions", "all"]);
    ran.fails_with(11, &["PITR1107", "8.5.3 to 8.5.7"]);
    // It has left nothing that would stand in the way of its advice.
    assert_eq!(
        bring_back(&live.source, &live.archive, &[]).json()["verified"],
        true
    );
}

#[test]
fn a_restore_can_wait_until_another_import_has_ended() {
    let live = living();
    let (keys, import) = (Keys::of(&live.source), "/tidb/brie/import/restore/other");
    keys.put(import.to_owned(), Vec::new());
    bring_back(&live.source, &live.archive, &[]).fails_with(11, &["PITR1308"]);
    let mut child = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args([
            "restore",
            "point",
            "-u",
            &live.source.pd(),
            "-s",
            &live.archive.url(),
        ])
        .args(["--volume", "a", "--as", "b-1", "--wait-for-imports", "10m"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("waiting")));
    keys.delete(import);
    lines.for_each(drop);
    assert!(child.wait().unwrap().success());
    assert_eq!(scan(&live.source, RANGE_OF_B)["keys"], 62);
}
