//! The cluster audits the log. The change stream omits transactions with a source of 256 or more, so these tests hide their writes that way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pitr_catalog::catalog;
use pitr_cluster::kv::KvClient;
use pitr_format::catalog::{CATALOG_DIR, Catalog, UnloggedChange, UnloggedKind};
use pitr_format::key::append_encoded;
use pitr_format::{Ts, tidb_keys};
use pitr_notation::time;
use serde_json::Value;

use crate::command::{Ran, tikv_pitr};
use crate::small_objects::forget_heads;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const MINUTE_MS: u64 = 60 * 1000;
const HIDDEN_SOURCE: u64 = 1 << 16;

/// A protected cluster with the keys `a0` to `a9` and `z`, whose clock can be advanced.
struct Protected {
    sidecar: Sidecar,
    client: Client,
    hidden: Client,
    cluster: Cluster,
    archive: Storage,
    delay_ms: Arc<AtomicU64>,
}

impl Protected {
    fn start(settings: &str) -> Self {
        Self::start_after(settings, |_| ())
    }

    /// Only the audit finds the hidden writes here. `prepare` writes more keys before the log starts.
    fn start_after(settings: &str, prepare: impl FnOnce(&Client)) -> Self {
        Self::start_with(
            &format!("unlogged-check-interval = \"0s\"\n{settings}"),
            prepare,
        )
    }

    fn start_with(settings: &str, prepare: impl FnOnce(&Client)) -> Self {
        let delay_ms = Arc::new(AtomicU64::new(100 * 24 * 60 * MINUTE_MS));
        let cluster = Cluster::start_with(|config| config.clock_delay_ms = delay_ms.clone());
        let (client, mut hidden) = (Client::of(&cluster), Client::of(&cluster));
        hidden.txn_source = HIDDEN_SOURCE;
        for number in 0..10 {
            client.put(
                format!("a{number}").as_bytes(),
                format!("{number}-old").as_bytes(),
            );
        }
        client.put(b"z", b"z");
        prepare(&client);

        let archive = Storage::new();
        cluster
            .log_start_with(&archive.url(), &["--with-snapshot"])
            .json();
        Protected {
            sidecar: Sidecar::start_with_args(&cluster, settings, &["-s", &archive.url()]),
            client,
            hidden,
            cluster,
            archive,
            delay_ms,
        }
    }

    fn task(&self) -> Value {
        self.cluster.log_status()["tasks"][0].clone()
    }

    /// Takes a snapshot, and returns its time.
    fn snapshot(&self) -> u64 {
        let taken = self.cluster.run(&["snapshot", "create", "--json"]).json();
        taken["at"]["tso"].as_u64().unwrap()
    }

    /// Lets time pass until the status of the task has a property.
    fn wait_for(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        wait_until(what, || {
            self.delay_ms.fetch_sub(11 * MINUTE_MS, Ordering::Relaxed);
            self.cluster.wait_checkpoint(self.client.now());
            holds(&self.task())
        });
    }

    fn record(&self, change: impl Fn(&mut Catalog)) {
        let storage = pitr_storage::open_url(&self.archive.url()).unwrap();
        let recording = async { catalog::record(&catalog::open(&storage).await?, change).await };
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(recording)
            .unwrap();
    }

    fn verify(&self, at: Ts) -> Ran {
        let at = time::argument(at);
        let url = self.archive.url();
        tikv_pitr(&["verify", "restore", "--json", "--at", &at, "-s", &url])
    }
}

#[test]
fn hidden_commits_are_found_without_a_snapshot() {
    let scene = Protected::start_with("", |_| ());
    // Sidecars poll this key.
    scene.hidden.put(b"r", b"polled");
    scene.client.put(b"a0", b"logged");
    let before = scene.client.now();
    scene.hidden.put(b"a0", b"hidden");
    scene.hidden.delete(b"a7");
    let lost = scene.client.now();
    // No comparison of states would show the first of them after this.
    scene.client.put(b"a0", b"logged again");

    scene.wait_for("the commits are found", |task| {
        task["difference"].to_string().contains("txn_source")
    });
    scene.verify(lost).fails_with(23, &["differ"]);
    scene.verify(before).json();

    scene.wait_for("a snapshot follows", |task| {
        task["snapshots"][1].is_object()
    });
    let now = scene.client.now();
    scene.cluster.wait_checkpoint(now);
    scene.verify(now).json();
    scene.sidecar.stop();
}

#[test]
fn hidden_commits_just_before_a_stop_are_found() {
    let scene = Protected::start("");
    scene.client.put(b"a0", b"logged");
    scene.hidden.put(b"a0", b"hidden");
    let lost = scene.client.now();

    let stop = ["log", "stop", "--task-name", "t"];
    let refused = scene.cluster.run(&stop);
    refused.fails_with(23, &["differ", "not stopped", "snapshot create"]);
    scene.verify(lost).fails_with(23, &["differ"]);

    scene.snapshot();
    scene.cluster.run(&[&stop[..], &["--json"]].concat()).json();
    scene.sidecar.stop();
}

#[test]
fn a_derived_snapshot_that_has_lost_its_head_does_not_pass_for_one_of_the_cluster() {
    let scene = Protected::start("");
    scene.hidden.put(b"a0", b"lost");
    let lost = scene.client.now();
    scene.client.put(b"logged", b"1");
    scene.cluster.wait_checkpoint(scene.client.now());

    let url = scene.archive.url();
    let derived = tikv_pitr(&["snapshot", "create", "--from-archive", "-s", &url, "--json"]).json();
    let heads = ["bases", "tikv-pitr/bases"].map(|folder| {
        let head = format!("{folder}/{}/tikv-pitr/snapshot.json", derived["at"]["tso"]);
        std::fs::remove_file(scene.archive.dir().join(head))
    });
    assert!(heads.iter().any(Result::is_ok), "{derived}");
    forget_heads(&scene.archive);

    scene.snapshot();
    scene.wait_for("the difference is found", |task| {
        task["difference"].is_string()
    });
    scene.verify(lost).fails_with(23, &["differ"]);
    scene.sidecar.stop();
}

#[test]
fn a_snapshot_confirms_a_complete_log_and_exposes_one_that_lacks_transactions() {
    let scene = Protected::start("");
    scene.client.put(b"logged", b"1");
    scene.client.delete(b"a9");
    let sound = scene.snapshot();
    scene.wait_for("the log is confirmed", |task| {
        task["confirmed_at"]["tso"] == sound
    });
    assert!(scene.task()["difference"].is_null());

    // A checksum that is linear misses the swap.
    scene.hidden.put(b"a0", b"1-old");
    scene.hidden.put(b"a1", b"0-old");
    scene.hidden.put(b"a5-new", b"new");
    scene.hidden.delete(b"a7");
    let lost = scene.client.now();
    let exposing = scene.snapshot();
    scene.wait_for("the difference is found", |task| {
        task["difference"].is_string()
    });

    let task = scene.task();
    assert!(
        task["difference"].to_string().contains("in 4 keys"),
        "{task}"
    );
    assert_eq!(task["confirmed_at"]["tso"], sound);
    scene
        .verify(lost)
        .fails_with(23, &["differ from the cluster"]);
    for at in [sound, exposing + 1] {
        let verified = scene.verify(Ts::new(at)).json();
        assert!(verified["warnings"].is_null(), "{verified}");
    }

    let (at, url) = (lost.to_string(), scene.archive.url());
    for (prefix, is_affected) in [("a", true), ("z", false)] {
        let scanned = tikv_pitr(&["scan", "--prefix", prefix, "--at", &at, "-s", &url]);
        assert_eq!(
            scanned.stderr.contains("differ"),
            is_affected,
            "{prefix}: {}",
            scanned.stderr
        );
    }
    scene.sidecar.stop();

    let copy = Storage::new();
    tikv_pitr(&["archive", "copy", "-s", &url, "--to", &copy.url(), "--json"]).json();

    // Without the catalog, and with the one that is rebuilt, the time is still no success.
    for archive in [&scene.archive, &copy] {
        let url = archive.url();
        let verify = || tikv_pitr(&["verify", "restore", "--at", &at, "-s", &url]);
        verify().fails_with(23, &["differ"]);
        std::fs::remove_dir_all(archive.dir().join(CATALOG_DIR)).unwrap();
        verify().fails_with(23, &["the catalog was lost"]);
        tikv_pitr(&["verify", "data", "-s", &url]);
        verify().fails_with(23, &["the catalog was lost"]);
    }
}

#[test]
fn the_first_audit_also_compares_the_snapshots_before_the_newest() {
    let scene = Protected::start("");
    scene.hidden.put(b"a0", b"lost");
    let lost = scene.client.now();
    scene.snapshot();
    let newest = scene.snapshot();

    scene.wait_for("the log is confirmed", |task| {
        task["confirmed_at"]["tso"] == newest
    });
    scene.verify(lost).fails_with(23, &["differ"]);
    scene.sidecar.stop();
}

#[test]
fn the_audit_keeps_pace_with_snapshots_that_are_more_frequent_than_its_settling_time() {
    let scene = Protected::start("snapshot-interval = \"180s\"\n");
    let mut confirmed = BTreeSet::new();

    wait_until("two snapshots have confirmed the log", || {
        scene.delay_ms.fetch_sub(MINUTE_MS, Ordering::Relaxed);
        scene.cluster.wait_checkpoint(scene.client.now());
        confirmed.extend(scene.task()["confirmed_at"]["tso"].as_u64());
        confirmed.len() >= 2
    });

    assert!(scene.task()["difference"].is_null());
    scene.sidecar.stop();
}

#[test]
fn with_tidb_only_the_rows_of_a_dropped_table_may_vanish_past_the_log() {
    let definition = |table: i64| {
        let mut key = tidb_keys::database(2)[1].0.to_vec();
        append_encoded(format!("Table:{table}").as_bytes(), &mut key);
        key
    };
    let rows = |table: i64| {
        [b"_r1", b"_r2"].map(|handle| [&tidb_keys::table(table).0[..], &handle[..]].concat())
    };
    let scene = Protected::start_after("", |client| {
        client.put(&tidb_keys::schema_version(), b"1");
        for table in [7, 8] {
            let json = format!(r#"{{"id": {table}}}"#);
            client.put(&definition(table), json.as_bytes());
            for row in rows(table) {
                client.put(&row, b"row");
            }
        }
    });

    scene.client.delete(&definition(7));
    for row in rows(7) {
        scene.hidden.delete(&row);
    }
    let sound = scene.snapshot();
    scene.wait_for("the log is confirmed", |task| {
        task["confirmed_at"]["tso"] == sound
    });

    for row in rows(8) {
        scene.hidden.delete(&row);
    }
    scene.snapshot();
    scene.wait_for("the difference is found", |task| {
        task["difference"].to_string().contains("in 2 keys")
    });
    assert_eq!(scene.task()["confirmed_at"]["tso"], sound);
    scene.sidecar.stop();
}

#[test]
fn without_snapshots_of_the_cluster_its_keys_are_compared_within_eight_days() {
    let scene = Protected::start("snapshot-interval = \"0s\"\n");
    scene.hidden.put(b"a3", b"hidden");
    // In steps, because a checkpoint that lags by two days pauses the task.
    for _ in 0..8 {
        scene
            .delay_ms
            .fetch_sub(24 * 60 * MINUTE_MS, Ordering::Relaxed);
        scene.cluster.wait_checkpoint(scene.client.now());
    }

    scene.wait_for("the difference is found", |task| {
        task["difference"].is_string()
    });
    assert!(scene.task()["difference"].to_string().contains("a3"));
    wait_until("a snapshot ends it", || {
        scene.task()["snapshots"][1].is_object()
    });
    scene.sidecar.stop();
}

#[test]
fn a_range_delete_after_the_compared_time_leaves_that_time_restorable() {
    let scene = Protected::start("");
    scene.client.put(b"logged", b"1");
    let before = scene.client.now();
    scene.cluster.wait_checkpoint(scene.client.now());
    delete_range(&scene, "a", "b");

    let (at, url) = (before.to_string(), scene.archive.url());
    let live = scene
        .cluster
        .run(&["verify", "live", "--at", &at, "-s", &url]);
    live.fails_with(20, &["10 of the keys"]);

    let ran = scene.verify(before);
    ran.fails_with(23, &["PITR1539"]);
    let verified: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(verified["keys"], 12);
    assert!(
        verified["warnings"]
            .to_string()
            .contains("differ from the cluster"),
        "{verified}"
    );
    scene.sidecar.stop();
}

fn delete_range(scene: &Protected, start: &'static str, end: &'static str) {
    let delete = |pd| async move {
        KvClient::new(pd)
            .delete_range(start.into(), end.into())
            .await
    };
    scene.client.ask(delete).unwrap();
}

#[test]
fn a_range_delete_of_other_keys_does_not_hide_commits_from_the_audit() {
    let scene = Protected::start_after("", |client| {
        client.put(b"m", b"m");
    });
    let sound = scene.client.now();
    scene.hidden.put(b"y", b"hidden");
    let lost = scene.client.now();
    scene.cluster.wait_checkpoint(lost);
    delete_range(&scene, "a", "b");
    let change = UnloggedChange {
        kind: UnloggedKind::RangeDelete,
        from: lost,
        to: scene.client.now(),
    };
    scene.record(|catalog| catalog.put_unlogged(change));
    scene.snapshot();

    scene.wait_for("the difference is found", |task| {
        task["difference"].is_string()
    });
    scene
        .verify(lost)
        .fails_with(23, &["differ from the cluster"]);
    // The range delete explains its own keys.
    let (at, url) = (sound.to_string(), scene.archive.url());
    let scanned = tikv_pitr(&["scan", "--prefix", "a", "--at", &at, "-s", &url]);
    assert_eq!(scanned.code, 0, "{}", scanned.stderr);
    assert!(scene.task()["difference"].to_string().contains("in 1 key,"));
    scene.sidecar.stop();
}

#[test]
fn differences_that_a_comparison_has_recorded_first_count_as_repeated() {
    // With a fixed schedule, no daily comparison confirms the log between the two.
    let scene = Protected::start("snapshot-interval = \"30d\"");
    let url = scene.archive.url();
    for key in [b"a1", b"a2"] {
        scene.hidden.delete(key);
        let lost = scene.client.now();
        scene.cluster.wait_checkpoint(lost);
        let live = scene.cluster.run(&["verify", "live", "-s", &url]);
        live.fails_with(20, &["differs"]);
        scene.wait_for("the audit of the snapshot that follows", |_| {
            scene.archive.evidence().differed > lost
        });
    }

    scene.wait_for("the present is unproven", |task| {
        task["verdict"]["defect"]["grade"] == "unproven"
    });
    scene.sidecar.stop();
}

#[test]
fn a_difference_of_a_long_term_state_does_not_count_against_the_log() {
    let scene = Protected::start("");
    let url = scene.archive.url();
    scene.cluster.wait_checkpoint(scene.client.now());
    tikv_pitr(&["keep", "named", "--only", "--json", "-s", &url]).json();
    delete_range(&scene, "a", "b");
    let after = scene.snapshot();
    scene.cluster.wait_checkpoint(scene.client.now());
    scene.record(|catalog| catalog.evidence.examined = Ts::new(after));
    tikv_pitr(&[
        "log",
        "truncate",
        "--until",
        &format!("0{after}"),
        "--yes",
        "--json",
        "-s",
        &url,
    ])
    .json();

    let live = scene
        .cluster
        .run(&["verify", "live", "--at", "named", "-s", &url]);
    live.fails_with(20, &["10 of the keys"]);
    let task = scene.task();
    assert!(
        task["difference"].is_null() && task["verdict"]["defect"].is_null(),
        "{task}"
    );
    scene.sidecar.stop();
}
