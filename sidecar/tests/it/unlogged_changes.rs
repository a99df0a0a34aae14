//! Changes that no log contains, and the snapshots of the cluster that make up for them.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use pitr_cluster::kv::KvClient;
use pitr_format::catalog::CURRENT;
use serde_json::{Value, json};

use crate::command::{Ran, tikv_pitr};
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

const QUICK_CHECKS: &str = "unlogged-check-interval = \"1s\"\n";

/// A logged cluster with the keys `a1` and `b1`, whose counters the coordinator has read.
struct Logged {
    cluster: Cluster,
    client: Client,
    archive: Storage,
}

impl Logged {
    fn start(lines: &str) -> (Self, Sidecar) {
        let (cluster, archive) = (Cluster::start(), Storage::new());
        let client = Client::of(&cluster);
        cluster.log_start(&archive.url()).json();
        let sidecar = Sidecar::start_with(&cluster, lines);
        client.put(b"a1", b"1");
        client.put(b"b1", b"1");
        cluster.wait_checkpoint(client.now());
        let logged = Logged {
            cluster,
            client,
            archive,
        };
        wait_until("the counters are stored", || {
            logged.stored_counters().is_some()
        });
        (logged, sidecar)
    }

    fn stored_counters(&self) -> Option<String> {
        let key = format!("/tikv-pitr/v1/store-counters/{}", self.archive.url());
        String::from_utf8(Keys::of(&self.cluster).get(&key)?).ok()
    }

    fn catalog(&self) -> String {
        let bytes = std::fs::read(self.archive.dir().join(CURRENT)).unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until the coordinator has accounted for a reading with this text.
    fn wait_stored(&self, text: &str) {
        wait_until(text, || {
            self.stored_counters()
                .is_some_and(|stored| stored.contains(text))
        });
    }

    fn delete_range(&self) {
        let delete =
            |pd| async move { KvClient::new(pd).delete_range("a".into(), "b".into()).await };
        self.client.ask(delete).unwrap();
    }

    fn run(&self, args: &[&str]) -> Ran {
        tikv_pitr(&[args, &["--json", "-s", &self.archive.url()]].concat())
    }

    fn warnings(&self) -> Value {
        let ran = self.run(&["gaps"]);
        assert!([0, 23].contains(&ran.code), "{}", ran.stderr);
        serde_json::from_str::<Value>(&ran.stdout).unwrap()["warnings"].clone()
    }

    fn restore(&self, more: &[&str]) -> Ran {
        let args = ["restore", "point", "-s", &self.archive.url()];
        Cluster::start().run(&[&args[..], more].concat())
    }
}

/// The status port of a TiKV whose counters the test sets.
#[derive(Default)]
struct StatusPort {
    started: AtomicU64,
    applied_deletes: AtomicU64,
}

impl StatusPort {
    fn listen() -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let port = Arc::new(StatusPort::default());
        let shared = port.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 1024];
                let _ = stream.read(&mut request);
                let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", shared.page(&request));
            }
        });
        (port, address)
    }

    fn page(&self, request: &[u8]) -> String {
        if request.starts_with(b"GET /config") {
            return r#"{"log-backup":{"enable":false}}"#.to_owned();
        }
        format!(
            "process_start_time_seconds {}\ntikv_raftstore_write_cmd_total{{type=\"delete_range\"}} {}\n",
            self.started.load(SeqCst),
            self.applied_deletes.load(SeqCst)
        )
    }
}

/// A log without a coordinator, on stores whose restarts the test announces.
fn with_status_ports(stores: usize) -> (Logged, Vec<Arc<StatusPort>>) {
    let (ports, addresses): (Vec<_>, Vec<_>) = (0..stores).map(|_| StatusPort::listen()).unzip();
    let cluster = Cluster::start_with(|config| {
        config.stores = stores;
        config.advertise_status_addrs = addresses;
    });
    let (client, archive) = (Client::of(&cluster), Storage::new());
    cluster.log_start(&archive.url()).json();
    (
        Logged {
            cluster,
            client,
            archive,
        },
        ports,
    )
}

#[test]
fn the_other_replicas_vouch_for_a_restarted_store() {
    let (logged, ports) = with_status_ports(3);
    let mut sidecar = Sidecar::start_with(&logged.cluster, QUICK_CHECKS);
    for (port, started) in ports.iter().zip(101..) {
        // The coordinator restarts too.
        sidecar.stop();
        port.started.store(started, SeqCst);
        sidecar = Sidecar::start_with(&logged.cluster, QUICK_CHECKS);
        logged.wait_stored(&format!("\"started\":{started},"));
    }
    let catalog = logged.catalog();
    assert!(
        !catalog.contains("unmonitored") && !catalog.contains("range_delete"),
        "{catalog}"
    );
    let due = format!("/tikv-pitr/v1/snapshot-due/{}", logged.archive.url());
    assert!(Keys::of(&logged.cluster).get(&due).is_none());

    // The store that got the request restarts before it is read.
    sidecar.stop();
    ports[0].started.store(200, SeqCst);
    ports[1].applied_deletes.store(3, SeqCst);
    let sidecar = Sidecar::start_with(&logged.cluster, QUICK_CHECKS);
    logged.wait_stored("\"started\":200,");
    let catalog = logged.catalog();
    assert!(
        !catalog.contains("unmonitored") && catalog.contains("range_delete"),
        "{catalog}"
    );
    sidecar.stop();
}

#[test]
fn a_restart_of_all_replicas_is_unproven_until_serve_has_taken_a_snapshot() {
    let (logged, ports) = with_status_ports(1);
    logged.client.put(b"a1", b"1");
    logged.client.put(b"b1", b"1");
    // The counts of this request are lost with the process.
    logged.delete_range();
    let unwatched = logged.client.now();
    ports[0].started.store(100, SeqCst);

    let sidecar = Sidecar::start_with(&logged.cluster, QUICK_CHECKS);
    logged.wait_stored("\"started\":100,");
    logged.cluster.wait_checkpoint(logged.client.now());
    let verdict = || logged.cluster.log_status()["tasks"][0]["verdict"].clone();
    assert!(
        verdict()["doubts"]
            .to_string()
            .contains("cannot be ruled out"),
        "{}",
        verdict()
    );
    assert_eq!(logged.cluster.run(&["status"]).code, 0);

    wait_until("the present is exact", || verdict()["defect"].is_null());
    logged.cluster.wait_checkpoint(logged.client.now());
    sidecar.stop();
    let latest = logged.restore(&["--json"]).json();
    assert_eq!(
        (&latest["verified"], &latest["keys"]),
        (&json!(true), &json!(1))
    );
    let earlier = logged.restore(&["--restored-ts", &unwatched.to_string()]);
    assert_eq!(earlier.code, 23, "{}", earlier.stderr);
    // The advice of that restore is to run this command.
    let gaps = tikv_pitr(&["gaps", "-s", &logged.archive.url()]).stdout;
    assert!(gaps.contains("Unproven from"), "{gaps}");
}

#[test]
fn a_range_delete_before_the_first_coordinator_or_during_an_import_is_recorded() {
    for is_importing in [false, true] {
        let (cluster, archive) = (Cluster::start(), Storage::new());
        let client = Client::of(&cluster);
        cluster.log_start(&archive.url()).json();
        let logged = Logged {
            cluster,
            client,
            archive,
        };
        if is_importing {
            Keys::of(&logged.cluster).put("/tidb/brie/import/lightning/1-7".to_owned(), Vec::new());
        } else {
            logged.delete_range();
        }

        let sidecar = Sidecar::start_with(&logged.cluster, QUICK_CHECKS);
        if is_importing {
            logged.cluster.wait_checkpoint(logged.client.now());
            logged.delete_range();
        }
        wait_until("the range delete is recorded", || {
            logged.catalog().contains("range_delete")
        });
        sidecar.stop();
    }
}

#[test]
fn a_range_delete_is_reported_and_a_snapshot_of_the_cluster_follows() {
    let (logged, sidecar) = Logged::start(QUICK_CHECKS);
    // The next coordinator notices it.
    sidecar.stop();
    logged.delete_range();
    let sidecar = Sidecar::start_with(&logged.cluster, QUICK_CHECKS);
    let is_ended = || logged.warnings().to_string().contains("the snapshot of");
    wait_until("a snapshot has the range delete", is_ended);
    logged.cluster.wait_checkpoint(logged.client.now());
    sidecar.stop();

    let latest = logged.restore(&["--json"]).json();
    assert_eq!(
        (&latest["verified"], &latest["keys"], &latest["warnings"]),
        (&json!(true), &json!(1), &json!([]))
    );
    let before_snapshot = (latest["base"]["at"]["tso"].as_u64().unwrap() - 1).to_string();
    let across = logged.restore(&["--restored-ts", &before_snapshot]);
    across.fails_with(23, &["a range of keys was deleted"]);
    assert!(
        across.stdout.contains("verified:    no"),
        "{}",
        across.stdout
    );
    let accepted = logged.restore(&["--restored-ts", &before_snapshot, "--accept-destroyed"]);
    assert!(
        accepted.code == 0 && !accepted.stdout.contains("verified:    yes"),
        "{}",
        accepted.stdout
    );
    logged
        .run(&[
            "snapshot",
            "create",
            "--from-archive",
            "--at",
            &before_snapshot,
        ])
        .fails_with(11, &["PITR1704"]);
}

#[test]
fn the_range_delete_of_our_own_restore_is_no_unlogged_change() {
    let (logged, sidecar) = Logged::start(QUICK_CHECKS);
    logged
        .client
        .put(b"v\xFDsetting", br#"{"Name":"v","UUID":"u"}"#);
    logged.cluster.wait_checkpoint(logged.client.now());
    let url = logged.archive.url();
    let restore = [
        "restore", "point", "--json", "-s", &url, "--volume", "v", "--as", "copy",
    ];
    logged.cluster.run(&restore).json();
    let removed = logged
        .cluster
        .run(&[&restore[..], &["--remove-volume", "--yes"]].concat());
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    let is_counted = || !logged.stored_counters().unwrap().contains("\"deletes\":0");
    wait_until("the coordinator has read the range delete", is_counted);
    // `gaps` ends at the checkpoint.
    logged.cluster.wait_checkpoint(logged.client.now());
    sidecar.stop();
    let gaps = logged.run(&["gaps"]).stdout;
    assert!(
        gaps.contains("\"ingested\": true") && !gaps.contains("was deleted"),
        "{gaps}"
    );
}

#[test]
fn a_snapshot_is_taken_on_request_although_there_is_one() {
    let (logged, sidecar) = Logged::start("");
    logged.run(&["snapshot", "create", "--from-archive"]).json();
    let create = |task| {
        logged
            .cluster
            .run(&["snapshot", "create", "--json", "--task-name", task])
    };
    let (first, second) = (create("t").json(), create("t").json());
    assert_eq!((&first["keys"], &second["keys"]), (&json!(2), &json!(2)));
    assert!(first["at"]["tso"].as_u64() < second["at"]["tso"].as_u64());
    assert_eq!(create("other").error()["code"], "PITR1302");
    sidecar.stop();
}

#[test]
fn a_range_delete_just_before_the_end_of_serve_is_recorded() {
    // Dropping a sidecar kills it.
    let ends: [fn(Sidecar); 2] = [Sidecar::stop, drop];
    for end in ends {
        let (logged, sidecar) = Logged::start("unlogged-check-interval = \"1h\"\n");
        // The snapshot that follows the range delete is later than this time, however soon it is taken.
        let at = logged.client.now();
        logged.delete_range();
        logged.cluster.wait_checkpoint(logged.client.now());
        wait_until("the archive reaches the time", || {
            [0, 23].contains(&logged.run(&["scan", "--at", &at.to_string()]).code)
        });
        end(sidecar);

        let restored = logged.restore(&["--restored-ts", &at.to_string()]);
        let output = restored.stdout + &restored.stderr;
        assert!(output.contains("a range of keys was deleted"), "{output}");
        assert!(!output.contains("verified:    yes"), "{output}");
    }
}

#[test]
fn times_are_unproven_while_the_metrics_of_a_store_cannot_be_read() {
    let cluster = Cluster::start_with(|config| config.status_addr = None);
    let (client, archive) = (Client::of(&cluster), Storage::new());
    let plaintext = ["--log.crypter.method", "plaintext"];
    cluster.log_start_with(&archive.url(), &plaintext).json();
    let sidecar = Sidecar::start_with(&cluster, QUICK_CHECKS);
    let defect = || cluster.log_status()["tasks"][0]["verdict"]["defect"].to_string();
    wait_until("the blind detector is reported", || {
        defect().contains("cannot be read")
    });

    client.put(b"a1", b"1");
    let at = client.now().to_string();
    cluster.wait_checkpoint(client.now());
    cluster
        .run(&["status", "--verbose"])
        .fails_with(21, &["is unproven"]);
    let check = cluster.run(&["check"]);
    assert!(
        check.code != 0 && check.stdout.contains("`server.advertise-status-addr`"),
        "{}",
        check.stdout
    );
    sidecar.stop();
    let verified = tikv_pitr(&[
        "verify",
        "restore",
        "--accept-doubts",
        "--json",
        "--at",
        &at,
        "-s",
        &archive.url(),
    ])
    .json();
    assert_eq!(verified["completeness"], "unknown");
    assert!(
        verified["warnings"]
            .to_string()
            .contains("are not detected"),
        "{verified}"
    );

    // Turning the check off ends the interval, and a snapshot follows.
    let sidecar = Sidecar::start_with(&cluster, "unlogged-check-interval = \"0s\"\n");
    wait_until("the interval has ended", || !defect().contains(", since "));
    sidecar.stop();
}
