//! `verify restore` and `verify live`: whether an archive can be restored, and whether the cluster showed the same.

use std::time::Duration;

use pitr_format::Ts;
use serde_json::Value;

use crate::command::{in_background, tikv_pitr};
use crate::recorder::Recorder;
use crate::system::{Client, Cluster, Sidecar, Storage, copy_dir, load};
use crate::views::source;

const SCAN: &str = "tikvpb.Tikv/KvScan";

/// Starts a log, and returns its sidecar and a time with data that the archive has.
fn log_one_key(cluster: &Cluster, archive: &Storage) -> (Sidecar, Ts) {
    cluster.log_start(&archive.url()).json();
    let (sidecar, client) = (Sidecar::start(cluster), Client::of(cluster));
    client.put(b"key", b"value");

    let at = client.now();
    cluster.wait_checkpoint(at);
    (sidecar, at)
}

/// Returns how far PD lets GC advance towards `target`.
fn advance_gc(client: &Client, target: Ts) -> Ts {
    client.ask(|pd| async move { pd.raise_txn_safe_point(target).await.unwrap() })
}

/// What `status` shows of comparisons with the cluster.
fn recorded_results(cluster: &Cluster) -> [Value; 3] {
    let task = &cluster.log_status()["tasks"][0];
    ["confirmed_at", "difference", "verifications"].map(|field| task[field].clone())
}

#[test]
fn any_moment_can_be_verified_and_the_result_is_shown_with_its_age() {
    let (cluster, archive, [early, late]) = source();
    let url = archive.url();
    for at in [early, late] {
        let at_text = at.to_string();
        let verify = ["verify", "restore", "--json", "--at", &at_text, "-s", &url];
        let verified = tikv_pitr(&verify).json();
        let (digest, keys) = cluster.scan_digest(at);
        assert_eq!(verified["scan_digest"], digest);
        assert_eq!(verified["keys"], keys);
    }
    tikv_pitr(&["verify", "restore", "--json", "-s", &url]).json();
    let live = cluster.run(&["verify", "live", "--json", "-s", &url]);
    let (digest, _) = cluster.scan_digest(Client::of(&cluster).now());
    assert_eq!(live.json()["scan_digest"], digest);
    let status = cluster.run(&["status", "--verbose"]).stdout;
    for line in ["verify restore: passed in ", "verify live:    passed in "] {
        assert!(status.contains(line), "{status}");
    }
    // A part is no proof of the rest.
    cluster.run(&["verify", "live", "--prefix", "demo/", "-s", &url]);
    let task = &cluster.log_status()["tasks"][0];
    let runs = task["verifications"].as_array().unwrap();
    assert_eq!((runs.len(), &runs[1]["kind"]), (2, &"live".into()));
    assert_ne!(runs[1]["keys"], 0);
}

#[test]
fn a_clone_that_lacks_one_write_of_the_log_differs_and_is_not_held_against_the_archive() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    client.write(&load(1));
    source.wait_checkpoint(client.now());
    sidecar.stop();
    let (source, copy) = source.copied();
    let client = Client::of(&source);
    let sidecar = Sidecar::start(&source);
    client.put(b"demo/0301", b"one more");
    let at = client.now();
    source.wait_checkpoint(at);
    sidecar.stop();
    drop(source);
    let copy = Cluster::clone_from(&copy);
    let at = at.to_string();
    let differs = copy.run(&["verify", "live", "--at", &at, "-s", &archive.url()]);
    let key = hex::encode_upper("demo/0301");
    differs.fails_with(20, &["1 of the keys", &key, "nothing was recorded"]);
    let status = copy.run(&["status", "--verbose"]).stdout;
    assert!(
        status.contains("task t:") && !status.contains("verify live:"),
        "{status}"
    );
    let other = Cluster::start();
    let refused = other.run(&["verify", "live", "-s", &archive.url()]);
    refused.fails_with(11, &["the log belongs to cluster"]);
}

#[test]
fn a_cluster_is_not_read_at_a_time_that_only_its_archive_has_reached() {
    let start_ms = 1_700_000_000_000;
    let source = Cluster::start_with(|config| config.manual_clock_ms = Some(start_ms));
    let (archive, client) = (Storage::new(), Client::of(&source));
    source.log_start(&archive.url()).json();
    client.write(&load(1));
    let earlier = client.now().to_string();
    let (source, disks) = source.copied();

    let source = source.again_with(|config| config.manual_clock_ms = None);
    let sidecar = Sidecar::start(&source);
    source.wait_checkpoint(Client::of(&source).now());
    sidecar.stop();

    let clone = Cluster::start_with(|config| {
        copy_dir(disks.path(), &config.data_dir);
        config.manual_clock_ms = Some(start_ms);
    });
    let (url, before) = (archive.url(), crate::fence::visible(&archive));
    clone.run(&["verify", "live", "-s", &url]).fails_with(
        2,
        &["is in the future", "nothing was compared", "earlier time"],
    );
    assert!(crate::fence::visible(&archive) == before);
    clone
        .run(&["verify", "live", "--at", &earlier, "--json", "-s", &url])
        .json();
}

#[test]
fn the_coordinator_verifies_a_random_moment_at_intervals() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster
        .log_start_with(&archive.url(), &["--with-snapshot"])
        .json();
    let sidecar = Sidecar::start_with(&cluster, "verify-restore-interval = \"1s\"\n");
    client.write(&load(2));
    // The page shows nothing of an archive that it has not read yet.
    sidecar.wait_status("\"has_flushed\":true");
    sidecar.wait_status("\"kind\":\"restore\"");
    let metrics = sidecar.page("/metrics");
    let series = "tikv_pitr_last_verification_ts{kind=\"restore\",outcome=\"passed\"";
    assert!(metrics.contains(series), "{metrics}");
    assert!(sidecar.page("/").contains("verify restore passed in "));
    sidecar.stop();
}

#[test]
fn a_live_comparison_holds_gc_until_it_passes_or_fails() {
    for (has_gc_states, passes) in [(false, true), (true, false)] {
        let mut cluster = Cluster::start_with(|config| config.gc_states = has_gc_states);
        let (client, archive) = (Client::of(&cluster), Storage::new());
        let (sidecar, at) = log_one_key(&cluster, &archive);
        // Afterwards, nothing else holds GC.
        sidecar.stop();
        cluster
            .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
            .json();

        let proxy = Recorder::before(&mut cluster);
        proxy.fail(SCAN, "the store is busy");
        let (at_text, url) = (at.to_string(), archive.url());
        let comparing = in_background(&cluster, &["verify", "live", "--at", &at_text, "-s", &url]);
        proxy.wait_for(SCAN);
        let now = client.now();
        assert_eq!(advance_gc(&client, now), at.prev());

        if passes {
            proxy.mend();
        } else {
            proxy.refuse(SCAN);
        }
        let ended = comparing.join().unwrap();
        assert_eq!(ended.code == 0, passes, "{}", ended.stderr);
        assert_eq!(advance_gc(&client, now), now);
    }
}

#[test]
fn an_error_or_a_passed_safepoint_is_neither_a_difference_nor_a_confirmation() {
    let mut cluster = Cluster::start_with(|config| config.gc_states = false);
    let archive = Storage::new();
    let (client, url) = (Client::of(&cluster), archive.url());
    let (sidecar, removed) = log_one_key(&cluster, &archive);
    let safe_point = client.now();
    let readable = client.now();
    cluster.wait_checkpoint(readable);
    sidecar.stop();

    // As JuiceFS does: `log start` still holds GC, but this PD does not enforce that.
    client.ask(|pd| async move { pd.raise_gc_safe_point(safe_point).await.unwrap() });
    let before = recorded_results(&cluster);

    cluster
        .run(&["verify", "live", "--at", &removed.to_string(), "-s", &url])
        .fails_with(22, &["PITR1310", "nothing was compared"]);
    assert_eq!(recorded_results(&cluster), before);

    let at = readable.to_string();
    let verify = ["verify", "live", "--json", "--at", &at, "-s", &url];
    let proxy = Recorder::before(&mut cluster);
    proxy.refuse(SCAN);
    let refused = cluster.run(&verify);
    proxy.mend();
    assert_ne!(refused.code, 0);
    assert!(
        refused.stderr.contains("the store refused KvScan"),
        "{}",
        refused.stderr
    );
    assert_eq!(recorded_results(&cluster), before);

    cluster.run(&verify).json();
    let [confirmed_at, ..] = recorded_results(&cluster);
    assert_eq!(confirmed_at["tso"], readable.get());

    // GC passes the time during the comparison.
    let before = recorded_results(&cluster);
    let proxy = Recorder::before(&mut cluster);
    proxy.fail(SCAN, "the store is busy");
    let comparing = in_background(&cluster, &verify);
    proxy.wait_for(SCAN);
    let now = client.now();
    client.ask(|pd| async move { pd.raise_gc_safe_point(now).await.unwrap() });
    proxy.mend();
    let ended = comparing.join().unwrap();
    ended.fails_with(22, &["PITR1310", "nothing was compared"]);
    assert_eq!(recorded_results(&cluster), before);
}

/// A scan waits a minute for a lock.
#[test]
fn a_lock_is_neither_a_difference_nor_a_confirmation() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let (sidecar, at) = log_one_key(&cluster, &archive);
    // The lock would have held the checkpoint.
    sidecar.stop();
    Client::of(&cluster).lock_at("locked", at.prev(), Duration::from_secs(3600));
    let before = recorded_results(&cluster);

    let (at, url) = (at.to_string(), archive.url());
    cluster
        .run(&["verify", "live", "--at", &at, "-s", &url])
        .fails_with(11, &["PITR1104"]);
    assert_eq!(recorded_results(&cluster), before);
}
