//! JuiceFS, whose clients move GC past what holds it where PD has no GC states: what `log start` says
//! and what a sidecar refuses.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use pitr_cluster::kv::KvClient;
use pitr_cluster::pd::PdClient;
use pitr_format::Ts;
use pitr_tikv::cluster::Cluster as Connected;
use pitr_tikv::juicefs;
use serde_json::Value;

use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::troubles::run_gc;

const SETTING: &[u8] = b"jfs-1\xFDsetting";

fn put_volume(client: &Client) {
    let setting = br#"{"Name": "jfs-1", "TrashDays": 1, "Storage": "file", "Bucket": "/var/jfs/"}"#;
    client.put(SETTING, setting);
    client.put(b"jfs-1\xFDA\0\0\0\0\0\0\0\x01I", b"attributes");
}

/// Keys that are no volume's.
fn others() -> Vec<(String, Option<Vec<u8>>)> {
    let mut writes = load(0);
    writes.retain(|(key, _)| key.starts_with("demo/"));
    writes
}

fn notes(started: &Value) -> Vec<&str> {
    let notes = started["notes"].as_array().unwrap().iter();
    notes.map(|note| note.as_str().unwrap()).collect()
}

/// PD's time less some.
fn ago(client: &Client, passed: Duration) -> Ts {
    let now = client.now().physical_ms();
    Ts::compose(now - passed.as_millis() as u64, 0)
}

#[test]
fn the_start_of_a_log_of_a_volume_names_the_setting_that_keeps_its_history() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    put_volume(&Client::of(&cluster));
    let started = cluster.log_start(&archive.url());
    let report = started.json();
    let found = notes(&report);
    let contents = found.iter().find(|note| note.contains("\"jfs-1\""));
    let keeps = format!(
        "juicefs config tikv://{}/jfs-1 --trash-days 7",
        cluster.pd()
    );
    for part in [
        "not their file contents",
        "\"jfs-1\": the contents of deleted files are retained for 1 day (`trash-days`), and the bucket does not retain them",
        &keeps,
    ] {
        assert!(contents.unwrap().contains(part), "{part}: {contents:?}");
    }
    let note = found
        .iter()
        .find(|note| note.contains("ignore GC safepoints"))
        .unwrap();
    for part in [
        "`gc-interval` of every mount",
        "2 x",
        "gc-driver` on",
        &format!("'tikv://{}/jfs-1?gc-interval=24h'", cluster.pd()),
        &format!("'tikv://{}/jfs-1?gc-interval=0'", cluster.pd()),
    ] {
        assert!(note.contains(part), "{part}: {note}");
    }
    let said = format!("note: {note}");
    assert!(started.stderr.contains(&said), "{}", started.stderr);
}

#[test]
fn a_trash_shorter_than_the_retention_is_reported_from_the_start() {
    const WARNING: &str = "the retention period needs 7 days";
    let (cluster, archive) = (Cluster::start(), Storage::new());
    put_volume(&Client::of(&cluster));
    let settings = format!("retention = '7d'\nstorage.url = '{}'", archive.url());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        format!("pd-endpoints = ['{}']\n{settings}", cluster.pd()),
    )
    .unwrap();
    let planned = tikv_pitr(&["check", "--config", file.path().to_str().unwrap()]).stdout;
    assert!(
        planned.contains(WARNING) && planned.contains("--trash-days 8"),
        "{planned}"
    );

    let sidecar = Sidecar::start_with(&cluster, &settings);
    for command in ["check", "status", "volumes"] {
        wait_until(command, || {
            let ran = cluster.run(&[command, "--json"]);
            ran.stdout.contains(WARNING)
        });
    }
    sidecar.stop();
}

#[test]
fn a_volume_behind_many_other_keys_is_found_by_the_bound_of_a_region() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.write(&others());
    put_volume(&client);
    let store = cluster.playground.store();
    store.split_at_user_keys(&[&b"jfs-1\xFDA"[..]]).unwrap();
    let report = cluster.log_start(&archive.url()).json();
    let found = notes(&report);
    assert!(
        found.iter().any(|note| note.contains("gc-interval")),
        "{found:?}"
    );
}

#[test]
fn a_log_without_a_volume_in_its_ranges_is_started_without_the_note() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    put_volume(&client);
    client.write(&others());
    client.put(b"t\x80\0\0\0\0\0\0\x2D_r\xFD", b"a row of TiDB");
    let url = archive.url();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    let ranges = ["--prefix", "demo/", "--prefix", "t"];
    let report = cluster.run(&[&start[..], &ranges].concat()).json();
    let found = notes(&report);
    // The one on keys that were there before.
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].contains("`tikv-pitr snapshot create"), "{found:?}");
}

#[test]
fn where_pd_has_gc_states_a_volume_needs_the_gc_driver() {
    let cluster = Cluster::start_with(|config| config.gc_states = true);
    put_volume(&Client::of(&cluster));
    let report = cluster.log_start(&Storage::new().url()).json();
    let found = notes(&report);
    assert!(
        found.iter().any(|note| note.contains("gc-driver.enable")),
        "{found:?}"
    );
    let checked = cluster.run(&["check"]).stdout;
    assert!(checked.contains("JuiceFS cannot advance it"), "{checked}");
}

#[test]
fn a_task_that_flushes_too_rarely_for_a_volume_fails_until_gc_leaves_more() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    put_volume(&client);
    run_gc(&cluster, ago(&client, Duration::from_secs(1)));
    let unused = Instant::now();
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start_flushing_every(&cluster, "2s");
    sidecar.wait_status("PITR1316");
    let page = sidecar.page("/status.json");
    for part in [
        "`log-backup.max-flush-interval` is 2s",
        "of history",
        "jfs-1",
    ] {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert!(page.contains("\"state\":\"failing\""), "{page}");
    assert!(sidecar.page("/healthz").starts_with("HTTP/1.1 503"));
    // GC rests, so that what it leaves grows, and the task is loaded by itself.
    sidecar.wait_status("\"state\":\"running\"");
    assert!(unused.elapsed() >= Duration::from_secs(4 * 2 - 1 - 1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
}

#[test]
fn without_a_volume_rare_flushes_are_nobodys_trouble() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.write(&others());
    run_gc(&cluster, client.now());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start_flushing_every(&cluster, "2s");
    cluster.wait_checkpoint(client.now());
    assert!(!sidecar.said().contains("PITR1316"));
    sidecar.stop();
}

#[test]
fn whoever_restores_a_volume_is_warned_of_the_bucket_that_it_shares() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    let client = Client::of(&cluster);
    // Volumes are found wherever they lie.
    client.write(&others());
    // The first letters of what TiDB and API V2 write are nothing special to a log.
    let paths = ["jfs-1", "meta", "tmp", "x"];
    for path in paths {
        let key = |record: &[u8]| [path.as_bytes(), b"\xFD", record].concat();
        client.put(&key(b"setting"), b"{}");
        client.put(&key(b"A\0\0\0\0\0\0\0\x01Dphotos"), &[1; 9]);
    }
    cluster.wait_checkpoint(client.now());
    sidecar.stop();

    let target = Cluster::start();
    let url = archive.url();
    let restored = target.run(&["restore", "point", "-s", &url, "--json", "--keep-counters"]);
    let report = restored.json();
    assert_eq!(report["verified"], true);
    let warning = report["warnings"][0].as_str().unwrap();
    for path in paths {
        let mount = "juicefs mount --read-only --no-bgjob";
        let mount = format!("\n  {mount} tikv://{}/{path} /mnt/restored", target.pd());
        assert!(warning.contains(&mount), "{warning}");
        let writable = format!(
            "mount --cache-dir EMPTY_DIR 'tikv://{}/{path}?",
            target.pd()
        );
        assert!(warning.contains(&writable), "{warning}");
    }
    assert!(warning.contains("it overwrites files of the live volume"));
    let last = format!("WARNING: {warning}");
    assert!(
        restored.stderr.trim_end().ends_with(&last),
        "{}",
        restored.stderr
    );

    let find = |args: &[&str]| tikv_pitr(&[&["archive", "find", "-s", &url], args].concat());
    let found = find(&["--contains", "photos"]);
    let lines: Vec<_> = found.stdout.lines().collect();
    assert_eq!(lines.len(), paths.len(), "{}", found.stdout);
    let key = "jfs-1\\xFDA\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x01Dphotos";
    assert!(lines.iter().any(|line| line.contains(key)), "{lines:?}");
    find(&["--contains", "videos"]).fails_with(10, &["PITR1409", "with this text"]);
    assert_eq!(find(&[]).code, 2);
}

#[test]
fn a_prefix_that_covers_another_volume_is_told_with_the_range_of_the_one() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.put(b"vol2\xFDsetting", b"{}");
    let url = archive.url();
    let start = ["log", "start", "--task-name", "t", "-s", &url, "--json"];
    let report = cluster
        .run(&[&start[..], &["--prefix", "vol"]].concat())
        .json();
    let found = notes(&report);
    let note = found
        .iter()
        .find(|note| note.contains("also covers the keys of \"vol2\""));
    let range = "--volume vol";
    assert!(note.is_some_and(|note| note.contains(range)), "{found:?}");

    // That range has the one volume only.
    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    client.put(b"vol\xFDsetting", b"{}");
    let other = Storage::new().url();
    let start = ["log", "start", "--task-name", "t", "-s", &other, "--json"];
    let range: Vec<_> = range.split(' ').collect();
    let report = cluster.run(&[&start[..], &range].concat()).json();
    let found = notes(&report);
    assert!(
        found
            .iter()
            .any(|note| note.contains("\"vol\": the contents")),
        "{found:?}"
    );
    assert!(!found.iter().any(|note| note.contains("vol2")), "{found:?}");
}

#[test]
fn first_keys_are_few_and_wait_for_no_lock() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    client.write(&others());
    client.lock("demo/003");
    let now = client.now();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // The lock lasts an hour, so waiting for it would fail the test.
    let keys = runtime.block_on(async {
        let pd = PdClient::connect(&cluster.pds()).await.unwrap();
        let keys = KvClient::new(pd);
        keys.first_keys(&b"demo/"[..], &b"demo0"[..], now, 3).await
    });
    // The first one of all was deleted.
    assert_eq!(keys.unwrap(), ["demo/001", "demo/002", "demo/003"]);
}

#[test]
fn what_was_written_since_a_moment_is_found_behind_many_older_records_and_in_other_regions() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    // More than a page, all in one transaction.
    let older: Vec<_> = (0..5000)
        .map(|n| format!("v/{n:04}").into_bytes())
        .collect();
    client.delete_together(&older);
    client.put(b"v/x", b"older");
    let store = cluster.playground.store();
    store.split_at_user_keys(&[&b"v/w"[..]]).unwrap();
    let moment = client.now();
    let newer = |ignored: &'static [u8]| {
        let search = |pd| async move {
            let client = KvClient::new(pd);
            let (start, end) = (Bytes::from("v/"), Bytes::from("v0"));
            client.written_since(start, end, moment, ignored).await
        };
        let found = client.ask(search).unwrap();
        found.map(|found| (found.key, found.commit_ts.is_some()))
    };
    assert_eq!(newer(b""), None);
    client.put(b"v0", b"behind the range");
    client.put(b"v/4999", b"newer");
    assert_eq!(newer(b"v/4999"), None);
    assert_eq!(newer(b""), Some(("v/4999".into(), true)));
    client.put(b"v/x", b"newer");
    assert_eq!(newer(b"v/4999"), Some(("v/x".into(), true)));
    client.lock("v/y");
    assert_eq!(newer(b""), Some(("v/y".into(), false)));
}

#[test]
fn volumes_are_listed_with_what_should_be_seen_to() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    assert_eq!(
        cluster.run(&["volumes", "--json"]).json()["volumes"],
        serde_json::json!([])
    );
    let setting = br#"{"Name": "photos", "UUID": "u-1", "SecretKey": "canary42", "TrashDays": 0}"#;
    client.put(b"a/b\xFDsetting", setting);
    client.put(b"a/b\xFDA\0\0\0\0\0\0\0\x01I", b"attributes");
    put_volume(&client);
    let ran = cluster.run(&["volumes", "--count", "--json"]);
    assert!(!ran.stdout.contains("canary42"));
    let found = ran.json();
    let photos = &found["volumes"][0];
    assert_eq!(
        (
            &photos["path"],
            &photos["name"],
            &photos["uuid"],
            &photos["keys"]
        ),
        (&"a/b".into(), &"photos".into(), &"u-1".into(), &2.into())
    );
    let warnings = photos["warnings"].to_string();
    assert!(
        warnings.contains("secret key") && warnings.contains("trash-days"),
        "{warnings}"
    );
    let other = &found["volumes"][1];
    assert_eq!(other["path"], "jfs-1");
    assert_eq!(other["warnings"].as_array().unwrap().len(), 1, "{other}");
    let warning = other["warnings"][0].as_str().unwrap();
    assert!(warning.starts_with("no log covers it"), "{warning}");

    // A log of one volume leaves the other without one.
    let archive = Storage::new();
    let logged = ["--volume", "jfs-1"];
    cluster.log_start_with(&archive.url(), &logged).json();
    let found = cluster.run(&["volumes", "--json"]).json();
    assert_eq!(found["volumes"][1]["warnings"], serde_json::json!([]));
    let warnings = found["volumes"][0]["warnings"].to_string();
    assert!(warnings.contains("--volume a/b"), "{warnings}");
}

#[test]
fn the_volumes_of_an_archive_are_found_and_weighed_without_a_cluster() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&others());
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    // The second one begins where the first one ends.
    for (path, files) in [("", 3u8), ("v", 5)] {
        let key = |rest: &[u8]| [path.as_bytes(), b"\xFD", rest].concat();
        let setting = format!(r#"{{"Name": "n-{path}", "UUID": "u", "TrashDays": 1}}"#);
        client.put(&key(b"setting"), setting.as_bytes());
        for n in 0..files {
            client.put(&key(&[b'A', n]), b"attributes");
        }
    }
    let (gone, left) = (b"gone\xFDsetting", b"w");
    client.put(gone, br#"{"Name": "gone", "UUID": "g"}"#);
    client.delete(gone);
    client.put(left, b"no volume");
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let found = tikv_pitr(&["volumes", "-s", &archive.url(), "--json"]).json();
    let found = found["volumes"].as_array().unwrap();
    let seen: Vec<_> = found
        .iter()
        .map(|v| (v["name"].as_str(), v["keys"].as_u64()))
        .collect();
    assert_eq!(seen, [(Some("n-"), Some(4)), (Some("n-v"), Some(6))]);
    assert!(found[0]["bytes"].as_u64() > Some(3 * 10));
}

/// `rm -rf` deletes the files first.
#[test]
fn a_deleted_folder_is_found_with_the_moment_at_which_all_of_it_was_there() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    let client = Client::of(&cluster);
    let entry = |folder: u8, name: &str| {
        let folder = u64::from(folder).to_le_bytes();
        [&b"vol\xFDA"[..], &folder, b"D", name.as_bytes()].concat()
    };
    client.put(b"vol\xFDsetting", b"{}");
    client.put(&entry(1, "photos"), b"\x02\0\0\0\0\0\0\0\x03");
    for name in ["a", "b", "c"] {
        client.put(&entry(3, name), b"\x01\0\0\0\0\0\0\0\x09");
    }
    let whole = client.now();
    for name in ["a", "b", "c"] {
        client.delete(&entry(3, name));
    }
    client.delete_together(&[entry(1, "photos"), b"vol\xFDU\x03\0\0\0\0\0\0\0".to_vec()]);
    cluster.wait_checkpoint(client.now());
    sidecar.stop();

    let url = archive.url();
    let found = tikv_pitr(&[
        "archive",
        "find",
        "-s",
        &url,
        "--contains",
        "photos",
        "--json",
    ]);
    assert_eq!(
        found.stdout.lines().count(),
        2,
        "put and delete: {}",
        found.stdout
    );
    let (_, moment) = found.stderr.split_once("`--at ").expect(&found.stderr);
    let moment = moment.split('`').next().unwrap();
    assert!(moment.parse::<u64>().unwrap() >= whole.get());
    let target = Cluster::start();
    let restored = target.run(&[
        "restore",
        "point",
        "-s",
        &url,
        "--restored-ts",
        moment,
        "--keep-counters",
        "--json",
    ]);
    assert_eq!(restored.json()["keys"], 5, "settings, folder and all files");
}

/// `volumes hide` must not hide contents that any of them uses.
#[test]
fn the_search_for_all_volumes_finds_those_behind_many_others_and_behind_foreign_keys() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    let mut volumes: BTreeSet<_> = (0..20).map(|n| format!("a{n}")).collect();
    volumes.extend(["c", "vol", "ü"].map(str::to_owned));
    for volume in &volumes {
        client.put(&juicefs::setting_key(volume), b"{}");
    }
    for n in 0..20 {
        for application in [&b"b/"[..], b"t\x80", b"\xFF\xFF"] {
            client.put(&[application, &[b'a' + n]].concat(), b"other");
        }
    }
    let now = client.now();
    let found = client.ask(|_| async {
        let connected = Connected::connect(&cluster.pds(), &cluster.security()).await;
        juicefs::all_volumes(&connected.unwrap(), now)
            .await
            .unwrap()
    });
    assert_eq!(found, volumes);
}
