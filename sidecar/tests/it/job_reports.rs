//! Which process runs the background jobs, and how every place reports them and the faults of the cluster.

use crate::coordination::leads;
use crate::system::{Cluster, Sidecar, Storage, wait_until};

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
