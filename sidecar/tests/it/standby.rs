//! A standby, from its first load to its promotion.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use pitr_cluster::etcd::{EtcdClient, op};
use pitr_cluster::kv::{Change, KvClient};
use pitr_format::key_version::KeyVersion;
use pitr_format::{EncodedKey, Ts, tidb_keys};
use serde_json::{Value, json};

use crate::command::{Ran, cache_home, fits, in_background, kill, tikv_pitr};
use crate::encryption::{KeyFile, files_below, noise};
use crate::lineage::{image_of, roll_back, set_terms};
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// `standby follow` in the background. It is killed when it is dropped.
pub struct Follower(pub Child);

impl Follower {
    pub fn signal(&self, name: &str) {
        assert!(
            kill()
                .args([name, &self.0.id().to_string()])
                .status()
                .unwrap()
                .success()
        );
    }

    pub fn exit_code(mut self) -> Option<i32> {
        wait_until("the follower ends", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A logged cluster with data from before its log, and an empty one.
struct Sites {
    sidecar: Sidecar,
    client: Client,
    source: Cluster,
    standby: Cluster,
    archive: Storage,
    keys: Vec<String>,
}

impl Sites {
    fn start() -> Self {
        Sites::with_keys(&[])
    }

    fn with_keys(keys: &[&str]) -> Self {
        Sites::with_flags(keys, &[])
    }

    /// `log_flags` are those of `log start`.
    fn with_flags(keys: &[&str], log_flags: &[&str]) -> Self {
        let (source, archive) = (Cluster::start(), Storage::new());
        let client = Client::of(&source);
        client.put(b"a-old", &noise(0, 1000));
        client.put(b"b-old", b"old");
        source
            .log_start_with(
                &archive.url(),
                &[keys, log_flags, &["--with-snapshot"]].concat(),
            )
            .json();
        let sidecar = Sidecar::start_with(&source, "unlogged-check-interval = \"1s\"\n");
        let keys = keys.iter().map(|flag| (*flag).to_owned()).collect();
        let sites = Sites {
            sidecar,
            client,
            source,
            standby: Cluster::start(),
            archive,
            keys,
        };
        sites.write(1);
        sites
    }

    /// Writes short, long and empty values and a deletion. Returns a later time that the archive has.
    fn write(&self, round: u64) -> Ts {
        for (name, length) in [("short", 20), ("long", 3000), ("empty", 0)] {
            self.client.put(
                format!("{name}{}", round % 3).as_bytes(),
                &noise(round, length),
            );
        }
        self.client
            .put(format!("k{round}").as_bytes(), b"soon deleted");
        self.client.delete(format!("k{}", round - 1).as_bytes());
        self.archived()
    }

    fn archived(&self) -> Ts {
        let at = self.client.now();
        wait_until("the archive has the time", || {
            let metadata: Value = serde_json::from_str(
                &tikv_pitr(&["log", "metadata", "-s", &self.archive.url(), "--json"]).stdout,
            )
            .unwrap_or_default();
            metadata["max"]["tso"].as_u64() >= Some(at.get())
        });
        at
    }

    fn follow(&self, flags: &[&str]) -> Follower {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"));
        command.args([
            "standby",
            "follow",
            "--interval",
            "1s",
            "-u",
            &self.standby.pd(),
            "-s",
            &self.archive.url(),
        ]);
        command
            .args(flags)
            .args(&self.keys)
            .env("XDG_CACHE_HOME", cache_home());
        Follower(command.stdin(Stdio::null()).spawn().unwrap())
    }

    fn status(&self) -> Value {
        // Nothing is printed until the first follower has begun.
        serde_json::from_str(&self.standby.run(&["standby", "status", "--json"]).stdout)
            .unwrap_or_default()
    }

    fn position(&self) -> Ts {
        Ts::new(self.status()["position"]["tso"].as_u64().unwrap_or(0))
    }

    fn wait_for(&self, at: Ts) {
        wait_until("the standby reaches the time", || self.position() >= at);
    }

    fn promote(&self, flags: &[&str]) -> Ran {
        let keys: Vec<_> = self.keys.iter().map(String::as_str).collect();
        self.standby
            .run(&[&["standby", "promote", "--json"], flags, &keys].concat())
    }

    /// Promotes, and compares what clients read with the source at the reported time.
    #[track_caller]
    fn assert_promoted(&self, flags: &[&str]) -> (Ts, Value) {
        let report = self.promote(flags).json();
        let at = Ts::new(report["promoted_at"]["tso"].as_u64().unwrap());
        assert_eq!(
            self.standby.scan_digest(Client::of(&self.standby).now()),
            self.source.scan_digest(at)
        );
        assert_eq!(report["verified"], true);
        (at, report)
    }

    /// Whether `status` of the source offers this time.
    fn is_offered(&self, at: Ts) -> bool {
        let status = self.source.log_status();
        let periods = status["tasks"][0]["restorable"].as_array();
        periods.into_iter().flatten().any(|period| {
            (period["from"]["tso"].as_u64()..=period["to"]["tso"].as_u64())
                .contains(&Some(at.get()))
        })
    }

    fn wait_for_counters(&self) {
        let counters = format!("/tikv-pitr/v1/store-counters/{}", self.archive.url());
        wait_until("the counters are stored", || {
            Keys::of(&self.source).get(&counters).is_some()
        });
    }

    fn delete_range(&self) {
        self.client
            .ask(async |pd| KvClient::new(pd).delete_range("a".into(), "b".into()).await)
            .unwrap();
    }

    fn logs(&self) -> Vec<PathBuf> {
        let mut files = files_below(self.archive.dir());
        files.retain(|file| file.extension().is_some_and(|kind| kind == "log"));
        files
    }

    fn pins(&self) -> String {
        tikv_pitr(&["keep", "-s", &self.archive.url(), "--json"])
            .json()
            .to_string()
    }

    /// Writes a version into the standby without a transaction, as a fault would.
    fn plant(&self, key: &'static str, commit_ts: Ts) {
        let version = KeyVersion {
            key: key.into(),
            value: Some("planted".into()),
            start_ts: commit_ts.prev(),
            commit_ts,
        };
        Client::of(&self.standby)
            .ask(async |pd| KvClient::new(pd).put_versions(&[version], || true).await)
            .unwrap();
    }
}

#[test]
fn a_standby_follows_although_its_followers_are_killed_and_is_promoted_once() {
    let key = KeyFile::new(1);
    let sites = Sites::with_keys(&["--master-key", &key.url()]);
    let follow = ["standby", "follow", "-s", &sites.archive.url()];
    sites.standby.run(&follow).fails_with(11, &["--master-key"]);
    sites
        .standby
        .run(&["standby", "status"])
        .fails_with(10, &["PITR1801"]);
    let mut followers = vec![sites.follow(&[]), sites.follow(&[])];
    for round in 2..6 {
        let at = sites.write(round);
        followers.remove(0);
        followers.push(sites.follow(&[]));
        sites.wait_for(at);
        // The commit timestamps are those of the source.
        let position = sites.position();
        assert_eq!(
            sites.standby.scan_digest(position),
            sites.source.scan_digest(position)
        );
    }
    wait_until("the position is pinned", || {
        sites.pins().contains("standby-")
    });
    let other = Storage::new();
    sites
        .standby
        .log_start(&other.url())
        .fails_with(11, &["is a standby", "standby promote"]);
    sites
        .standby
        .run(&[
            "serve",
            "--status-addr",
            "127.0.0.1:0",
            "--set",
            "store-id=1",
            "-s",
            &other.url(),
        ])
        .fails_with(11, &["is a standby", "standby promote"]);

    let last = sites.write(6);
    sites
        .standby
        .run(&["standby", "promote"])
        .fails_with(11, &["--master-key"]);
    let (at, report) = sites.assert_promoted(&[]);
    assert!(at >= last && report["nothing_lost"] == false, "{report}");
    assert!(
        followers
            .into_iter()
            .all(|follower| matches!(follower.exit_code(), Some(0 | 11)))
    );
    assert!(!sites.pins().contains("standby-"));
    Client::of(&sites.standby).put(b"of a client", b"stays");
    let with_client = sites.standby.scan_digest(Client::of(&sites.standby).now());
    sites.write(7);
    assert_eq!(
        sites.promote(&[]).json()["promoted_at"],
        report["promoted_at"]
    );
    sites
        .promote(&["--at", &last.to_string()])
        .fails_with(11, &["PITR1803"]);
    sites
        .standby
        .run(&[&follow[..], &["--master-key", &key.url()]].concat())
        .fails_with(11, &["PITR1803"]);
    sites
        .standby
        .run(&["standby", "reload"])
        .fails_with(11, &["PITR1803"]);
    assert_eq!(
        sites.standby.scan_digest(Client::of(&sites.standby).now()),
        with_client
    );
    sites.standby.log_start(&other.url()).json();
}

#[test]
fn a_delay_keeps_an_accident_out() {
    let sites = Sites::start();
    let first = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(first);
    let delayed = sites.follow(&["--delay", "1h"]);
    wait_until("the delay is stored", || {
        sites.status()["delay_seconds"] == 3600
    });
    drop(delayed);
    let (_without_flag, position) = (sites.follow(&[]), sites.position());
    let before = sites.write(3);
    sites.client.delete(b"a-old");
    let accident = sites.archived();
    wait_until("the follower sees the accident", || {
        sites.status()["archive_end"]["tso"].as_u64() >= Some(accident.get())
    });

    sites.promote(&[]).fails_with(11, &["PITR1808", "--at"]);
    sites
        .promote(&[
            "--at",
            &Ts::compose(accident.physical_ms() + 3_600_000, 0).to_string(),
        ])
        .fails_with(11, &["PITR1808"]);
    assert_eq!(sites.position(), position);
    assert_eq!(
        sites.assert_promoted(&["--at", &before.to_string()]).0,
        before
    );
}

#[test]
fn an_accident_that_has_arrived_is_undone_by_an_earlier_time() {
    let sites = Sites::start();
    let (follower, before) = (sites.follow(&[]), sites.write(2));
    sites.client.delete(b"a-old");
    // With its timestamp, this key is too long for a raw request.
    sites.client.put(&[b'l'; 7275], &noise(0, 1000));
    sites.wait_for(sites.write(3));
    drop(follower);
    sites
        .standby
        .run(&["standby", "status"])
        .fails_with(21, &["no follower"]);
    assert_eq!(
        sites.assert_promoted(&["--at", &before.to_string()]).0,
        before
    );
}

#[test]
fn a_follower_waits_for_a_temporary_directory_that_has_worked() {
    let (sites, parent) = (Sites::start(), tempfile::tempdir().unwrap());
    let (dir, moved) = (parent.path().join("temp"), parent.path().join("moved"));
    std::fs::create_dir(&dir).unwrap();
    let flags = ["--ingest-threshold", "1B", "--temp-dir"];
    let _follower = sites.follow(&[&flags[..], &[dir.to_str().unwrap()]].concat());
    sites.wait_for(sites.archived());
    sites.wait_for(sites.archived());

    std::fs::rename(&dir, &moved).unwrap();
    let written = sites.write(2);
    wait_until("the follower reports the directory", || {
        sites.status()["problem"].to_string().contains("PITR1509")
    });
    std::fs::rename(&moved, &dir).unwrap();
    sites.wait_for(written);
}

#[test]
fn a_large_step_is_ingested_with_its_deletions() {
    let sites = Sites::start();
    let _follower = sites.follow(&["--ingest-threshold", "1B"]);
    sites.wait_for(sites.archived());
    let last_restore = || Keys::of(&sites.standby).get("/tikv-pitr/v1/restore");
    let loaded = last_restore();
    sites.client.delete(b"a-old");
    sites.wait_for(sites.write(2));
    assert_ne!(last_restore(), loaded);
    sites.assert_promoted(&[]);
}

#[test]
fn after_a_range_delete_the_standby_reloads_from_the_next_snapshot() {
    let sites = Sites::start();
    let _follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    sites.wait_for_counters();
    sites.delete_range();
    wait_until("the standby reloads", || sites.status()["reloads"] == 1);
    assert!(
        sites.status()["reload_reason"]
            .to_string()
            .contains("a range of keys was deleted")
    );
    sites.wait_for(sites.write(3));
    sites.assert_promoted(&[]);
}

#[test]
fn a_gap_is_never_crossed_and_a_snapshot_leads_past_it() {
    let mut sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(follower);
    let metas = || files_below(&sites.archive.dir().join("v1/backupmeta"));
    let (known, position) = (metas(), sites.position());
    let lost = sites.write(3);
    for meta in metas().iter().filter(|meta| !known.contains(meta)) {
        std::fs::remove_file(meta).unwrap();
    }
    let after = sites.write(4);
    // A coordinator would take a snapshot as soon as a reader has recorded the loss.
    sites.sidecar.stop();
    sites.sidecar = Sidecar::start_with(&sites.source, "coordinator = false");
    sites.sidecar.wait_status("\"has_flushed\":true");
    sites.promote(&[]).fails_with(11, &["PITR1808", "missing"]);
    let last_check = &sites.source.log_status()["tasks"][0]["last_proof"];
    assert_eq!(last_check["outcome"], "gaps", "{last_check}");
    assert!(!sites.is_offered(lost));
    sites
        .promote(&["--at", &lost.to_string()])
        .fails_with(11, &["PITR1808", "missing"]);
    assert!((position..lost).contains(&sites.position()));

    let _follower = sites.follow(&[]);
    sites.source.run(&["snapshot", "create", "--json"]).json();
    sites.sidecar.stop();
    sites.sidecar = Sidecar::start(&sites.source);
    sites.wait_for(after);
    assert_eq!(sites.status()["reloads"], 1);
    sites.promote(&[]).fails_with(11, &["names no time"]);
    sites.assert_promoted(&["--at", "latest"]);
}

#[test]
fn a_client_stops_the_follower_and_a_reload_discards_its_writes() {
    let sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(follower);
    let position = sites.position();
    Client::of(&sites.standby).put(b"b-old", b"of a client");
    sites.write(3);
    let _follower = sites.follow(&[]);
    wait_until("the client is noticed", || {
        sites.status()["phase"] == "blocked"
    });
    sites
        .standby
        .run(&["standby", "status"])
        .fails_with(20, &["a client has written", "standby reload"]);
    assert_eq!(sites.position(), position);
    let regions = Client::of(&sites.standby).regions();
    sites.standby.run(&["standby", "reload", "--json"]).json();
    wait_until("the standby reloads", || sites.status()["reloads"] == 1);
    assert_eq!(Client::of(&sites.standby).regions(), regions);
    sites.standby.run(&["standby", "status", "--json"]).json();
    sites.assert_promoted(&[]);
}

#[test]
fn the_comparison_finds_a_wrong_key_and_the_promotion_is_not_called_a_success() {
    let sites = Sites::start();
    let _follower = sites.follow(&["--compare-interval", "1s", "--gc-life-time", "2s"]);
    sites.wait_for(sites.write(2));
    let safe_point = || {
        Client::of(&sites.standby)
            .ask(async |pd| pd.gc_safe_point().await)
            .unwrap()
    };
    wait_until("GC follows the position", || !safe_point().is_zero());
    assert!(safe_point() < sites.position());
    sites.plant("b-old", sites.position());
    wait_until("the difference is found", || {
        sites.status()["last_comparison"]["differences"] == 1
    });
    let promoted = sites.promote(&["--without-archive"]);
    let report: Value = serde_json::from_str(&promoted.stdout).unwrap();
    assert_eq!((promoted.code, &report["verified"]), (23, &json!(false)));
    assert!(
        promoted.stdout.contains("the key b-old differs"),
        "{}",
        promoted.stdout
    );
}

#[test]
fn without_the_archive_an_open_step_is_undone_and_a_paused_follower_writes_nothing_later() {
    let sites = Sites::start();
    let follower = sites.follow(&["--no-pin"]);
    sites.wait_for(sites.write(2));
    follower.signal("-STOP");
    let (position, later) = (sites.position(), sites.write(3));
    // What a follower of `f2dccb1b` leaves that is killed in the middle of a step.
    let (keys, key) = (Keys::of(&sites.standby), pitr_standby::state::KEY);
    let mut state: Value = serde_json::from_slice(&keys.get(key).unwrap()).unwrap();
    let since = state["log"]["start"].clone();
    state
        .as_object_mut()
        .unwrap()
        .retain(|field, _| field != "role" && field != "data");
    state["version"] = json!(1);
    state["position"] = json!({"at": position.get(), "since": since, "take_overs": 0});
    state["step"] = json!({"kind": "changes", "to": later.get(), "take_overs": 0});
    Client::of(&sites.standby)
        .ask(async |pd| {
            EtcdClient::of(&pd)
                .unwrap()
                .put(key, state.to_string())
                .await
        })
        .unwrap();
    sites.plant("b-old", later);
    sites.plant("new", later);
    let regions = Client::of(&sites.standby).regions().len();

    sites
        .promote(&["-s", &Storage::new().url()])
        .fails_with(10, &["--without-archive"]);
    let (at, _) = sites.assert_promoted(&["--without-archive"]);
    assert!((position..later).contains(&at));
    // That version does not record where it writes.
    assert_eq!(Client::of(&sites.standby).regions().len(), 2 * regions);
    follower.signal("-CONT");
    assert_eq!(follower.exit_code(), Some(0));
    assert_eq!(
        sites.standby.scan_digest(Client::of(&sites.standby).now()),
        sites.source.scan_digest(at)
    );
}

#[test]
fn a_planned_switch_waits_for_the_last_write_and_refuses_a_source_in_use() {
    let sites = Sites::start();
    let _follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    sites
        .promote(&["--source-pd", &sites.standby.pd()])
        .fails_with(11, &["--source-pd"]);
    let (planned, has_ended) = (["--source-pd", &sites.source.pd()], AtomicBool::new(false));
    let refused = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Relaxed) {
                sites
                    .client
                    .put(b"busy", sites.client.now().to_string().as_bytes());
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        });
        let refused = sites.promote(&planned);
        has_ended.store(true, Relaxed);
        refused
    });
    refused.fails_with(11, &["clients still write"]);
    sites.wait_for_counters();
    sites.client.put(b"last", b"acknowledged");
    let dry_run = sites.promote(&[&planned[..], &["--dry-run"]].concat());
    assert_eq!(dry_run.json()["dry_run"], true);
    let (_, report) = sites.assert_promoted(&planned);
    assert_eq!(report["nothing_lost"], true);
    assert_eq!(
        sites.standby.scan_digest(Client::of(&sites.standby).now()),
        sites.source.scan_digest(sites.client.now())
    );
}

#[test]
fn only_an_empty_cluster_becomes_a_standby_and_only_of_one_log_without_tidb() {
    let sites = Sites::start();
    let follow = |cluster: &Cluster, archive: &Storage| {
        cluster.run(&["standby", "follow", "-s", &archive.url()])
    };
    follow(&sites.source, &sites.archive).fails_with(11, &["PITR1503"]);
    follow(&sites.standby, &Storage::new()).fails_with(10, &[]);
    let (used, other) = (Cluster::start(), Storage::new());
    Client::of(&used).put(b"key", b"value");
    follow(&used, &sites.archive).fails_with(11, &["PITR1505"]);

    sites.client.put(&tidb_keys::schema_version(), b"1");
    let at = sites.archived();
    follow(&sites.standby, &sites.archive).fails_with(11, &["PITR1805", "--accept-tidb"]);
    sites.promote(&[]).fails_with(11, &["first load"]);
    used.log_start_with(&other.url(), &["--with-snapshot"])
        .json();
    follow(&sites.standby, &other).fails_with(11, &["PITR1802"]);
    let follower = sites.follow(&["--accept-tidb"]);
    sites.wait_for(at);
    fits("standby-status", &sites.status().to_string());
    follower.signal("-TERM");
    assert_eq!(
        (follower.exit_code(), &sites.status()["phase"]),
        (Some(0), &json!("stopped"))
    );
    sites.sidecar.stop();
}

#[test]
fn a_damaged_object_stops_the_promotion_and_its_advice_keeps_everything_before_it() {
    let sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(follower);
    let (intact, known) = (sites.write(3), sites.logs());
    let lost = sites.write(4);
    wait_until("the time is offered", || sites.is_offered(lost));
    for log in sites.logs().iter().filter(|log| !known.contains(log)) {
        std::fs::write(log, noise(1, std::fs::read(log).unwrap().len())).unwrap();
    }
    let refused = sites.promote(&[]);
    let position = sites.position();
    refused.fails_with(
        11,
        &["PITR1808", "damaged", &format!("{position}` promotes it")],
    );
    assert!(!sites.is_offered(lost));
    assert!(position >= intact);
    sites.assert_promoted(&["--at", &position.to_string()]);
}

#[test]
fn a_rewind_that_cannot_read_the_archive_can_return_to_the_position() {
    let sites = Sites::start();
    let (follower, earlier) = (sites.follow(&[]), sites.write(2));
    sites.wait_for(sites.write(3));
    drop(follower);
    let position = sites.position();
    for log in sites.logs() {
        std::fs::write(&log, noise(1, std::fs::read(&log).unwrap().len())).unwrap();
    }
    sites
        .promote(&["--at", &earlier.to_string()])
        .fails_with(11, &["damaged", "--without-archive"]);
    assert_eq!(sites.status()["phase"], "stopped");
    assert_eq!(sites.assert_promoted(&["--without-archive"]).0, position);
}

#[test]
fn the_writes_of_a_client_are_discarded_only_on_request() {
    let sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(follower);
    Client::of(&sites.standby).put(b"b-old", b"of a client");
    let last = sites.write(3);
    sites
        .promote(&[])
        .fails_with(11, &["a client has written", "--at latest"]);
    let (at, report) = sites.assert_promoted(&["--at", "latest"]);
    assert!(
        at >= last && report["warnings"].to_string().contains("discarded"),
        "{report}"
    );
}

#[test]
fn a_slow_search_runs_only_before_the_commit_and_still_finds_a_client() {
    let sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(follower);
    let keys = Keys::of(&sites.standby);
    let mut state: Value =
        serde_json::from_slice(&keys.get(pitr_standby::state::KEY).unwrap()).unwrap();
    state["check_ms"] = json!(60_000);
    keys.put(
        pitr_standby::state::KEY.to_owned(),
        state.to_string().into_bytes(),
    );

    // No counter shows this write. A search before the steps would have discarded it at once.
    sites.plant("b-old", Client::of(&sites.standby).now());
    sites
        .promote(&["--at", "latest"])
        .fails_with(11, &["a client has written", "stop all clients"]);
    sites.assert_promoted(&["--at", "latest"]);
}

#[test]
fn a_planned_switch_refuses_a_range_delete_that_no_coordinator_has_recorded() {
    let sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    sites.wait_for_counters();
    drop(follower);
    sites.sidecar.signal("-STOP");
    sites.delete_range();
    sites
        .promote(&["--source-pd", &sites.source.pd()])
        .fails_with(11, &["a range delete"]);
    sites.sidecar.signal("-CONT");
}

#[test]
fn an_abandoned_step_splits_only_the_regions_of_its_unfinished_writes() {
    const WRITES: &str = "/tikv-pitr/v1/standby/writes/";
    let sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    crate::troubles::split(&sites.standby, &["g", "p"]);

    // A step that writes one key stores one range, together with its digest.
    let client = Client::of(&sites.standby);
    let (_etcd, mut watcher) = client.ask(async |pd| {
        let etcd = EtcdClient::of(&pd).unwrap();
        let (_, revision) = etcd.get_prefix(WRITES.as_bytes()).await.unwrap();
        let watcher = etcd.watch_prefix(WRITES.as_bytes(), revision + 1).await;
        (etcd, watcher.unwrap())
    });
    sites.client.put(b"h", b"1");
    sites.wait_for(sites.archived());
    drop(follower);
    let records = client.ask(move |_| async move {
        let (mut records, mut last_revision) = (BTreeMap::new(), i64::MAX);
        while records.len() < 2 {
            let events = watcher.next().await.unwrap().events;
            for record in events.into_iter().filter_map(|event| event.kv) {
                if record.mod_revision > last_revision {
                    break;
                }
                if !record.key.ends_with(b"/recorded") {
                    last_revision = record.mod_revision;
                }
                records.insert(record.key, record.value);
            }
        }
        records
    });
    let keys = Keys::of(&sites.standby);
    assert_eq!(keys.list(WRITES), Vec::<String>::new());

    // The follower is killed before it has a response.
    let mut state: Value =
        serde_json::from_slice(&keys.get(pitr_standby::state::KEY).unwrap()).unwrap();
    let position = state["data"]["content"]["at"].clone();
    state["data"]["content"] = json!({"moving": [position, {"kind": "changes", "to": position}]});
    let mut operations = vec![op::put(pitr_standby::state::KEY, state.to_string())];
    operations.extend(records.into_iter().map(|(key, value)| op::put(key, value)));
    client.ask(move |pd| async move {
        let etcd = EtcdClient::of(&pd).unwrap();
        etcd.txn(Vec::new(), operations).await.unwrap();
    });

    let versions = || [b"a", b"h", b"x"].map(|key| client.region_of(key).version());
    let before = versions();
    sites.assert_promoted(&["--without-archive"]);
    let after = versions();
    assert_eq!((after[0], after[2]), (before[0], before[2]));
    assert!(after[1] > before[1]);
    assert_eq!(keys.list(WRITES), Vec::<String>::new());
}

#[test]
fn versions_are_written_in_batches_of_few_regions_also_after_a_split() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    let names: Vec<_> = (0..70).map(|index| format!("k{index:02}")).collect();
    let bounds: Vec<_> = names.iter().map(String::as_str).collect();
    crate::troubles::split(&cluster, &bounds);
    let commit_ts = client.now();
    let versions: Vec<_> = names
        .iter()
        .flat_map(|name| [format!("{name}a"), format!("{name}c")])
        .map(|key| KeyVersion {
            key: key.into(),
            value: Some("1".into()),
            start_ts: commit_ts.prev(),
            commit_ts,
        })
        .collect();
    let keys: Vec<_> = versions.iter().map(|version| version.key.clone()).collect();

    let read = client.ask(async |pd| {
        let kv = KvClient::new(pd);
        let batch = kv.next_batch(&versions).await.unwrap().unwrap();
        let is_in_batch = |key: &[u8]| batch.range.contains(EncodedKey::encode(key).as_bytes());
        assert!(is_in_batch(b"k00a") && is_in_batch(b"k63c") && !is_in_batch(b"k64a"));

        kv.split(&["k00b".into()]).await.unwrap();
        kv.put_batch(&batch, &|| true).await.unwrap();
        kv.put_versions(batch.rest, || true).await.unwrap();
        kv.committed_values(&keys, commit_ts).await.unwrap()
    });
    assert_eq!(read.len(), keys.len());
}

#[test]
fn a_request_that_was_allowed_before_a_fence_is_rejected_after_it() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    let (commit_ts, attempts) = (client.now(), AtomicU32::new(0));
    let late = [KeyVersion {
        key: "late".into(),
        value: Some("1".into()),
        start_ts: commit_ts.prev(),
        commit_ts,
    }];
    // The process pauses right after its check; when it continues, its lease is gone.
    let may_write = || {
        let is_first = attempts.fetch_add(1, Relaxed) == 0;
        if is_first {
            let fence = || {
                Client::of(&cluster)
                    .ask(async |pd| KvClient::new(pd).fence().await)
                    .unwrap()
            };
            std::thread::scope(|scope| scope.spawn(fence).join().unwrap());
        }
        is_first
    };
    client.ask(async |pd| {
        let kv = KvClient::new(pd);
        let is_repeated = async {
            while attempts.load(Relaxed) < 2 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            written = kv.put_versions(&late, may_write) => panic!("{written:?}"),
            () = is_repeated => {}
        }
    });
    assert_eq!(cluster.scan_digest(client.now()).1, 0);
}

#[test]
fn an_archive_that_has_lost_its_end_is_not_taken_for_one_without_news() {
    let sites = Sites::start();
    let first = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    drop(first);
    let (delayed, last) = (sites.follow(&["--delay", "1h"]), sites.write(3));
    wait_until("the follower sees the end", || {
        sites.status()["archive_end"]["tso"].as_u64() >= Some(last.get())
    });
    drop(delayed);
    sites.sidecar.signal("-KILL");
    wait_until("the sidecar has ended", || {
        std::net::TcpStream::connect(sites.sidecar.address()).is_err()
    });
    std::fs::remove_dir_all(
        sites
            .archive
            .dir()
            .join(pitr_format::object_name::CHECKPOINT_DIR),
    )
    .unwrap();
    sites
        .promote(&["--at", "latest"])
        .fails_with(11, &["PITR1808", "is known to have reached"]);
}

#[test]
fn a_standby_reloads_after_a_rollback_of_source_and_archive_that_no_term_shows() {
    let mut sites = Sites::start();
    sites.sidecar.stop();
    let ((source, disks), image) = (sites.source.copied(), image_of(&sites.archive));
    (sites.sidecar, sites.client, sites.source) =
        (Sidecar::start(&source), Client::of(&source), source);
    let follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    sites.client.put(b"discarded", b"1");
    sites.wait_for(sites.archived());
    drop(follower);

    sites.sidecar.stop();
    let source = sites.source.set_back(&disks);
    roll_back(&sites.archive, &image);
    (sites.sidecar, sites.client, sites.source) =
        (Sidecar::start(&source), Client::of(&source), source);
    let written = sites.write(2);
    sites.sidecar.signal("-TERM");
    wait_until("the sidecar has ended", || {
        std::net::TcpStream::connect(sites.sidecar.address()).is_err()
    });
    set_terms(&sites.archive, &json!([]));
    assert!(sites.assert_promoted(&[]).0 >= written);
}

#[test]
fn the_dry_run_of_a_planned_switch_refuses_a_log_that_does_not_advance() {
    let sites = Sites::start();
    let _follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    let source_pd = sites.source.pd();
    let dry_run = ["standby", "promote", "--dry-run", "--source-pd", &source_pd];

    sites.sidecar.stop();
    sites.standby.run(&dry_run).fails_with(11, &["no sidecar"]);

    sites
        .source
        .run(&["log", "pause", "--task-name", "t", "--json"])
        .json();
    sites.standby.run(&dry_run).fails_with(11, &["is paused"]);
}

#[test]
fn a_planned_switch_refuses_a_cluster_that_does_not_write_the_archive() {
    let sites = Sites::start();
    let _follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    sites.sidecar.stop();
    let (source, disks) = sites.source.copied();
    let clone = Cluster::clone_from(&disks);
    let assert_refused = |origin: &Cluster| {
        let ran = sites
            .standby
            .run(&["standby", "promote", "--source-pd", &origin.pd()]);
        ran.fails_with(11, &["does not write this archive"]);
    };
    assert_refused(&clone);

    clone
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    clone
        .log_start_with(&sites.archive.url(), &["--take-over"])
        .json();
    let _sidecar = Sidecar::start(&clone);
    Client::of(&source).put(b"not logged", b"1");
    assert_refused(&source);
}

#[test]
fn a_dry_run_changes_nothing_and_full_disks_refuse_it_like_the_promotion() {
    let mut sites = Sites::start();
    let follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    follower.signal("-TERM");
    follower.exit_code();
    let last = sites.write(3);
    let contents = || {
        (
            Keys::of(&sites.standby).get(pitr_standby::state::KEY),
            sites.standby.scan_digest(Client::of(&sites.standby).now()),
        )
    };
    let (before, report) = (contents(), sites.promote(&["--dry-run"]).json());
    assert!(
        report["promoted_at"]["tso"].as_u64() >= Some(last.get()) && report["dry_run"] == true,
        "{report}"
    );
    assert_eq!(contents(), before);

    sites.standby = sites
        .standby
        .again_with(|config| config.free_space = Some(1 << 20));
    let advice = ["almost full", "add disk space"];
    sites
        .standby
        .run(&["standby", "status"])
        .fails_with(21, &advice);
    sites.promote(&["--dry-run"]).fails_with(11, &advice);
    sites.promote(&[]).fails_with(11, &advice);
    sites.standby = sites.standby.again_with(|config| config.free_space = None);
    sites.assert_promoted(&[]);
}

#[test]
fn keys_outside_of_the_log_leave_the_standby_with_a_reload_and_count_as_lost_in_the_source() {
    let sites = Sites::with_flags(&[], &["--prefix", "b"]);
    let _follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    let client = Client::of(&sites.standby);
    client.put(b"other", b"of a client");
    client.lock("locked");
    sites
        .standby
        .run(&["standby", "status"])
        .fails_with(20, &["a client has written"]);
    sites.standby.run(&["standby", "reload", "--json"]).json();
    wait_until("the standby reloads", || sites.status()["reloads"] == 1);
    sites.wait_for_counters();
    let report = sites.promote(&["--source-pd", &sites.source.pd()]).json();
    assert!(
        report["nothing_lost"] == false && report["warnings"].to_string().contains("such as a-old"),
        "{report}"
    );
    assert_eq!(sites.standby.scan_digest(client.now()).1, 1);
}

#[test]
fn a_clock_that_is_behind_and_cannot_be_raised_is_reported() {
    let mut sites = Sites::start();
    sites.standby = Cluster::start_with(|config| config.clock_delay_ms.store(20 * 60_000, Relaxed));
    let _follower = sites.follow(&[]);
    wait_until("the follower reports it", || {
        sites.status()["phase"] == "blocked"
    });
    sites
        .standby
        .run(&["standby", "status"])
        .fails_with(21, &["cannot be raised", "the clocks differ"]);
}

#[test]
fn a_write_to_either_cluster_while_a_planned_switch_waits_for_a_copy_refuses_it() {
    let (sites, copy) = (Sites::start(), Storage::new());
    let follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    drop(follower);
    let update_copy = || {
        tikv_pitr(&[
            "archive",
            "copy",
            "-s",
            &sites.archive.url(),
            "--to",
            &copy.url(),
            "--json",
        ])
        .json()
    };
    update_copy();
    for (cluster, text) in [
        (&sites.source, "clients still write to the source"),
        (&sites.standby, "a client has written to the standby"),
    ] {
        let switch = in_background(
            &sites.standby,
            &[
                "standby",
                "promote",
                "-s",
                &copy.url(),
                "--source-pd",
                &sites.source.pd(),
            ],
        );
        // The switch needs a copy of a time after its start, and each such copy is completed only after a later write.
        wait_until("the switch ends", || {
            sites.archived();
            sites.sidecar.signal("-STOP");
            Client::of(cluster).put(b"late", b"1");
            update_copy();
            sites.sidecar.signal("-CONT");
            switch.is_finished()
        });
        switch.join().unwrap().fails_with(11, &[text]);
    }
}

#[test]
fn the_stores_report_commits_deletions_and_locks_in_a_window_also_next_to_a_raw_bound() {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    crate::troubles::split(&cluster, &["g"]);
    client.split_at_raw(b"p");
    let change_after = |after| {
        let until = client.now();
        client
            .ask(async |pd| {
                KvClient::new(pd)
                    .find_change(&[Default::default()], after, until)
                    .await
            })
            .unwrap()
    };
    for key in [b"a", b"h", b"x"] {
        let before = client.now();
        client.put(key, b"1");
        let written = client.now();
        assert!(matches!(
            (change_after(before), change_after(written)),
            (Some(Change::Commit(_)), None)
        ));
        client.delete(key);
        assert!(matches!(change_after(written), Some(Change::Commit(_))));
    }
    client.lock("b");
    assert_eq!(change_after(client.now()), Some(Change::Lock("b".into())));
}

#[test]
fn a_refused_time_is_not_replaced_by_the_end_of_the_archive() {
    let sites = Sites::start();
    let _follower = sites.follow(&[]);
    sites.wait_for(sites.write(2));
    sites
        .promote(&["--at", "-1h"])
        .fails_with(11, &["PITR1808"]);
    sites
        .promote(&[])
        .fails_with(11, &["an earlier attempt", "--at latest"]);
    sites.assert_promoted(&["--at", "latest"]);
    sites
        .promote(&["--at", "-1h"])
        .fails_with(11, &["was promoted at"]);
}

#[test]
fn an_interrupted_promotion_accepts_its_own_guard_but_no_other_settings() {
    let sites = Sites::start();
    let setting = |bucket: &str| {
        json!({"Name": "vol", "UUID": "1", "Storage": "file", "Bucket": bucket}).to_string()
    };
    sites
        .client
        .put(b"vol\xFDsetting", setting("/first").as_bytes());
    let follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    drop(follower);
    assert_eq!(sites.promote(&[]).json()["verified"], true);

    // This is the state of a promotion that is killed after it has guarded the volume.
    let keys = Keys::of(&sites.standby);
    let promoted = String::from_utf8(keys.get(pitr_standby::state::KEY).unwrap()).unwrap();
    let committed = promoted.replace(r#""promoted":"#, r#""committed":"#);
    assert_ne!(committed, promoted);
    let resume = || {
        keys.put(
            pitr_standby::state::KEY.to_owned(),
            committed.clone().into_bytes(),
        );
        sites.promote(&[])
    };
    assert_eq!(resume().json()["verified"], true);

    Client::of(&sites.standby).put(b"vol\xFDsetting", setting("/second").as_bytes());
    let doubted = resume();
    assert_eq!(doubted.code, 23, "{}", doubted.stderr);
    assert!(
        doubted.stdout.contains("a client has written"),
        "{}",
        doubted.stdout
    );
}

#[test]
fn a_volume_that_is_formatted_again_after_a_reload_is_refused_with_a_time_that_works() {
    let sites = Sites::start();
    let format = |id: &str| {
        sites.client.put(
            b"vol\xFDsetting",
            format!(r#"{{"Name":"vol","UUID":"{id}"}}"#).as_bytes(),
        )
    };
    format("old");
    let follower = sites.follow(&[]);
    sites.wait_for(sites.archived());
    sites.standby.run(&["standby", "reload", "--json"]).json();
    wait_until("the standby reloads", || sites.status()["reloads"] == 1);
    drop(follower);
    let before = sites.client.now();
    format("new");
    sites.archived();
    let refused = sites.promote(&[]);
    refused.fails_with(11, &["was destroyed", "`--at "]);
    let advised = refused
        .stderr
        .split("`--at ")
        .nth(1)
        .unwrap()
        .split('`')
        .next()
        .unwrap();
    assert!(
        sites.promote(&["--at", advised, "--keep-counters"]).json()["promoted_at"]["tso"].as_u64()
            >= Some(before.get())
    );
}
