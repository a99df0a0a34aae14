//! `get`, `scan`, `history` and `diff`: what an archive says of the past, without a cluster.

use std::collections::{BTreeMap, BTreeSet};

use pitr_budget::MemoryBudget;
use pitr_catalog::{Timeline, When};
use pitr_format::Ts;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_queries::history::History;
use pitr_queries::scan::Found;
use pitr_queries::{Access, Options, PastData};
use pitr_reader::LogSource;
use pitr_restore_worker::Env;
use pitr_restore_worker::restore::Versions;
use serde_json::Value;

use crate::archive_verbs::rows;
use crate::archives::{GoldenArchive, recorded_scan};
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Storage};
use crate::views::source;

const ARCHIVES: [&str; 2] = ["log-basic", "log-splits"];

type Pairs = BTreeMap<String, String>;

fn lines(ran: &Ran) -> Vec<Value> {
    assert_eq!(ran.code, 0, "{}{}", ran.stdout, ran.stderr);
    let lines = ran.stdout.lines();
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn scan(url: &str, at: u64) -> Pairs {
    // No `serve` has sealed the recorded archives.
    let ran = tikv_pitr(&[
        "scan",
        "--json",
        "--accept-doubts",
        "-s",
        url,
        "--at",
        &at.to_string(),
    ]);
    let entries = lines(&ran).into_iter();
    entries
        .map(|entry| (text(&entry["key"]), text(&entry["value"])))
        .collect()
}

fn options() -> Options {
    Options {
        temp_dir: std::env::temp_dir(),
        cache_bytes: 1 << 30,
        access: Access::Scan,
        index_dir: None,
    }
}

async fn log(url: &str, at: u64) -> LogSource {
    let env = Env::system(MemoryBudget::new(512 << 20));
    let storage = pitr_storage::open_existing_url(url).unwrap();
    let mut timeline = Timeline::open(storage, env).await.unwrap();
    timeline.temp_dir = Some(std::env::temp_dir());
    LogSource::at(timeline, When::at(Ts::new(at)))
}

#[test]
fn a_scan_shows_every_key_and_value_that_the_real_store_showed_then() {
    for name in ARCHIVES {
        let archive = GoldenArchive::with_head(name).proven_empty();
        let logged: BTreeSet<_> = rows(name).into_iter().map(|row| row.2).collect();
        for (at, recorded) in [
            (archive.mid_ts, "scan-mid.tsv.gz"),
            (archive.end_ts, "scan-end.tsv.gz"),
        ] {
            // One of them began when there were other keys already.
            let mut expected: Pairs = recorded_scan(name, recorded).into_iter().collect();
            expected.retain(|key, _| logged.contains(key));
            assert!(scan(&archive.url(), at) == expected, "{name} at {at}");
        }
    }
}

#[tokio::test]
async fn a_key_has_the_value_and_the_history_that_the_real_store_recorded() {
    for name in ARCHIVES {
        let archive = GoldenArchive::with_head(name).proven_empty();
        let mut versions = BTreeMap::<String, BTreeMap<u64, Option<String>>>::new();
        let mut values = BTreeMap::new();
        for (cf, op, key, ts, value) in rows(name) {
            match (&*cf, &*op) {
                ("default", "put") => {
                    values.insert((key, ts), value);
                }
                ("write", "put") => {
                    let bytes = hex::decode(&value).unwrap();
                    let write = WriteView::parse(&bytes).unwrap();
                    let value = match write.kind {
                        WriteType::Delete => None,
                        WriteType::Put => Some(write.short_value.map_or_else(
                            || values[&(key.clone(), write.start_ts.get())].clone(),
                            hex::encode,
                        )),
                        WriteType::Lock | WriteType::Rollback => continue,
                    };
                    versions.entry(key).or_default().insert(ts, value);
                }
                _ => {}
            }
        }
        let scans = ["scan-mid.tsv.gz", "scan-end.tsv.gz"].map(|scan| {
            let pairs = recorded_scan(name, scan).into_iter();
            pairs.collect::<Pairs>()
        });
        let url = archive.url();
        let source = log(&url, archive.end_ts).await;
        let data = PastData::open(source, Versions::All, options());
        let data = data.await.unwrap();
        let read = async {
            for key in versions.keys() {
                let raw = hex::decode(key).unwrap();
                for (at, scan) in [archive.mid_ts, archive.end_ts].into_iter().zip(&scans) {
                    let found = data.get(&raw, Ts::new(at)).await.unwrap();
                    let value = found.and_then(|found| found.value).map(hex::encode);
                    assert_eq!(value.as_ref(), scan.get(key), "{name} {key} at {at}");
                }
            }
        };
        data.while_read(read).await;
        // Each history reads the archive anew.
        for (key, expected) in versions.iter().step_by(41) {
            let raw = hex::decode(key).unwrap();
            let source = log(&url, archive.end_ts).await;
            let mut history = History::open(source, &raw, options()).await.unwrap();
            let mut found = Vec::new();
            while let Some(versions) = history.next().await.unwrap() {
                found.extend(versions);
            }
            let found = found
                .into_iter()
                .map(|Found { committed, value }| (committed.get(), value.map(hex::encode)));
            let expected = expected
                .iter()
                .rev()
                .map(|(ts, value)| (*ts, value.clone()));
            assert!(found.eq(expected), "{name} {key}");
        }
    }
}

#[test]
fn a_key_is_read_with_its_history_although_the_first_value_is_in_a_snapshot_only() {
    let (_source, archive, [early, late]) = source();
    let url = archive.url();
    let at = late.to_string();
    let value = tikv_pitr(&["get", "long", "--at", &at, "--json", "-s", &url]).json();
    assert_eq!(value["value"], "07".repeat(5000));
    let raw = tikv_pitr(&["get", "hex:6c6f6e67", "--at", &at, "--raw", "-s", &url]);
    assert_eq!(raw.stdout.as_bytes(), [7; 5000]);
    for missing in [
        &["get", "long"][..],
        &["get", "long", "--at", &early.to_string()],
    ] {
        tikv_pitr(&[missing, &["-s", &url]].concat()).fails_with(10, &["had no value", "history"]);
    }
    let history = |key: &str| lines(&tikv_pitr(&["history", key, "--json", "-s", &url]));
    let long = history("long");
    assert_eq!(long.len(), 2);
    assert_eq!(long[0]["value"], Value::Null);
    // Only a snapshot has what was written before the log.
    let step = history("step/1");
    assert_eq!((step.len(), text(&step[0]["value"])), (1, "72".to_owned()));
    // Written in each of three rounds, twice each time.
    let often = history("demo/003");
    assert!(often.len() >= 5, "{often:?}");
    let times = often
        .iter()
        .map(|version| version["committed"]["tso"].as_u64().unwrap());
    assert!(times.is_sorted_by(|newer, older| newer > older));
    let newest = tikv_pitr(&["history", "demo/003", "--limit", "1", "-s", &url]);
    assert_eq!(newest.stdout.lines().count(), 1);
}

#[test]
fn a_diff_lists_every_key_whose_value_changed() {
    let (_source, archive, [early, late]) = source();
    let url = archive.url();
    let (before, after) = (scan(&url, early.get()), scan(&url, late.get()));
    let (from, to) = (early.to_string(), late.to_string());
    let diff = |more: &[&str]| {
        let args = [
            "diff", "--json", "--since", &from, "--until", &to, "-s", &url,
        ];
        lines(&tikv_pitr(&[&args, more].concat()))
    };
    let mut found = diff(&[]);
    let total = found.pop().unwrap();
    let mut expected = Vec::new();
    for key in before.keys().chain(after.keys()) {
        let change = match (before.get(key), after.get(key)) {
            (None, _) => "added",
            (_, None) => "deleted",
            (old, new) if old != new => "changed",
            _ => continue,
        };
        expected.push((key.clone(), change.to_owned()));
    }
    expected.sort();
    expected.dedup();
    let shown = found
        .iter()
        .map(|line| (text(&line["key"]), text(&line["change"])));
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    let counts = total["keys"].as_object().unwrap().values();
    let counted: u64 = counts.map(|count| count.as_u64().unwrap()).sum();
    assert_eq!(counted, expected.len() as u64);
    let part = diff(&["--prefix", "step/"]);
    assert_eq!(part.len(), 2, "{part:?}");
    assert_eq!(diff(&["--count"]), [total]);
    let backwards = ["diff", "--since", &to, "--until", &from, "-s", &url];
    tikv_pitr(&backwards).fails_with(2, &["after its end"]);
}

/// The second run finds the data by the index that the first one kept, and the changed keys by the metas.
#[test]
fn a_diff_that_is_repeated_notices_metas_that_were_lost_meanwhile() {
    let (_source, archive, [early, late]) = source();
    let (url, from, to) = (archive.url(), early.to_string(), late.to_string());
    let diff = || {
        tikv_pitr(&[
            "diff", "--json", "--since", &from, "--until", &to, "-s", &url,
        ])
    };
    assert!(lines(&diff()).len() > 1);
    for meta in std::fs::read_dir(archive.dir().join("v1/backupmeta")).unwrap() {
        std::fs::remove_file(meta.unwrap().path()).unwrap();
    }
    diff().fails_with(22, &["PITR1414"]);
}

#[test]
fn an_object_that_disappears_is_named() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let url = archive.url();
    let lost = archive.objects(".log").remove(0);
    std::fs::remove_file(archive.file(&lost)).unwrap();
    tikv_pitr(&["scan", "-s", &url]).fails_with(20, &[&lost, "missing"]);
}

#[test]
fn keys_outside_of_the_log_are_refused() {
    let (source, archive) = (crate::system::Cluster::start(), Storage::new());
    let client = Client::of(&source);
    let started = source.log_start_with(&archive.url(), &["--prefix", "demo/"]);
    started.json();
    let sidecar = crate::system::Sidecar::start(&source);
    client.put(b"demo/1", b"x");
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let refused = tikv_pitr(&["get", "other", "-s", &archive.url()]);
    refused.fails_with(11, &["does not cover", "demo/"]);
    let value = tikv_pitr(&["get", "demo/1", "-s", &archive.url()]);
    assert_eq!(value.stdout, "x\n");
}
