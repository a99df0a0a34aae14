//! The credentials of the storage change while a log runs. `tests/interop/tikv/against_rotation.py` has the same with a real TiKV.

use pitr_coordinator::renewal::PAUSE_MESSAGE;
use pitr_tikv::cluster::pause_key::Pause;

use crate::bucket::{Bucket, SECRETS};
use crate::builtin::BACKS_UP;
use crate::command::tikv_pitr;
use crate::pauses::Keys;
use crate::stores::always_answering;
use crate::system::{Client, Cluster, Sidecar, load, wait_until};

const PAUSE: &str = "/tidb/br-stream/pause/t";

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

/// A cluster whose stores would write the log, with a task in a bucket.
fn own_log(url: &str) -> Cluster {
    let status = always_answering(BACKS_UP);
    let cluster = Cluster::start_with(|config| {
        config.advertise_status_addrs = vec![status.to_string()];
    });
    cluster.log_start_with(url, &["--source", "builtin"]).json();
    cluster
}

fn serve_with(cluster: &Cluster, url: &str) -> Sidecar {
    Sidecar::start_builtin(cluster, &format!("storage.url = \"{url}\"\n"))
}

fn task_has(cluster: &Cluster, secret: &str) -> bool {
    let registered = Keys::of(cluster).get("/tidb/br-stream/info/t").unwrap();
    String::from_utf8_lossy(&registered).contains(secret)
}

fn wait_for_log(serve: &Sidecar, text: &str) {
    wait_until(text, || serve.said().contains(text));
}

#[test]
fn tikvs_own_log_gets_new_keys_while_the_old_ones_still_work() {
    let dir = tempfile::tempdir().unwrap();
    let url = Bucket::of(dir.path()).url();
    let cluster = own_log(&url);
    let started = cluster.log_status()["tasks"][0]["start_ts"].clone();

    let new = url.replace(SECRETS[2], "new-token");
    cluster
        .log_start_with(&new, &["--source", "builtin"])
        .fails_with(75, &["no `serve` is running"]);
    let serve = serve_with(&cluster, &new);
    wait_for_log(&serve, "the stores use the new credentials");
    assert!(task_has(&cluster, "new-token"));
    assert_eq!(Keys::of(&cluster).get(PAUSE), None);
    assert_eq!(cluster.log_status()["tasks"][0]["start_ts"], started);

    let newest = url.replace(SECRETS[2], "newest-token");
    cluster
        .log_start_with(&newest, &["--source", "builtin"])
        .json();
    assert!(task_has(&cluster, "newest-token"));
    assert_eq!(Keys::of(&cluster).get(PAUSE), None);
}

#[test]
fn status_warns_until_the_stores_have_written_with_new_keys() {
    let dir = tempfile::tempdir().unwrap();
    let url = Bucket::of(dir.path()).url();
    let cluster = own_log(&url);

    // These stores never write a log.
    let _serve = serve_with(&cluster, &url.replace(SECRETS[2], "new-token"));
    wait_until("`status` warns", || {
        let status = cluster.run(&["status", "--verbose"]).stdout;
        status.contains("has not been written with the new credentials")
    });
}

#[test]
fn a_paused_task_gets_new_keys_and_stays_paused() {
    let dir = tempfile::tempdir().unwrap();
    let url = Bucket::of(dir.path()).url();
    let cluster = own_log(&url);
    cluster
        .run(&["log", "pause", "--task-name", "t", "--json"])
        .json();
    let pause = Keys::of(&cluster).get(PAUSE);

    let serve = serve_with(&cluster, &url.replace(SECRETS[2], "new-token"));
    wait_for_log(&serve, "with the new credentials");
    assert!(task_has(&cluster, "new-token"));
    serve.stop();
    assert_eq!(Keys::of(&cluster).get(PAUSE), pause);
}

#[test]
fn the_next_coordinator_ends_the_pause_of_an_interrupted_switch() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = own_log(&Bucket::of(dir.path()).url());
    let keys = Keys::of(&cluster);
    let info = "/tidb/br-stream/info/t";
    keys.put(
        PAUSE.to_owned(),
        Pause::by_failure(PAUSE_MESSAGE).encode().unwrap(),
    );
    keys.put(info.to_owned(), keys.get(info).unwrap());

    let _serve = Sidecar::start_builtin(&cluster, "");
    wait_until("the pause ends", || keys.get(PAUSE).is_none());
}

#[test]
fn permanent_keys_that_work_are_not_replaced_by_temporary_ones() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let temporary = bucket.url();
    let permanent = temporary.replace(&format!("&session-token={}", SECRETS[2]), "");
    assert_ne!(permanent, temporary);
    let cluster = own_log(&permanent);

    let serve = serve_with(&cluster, &temporary);
    wait_for_log(&serve, "the new ones would expire");
    assert!(!task_has(&cluster, SECRETS[2]));
    wait_until("`status` says so", || {
        let status = cluster.run(&["status", "--verbose"]).stdout;
        status.contains("its credentials cannot be given to the task")
    });

    bucket.accept_only(SECRETS[2]);
    wait_until("the task has them", || task_has(&cluster, SECRETS[2]));
}

#[test]
fn a_process_with_older_keys_gives_them_back_only_when_the_newer_ones_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let cluster = own_log(&bucket.url());
    let older = serve_with(&cluster, &bucket.url().replace(SECRETS[2], "older-token"));
    wait_for_log(&older, "the stores use the new credentials");

    let newer = bucket.url().replace(SECRETS[2], "newer-token");
    cluster
        .log_start_with(&newer, &["--source", "builtin"])
        .json();
    assert!(task_has(&cluster, "newer-token"));
    bucket.accept_only("older-token");
    wait_until("the task has them", || task_has(&cluster, "older-token"));
}
