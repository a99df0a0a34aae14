//! Temporary keys end while a log runs.

use crate::bucket::{Bucket, SECRETS};
use crate::builtin::BACKS_UP;
use crate::command::tikv_pitr;
use crate::pauses::Keys;
use crate::stores::always_answering;
use crate::system::{Client, Cluster, Sidecar, load, wait_until};

#[test]
fn a_log_whose_keys_have_ended_goes_on_with_new_ones_and_lacks_nothing() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let url = bucket.url();
    let started = cluster.log_start(&url).json();
    assert!(
        started["notes"].to_string().contains("temporary"),
        "{started}"
    );
    let client = Client::of(&cluster);
    let sidecar = Sidecar::start(&cluster);
    client.write(&load(0));
    cluster.wait_checkpoint(client.now());

    bucket.accept_only("new-token");
    client.write(&load(1));
    sidecar.wait_status("have expired");
    // The old ones do not do, and are not put into the task again.
    let refused = cluster.log_start(&url);
    assert_ne!(refused.code, 0, "{}", refused.stdout);

    let new = url.replace(SECRETS[2], "new-token");
    let continued = cluster.log_start(&new).json();
    assert_eq!(continued["start"], started["start"]);
    assert!(
        continued["notes"]
            .to_string()
            .contains("with the new credentials"),
        "{continued}"
    );
    client.write(&load(2));
    let written = client.now();
    cluster.wait_checkpoint(written);
    sidecar.stop();

    let archive = dir.path().to_str().unwrap();
    let gaps = tikv_pitr(&["gaps", "-s", archive, "--json"]);
    assert_eq!(gaps.code, 0, "{}{}", gaps.stdout, gaps.stderr);
    let target = Cluster::start();
    let ts = written.to_string();
    let restore = [
        "restore",
        "point",
        "-s",
        archive,
        "--restored-ts",
        &ts,
        "--json",
    ];
    assert_eq!(target.run(&restore).json()["verified"], true);
    assert_eq!(cluster.scan_digest(written), target.scan_digest(written));
}

#[test]
fn sidecars_log_and_take_snapshots_without_storing_the_keys_of_the_url_in_pd() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let url = Bucket::of(dir.path()).url();
    Client::of(&cluster).write(&load(0));
    let serve = Sidecar::start_with_args(&cluster, "", &["-s", &url]);
    wait_until("the first snapshot", || {
        serve.said().contains("a snapshot was taken")
    });
    wait_until("the cluster is protected", || {
        cluster.run(&["status", "-s", &url]).code == 0
    });

    let task = Keys::of(&cluster).get("/tidb/br-stream/info/pitr").unwrap();
    let registered = String::from_utf8_lossy(&task);
    assert!(
        SECRETS.iter().all(|secret| !registered.contains(secret)),
        "{registered}"
    );
    cluster
        .run(&["snapshot", "create", "-s", &url, "--json"])
        .json();
}

/// Another place, or other ranges, is another log.
#[test]
fn a_start_with_more_than_new_keys_is_refused_while_the_task_runs() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    cluster.log_start(&bucket.url()).json();
    let new = bucket.url().replace(SECRETS[2], "new-token");
    let elsewhere = new.replace("s3://bucket?", "s3://bucket/other?");
    cluster
        .log_start(&elsewhere)
        .fails_with(11, &["PITR1301", "s3://bucket/other"]);
    let ranges = [
        "log",
        "start",
        "--task-name",
        "t",
        "-s",
        &new,
        "--prefix",
        "x",
        "--json",
    ];
    assert_ne!(cluster.run(&ranges).code, 0);
}

#[test]
fn serve_gives_a_running_log_the_keys_with_which_it_is_restarted() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let bucket = Bucket::of(dir.path());
    cluster.log_start(&bucket.url()).json();
    let client = Client::of(&cluster);
    client.write(&load(0));
    bucket.accept_only("new-token");

    let new = bucket.url().replace(SECRETS[2], "new-token");
    let serve = Sidecar::start_with_args(&cluster, "", &["-s", &new]);
    cluster.wait_checkpoint(client.now());
    let replaced = "with the new credentials";
    wait_until(replaced, || serve.said().contains(replaced));
}

#[test]
fn serve_continues_tikvs_own_log_with_the_keys_with_which_it_is_restarted() {
    let status = always_answering(BACKS_UP);
    let cluster = Cluster::start_with(|config| {
        config.advertise_status_addrs = vec![status.to_string()];
    });
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let started = cluster
        .log_start_with(&bucket.url(), &["--source", "builtin"])
        .json();
    bucket.accept_only("new-token");

    let new = bucket.url().replace(SECRETS[2], "new-token");
    let serve = Sidecar::start_builtin(&cluster, &format!("storage.url = \"{new}\"\n"));
    wait_until("the log continues", || {
        serve.said().contains("the log continues")
    });
    let registered = Keys::of(&cluster).get("/tidb/br-stream/info/t").unwrap();
    assert!(String::from_utf8_lossy(&registered).contains("new-token"));
    let status = cluster.log_status();
    assert_eq!(status["tasks"][0]["start_ts"], started["start"]["tso"]);
}
