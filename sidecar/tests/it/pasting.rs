//! Printed keys and times are accepted as arguments, and commands state their results.

use crate::archives::GoldenArchive;
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage};

#[track_caller]
fn stdout(ran: Ran) -> String {
    assert_eq!(ran.code, 0, "{}{}", ran.stdout, ran.stderr);
    ran.stdout
}

/// The rest of the line that starts with `label`.
#[track_caller]
fn field<'a>(text: &'a str, label: &str) -> &'a str {
    let rest = text.lines().find_map(|line| line.strip_prefix(label));
    rest.expect(text).trim()
}

#[test]
fn printed_keys_are_accepted_by_every_command_that_takes_a_key() {
    let keys: [&[u8]; 5] = [b"-flag", b"a\\x41", b"bin\xFD\n\0", b"hex:6B", b"plain"];
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let (client, url) = (Client::of(&cluster), archive.url());
    cluster.log_start(&url).json();
    let sidecar = Sidecar::start(&cluster);
    for key in keys {
        client.put(key, hex::encode(key).as_bytes());
    }
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let run = |args: &[&str]| tikv_pitr(&[args, &["-s", url.as_str()]].concat());

    let listed = stdout(run(&["scan"]));
    assert_eq!(listed.lines().count(), keys.len(), "{listed}");
    for line in listed.lines() {
        let (key, value) = line.split_once("  ").unwrap();
        assert_eq!(stdout(run(&["get", key])).trim(), value);
        assert_eq!(stdout(run(&["scan", "--prefix", key])).trim(), line);
        assert!(
            stdout(run(&["archive", "find", key])).contains(key),
            "{key}"
        );
        let history = stdout(run(&["history", key]));
        let (committed, _) = history.split_once("  ").unwrap();
        assert_eq!(stdout(run(&["get", key, "--at", committed])).trim(), value);
    }

    let digits = hex::encode_upper("plain");
    let spelling = format!("hex:{digits}");
    run(&["get", &digits]).fails_with(10, &[&spelling]);
    run(&["history", &digits]).fails_with(10, &[&spelling]);
    run(&["archive", "find", &digits]).fails_with(10, &[&spelling]);
    run(&["scan", "--prefix", &digits]).fails_with(0, &[&spelling]);
    stdout(run(&["history", &spelling]));
}

#[test]
fn printed_times_are_accepted_by_at_and_by_the_flag_of_br() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let url = archive.url();
    let metadata = stdout(tikv_pitr(&["log", "metadata", "-s", &url]));
    let end = field(&metadata, "max-ts:");
    for flag in ["--at", "--restored-ts"] {
        let plan = tikv_pitr(&[
            "restore",
            "point",
            "--dry-run",
            "--json",
            flag,
            end,
            "-s",
            &url,
        ]);
        assert_eq!(plan.json()["restored"]["tso"], archive.end_ts);
        let gaps = tikv_pitr(&["gaps", "--json", flag, end, "-s", &url]);
        assert_eq!(gaps.json()["until"]["tso"], archive.end_ts);
    }
}

#[test]
fn keep_and_release_state_their_result() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let url = archive.url();
    let run = |args: &[&str]| stdout(tikv_pitr(&[args, &["-s", url.as_str()]].concat()));
    let kept = run(&["keep", "audit"]);
    assert!(
        kept.starts_with(&format!("audit protects {}", archive.end_ts)),
        "{kept}"
    );
    assert_eq!(run(&["keep"]), kept);
    assert_eq!(
        run(&["release", "audit"]),
        "released audit\nthe archive has no pins\n"
    );
}

#[test]
fn an_estimate_states_its_confidence_and_uses_the_given_rates() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let url = archive.url();
    let text = stdout(tikv_pitr(&["estimate", "-s", &url]));
    assert!(field(&text, "confidence:").starts_with("low"), "{text}");
    assert!(
        field(&text, "rates:").starts_with("0.023 per GiB"),
        "{text}"
    );
    let rates = ["--storage-price", "0", "--request-price", "1000"];
    let cost =
        tikv_pitr(&[&["estimate", "--json", "-s", url.as_str()][..], &rates].concat()).json();
    assert_eq!(cost["price"]["storage"], 0.0);
    let requests = cost["monthly"]["write_requests"].as_f64().unwrap();
    assert!(
        (cost["price"]["requests"].as_f64().unwrap() - requests).abs() < 0.5,
        "{cost}"
    );
}

#[test]
fn internal_counters_are_printed_only_with_verbose() {
    let archive = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let url = archive.url();
    for (command, counter) in [
        ("restore point --dry-run", "requests:"),
        ("verify data", "slices:"),
        ("verify restore --at latest", "scan digest:"),
    ] {
        let mut args: Vec<&str> = command.split(' ').collect();
        args.extend(["-s", url.as_str()]);
        assert!(!stdout(tikv_pitr(&args)).contains(counter), "{command}");
        args.push("--verbose");
        assert!(stdout(tikv_pitr(&args)).contains(counter), "{command}");
    }
}

#[test]
fn a_standalone_snapshot_is_taken_at_the_given_time_but_not_in_the_future() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    client.put(b"before", b"1");
    let at = client.now();
    client.put(b"after", b"2");
    let take = |flag: &str, time: &str| {
        let storage = Storage::new();
        cluster.run(&["backup", "txn", "--json", flag, time, "-s", &storage.url()])
    };
    for flag in ["--at", "--backupts"] {
        let taken = take(flag, &at.to_string()).json();
        assert_eq!(taken["at"]["tso"], at.get());
        assert_eq!(taken["keys"], 1);
    }
    take("--at", "2089-01-01T00:00:00Z").fails_with(2, &["in the future"]);
}
