//! `status` and the admin pages: what they say when all is well, and when it is not.

use std::io::{Read, Write};
use std::net::TcpListener;

use crate::command::{Ran, fits, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};

fn status(cluster: &Cluster, address: &str, more: &[&str]) -> Ran {
    let mut args = vec!["status", "--sidecar", address, "--json"];
    args.extend(more);
    cluster.run(&args)
}

#[test]
fn one_page_tells_the_whole_story() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    let address = sidecar.address();
    wait_until("a rate was measured", || {
        let page = status(&cluster, address, &["--max-lag", "1m"]).json();
        page["sidecar"]["page"]["tasks"][0]["memory_budget_bytes"] != 0
    });
    let page = status(&cluster, address, &[]).json();
    let here = &page["sidecar"]["page"]["tasks"][0];
    assert_eq!(here["state"], "running");
    assert!(here["events"].as_u64().unwrap() > 60, "{here}");
    assert!(here["last_flush"].is_string(), "{here}");
    assert_eq!(
        page["tasks"][0]["checkpoint_time"]["tso"],
        page["tasks"][0]["checkpoint"]
    );
    let text = cluster.run(&["status", "--sidecar", address]).stdout;
    for word in [
        "You can restore to any second from",
        "lag:",
        "rate:",
        "memory:",
        "last flush:",
        "GC safepoint:",
    ] {
        assert!(text.contains(word), "no {word} in {text}");
    }
    fits(
        "sidecar-status",
        sidecar
            .page("/status.json")
            .split("\r\n\r\n")
            .nth(1)
            .unwrap(),
    );
    for (path, part) in [
        ("/", "<h2>Task t "),
        ("/readyz", "200 OK"),
        ("/healthz", "200 OK"),
        (
            "/config",
            "\"key\":\"log-backup.max-flush-interval\",\"value\":\"1s\"",
        ),
        ("/loglevel", "info"),
    ] {
        assert!(
            sidecar.page(path).contains(part),
            "{path}: {}",
            sidecar.page(path)
        );
    }
    sidecar.stop();
}

#[test]
fn a_sidecar_says_from_when_to_when_can_be_restored_and_who_last_made_sure_of_it() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&cluster);
    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
    let begin =
        tikv_pitr(&["gaps", "-s", &archive.url(), "--json"]).json()["start"]["tso"].to_string();

    let sidecar = Sidecar::start(&cluster);
    wait_until("the archive was asked", || {
        let page = sidecar.page("/healthz?verbose");
        page.contains("t: can be restored from") && page.contains("last check: gaps, proven at")
    });
    assert!(sidecar.page("/healthz").ends_with("\r\n\r\nok\n"));
    let metrics = sidecar.page("/metrics");
    // Prometheus has 53 bits for a number.
    let begin: f64 = begin.parse().unwrap();
    let from = format!("tikv_pitr_recoverable_from_ts{{task=\"t\"}} {begin}");
    assert!(metrics.contains(&from), "{from} is not in {metrics}");
    assert!(metrics.contains("tikv_pitr_last_proof_ts{outcome=\"proven\",task=\"t\"}"));
    sidecar.stop();
}

#[test]
fn the_exit_code_of_status_says_what_is_wrong() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    std::thread::sleep(std::time::Duration::from_millis(300));
    let late = status(&cluster, "127.0.0.1:1", &["--max-lag", "100ms"]);
    assert_eq!((late.code, &late.error()["code"]), (21, &"PITR1311".into()));
    let dead = status(&cluster, "127.0.0.1:1", &[]);
    dead.fails_with(75, &["PITR1109", "127.0.0.1:1"]);
    let shown: serde_json::Value = serde_json::from_str(&dead.stdout).unwrap();
    assert_eq!(shown["tasks"][0]["name"], "t", "the rest is shown");
    assert!(shown["sidecar"]["problem"].is_string());
    status(&cluster, "127.0.0.1:1", &["--task-name", "nobody"]).fails_with(10, &["nobody"]);
    let away = tikv_pitr(&["status", "-u", "127.0.0.1:1", "--json"]);
    away.fails_with(75, &["unreachable", "127.0.0.1:1"]);
    assert!(away.stdout.is_empty());
}

/// Whether `log status` calls the cluster protected, and its first line.
fn protection(cluster: &Cluster) -> (bool, String) {
    let told = cluster.run(&["log", "status", "--json"]);
    let protected = told.shown()["protected"].as_bool().unwrap();
    assert_eq!(told.code, if protected { 0 } else { 21 }, "{}", told.stderr);
    if !protected {
        assert_eq!(told.error()["code"], "PITR1318");
    }
    let text = cluster.run(&["log", "status"]).stdout;
    (protected, text.lines().next().unwrap().to_owned())
}

#[test]
fn the_first_line_says_whether_what_is_written_now_is_protected() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let no = |because: &str| {
        let (protected, line) = protection(&cluster);
        assert!(
            !protected && line.starts_with("protected: no, because"),
            "{line}"
        );
        assert!(line.contains(because), "{line}");
    };
    no("no log is started");
    cluster.log_start(&archive.url()).json();
    no("no sidecar runs for store 1");
    let sidecar = Sidecar::start(&cluster);
    wait_until("a new task is protected", || protection(&cluster).0);
    let client = Client::of(&cluster);
    cluster.wait_checkpoint(client.now());
    wait_until("all is well", || {
        protection(&cluster) == (true, "protected: yes".to_owned())
    });
    let run = |verb: &str| {
        cluster
            .run(&["log", verb, "--task-name", "t", "--json"])
            .json()
    };
    run("pause");
    no("the log is paused by");
    run("resume");
    sidecar.wait_status("\"state\":\"running\"");
    wait_until("it is protected again", || protection(&cluster).0);
    sidecar.stop();
    no("no sidecar runs for store 1");
}

#[test]
fn with_the_address_of_pd_every_sidecar_is_asked() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let archive = Storage::new();
    cluster.log_start(&archive.url()).json();
    let second = cluster.playground.addresses()[1].store;
    let sidecars = [
        Sidecar::start(&cluster),
        Sidecar::start_at(&cluster, second),
    ];
    for sidecar in &sidecars {
        sidecar.wait_status("\"state\":\"running\"");
    }
    wait_until("PD knows that both run", || protection(&cluster).0);
    let report = cluster.run(&["status", "--json"]).json();
    let asked = report["sidecars"].as_array().unwrap();
    let addresses: Vec<_> = asked.iter().map(|one| one["address"].as_str()).collect();
    assert_eq!(
        addresses,
        sidecars.each_ref().map(|one| Some(one.address()))
    );
    for one in asked {
        assert_eq!(one["page"]["store_id"], one["store_id"], "{one}");
        assert_eq!(one["page"]["tasks"][0]["state"], "running");
    }
    assert_eq!(report["sidecar"], asked[0]);
    let text = cluster.run(&["status"]).stdout;
    assert!(text.starts_with("protected: yes"), "{text}");
    assert!(
        text.lines().count() <= 15 && text.contains(&format!(" {} running", sidecars.len())),
        "{text}"
    );
    let text = cluster.run(&["status", "--verbose"]).stdout;
    for sidecar in sidecars {
        assert!(
            text.contains(&format!("at {}", sidecar.address())),
            "{text}"
        );
        sidecar.stop();
    }
}

#[test]
fn what_is_no_sidecar_is_not_believed() {
    let cluster = Cluster::start();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let answers = [
        "HTTP/1.0 200 OK\r\n\r\n{\"version\": 3}",
        "220 mail ready\r\n",
        "",
    ];
    let server = std::thread::spawn(move || {
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 1024];
            let _ = stream.read(&mut request);
            let _ = stream.write_all(answer.as_bytes());
        }
    });
    for _ in answers {
        let ran = status(&cluster, &address, &[]);
        assert_eq!((ran.code, &ran.error()["code"]), (75, &"PITR1109".into()));
    }
    server.join().unwrap();

    let other = Cluster::start();
    let sidecar = Sidecar::start(&other);
    wait_until("it is ready", || sidecar.page("/readyz").contains("200 OK"));
    status(&cluster, sidecar.address(), &[]).fails_with(75, &["belongs to cluster"]);
    sidecar.stop();
}

#[test]
fn a_lock_that_holds_the_checkpoint_makes_the_sidecar_unhealthy_and_is_named() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start_with(&cluster, "lag-limit = \"8s\"");
    let client = Client::of(&cluster);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    assert!(sidecar.page("/healthz").contains("200 OK"));
    client.lock("demo/held");
    wait_until("health says no", || {
        let page = sidecar.page("/healthz");
        page.contains("503") && page.contains("held by store 1, region") && page.contains("lock")
    });
    let page = status(&cluster, sidecar.address(), &[]).json();
    let held = &page["sidecar"]["page"]["tasks"][0]["held_by"];
    assert!(held["region_id"].is_u64(), "{page}");
    assert!(
        sidecar.page("/readyz").contains("200 OK"),
        "lag is no reason to be taken out"
    );
    let text = cluster
        .run(&["status", "--sidecar", sidecar.address()])
        .stdout;
    assert!(text.contains("held by:     store 1, region"), "{text}");
}

#[test]
fn the_log_level_changes_while_the_sidecar_runs() {
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster);
    wait_until("it answers", || sidecar.page("/loglevel").contains("info"));
    assert!(
        sidecar
            .send("PUT", "/loglevel", "pitr_cluster=trace,warn")
            .contains("200 OK")
    );
    assert!(sidecar.page("/loglevel").contains("pitr_cluster=trace"));
    let refused = sidecar.send("PUT", "/loglevel", "a=b=c");
    assert!(refused.contains("400 Bad Request"), "{refused}");
    assert!(sidecar.page("/loglevel").contains("pitr_cluster=trace"));
    sidecar.stop();
}
