//! `check`, and the same list when a log or a sidecar begins.

use pitr_format::Ts;
use pitr_notation::time::Point;

use crate::command::tikv_pitr;
use crate::gaps::{metas, objects, remove};
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};

#[test]
fn a_configuration_says_where_pd_is_and_a_wrong_one_hides_nothing_else() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let file = dir.path().join("pitr.toml");
    let file = file.to_str().unwrap();
    let keys = format!("pd-endpoints = [\"{}\"]\nstore-id = 1\n", cluster.pd());
    let quota = "temp-file-quota = \"1024TiB\"\n";
    std::fs::write(file, format!("{keys}{quota}")).unwrap();
    let verdicts = |told: &str| -> Vec<(String, String)> {
        let told: serde_json::Value = serde_json::from_str(told).unwrap();
        let findings = told["findings"].as_array().unwrap().iter();
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        findings
            .map(|finding| (text(&finding["name"]), text(&finding["verdict"])))
            .collect()
    };
    let said = |name: &str, verdict: &str| (name.to_owned(), verdict.to_owned());
    let told = tikv_pitr(&["check", "--config", file, "--json"]);
    // No log is started.
    assert_eq!(told.code, 21, "{}", told.stderr);
    let found = verdicts(&told.stdout);
    assert_eq!(found[1..3], [said("disk", "warn"), said("PD", "ok")]);

    std::fs::write(file, format!("{keys}stor-id = 1\n")).unwrap();
    let told = tikv_pitr(&["check", "--config", file, "-u", &cluster.pd(), "--json"]);
    assert_eq!(told.code, 3, "{}", told.stderr);
    let found = verdicts(&told.stdout);
    assert_eq!(
        found[..2],
        [said("configuration", "fail"), said("PD", "ok")]
    );
}

#[test]
fn a_log_and_a_sidecar_that_begin_say_what_is_amiss_and_are_not_refused() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let started = cluster.log_start(&archive.url());
    started.json();
    assert!(
        started.stderr.contains("check: sidecars: none for store 1"),
        "{}",
        started.stderr
    );
    let sidecar = Sidecar::start(&cluster);
    wait_until("it says what is amiss in its configuration", || {
        sidecar
            .said()
            .contains("check: configuration: `pd-endpoints` names one member")
    });
    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
}

#[test]
fn an_archive_with_a_hole_is_told_with_the_moments_that_can_be_restored() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    for round in 0..4 {
        client.write(&load(round));
        cluster.wait_checkpoint(client.now());
    }
    remove(&metas(&archive)[1]);
    tikv_pitr(&["gaps", "-s", &archive.url()]).fails_with(22, &["PITR1414"]);
    let task = cluster.run(&["status", "--json"]).shown()["tasks"][0].clone();
    let holes = task["last_proof"]["holes"].as_array().unwrap();
    // Further ones are the commits of transactions that were open during the lost flush.
    assert!(!holes.is_empty(), "{task}");
    let (window, end) = (&task["recoverable"], &holes[0]["from"]);
    assert!(window["to"]["tso"].as_u64() > end["tso"].as_u64(), "{task}");
    let text = cluster.run(&["status"]).stdout;
    let second = |at: &serde_json::Value| at["local"].as_str().unwrap()[..19].to_owned();
    let (_, sentence) = text
        .split_once("You can restore to any second from ")
        .unwrap();
    let (printed, rest) = sentence.split_once(" to ").unwrap();
    // Rounded inwards.
    let begins = Point::parse(printed)
        .unwrap()
        .resolve(Ts::ZERO, None)
        .unwrap();
    let first = Ts::new(window["from"]["tso"].as_u64().unwrap());
    assert!(first <= begins, "{text}");
    assert!(begins.physical_ms() <= first.physical_ms() + 1000, "{text}");
    assert!(rest.starts_with(&second(end)), "{text}");
    assert!(
        text.contains("the latest state cannot be restored"),
        "{text}"
    );
    // Damage after the hole does not hide the times before it.
    let mut logs = objects(&archive, "v1").into_iter();
    let log = logs.rfind(|path| path.extension().is_some_and(|ending| ending == "log"));
    std::fs::write(log.unwrap(), "x").unwrap();
    assert_ne!(tikv_pitr(&["verify", "data", "-s", &archive.url()]).code, 0);
    let text = cluster.run(&["status"]).stdout;
    let window = format!("from {printed} to {}", second(end));
    assert!(text.contains(&window), "{text}");
    sidecar.stop();
}
