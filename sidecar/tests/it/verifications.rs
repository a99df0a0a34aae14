//! `verify restore` and `verify live`: whether an archive can be restored, and whether the cluster showed the same.

use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::views::source;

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
    let status = cluster.run(&["status"]).stdout;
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
    let now = Client::of(&copy);
    wait_until("the copy has the same time", || now.now() > at);
    let at = at.to_string();
    let differs = copy.run(&["verify", "live", "--at", &at, "-s", &archive.url()]);
    let key = hex::encode_upper("demo/0301");
    differs.fails_with(20, &["1 of the keys", &key, "nothing was recorded"]);
    let status = copy.run(&["status"]).stdout;
    assert!(
        status.contains("task t:") && !status.contains("verify live:"),
        "{status}"
    );
    let other = Cluster::start();
    let refused = other.run(&["verify", "live", "-s", &archive.url()]);
    refused.fails_with(11, &["the log belongs to cluster"]);
}

#[test]
fn the_coordinator_verifies_a_random_moment_at_intervals() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster
        .log_start_with(&archive.url(), &["--with-base"])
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
