//! `docs/writes.md` lists everything by which a cluster is changed. A proxy before PD and the store notes
//! what is called while every part of the product does its work: whatever is not known to read only must
//! be in the list, and whatever is in the list must happen.

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_format::Ts;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use crate::locks::{LONG, SHORT, World, keys};
use crate::recorder::Recorder;
use crate::system::{Client, Cluster, Sidecar, Storage, load};

const LIST: &str = include_str!("../../../docs/writes.md");

/// Calls that change nothing.
const READS: [&str; 22] = [
    "cdcpb.ChangeData/EventFeedV2",
    "etcdserverpb.Cluster/MemberList",
    "etcdserverpb.KV/Range",
    "etcdserverpb.Watch/Watch",
    "pd/api/v1/config/replicate",
    "pd/api/v1/stats/region",
    "pdpb.PD/BatchScanRegions",
    "pdpb.PD/GetAllStores",
    "pdpb.PD/GetGCSafePoint",
    "pdpb.PD/GetGCState",
    "pdpb.PD/GetMembers",
    "pdpb.PD/GetRegion",
    "pdpb.PD/GetRegionByID",
    "pdpb.PD/GetStore",
    "pdpb.PD/ScanRegions",
    "pdpb.PD/Tso",
    // Only with `RawScan` requests.
    "tikvpb.Tikv/BatchCommands",
    // Only with checksum requests.
    "tikvpb.Tikv/Coprocessor",
    "tikvpb.Tikv/KvScan",
    "tikvpb.Tikv/KvScanLock",
    "tikvpb.Tikv/MvccGetByKey",
    "tikvpb.Tikv/RawScan",
];

/// Lines of the source that belong to another condition than those that are made here.
const ELSEWHERE: [(&str, &str); 16] = [
    (
        "/tikv-pitr/v1/metadata-only/",
        "`volumes --metadata-only` (`test_restored_applications.py`)",
    ),
    (
        "/tikv-pitr/v1/work/open/",
        "a job with several parts (`test_daily_work.py`)",
    ),
    ("/tikv-pitr/v1/work/sets/", "the same"),
    (
        "/tikv-pitr/v1/restored/imports",
        "`ImportSST` requests to a worker (`test_restore_service.py`)",
    ),
    (
        "/tikv-pitr/v1/plaintext/",
        "an encrypted archive (`unsafe_keys`)",
    ),
    ("/tikv-pitr/v1/raw-writes/", "a RawKV client (`raw_keys`)"),
    (
        "/tikv-pitr/v1/worker/",
        "a restore worker (`spread_restores`)",
    ),
    (
        "/tikv-pitr/v1/precedence/",
        "a process with settings for jobs (`job_reports`)",
    ),
    ("/tikv-pitr/v1/copy/", "a second copy (`second_copies`)"),
    (
        "/tikv-pitr/v1/store-counters/",
        "a coordinator that has claimed the archive (`unlogged_changes`)",
    ),
    (
        "tikvpb.Tikv/SplitRegion",
        "a restore of several partitions (`resumed_restores`)",
    ),
    ("pdpb.PD/ScatterRegion", "the same into several stores"),
    (
        "pd/api/v1/operators",
        "the same, where PD has spread the leaders unevenly",
    ),
    (
        "/tikv-pitr/v1/tikv-log-coordinator/",
        "a log that TiKV writes itself",
    ),
    (
        "logbackup.LogBackup/FlushNow",
        "a lag of more than half of `pause-lag-limit`, which is a minute at least",
    ),
    (
        "/tikv-pitr/v1/snapshot-due/",
        "a log whose history GC removed (`troubles`)",
    ),
];

/// The calls and key prefixes in the tables of one part of the list.
fn listed(part: &str) -> BTreeSet<String> {
    let (_, rest) = LIST.split_once(&format!("\n## {part}: ")).unwrap();
    let part = rest.split("\n## ").next().unwrap();
    let first_cells = part.lines().filter_map(|line| {
        let cell = line.strip_prefix("| `")?.split(" | ").next()?;
        Some(cell.split('`').filter(|name| name.contains('/')))
    });
    let prefix = |name: &str| name.split('<').next().unwrap().to_owned();
    first_cells.flatten().map(prefix).collect()
}

fn is_seen(line: &str, calls: &BTreeSet<String>) -> bool {
    calls.iter().any(|call| is_listed_as(line, call))
}

/// Keys and paths are listed by what they begin with.
fn is_listed_as(line: &str, call: &str) -> bool {
    if line.starts_with('/') || line.ends_with('/') {
        call.starts_with(line)
    } else {
        call == line
    }
}

fn is_elsewhere(line: &str) -> bool {
    ELSEWHERE.iter().any(|(known, _)| *known == line)
}

/// Every call must be a read or in the list.
#[track_caller]
fn assert_listed(calls: &BTreeSet<String>, list: &BTreeSet<String>) {
    let unknown = calls.iter().filter(|call| {
        let listed = list.iter().any(|line| is_listed_as(line, call));
        !listed && !READS.contains(&call.as_str())
    });
    let unknown: Vec<_> = unknown.collect();
    assert!(unknown.is_empty(), "not in docs/writes.md: {unknown:?}");
}

/// A task from its start to its end, beside a client that leaves locks, where GC is driven too.
async fn live_through(gc_states: bool) -> BTreeSet<String> {
    let start = || Cluster::start_with(|config| config.gc_states = gc_states);
    let mut world = World::of(block_in_place(start)).await;
    let recorder = block_in_place(|| Recorder::before(&mut world.cluster));
    let now = world.now().await;
    let old = Ts::compose(now.physical_ms() - 3_600_000, 0);
    world.lock(old, "old", "old", 2 * LONG).await;
    let archive = Storage::new();
    let sidecar = block_in_place(|| {
        world.cluster.log_start(&archive.url()).json();
        Sidecar::start_with(
            &world.cluster,
            "[gc-driver]\nenable = true\nlife-time = \"10m\"\nrun-interval = \"1s\"\n",
        )
    });
    // An async commit of a client that died: its locks hold the checkpoint back.
    world.prewrite(&keys(3), SHORT, true).await;
    let now = world.now().await;
    block_in_place(|| world.cluster.wait_checkpoint(now));
    // GC moves only when the lock of an hour ago is gone.
    let moved = async {
        while world.pd.gc_safe_point().await.unwrap() <= old {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(60), moved).await.unwrap();
    block_in_place(|| {
        world.cluster.log_status();
        let slower = world.cluster.run(&["backup", "ratelimit", "100"]);
        assert_eq!(slower.code, 0);
        let url = Storage::new().url();
        world
            .cluster
            .run(&["backup", "txn", "-s", &url, "--json"])
            .json();
        for verb in ["pause", "resume", "stop"] {
            let ran = world
                .cluster
                .run(&["log", verb, "--task-name", "t", "--json"]);
            ran.json();
        }
        sidecar.stop();
        recorder.end()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_that_is_written_to_a_source_is_listed_and_the_other_way_round() {
    let list = listed("Source");
    let mut calls = live_through(false).await;
    calls.extend(live_through(true).await);
    assert_listed(&calls, &list);
    let idle = list
        .iter()
        .filter(|line| !is_seen(line, &calls) && !is_elsewhere(line));
    let idle: Vec<_> = idle.collect();
    assert!(idle.is_empty(), "listed, but never written: {idle:?}");
}

#[test]
fn everything_that_is_written_to_a_target_is_listed_and_the_other_way_round() {
    let (source, archive) = (Cluster::start(), Storage::new());
    source.log_start(&archive.url()).json();
    let (client, sidecar) = (Client::of(&source), Sidecar::start(&source));
    client.write(&load(1));
    client.put(b"vol\xFDsetting", br#"{"Name": "vol", "UUID": "1"}"#);
    source.wait_checkpoint(client.now());
    sidecar.stop();
    // A version on which a volume is ingested, and so staged.
    let mut target = Cluster::start_with(|config| config.store_version = "8.5.8".to_owned());
    let recorder = Recorder::before(&mut target);
    let url = archive.url();
    let restore = ["restore", "point", "-s", &url, "--json"];
    assert_eq!(target.run(&restore).json()["verified"], true);
    assert_eq!(target.run(&["restore", "ratelimit", "0"]).code, 0);
    let staging = Storage::new().url();
    let copy = ["--volume", "vol", "--as", "copy", "--staging", &staging];
    let copy = [&restore[..], &copy].concat();
    assert_eq!(target.run(&copy).json()["verified"], true);
    assert_eq!(
        target
            .run(&[&copy[..], &["--remove-volume", "--yes"]].concat())
            .code,
        0
    );
    let (calls, list) = (recorder.end(), listed("Target"));
    assert_listed(&calls, &list);
    let idle = list
        .iter()
        .filter(|line| !is_seen(line, &calls) && !is_elsewhere(line));
    let idle: Vec<_> = idle.collect();
    assert!(idle.is_empty(), "listed, but never written: {idle:?}");
}
