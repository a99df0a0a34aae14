//! Which process runs the background jobs, and how every place reports them and the faults of the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
    status(&["-s", &other.url()]).fails_with(10, &["no task of this cluster writes"]);

    configured.stop();
    let overdue = "the job retention is overdue: PITR";
    wait_until("the page has the overdue job", || {
        worker.page("/").contains(overdue)
    });
    for command in ["status", "check"] {
        let text = cluster.run(&[command]).stdout;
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
fn the_jobs_of_a_second_archive_are_overdue_while_the_process_of_the_first_coordinates() {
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

    let leader = Sidecar::start_with_args(&cluster, "", &["-s", &first.url()]);
    wait_until("the only process leads", || leads(&leader));
    let store = cluster.playground.addresses()[1].store;
    let settings = format!("store-address = \"{store}\"\n[storage]\nurl = \"{url}\"");
    let other = Sidecar::start_without_address(&cluster, &settings);

    let is_overdue = |line: &str| {
        line.starts_with("tikv_pitr_upkeep_overdue{cause=\"PITR")
            && line.ends_with("task=\"u\",work=\"scheduling\"} 1")
    };
    wait_until("the metric of the alert is set", || {
        leader.page("/metrics").lines().any(is_overdue)
    });
    let text = cluster.run(&["status", "--verbose", "-s", &url]).stdout;
    assert!(text.contains("for another archive coordinates"), "{text}");

    other.stop();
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
    let serve = Sidecar::start_with(&cluster, "pause-lag-limit = \"30d\"");
    let advance = |minutes: u64| {
        delay_ms.fetch_sub(minutes * MINUTE_MS, Ordering::Relaxed);
        cluster.wait_checkpoint(client.now());
    };

    advance(0);
    advance(11 * 24 * 60);
    // It is not compared, because no other one precedes it.
    cluster.run(&["snapshot", "create", "--json"]).json();

    let overdue = "the job audit is overdue: PITR1704: the cluster has not confirmed the log";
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
fn every_place_reports_a_cluster_whose_only_store_is_down() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let serve = Sidecar::start_builtin(&cluster, "");
    serve.wait_status("\"name\":\"t\"");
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
