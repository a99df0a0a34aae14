//! Which process runs the background jobs, and how every place reports them and the faults of the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::archives::GoldenArchive;
use crate::coordination::leads;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

#[test]
fn the_process_with_the_settings_runs_the_jobs_and_is_missed_when_it_stops() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let (archive, other) = (Storage::new(), Storage::new());
    let url = archive.url();
    let status = |more: &[&str]| cluster.run(&[&["status"][..], more].concat());
    let worker = Sidecar::start(&cluster);
    wait_until("the only process leads", || leads(&worker));

    let store = cluster.playground.addresses()[1].store;
    let settings =
        format!("store-address = \"{store}\"\nretention = \"7d\"\n[storage]\nurl = \"{url}\"");
    let configured = Sidecar::start_without_address(&cluster, &settings);
    let coordinator = format!("coordinator:    {} on host", configured.address());
    wait_until("retention has run", || {
        let text = status(&["--verbose", "-s", &url]).stdout;
        [
            &coordinator[..],
            "retention:      7d",
            "retention: last success at",
        ]
        .iter()
        .all(|part| text.contains(part))
    });
    assert!(!leads(&worker));
    status(&["-s", &other.url()]).fails_with(10, &["the storage holds no archive"]);
    let unrelated = GoldenArchive::with_head("log-basic");
    status(&["-s", &unrelated.url()]).fails_with(10, &["no task of this cluster writes"]);

    configured.stop();
    let overdue = "the job retention is overdue: PITR";
    wait_until("the page has the overdue job", || {
        worker.page("/").contains(overdue)
    });
    for command in ["status", "check"] {
        let text = cluster.run(&[command, "--verbose"]).stdout;
        assert!(
            text.contains(overdue) && text.contains("--retention 7d"),
            "{text}"
        );
    }
    let metrics = worker.page("/metrics");
    let is_overdue = |line: &str| {
        line.starts_with("tikv_pitr_upkeep_overdue{cause=\"PITR")
            && line.ends_with("work=\"retention\"} 1")
    };
    assert!(metrics.lines().any(is_overdue), "{metrics}");

    let advice = format!("-s {url} --retention 7d`");
    wait_until("`status` advises the same retention", || {
        let text = status(&[]).stdout;
        text.contains(&advice) && text.contains("1 without a sidecar")
    });
    worker.stop();
}

#[test]
fn the_settings_of_two_processes_are_merged_and_outlast_one_until_it_is_restarted() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let (archive, copy) = (Storage::new(), Storage::new());
    let url = archive.url();
    let start = |store: usize, settings: &str| {
        let store = cluster.playground.addresses()[store].store;
        let lines = format!("store-address = \"{store}\"\n{settings}\n[storage]\nurl = \"{url}\"");
        Sidecar::start_without_address(&cluster, &lines)
    };
    let status = || cluster.run(&["status", "--verbose"]).stdout;
    let wait_for = |parts: &[&str]| {
        wait_until(&format!("`status` has {parts:?}"), || {
            let text = status();
            parts.iter().all(|part| text.contains(part))
        });
    };
    let spare = start(0, "retention = \"7d\"\nkeep-monthly = 12");
    wait_for(&["retention:      7d"]);
    let copying = start(
        1,
        &format!("retention = \"90d\"\n[copy]\nurl = \"{}\"", copy.url()),
    );
    wait_for(&[
        "retention:      90d",
        "not `--retention 7d`",
        "copy: last success",
    ]);
    spare.stop();
    let spare = start(0, "retention = \"120d\"\nkeep-monthly = 24");
    wait_for(&["retention:      120d", "24 monthly", "copy: last success"]);

    copying.stop();
    let copying = start(
        1,
        &format!("retention = \"200d\"\n[copy]\nurl = \"{}\"", copy.url()),
    );
    wait_for(&["retention:      200d"]);
    copying.stop();
    wait_for(&[
        "retention:      200d",
        "the job copy is overdue",
        "--copy-to",
    ]);

    spare.stop();
    let restarted = [0, 1].map(|store| start(store, "retention = \"3d\""));
    wait_for(&["retention:      3d"]);
    wait_until("nothing is reported", || {
        let text = status();
        !text.contains("conflict") && !text.contains("overdue")
    });
    restarted.into_iter().for_each(Sidecar::stop);
}

#[test]
fn the_jobs_of_each_archive_run_only_in_the_process_with_its_settings() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let (first, second) = (Storage::new(), Storage::new());
    cluster
        .log_start_with(&first.url(), &["--prefix", "a/"])
        .json();
    let url = second.url();
    let start = ["log", "start", "--task-name", "u", "--prefix", "b/"];
    cluster
        .run(&[&start[..], &["-s", &url, "--json"]].concat())
        .json();

    // Every archive has this job, and only the process that runs it has its metric.
    let runs_jobs = |process: &Sidecar, task: &str| {
        let series = format!("tikv_pitr_upkeep_failures{{task=\"{task}\",work=\"index\"}}");
        process.page("/metrics").contains(&series)
    };
    let status = |url: &str| cluster.run(&["status", "--verbose", "-s", url]).stdout;

    let args = ["-s", &first.url(), "--retention", "3d"];
    let leader = Sidecar::start_with_args(&cluster, "", &args);
    wait_until("the only process runs all jobs", || {
        runs_jobs(&leader, "t") && runs_jobs(&leader, "u")
    });

    let store = cluster.playground.addresses()[1].store;
    let settings =
        format!("store-address = \"{store}\"\nretention = \"7d\"\n[storage]\nurl = \"{url}\"");
    let other = Sidecar::start_without_address(&cluster, &settings);
    for (url, period) in [(&first.url(), "3d"), (&url, "7d")] {
        wait_until("the jobs of the archive have run with its settings", || {
            let text = status(url);
            text.contains(&format!("retention:      {period}"))
                && text.contains("retention: last success at")
                && text.contains("cluster_snapshots: last success at")
        });
    }
    wait_until("each process runs the jobs of one archive", || {
        let tasks_of = |process: &Sidecar| ["t", "u"].map(|task| runs_jobs(process, task));
        tasks_of(&leader) == [true, false] && tasks_of(&other) == [false, true]
    });

    other.stop();
    wait_until("the missing retention is reported", || {
        let text = status(&url);
        text.contains("retention: overdue") && text.contains("--retention 7d")
    });
    leader.stop();
}

#[test]
fn a_log_that_no_snapshot_has_confirmed_for_eight_days_is_overdue() {
    const MINUTE_MS: u64 = 60 * 1000;
    let delay_ms = Arc::new(AtomicU64::new(100 * 24 * 60 * MINUTE_MS));
    let cluster = Cluster::start_with(|config| config.clock_delay_ms = delay_ms.clone());
    let (client, archive) = (Client::of(&cluster), Storage::new());
    client.put(b"older than the log", b"1");
    cluster.log_start(&archive.url()).json();
    let serve = Sidecar::start_with(
        &cluster,
        "pause-lag-limit = \"30d\"\nverify-restore-interval = \"0s\"",
    );
    let advance = |minutes: u64| {
        delay_ms.fetch_sub(minutes * MINUTE_MS, Ordering::Relaxed);
        cluster.wait_checkpoint(client.now());
    };

    advance(0);
    advance(11 * 24 * 60);
    // It is not compared, because no other one precedes it.
    cluster.run(&["snapshot", "create", "--json"]).json();

    let overdue = "the job check is overdue: PITR1704: the cluster has not confirmed the log";
    wait_until("the page has the overdue job", || {
        advance(61);
        serve.page("/").contains(overdue)
    });
    for command in ["status", "check"] {
        let text = cluster.run(&[command]).stdout;
        assert!(text.contains(overdue), "{text}");
    }
    serve.stop();
}

#[test]
fn retention_deletes_nothing_from_a_log_of_br_until_the_user_decides() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    cluster.log_start(&url).json();
    // As after `br log start`.
    std::fs::remove_dir_all(archive.dir().join("tikv-pitr")).unwrap();
    let status = || cluster.run(&["status"]);

    let flags = ["-s", &url, "--retention", "7d", "--br-backups", "none"];
    let undecided = Sidecar::start_with_args(&cluster, "", &flags[..4]);
    wait_until("the refusal is a fault", || {
        let status = status();
        status.code == 21 && status.stdout.contains("BR began this log")
    });
    cluster.wait_checkpoint(Client::of(&cluster).now());
    undecided.stop();

    let decided = Sidecar::start_with_args(&cluster, "", &flags);
    wait_until("retention runs", || status().code == 0);
    decided.stop();
}

#[test]
fn every_log_is_checked_unless_that_is_turned_off() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    cluster.log_start(&url).json();
    let unchecked = "nothing checks this log, and only a new snapshot audits it";

    let plain = Sidecar::start_with(&cluster, "verify-restore-interval = \"0s\"");
    wait_until("the log is protected, but not checked", || {
        let text = cluster.run(&["status"]).stdout;
        text.starts_with("protected: yes") && text.contains(unchecked)
    });
    let text = cluster.run(&["check"]).stdout;
    assert!(text.contains(unchecked), "{text}");
    plain.stop();

    let configured = Sidecar::start(&cluster);
    wait_until("the log is checked", || {
        let text = cluster.run(&["status", "--verbose"]).stdout;
        text.contains("check: ") && !text.contains("nothing checks")
    });
    configured.stop();
}

#[test]
fn every_place_reports_a_cluster_whose_only_store_is_down() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let serve = Sidecar::start_builtin(&cluster, "");
    serve.wait_status("\"name\":\"t\"");
    assert_stopped_store_is_reported(&cluster, &serve);
}

#[test]
fn every_place_reports_a_cluster_whose_only_store_is_down_with_a_sidecar() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let serve = Sidecar::start(&cluster);
    serve.wait_status("\"has_flushed\":true");
    assert_stopped_store_is_reported(&cluster, &serve);
}

/// Stops the only store.
fn assert_stopped_store_is_reported(cluster: &Cluster, serve: &Sidecar) {
    cluster.playground.stop_store(1).unwrap();

    let down = "no TiKV can be reached";
    wait_until("/healthz fails", || {
        let health = serve.page("/healthz");
        health.starts_with("HTTP/1.1 503") && health.contains(down)
    });
    assert!(serve.page("/").contains(down));
    let metrics = serve.page("/metrics");
    assert!(
        metrics.contains("tikv_pitr_protected{cause=\"cluster_down\",task=\"t\"} 0"),
        "{metrics}"
    );
    let text = cluster
        .run(&["status", "--sidecar", serve.address()])
        .stdout;
    assert!(
        text.contains(down) && text.contains("1 unreachable"),
        "{text}"
    );
}
