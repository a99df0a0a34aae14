//! `restore point` leaves the data to the workers of its target, with the same results as without them.

use std::fs;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::kv::KvClient;
use pitr_format::Ts;
use pitr_restore::workers::{self, Host, WorkerService};
use pitr_storage::SharedStorage;
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::command::cache_home;
use crate::encryption::files_below;
use crate::lineage::image_of;
use crate::modelled::flip_bit;
use crate::recorder::Recorder;
use crate::restored_volumes::value_of;
use crate::resumed_restores::{
    KEYS_PER_REGION, REGIONS, end_of, holding_target, start_restore, wait_for_parts,
};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};
use crate::troubles::split;

const COUNTER: &[u8] = b"3/volume\xFDCnextChunk";
const SETTING: &[u8] = b"3/volume\xFDsetting";
const LIVE_COUNTER: [u8; 8] = 7u64.to_le_bytes();

/// A log of incompressible values in several partitions, with a JuiceFS volume in the last.
struct Source {
    cluster: Cluster,
    archive: Storage,
    at: Ts,
}

impl Source {
    fn new() -> Self {
        Self::with(|_, _| {})
    }

    fn with(more: impl FnOnce(&Cluster, &Client)) -> Self {
        let (cluster, archive) = (Cluster::start(), Storage::new());
        split(&cluster, &["1/", "2/", "3/"]);
        cluster.log_start(&archive.url()).json();
        let client = Client::of(&cluster);
        for number in 0..REGIONS * KEYS_PER_REGION {
            let mut value = vec![0; 100_000];
            rand::fill(&mut value[..]);
            client.put(format!("{}/{number}", number % REGIONS).as_bytes(), &value);
        }
        client.put(COUNTER, &LIVE_COUNTER);
        client.put(SETTING, br#"{"Name":"volume","UUID":"first"}"#);
        // Partitions are cut between slices. Started earlier, it would flush a region in parts that depend on the load of the machine.
        let sidecar = Sidecar::start(&cluster);
        cluster.wait_checkpoint(client.now());
        more(&cluster, &client);
        let at = client.now();
        cluster.wait_checkpoint(at);
        sidecar.stop();
        Source {
            cluster,
            archive,
            at,
        }
    }

    fn start_restore(&self, target: &Cluster, flags: &[&str]) -> Child {
        start_restore(
            target,
            &[&["point", "-s", &self.archive.url()], flags].concat(),
        )
    }

    #[track_caller]
    fn assert_restored(&self, target: &Cluster, report: &Value) {
        assert_eq!(report["verified"], true, "{report}");
        assert_eq!(
            target.scan_digest(self.at),
            self.cluster.scan_digest(self.at)
        );
        assert_ne!(value_of(target, COUNTER).unwrap()[..], LIVE_COUNTER);
    }
}

/// The worker of the target's store, which may read only `allowed`.
pub fn start_worker(target: &Cluster, allowed: &str) -> Sidecar {
    let flags = ["--restore-addr", "127.0.0.1:0", "--restore-from", allowed];
    let worker = Sidecar::start_with_args(target, "", &flags);
    wait_until("the worker is announced", || {
        worker.said().contains("is announced in PD")
    });
    worker
}

/// A second worker for a cluster of one store. It ends with the runtime.
fn start_second_worker(target: &Cluster, archive: &Storage, temp: &Storage) -> Runtime {
    let storage = pitr_storage::open_url(&archive.url()).unwrap();
    start_second_worker_on(target, storage, workers::STORAGE_TIMEOUT, temp)
}

fn start_second_worker_on(
    target: &Cluster,
    storage: SharedStorage,
    storage_timeout: Duration,
    temp: &Storage,
) -> Runtime {
    let runtime = Runtime::new().unwrap();
    let cluster = runtime.block_on(async {
        let cluster = pitr_tikv::cluster::Cluster::connect(&target.pds(), &target.security())
            .await
            .unwrap();
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = incoming.local_addr().unwrap().to_string();
        let service = WorkerService::new(Host {
            cluster: cluster.clone(),
            env: Default::default(),
            temp_dir: temp.dir().to_owned(),
            storage_timeout,
            open_archive: Arc::new(move |_| Ok(storage.clone())),
        });
        tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
        tokio::spawn(workers::announce(cluster.clone(), 99, address));
        cluster
    });
    wait_until("both are announced", || {
        runtime
            .block_on(workers::addresses(&cluster))
            .unwrap()
            .len()
            == 2
    });
    runtime
}

#[test]
fn a_worker_restores_a_snapshot_and_the_log_past_the_command_with_the_same_report() {
    let source = Source::with(|cluster, client| {
        cluster.run(&["snapshot", "create", "--json"]).json();
        client.put(b"1/1", b"changed");
        client.delete(b"2/2");
    });
    let (mut target, url) = (Cluster::start(), source.archive.url());
    let _worker = start_worker(&target, &url);
    let plan = target
        .run(&["restore", "point", "-s", &url, "--dry-run"])
        .stdout;
    assert!(plan.contains("workers:  127.0.0.1:"), "{plan}");

    // Workers do not write through a staging storage.
    let staging = Storage::new();
    let dry_run = ["restore", "point", "-s", &url, "--dry-run"];
    let staged = target.run(&[&dry_run[..], &["--staging", &staging.url()]].concat());
    let first_line = plan.lines().next().unwrap();
    assert!(staged.stdout.contains(first_line), "{}", staged.stderr);
    assert!(!staged.stdout.contains("workers:"), "{}", staged.stdout);

    // Only the command goes through the proxy. The shell's counters include the files that its child has read.
    let proxy = Recorder::before(&mut target);
    let output = Command::new("sh")
        .args([
            "-c",
            r#""$@" && cat /proc/$$/io >&2"#,
            "sh",
            env!("CARGO_BIN_EXE_tikv-pitr"),
        ])
        .args(["restore", "point", "--json", "-s", &url, "-u", &target.pd()])
        .env("XDG_CACHE_HOME", cache_home())
        .output()
        .unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let read = stderr
        .lines()
        .find_map(|line| line.strip_prefix("rchar: "))
        .expect(&stderr);
    let transferred = read.parse::<u64>().unwrap() + proxy.bytes();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let written = report["bytes_written"].as_u64().unwrap();
    assert_eq!(report["workers"][0]["bytes_written"], written, "{stderr}");
    assert!(transferred < written / 20, "{transferred} of {written}");
    assert!(stderr.contains("worker 127.0.0.1:"), "{stderr}");
    assert!(stderr.contains("and restart them"), "{stderr}");
    source.assert_restored(&target, &report);

    let mut other = Cluster::start();
    let _unused = start_worker(&other, &url);
    let other_proxy = Recorder::before(&mut other);
    let alone = other
        .run(&["restore", "point", "--json", "-s", &url, "--no-workers"])
        .json();
    assert!(other_proxy.bytes() > written / 2);
    assert_eq!(alone["workers"], Value::Null);
    for field in [
        "base",
        "records_written",
        "record_digest",
        "scan_digest",
        "completeness",
        "warnings",
    ] {
        let expected = alone[field].to_string().replace(&other.pd(), &target.pd());
        assert_eq!(report[field].to_string(), expected);
    }
}

#[test]
fn another_worker_or_the_command_takes_over_from_a_killed_worker() {
    let (source, temp) = (Source::new(), Storage::new());
    for has_second in [true, false] {
        let (target, proxy) = holding_target();
        proxy.hold_ingests_below(b"9");
        let killed = start_worker(&target, &source.archive.url());
        let _second = has_second.then(|| start_second_worker(&target, &source.archive, &temp));
        let restoring = source.start_restore(&target, &[]);
        proxy.wait_for("import_sstpb.ImportSST/MultiIngest");
        drop(killed);
        proxy.mend();
        let report = end_of(restoring).json();
        source.assert_restored(&target, &report);
        let workers = report["workers"].as_array().unwrap();
        let bytes = |failed: bool| {
            let worker = workers.iter().find(|worker| worker["failed"] == failed);
            worker.map(|worker| &worker["bytes_written"])
        };
        assert_eq!(bytes(true), Some(&json!(0)), "{report}");
        assert_eq!(bytes(false), has_second.then_some(&report["bytes_written"]));
        // The killed worker has left no registration that would block a log.
        target
            .log_start_with(&Storage::new().url(), &["--with-snapshot"])
            .json();
    }
}

#[test]
fn a_worker_stops_with_its_command_and_verifies_the_finished_partitions_for_the_next() {
    let (source, (target, proxy)) = (Source::new(), holding_target());
    let worker = start_worker(&target, &source.archive.url());
    let mut killed = source.start_restore(&target, &[]);
    wait_for_parts(&target, 3);
    killed.kill().unwrap();
    killed.wait().unwrap();
    wait_until("the worker stops", || {
        worker.said().contains("has left the restore")
    });
    proxy.mend();
    let lose = |pd| async move {
        KvClient::new(pd)
            .delete_range("2/".into(), "20".into())
            .await
    };
    Client::of(&target).ask(lose).unwrap();

    let resumed = end_of(source.start_restore(&target, &[]));
    let report = resumed.json();
    source.assert_restored(&target, &report);
    assert!(
        resumed.stderr.contains("is restored again"),
        "{}",
        resumed.stderr
    );
    assert_eq!(report["workers"][0]["partitions"], 2, "{report}");
}

#[test]
fn a_worker_reads_only_the_configured_directories() {
    let (source, target, allowed) = (Source::new(), Cluster::start(), Storage::new());
    let _worker = start_worker(&target, &allowed.url());
    let ran = end_of(source.start_restore(&target, &[]));
    source.assert_restored(&target, &ran.json());
    assert_eq!(ran.json()["workers"][0]["partitions"], 0);
    for text in ["continues on this machine", "--restore-from"] {
        assert!(ran.stderr.contains(text), "{}", ran.stderr);
    }
}

#[test]
fn a_replaced_volume_and_damage_are_refused_as_without_workers() {
    let source =
        Source::with(|_, client| client.put(SETTING, br#"{"Name":"volume","UUID":"second"}"#));
    let (target, temp) = (Cluster::start(), Storage::new());
    let _first = start_worker(&target, &source.archive.url());
    let _second = start_second_worker(&target, &source.archive, &temp);
    let refusal = |flags: &[&str]| {
        let spread = end_of(source.start_restore(&target, flags));
        assert!(spread.stderr.contains("the worker at"), "{}", spread.stderr);
        assert_eq!(target.scan_digest(source.at).1, 0);
        let alone = end_of(source.start_restore(&target, &[flags, &["--no-workers"]].concat()));
        for field in ["code", "effect", "hint", "exit_code"] {
            assert_eq!(spread.error()[field], alone.error()[field]);
        }
        spread.error()["code"].clone()
    };
    assert_eq!(refusal(&[]), "PITR1515");

    let storage = pitr_storage::open_url(&source.archive.url()).unwrap();
    let objects = Runtime::new()
        .unwrap()
        .block_on(storage.list("v1/"))
        .unwrap();
    for object in objects
        .iter()
        .filter(|object| object.path.ends_with(".log"))
    {
        let path = source.archive.dir().join(&object.path);
        fs::write(&path, vec![0; fs::read(&path).unwrap().len()]).unwrap();
    }
    let damaged = pitr_failure::Code::ArchiveDamaged;
    assert_eq!(refusal(&["--accept-destroyed"]), damaged.to_string());
}

#[test]
fn damage_that_any_worker_finds_leaves_the_target_empty_for_another_attempt() {
    let source =
        Source::with(|cluster, _| drop(cluster.run(&["snapshot", "create", "--json"]).json()));
    let mut files = files_below(&source.archive.dir().join("bases"));
    files.retain(|file| file.to_str().unwrap().ends_with("default.sst"));
    assert_eq!(files.len(), REGIONS);
    for file in files {
        let (target, temp, archive) = (Cluster::start(), Storage::new(), image_of(&source.archive));
        flip_bit(
            &archive
                .dir()
                .join(file.strip_prefix(source.archive.dir()).unwrap()),
        );
        let _first = start_worker(&target, &archive.url());
        // The other worker is ready to write long before this one has read its partitions.
        let delay = Rule::always(Call::Read, Fault::Delay(Duration::from_secs(1)))
            .on_names(|name| name.ends_with("default.sst"));
        let slow = FaultyStorage::new(
            pitr_storage::open_url(&archive.url()).unwrap(),
            FaultPlan::none().with(delay),
        );
        let _second = start_second_worker_on(&target, slow, workers::STORAGE_TIMEOUT, &temp);
        // By itself, the command would read one partition at a time.
        let ran = end_of(start_restore(
            &target,
            &["point", "-s", &archive.url(), "--memory", "64MiB"],
        ));
        source.assert_restored(&target, &ran.json());
        assert_eq!(ran.json()["base"], Value::Null);
    }
}

#[test]
fn a_worker_does_not_retry_a_summarized_file_that_is_damaged_as_if_the_store_were_down() {
    let source =
        Source::with(|cluster, _| drop(cluster.run(&["snapshot", "create", "--json"]).json()));
    let url = source.archive.url();
    // This restore summarizes the snapshot.
    Cluster::start()
        .run(&["restore", "point", "--json", "-s", &url])
        .json();
    let mut files = files_below(&source.archive.dir().join("bases"));
    files.retain(|file| file.to_str().unwrap().ends_with("default.sst"));
    assert_eq!(files.len(), REGIONS);
    for file in files {
        let (target, archive) = (Cluster::start(), image_of(&source.archive));
        flip_bit(
            &archive
                .dir()
                .join(file.strip_prefix(source.archive.dir()).unwrap()),
        );
        // With so little memory, most partitions begin after the first write.
        let flags = [
            "--restore-addr",
            "127.0.0.1:0",
            "--restore-from",
            &archive.url(),
        ];
        let worker = Sidecar::start_with_args(&target, "memory-budget = \"128MiB\"\n", &flags);
        wait_until("the worker is announced", || {
            worker.said().contains("is announced in PD")
        });
        let ran = end_of(start_restore(&target, &["point", "-s", &archive.url()]));
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(ran.stderr.contains(name), "{}", ran.stderr);
        assert!(!ran.stderr.contains("keeps failing"), "{}", ran.stderr);
        if ran.code == 0 {
            source.assert_restored(&target, &ran.json());
        }
    }
}

#[test]
fn the_command_takes_over_if_only_the_copy_that_a_worker_reads_is_damaged() {
    let (source, target, temp) = (Source::new(), Cluster::start(), Storage::new());
    let damaged = image_of(&source.archive);
    for file in files_below(damaged.dir())
        .iter()
        .filter(|file| file.extension().is_some_and(|kind| kind == "log"))
    {
        fs::write(file, vec![0; fs::read(file).unwrap().len()]).unwrap();
    }
    let _refusing = start_worker(&target, &temp.url());
    let _second = start_second_worker(&target, &damaged, &temp);
    let ran = end_of(source.start_restore(&target, &[]));
    assert!(ran.stderr.contains("PITR1407"), "{}", ran.stderr);
    source.assert_restored(&target, &ran.json());
}

#[test]
fn workers_send_the_snapshot_if_the_stores_must_not_get_credentials() {
    let source =
        Source::with(|cluster, _| drop(cluster.run(&["snapshot", "create", "--json"]).json()));
    let target = Cluster::start();
    let _worker = start_worker(&target, &source.archive.url());
    let report = end_of(source.start_restore(&target, &["--send-snapshot"])).json();
    source.assert_restored(&target, &report);
    assert_eq!(
        report["workers"][0]["bytes_written"],
        report["bytes_written"]
    );
}

#[test]
fn the_command_takes_over_from_a_worker_whose_storage_hangs() {
    let (source, target, temp) = (Source::new(), Cluster::start(), Storage::new());
    let hang = Rule::always(Call::Read, Fault::Delay(Duration::from_secs(86_400)))
        .on_names(|name| name.ends_with(".log"));
    let storage = FaultyStorage::new(
        pitr_storage::open_url(&source.archive.url()).unwrap(),
        FaultPlan::none().with(hang),
    );
    let _refusing = start_worker(&target, &temp.url());
    let _second = start_second_worker_on(&target, storage, Duration::from_secs(2), &temp);
    let ran = end_of(source.start_restore(&target, &[]));
    assert!(
        ran.stderr.contains("has not responded for 2s"),
        "{}",
        ran.stderr
    );
    source.assert_restored(&target, &ran.json());
}
