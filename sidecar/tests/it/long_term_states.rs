//! What long-term states cost in requests, and what they require of a log that TiKV wrote. `tests/test_long_term_states.py` has the
//! tests in which months pass.

use pitr_catalog::states::{self, Index, Name, State, store};
use pitr_format::Ts;
use uuid::Uuid;

use crate::archives::GoldenArchive;
use crate::bucket::Bucket;
use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, Storage};

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Adds entries without folders, so a command that reads the files of a state fails.
fn add_states(archive: &GoldenArchive, count: u64) {
    let state = |days: u64| {
        let at = Ts::new(archive.start_ts).earlier(days * DAY_MS);
        State {
            at,
            folder: states::new_folder(at, Uuid::nil()),
            names: vec![Name {
                name: format!("audit-{days}"),
                expires: None,
            }],
            ..State::default()
        }
    };
    let change = |index: &mut Index| {
        index.states = (1..=count).rev().map(state).collect();
        Ok(())
    };

    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let storage = pitr_storage::open_url(&archive.url()).unwrap();
        store::update(&storage, change).await.unwrap();
    });
}

#[test]
fn a_hundred_states_add_at_most_ten_requests_to_opening_an_archive() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let bucket = Bucket::of(&archive.file(""));
    let url = bucket.url();
    let run = |command: &[&str]| tikv_pitr(&[command, &["-s", &url, "--json"]].concat()).json();
    let total = || -> usize {
        let methods = ["GET", "HEAD", "PUT", "POST", "DELETE"];
        methods.iter().map(|method| bucket.count(method, "")).sum()
    };
    let requests = |command: &[&str]| {
        // The first run fills the cache, and may record its result.
        run(command);
        let before = total();
        run(command);
        total() - before
    };
    let commands: [&[&str]; 4] = [
        &["log", "metadata"],
        &["restore", "point", "--dry-run", "--accept-doubts"],
        &["snapshot", "list"],
        &["keep"],
    ];

    let without = commands.map(requests);
    add_states(&archive, 100);
    let with = commands.map(requests);
    for ((command, without), with) in commands.iter().zip(without).zip(with) {
        println!("{command:?}: {without} requests without states, {with} with 100");
        assert!(without > 0 && with <= without + 10, "{command:?}");
    }
    let listed = run(&["keep"]);
    assert_eq!(listed["long_term"]["states"].as_array().unwrap().len(), 100);
}

#[test]
fn a_log_of_tikv_without_seals_gives_no_state() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let (url, at) = (archive.url(), archive.mid_ts.to_string());
    let refused = tikv_pitr(&["keep", "audit", "--only", "--at", &at, "-s", &url]);
    assert!(refused.stderr.contains("PITR1"), "{}", refused.stderr);
    assert_ne!(refused.code, 0);

    let listed = tikv_pitr(&["keep", "-s", &url, "--json"]).json();
    assert_eq!(listed.get("long_term"), None);
}

#[test]
fn a_state_in_an_archive_tier_stops_neither_a_new_one_nor_a_truncation_or_a_verification() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.put(b"a", b"1");
    cluster
        .log_start_with(&archive.url(), &["--with-snapshot"])
        .json();
    let sidecar = Sidecar::start(&cluster);
    let [old, new] = [client.now(), client.now()].map(|at| at.to_string());
    cluster.run(&["snapshot", "create", "--json"]).json();
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let bucket = Bucket::of(archive.dir());
    let url = bucket.url();
    let run = |command: &[&str]| tikv_pitr(&[command, &["-s", &url, "--json"]].concat());
    run(&["keep", "old", "--only", "--at", &old]).json();
    bucket.archive(&format!("{old}-"));

    run(&["keep", "new", "--only", "--at", &new]).json();
    run(&["log", "truncate", "--keep-daily", "1", "--yes"]).json();
    let verified = run(&["verify", "data"]);
    verified.fails_with(0, &["in an archive tier, and was not verified"]);
    run(&["verify", "restore", "--at", "new"]).json();
    let states = &run(&["keep"]).json()["long_term"]["states"];
    assert_eq!(states[0]["damaged"], false);
    assert_eq!(states[1]["bytes"], states[1]["new_bytes"]);
}
