//! `source = "builtin"`: a daemon without a store, which coordinates TiKV's own log backup. Against
//! a service that answers as a real TiKV did when it was recorded, with other timestamps.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_archive::{Archive, Env};
use pitr_format::Ts;
use pitr_format::finding::FindingKind;
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::object_name::MetaName;
use pitr_proto::kvrpcpb::ScanLockRequest;
use pitr_proto::logbackup::log_backup_server::{LogBackup, LogBackupServer};
use pitr_proto::logbackup::*;
use pitr_snapshots::request::SNAPSHOT_DUE;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::bucket::Bucket;
use crate::command::Ran;
use crate::coordination::page;
use crate::pauses::Keys;
use crate::stores::always_answering;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};
use crate::troubles::run_gc;

const TRANSCRIPT: &str = include_str!("../../../tests/golden/log-backup-transcript.json");
const META: &[u8] = include_bytes!(
    "../../../tests/golden/log-basic/archive/v1/backupmeta/06880421935400010000000000000001-d0688042131A80001l0688042131A80002u068804217734001Dp0000000000000000.meta"
);
const GAP_REPORT: &str = "/tidb/br-stream/last-error/t/0";
const GLOBAL: &str = "/tidb/br-stream/checkpoint/t/central_global";

/// The events that a real TiKV sent first: regions that cover everything.
fn recorded_events() -> Vec<FlushEvent> {
    let steps: serde_json::Value = serde_json::from_str(TRANSCRIPT).unwrap();
    let steps = steps.as_array().unwrap();
    let stream = steps
        .iter()
        .find(|s| s["step"] == "SubscribeFlushEvent stream");
    let text = stream.unwrap()["answers"][0].as_str().unwrap();
    let pool = DescriptorPool::decode(pitr_proto::FILE_DESCRIPTOR_SET).unwrap();
    let message = "logbackup.SubscribeFlushEventResponse";
    let descriptor = pool.get_message_by_name(message).unwrap();
    let parsed = DynamicMessage::parse_text_format(descriptor, text).unwrap();
    parsed
        .transcode_to::<SubscribeFlushEventResponse>()
        .unwrap()
        .events
}

#[derive(Default)]
struct State {
    subscribers: Vec<mpsc::Sender<Result<SubscribeFlushEventResponse, Status>>>,
    /// What regions are answered with when they are asked for.
    last_flush: u64,
    asked: usize,
    flush_requests: usize,
    metrics: String,
    /// What the metrics count: flushes that began, those that succeeded, and errors.
    flushes: [u64; 3],
    /// When it answered a pipelined write, which its metrics show a second later.
    pipelined_at: Option<Instant>,
    /// What is sent to whoever subscribes: TiKV keeps it when a task ends.
    table: Vec<FlushEvent>,
    /// The table of the flush before the last one.
    previous_table: Vec<FlushEvent>,
}

/// The service of a store whose own log backup runs.
#[derive(Clone, Default)]
pub struct StockTikv(Arc<Mutex<State>>);

impl StockTikv {
    /// A flush, and a second one that confirms its report. See [`StockTikv::flush_once`].
    pub fn flush(&self, ts: Ts, slowest: Ts) {
        self.flush_once(ts, slowest);
        self.flush_once(ts.next(), slowest.next());
    }

    /// A flush: every region, all but the first up to `ts`, that one up to `slowest`.
    fn flush_once(&self, ts: Ts, slowest: Ts) {
        let mut events = recorded_events();
        for event in &mut events {
            event.checkpoint = ts.get();
        }
        events[0].checkpoint = slowest.get();
        let mut state = self.0.lock();
        state.flushes[0] += 1;
        state.flushes[1] += 1;
        state.previous_table = std::mem::replace(&mut state.table, events.clone());
        state.send(&events);
    }

    /// Sends the progress of the last two flushes again. The coordinator may have forgotten it, and one report alone confirms nothing.
    pub fn report(&self) {
        let mut state = self.0.lock();
        let events = [&state.previous_table[..], &state.table[..]].concat();
        state.send(&events);
    }

    /// Uploads a recorded meta, and counts its log files.
    fn upload(&self, archive: &std::path::Path, now: Ts) {
        let metadata = decode_metadata(&Bytes::from_static(META)).unwrap();
        let path = archive.join(MetaName::of_flush(now, &metadata).write());
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, encode_metadata(&metadata)).unwrap();
        for group in &metadata.file_groups {
            // Series of the same name are added up.
            let size = "tikv_log_backup_flush_file_size";
            self.0.lock().metrics += &format!("{size}_count 1\n{size}_sum {}\n", group.length);
        }
    }

    /// A flush that the storage refuses.
    pub fn fail_to_flush(&self) {
        let mut state = self.0.lock();
        state.flushes[0] += 1;
        state.flushes[2] += 1;
    }

    /// It loads a task: its metrics name it, with a checkpoint at the begin of the log.
    fn load(&self, start_ts: u64) {
        self.0.lock().metrics = format!(
            "tikv_log_backup_store_checkpoint_ts{{task=\"t\"}} {}\n\
             tikv_log_backup_task_status{{task=\"t\"}} 0\n",
            start_ts as f64
        );
    }

    /// Replaces the metrics, except those of flushes.
    pub fn set_metrics(&self, metrics: String) {
        self.0.lock().metrics = metrics;
    }

    /// Serves its status address.
    fn serve_status(&self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, state) = (listener.local_addr().unwrap(), self.0.clone());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = [0; 1024];
                let len = stream.read(&mut request).unwrap_or(0);
                let page = match request[..len].starts_with(b"GET /metrics") {
                    true => state.lock().page(),
                    false => BACKS_UP.to_owned(),
                };
                let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{page}");
            }
        });
        address
    }
}

impl State {
    fn send(&mut self, events: &[FlushEvent]) {
        self.subscribers.retain(|subscriber| {
            let events = events.to_vec();
            let told = Ok(SubscribeFlushEventResponse { events });
            subscriber.try_send(told).is_ok()
        });
    }

    /// Its metrics.
    fn page(&self) -> String {
        let [begun, succeeded, errors] = self.flushes;
        let count = "tikv_log_backup_flush_duration_sec_count";
        let pipelined = match self.pipelined_at {
            Some(at) if at.elapsed() >= Duration::from_secs(1) => {
                "tikv_grpc_msg_duration_seconds_count{type=\"kv_flush\"} 1\n"
            }
            _ => "",
        };
        format!(
            "{}{pipelined}{count}{{stage=\"generate_metadata\"}} {begun}\n{count}{{stage=\"clear_temp_files\"}} {succeeded}\n\
             tikv_log_backup_errors{{type=\"KV:LogBackup:Io\"}} {errors}\n",
            self.metrics
        )
    }
}

#[tonic::async_trait]
impl LogBackup for StockTikv {
    async fn get_last_flush_ts_of_region(
        &self,
        request: Request<GetLastFlushTsOfRegionRequest>,
    ) -> Result<Response<GetLastFlushTsOfRegionResponse>, Status> {
        let mut state = self.0.lock();
        state.asked += 1;
        let checkpoint = state.last_flush;
        let answer = |region: RegionIdentity| RegionCheckpoint {
            err: None,
            region: Some(region),
            checkpoint,
        };
        let checkpoints = request.into_inner().regions.into_iter().map(answer);
        Ok(Response::new(GetLastFlushTsOfRegionResponse {
            checkpoints: checkpoints.collect(),
        }))
    }

    type SubscribeFlushEventStream =
        Pin<Box<dyn Stream<Item = Result<SubscribeFlushEventResponse, Status>> + Send>>;

    async fn subscribe_flush_event(
        &self,
        _request: Request<SubscribeFlushEventRequest>,
    ) -> Result<Response<Self::SubscribeFlushEventStream>, Status> {
        let (told, stream) = mpsc::channel(64);
        let has_flushed = || !self.0.lock().table.is_empty();
        {
            let mut state = self.0.lock();
            let events = state.table.clone();
            if !events.is_empty() {
                let _ = told.try_send(Ok(SubscribeFlushEventResponse { events }));
            }
            state.subscribers.push(told);
        }
        // TiKV's gRPC library sends nothing before the first message, not even that the call was accepted.
        while !has_flushed() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn flush_now(
        &self,
        _request: Request<FlushNowRequest>,
    ) -> Result<Response<FlushNowResponse>, Status> {
        // Like TiKV, it reports success whether or not the upload has failed.
        self.0.lock().flush_requests += 1;
        let result = FlushResult {
            task_name: "t".to_owned(),
            success: true,
            ..FlushResult::default()
        };
        Ok(Response::new(FlushNowResponse {
            results: vec![result],
        }))
    }
}

/// The configuration of a store whose own log backup is on.
pub const BACKS_UP: &str = r#"{"log-backup":{"enable":true,"max-flush-interval":"10s"}}"#;

fn start_ts(cluster: &Cluster) -> u64 {
    cluster.log_status()["tasks"][0]["start_ts"]
        .as_u64()
        .unwrap()
}

fn start(cluster: &Cluster, archive: &Storage) -> Ran {
    start_into(cluster, &archive.url(), &[])
}

/// Starts a log that TiKV writes.
pub fn start_into(cluster: &Cluster, url: &str, more: &[&str]) -> Ran {
    let args = ["log", "start", "--source", "builtin", "--task-name", "t"];
    cluster.run(&[&args[..], &["-s", url, "--json"], more].concat())
}

/// A cluster whose store has a log backup of its own, a task, and the daemon.
pub struct World {
    pub tikv: StockTikv,
    pub cluster: Cluster,
    pub keys: Keys,
    pub client: Client,
    pub daemon: Sidecar,
    pub archive: Storage,
    _runtime: Runtime,
}

impl World {
    fn start(more: &str) -> Self {
        Self::start_by(more, |cluster, archive| {
            assert_eq!(start(cluster, archive).json()["notes"], json!([]));
        })
    }

    /// With a task that is started in another way.
    pub fn start_by(more: &str, start: impl FnOnce(&Cluster, &Storage)) -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        let tikv = StockTikv::default();
        let server = Server::builder().add_service(LogBackupServer::new(tikv.clone()));
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let incoming = TcpListenerStream::new(listener);
            server.serve_with_incoming(incoming).await
        });
        let status = tikv.serve_status();
        let cluster = Cluster::start_with(|config| {
            config.advertise_peer_addrs = vec![address.to_string()];
            config.advertise_status_addrs = vec![status.to_string()];
        });
        let archive = Storage::new();
        start(&cluster, &archive);
        tikv.load(start_ts(&cluster));
        let daemon = Sidecar::start_builtin(&cluster, more);
        let world = World {
            keys: Keys::of(&cluster),
            client: Client::of(&cluster),
            tikv,
            cluster,
            daemon,
            archive,
            _runtime: runtime,
        };
        wait_until("what the store says counts", || world.counts());
        world
    }

    /// Parts the daemon from its cluster.
    pub fn without_daemon(self) -> (Sidecar, Box<dyn std::any::Any>) {
        let World {
            tikv,
            cluster,
            keys,
            client,
            daemon,
            archive,
            _runtime,
        } = self;
        (
            daemon,
            Box::new((tikv, cluster, keys, client, archive, _runtime)),
        )
    }

    /// Whether the daemon believes what the store says of the task.
    fn counts(&self) -> bool {
        let store = &page(&self.daemon)["coordinator"]["tasks"]["t"]["stores"]["1"];
        store["flush_events"] == "subscribed" && store["not_counted"].is_null()
    }

    pub fn global(&self) -> Option<u64> {
        let value = self.keys.get(GLOBAL)?;
        Some(u64::from_be_bytes(value.try_into().unwrap()))
    }
}

#[test]
fn a_store_that_a_sidecar_must_not_tail_is_taken_if_its_own_log_backup_is_on() {
    let status = always_answering(BACKS_UP);
    for (version, told) in [
        ("6.5.3", None),
        ("8.5.1", None),
        ("6.4.0", Some("PITR1110")),
    ] {
        let cluster = Cluster::start_with(|config| {
            config.store_version = version.to_owned();
            config.advertise_status_addrs = vec![status.to_string()];
        });
        // What a change stream loses is in TiKV's own log.
        Client::of(&cluster).write(&[("raft".to_owned(), Some(b"v".to_vec()))]);
        let archive = Storage::new();
        let started = start(&cluster, &archive);
        match told {
            None => drop(started.json()),
            Some(code) => {
                assert_eq!((started.code, &started.error()["code"]), (11, &json!(code)));
            }
        }
    }
}

#[test]
fn a_store_whose_own_log_backup_is_off_is_refused_and_one_that_does_not_tell_is_noted() {
    let off = always_answering(r#"{"log-backup":{"enable":false}}"#);
    for (status, code) in [(off.to_string(), 11), ("127.0.0.1:1".to_owned(), 0)] {
        let cluster = Cluster::start_with(|config| {
            config.advertise_status_addrs = vec![status];
        });
        let archive = Storage::new();
        let plaintext = ["--log.crypter.method", "plaintext"];
        let started = start_into(&cluster, &archive.url(), &plaintext);
        assert_eq!(started.code, code, "{}{}", started.stdout, started.stderr);
        match code {
            0 => {
                let note = started.json()["notes"][0].to_string();
                assert!(note.contains("cannot determine whether"), "{note}");
            }
            _ => {
                assert_eq!(started.error()["code"], "PITR1112");
                assert_eq!(cluster.log_status()["tasks"], json!([]));
                assert!(archive.dir().read_dir().unwrap().next().is_none());
            }
        }
    }
}

#[test]
fn a_log_that_begins_in_the_past_is_refused_while_a_stranger_raises_checkpoints() {
    let status = always_answering(BACKS_UP);
    let cluster = Cluster::start_with(|config| {
        config.advertise_status_addrs = vec![status.to_string()];
    });
    let theirs = "/tidb/br-stream/owner/6c07a200b62bdb8e";
    Keys::of(&cluster).put(theirs.to_owned(), b"a TiDB".to_vec());
    let archive = Storage::new();
    let url = archive.url();
    let args = ["log", "start", "--source", "builtin", "--task-name", "t"];
    let past = ["-s", &url, "--start-ts", "-10m", "--json"];
    let refused = cluster.run(&[&args[..], &past].concat());
    assert_eq!(refused.error()["code"], "PITR1114", "{}", refused.stderr);
    assert_eq!(cluster.log_status()["tasks"], json!([]));

    start(&cluster, &archive).json();
    // The operator asks this before it stops a log.
    let checked = Client::of(&cluster).ask(async |_| {
        let connected =
            pitr_tikv::cluster::Cluster::connect(&cluster.pds(), &cluster.security()).await?;
        pitr_tasks::log::restart::check(
            &connected,
            "t",
            &url,
            &Default::default(),
            Default::default(),
        )
        .await
    });
    assert_eq!(checked.unwrap_err().code.to_string(), "PITR1114");
    cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    let refused = start(&cluster, &archive);
    assert_eq!(refused.error()["code"], "PITR1114", "{}", refused.stderr);
}

#[test]
fn a_second_task_is_refused_since_tikvs_own_log_backup_knows_one_at_a_time() {
    let status = always_answering(BACKS_UP);
    let cluster = Cluster::start_with(|config| {
        config.advertise_status_addrs = vec![status.to_string()];
    });
    let start = |name: &str| {
        let url = Storage::new().url();
        let args = ["log", "start", "--source", "builtin", "--task-name", name];
        cluster.run(&[&args[..], &["--prefix", name, "-s", &url, "--json"]].concat())
    };
    start("first").json();
    let second = start("second");
    assert_eq!(second.error()["code"], "PITR1301", "{}", second.stderr);
    assert_eq!(cluster.log_status()["tasks"].as_array().unwrap().len(), 1);
}

#[test]
fn flushes_of_tikvs_own_that_are_too_rare_for_a_volume_of_juicefs_are_refused() {
    for (key, code) in [(&b"jfs-1\xFDsetting"[..], 11), (b"no volume", 0)] {
        let status = always_answering(BACKS_UP);
        let cluster = Cluster::start_with(|config| {
            config.advertise_status_addrs = vec![status.to_string()];
        });
        let client = Client::of(&cluster);
        client.put(key, b"{}");
        run_gc(&cluster, client.now());
        let started = start(&cluster, &Storage::new());
        assert_eq!(started.code, code, "{}{}", started.stdout, started.stderr);
        if code != 0 {
            assert_eq!(started.error()["code"], "PITR1316");
            let told = started.error()["message"].to_string();
            assert!(
                told.contains("`log-backup.max-flush-interval` is 10s"),
                "{told}"
            );
        }
    }
}

#[test]
fn the_checkpoint_of_tikvs_own_log_backup_is_the_slowest_region_of_its_flushes() {
    let world = World::start("");
    let (slow, fast) = (world.client.now(), world.client.now());
    world.tikv.flush(fast, slow);
    wait_until("the checkpoint is raised", || {
        world.global() == Some(slow.get())
    });
    // An older flush that comes late changes nothing, a newer one moves it at once.
    world.tikv.flush(slow, slow);
    let newer = world.client.now();
    world.tikv.flush(newer, newer);
    wait_until("it goes on", || world.global() == Some(newer.get()));
    world.daemon.wait_status("\"state\":\"running\"");
    world.daemon.stop();
}

#[test]
fn the_progress_of_a_flush_that_was_retried_counts_only_after_the_next_flush() {
    let world = World::start("");
    world.tikv.fail_to_flush();
    let retried = world.client.now();
    world.tikv.flush(retried, retried);
    world.daemon.wait_status("counts only after its next flush");
    assert_eq!(world.global(), None);
    let next = world.client.now();
    world.tikv.flush(next, next);
    wait_until("it goes on", || world.global() >= Some(retried.get()));
    world.daemon.stop();
}

/// A starved TiKV reports a time beyond a lock that it has not seen yet. It then repeats that time until the commit is logged.
#[test]
fn a_report_that_its_own_region_has_not_exceeded_is_no_checkpoint() {
    let world = World::start("");
    let safe = world.client.now();
    world.tikv.flush_once(safe, safe);
    let others = world.client.now();
    let past_lock = world.client.now();
    world.tikv.flush_once(others, past_lock);
    wait_until("the first report counts", || {
        world.global() >= Some(safe.get())
    });
    assert_eq!(world.global(), Some(safe.get()));

    // The minimum of all regions rises, although the region with the lock stands.
    world.tikv.flush_once(world.client.now(), past_lock);
    wait_until("the coordinator has the report", || {
        page(&world.daemon)["coordinator"]["tasks"]["t"]["lowest"] == past_lock.get()
    });
    assert_eq!(world.global(), Some(safe.get()));

    let committed = world.client.now();
    world.tikv.flush_once(committed, committed);
    wait_until("it is confirmed", || {
        world.global() == Some(past_lock.get())
    });
    world.daemon.stop();
}

#[test]
fn the_checkpoint_of_another_advancer_is_sealed_only_when_it_is_confirmed() {
    let world = World::start("");
    let sealed_until = || {
        let storage = pitr_storage::open_url(&world.archive.url()).unwrap();
        let opening = Archive::open(storage, Env::default());
        let archive = Runtime::new().unwrap().block_on(opening).unwrap();
        archive.catalog().seals.until
    };
    let mut previous = None;
    for _ in 0..3 {
        let published = world.client.now();
        world
            .keys
            .put(GLOBAL.to_owned(), published.get().to_be_bytes().to_vec());
        world.tikv.flush_once(published, published);
        if let Some(previous) = previous.replace(published) {
            wait_until("the earlier report is sealed", || {
                sealed_until() >= previous
            });
            assert_eq!(sealed_until(), previous);
        }
    }
    world.daemon.stop();
}

#[test]
fn the_coordinator_of_tikvs_own_log_takes_the_lead_from_another_advancer() {
    let theirs = "/tidb/br-stream/owner/6c07a200b62bdb8e";
    let world = World::start_by("", |cluster, archive| {
        Keys::of(cluster).put(theirs.to_owned(), b"a TiDB".to_vec());
        start(cluster, archive).json();
    });
    wait_until("it has retired", || world.keys.get(theirs).is_none());
    world.daemon.stop();
}

fn logging_into(bucket: &Bucket) -> World {
    World::start_by("", |cluster, _| {
        start_into(cluster, &bucket.url(), &[]).json();
    })
}

#[test]
fn a_flush_between_the_reading_of_the_counters_and_the_listing_is_proven() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let world = logging_into(&bucket);
    bucket.hold("GET", "backupmeta");
    let first = world.client.now();
    world.tikv.flush(first, first);
    bucket.wait_held(1);
    world.tikv.upload(dir.path(), world.client.now());
    bucket.release();
    let last = world.client.now();
    wait_until("the flush is sealed", || {
        world.tikv.flush(last, last);
        world.global() == Some(last.get())
    });
    world.daemon.stop();
    let storage = pitr_storage::open_url(&format!("local://{}", dir.path().display())).unwrap();
    let archive = Runtime::new()
        .unwrap()
        .block_on(Archive::open(storage, Env::default()))
        .unwrap();
    let seals = &archive.catalog().seals;
    assert!(
        seals.recent.len() == 1 && seals.proves(seals.from, last),
        "{seals:?}"
    );
}

#[test]
fn a_slow_seal_raises_the_checkpoint_when_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let world = logging_into(&bucket);
    bucket.hold("GET", "backupmeta");
    let sealed = world.client.now();
    world.tikv.flush(sealed, sealed);
    wait_until("the seal times out", || {
        world.daemon.said().contains("sealing the log is slow")
    });
    assert_eq!(world.global(), None);
    bucket.release();
    // The progress of a retry does not count, so no later seal can raise it.
    world.tikv.fail_to_flush();
    let retried = world.client.now();
    world.tikv.flush(retried, retried);
    wait_until("the checkpoint is raised", || {
        world.tikv.report();
        world.global() == Some(sealed.get())
    });
    world.daemon.stop();
}

#[test]
fn the_checkpoint_waits_for_its_seal_while_the_archive_is_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = Bucket::of(dir.path());
    let world = logging_into(&bucket);
    let flush = || {
        let now = world.client.now();
        world.tikv.flush(now, now);
    };
    bucket.fail("PUT", "catalog", 403);
    wait_until("the seal fails", || {
        flush();
        world.daemon.said().contains("the log is not sealed") || world.global().is_some()
    });
    let attempts = bucket.count("PUT", "catalog");
    wait_until("it is retried", || {
        flush();
        bucket.count("PUT", "catalog") > attempts
    });
    assert_eq!(world.global(), None);
    bucket.mend();
    wait_until("the checkpoint is raised", || {
        flush();
        world.global().is_some()
    });
    world.daemon.stop();
}

#[test]
fn an_archive_that_is_continued_waits_for_flushes_of_its_own_task() {
    let world = World::start("");
    let stop = || {
        let stopped = world
            .cluster
            .run(&["log", "stop", "--wait", "0s", "--task-name", "t"]);
        assert_eq!(stopped.code, 0, "{}", stopped.stderr);
    };
    let first = world.client.now();
    world.tikv.flush(first, first);
    wait_until("a checkpoint", || world.global() == Some(first.get()));
    // TiKV writes it into the archive.
    let file = world.archive.dir().join("v1/global_checkpoint/1.ts");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(file, first.get().to_le_bytes()).unwrap();
    stop();

    // What the store logged meanwhile lies in another archive.
    let elsewhere = world.client.now();
    world.tikv.flush(elsewhere, elsewhere);
    start(&world.cluster, &world.archive).json();
    assert_eq!(start_ts(&world.cluster), first.get());
    let unproven =
        || page(&world.daemon)["coordinator"]["tasks"]["t"]["stores"]["1"]["not_counted"].clone();
    wait_until("the store is not believed", || unproven().is_string());
    world.tikv.0.lock().last_flush = elsewhere.get();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(world.global(), None, "{}", unproven());

    world.tikv.load(first.get());
    wait_until("it logs this task", || world.counts());
    // The first flush still has a region of before.
    let flushed = world.client.now();
    world.tikv.flush(flushed, elsewhere);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(world.global(), None);
    let flushed = world.client.now();
    world.tikv.flush(flushed, flushed);
    wait_until("it goes on", || world.global() == Some(flushed.get()));
    world.daemon.stop();
}

#[test]
fn a_log_that_was_started_for_sidecars_can_be_left_to_a_tikv_that_backs_up_by_itself() {
    let world = World::start_by("", |cluster, archive| {
        let started = cluster
            .log_start_with(&archive.url(), &["--source", "cdc"])
            .json();
        let note = started["notes"][0].as_str().unwrap();
        for part in [
            "store 1 at",
            "PITR1111",
            "without `store-address` and `store-id`",
            "no TiKV restart",
        ] {
            assert!(note.contains(part), "{part}: {note}");
        }
    });
    let flushed = world.client.now();
    world.tikv.flush(flushed, flushed);
    wait_until("the checkpoint is raised", || {
        world.global() == Some(flushed.get())
    });
    world.daemon.stop();
}

#[test]
fn where_tikv_logs_by_itself_the_status_says_so() {
    let world = World::start("");
    let on_store = world.cluster.log_status()["tasks"][0]["stores"][0].clone();
    assert_eq!(on_store["state"], "logged_by_tikv", "{on_store}");
    let text = world.cluster.run(&["log", "status"]);
    text.fails_with(21, &["waiting for the first flush"]);

    wait_until("the metric has the interval that `serve` requests", || {
        let metrics = world.daemon.page("/metrics");
        metrics.contains("\ntikv_pitr_flush_interval_seconds 1\n")
    });
    wait_until("`check` shows the shorter interval of `serve`", || {
        let check = world.cluster.run(&["check"]).stdout;
        check.contains("TiKV flushes every 1s")
    });
    world.daemon.stop();
}

#[test]
fn an_interval_below_that_of_tikv_is_requested() {
    // The stand-in has an interval of 10 s, and `serve` a shorter one.
    let world = World::start("");
    wait_until("a flush is requested", || {
        world.tikv.0.lock().flush_requests > 0
    });
    let checkpoints = world.archive.dir().join("v1/global_checkpoint");
    std::fs::create_dir_all(&checkpoints).unwrap();
    std::fs::write(
        checkpoints.join("1.ts"),
        start_ts(&world.cluster).to_le_bytes(),
    )
    .unwrap();

    let file = checkpoints.join("0.ts");
    let far_ahead = (world.client.now().get() | 1 << 60).to_le_bytes();
    for damage in [None, Some(&b"short"[..]), Some(&far_ahead)] {
        if let Some(bytes) = damage {
            std::fs::write(&file, bytes).unwrap();
        }
        let before = world.client.now();
        wait_until("the coordinator writes the checkpoint", || {
            let now = world.client.now();
            world.tikv.flush(now, now);
            world.cluster.log_status()["tasks"][0]["checkpoint"].as_u64() > Some(before.get())
        });

        let stored = std::fs::read(&file).unwrap();
        let stored = u64::from_le_bytes(stored.try_into().unwrap());
        assert!(before.get() < stored && Some(stored) <= world.global());
    }
    assert_eq!(
        world.cluster.log_status()["tasks"][0]["progress"],
        json!([])
    );
    world.daemon.stop();
}

#[test]
fn a_checkpoint_of_the_future_is_not_believed() {
    let world = World::start("");
    let now = world.client.now();
    world.tikv.flush(now, now);
    wait_until("the first one is raised", || {
        world.global() == Some(now.get())
    });
    let future = Ts::compose(now.physical_ms() + 3_600_000, 0);
    world.tikv.flush(future, future);
    world.daemon.wait_status("clock has not reached");
    assert!(world.global() <= Some(now.next().get()));
}

#[test]
fn a_store_that_tells_nothing_is_asked() {
    let world = World::start("");
    let flushed = world.client.now();
    wait_until("polling brings it", || {
        world.tikv.0.lock().last_flush = world.client.now().get();
        world.global() > Some(flushed.get())
    });
    assert!(world.tikv.0.lock().asked > 0);
}

#[test]
fn locks_of_dead_transactions_are_resolved_when_the_checkpoint_stands() {
    let world = World::start("lock-standstill = \"1s\"");
    world.client.lock_for("dead", Duration::from_millis(10));
    world.client.lock("alive");
    let stands = world.client.now();
    world.tikv.flush(stands, stands);
    wait_until("the checkpoint stands", || {
        world.global() == Some(stands.get())
    });
    wait_until("the dead one's lock is gone", || {
        locked(&world) == [Bytes::from_static(b"alive")]
    });
    // A live transaction is never touched.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(locked(&world), [Bytes::from_static(b"alive")]);
}

#[test]
fn a_pipelined_write_just_before_a_flush_holds_the_checkpoint_back() {
    let world = World::start("");
    let start_ts = world.client.lock("pipelined");
    world.tikv.0.lock().pipelined_at = Some(Instant::now());

    wait_until("the checkpoint is raised", || {
        let now = world.client.now();
        world.tikv.flush(now, now);
        world.global().is_some()
    });
    assert!(world.global() <= Some(start_ts.get()));
    world.daemon.stop();
}

fn locked(world: &World) -> Vec<Bytes> {
    let max_version = world.client.now().get();
    let request = ScanLockRequest {
        max_version,
        limit: 10,
        ..ScanLockRequest::default()
    };
    let locks = world.client.scan_locks(request);
    locks.into_iter().map(|lock| lock.key).collect()
}

/// Flushes, and returns the new checkpoint.
pub fn raise_checkpoint(world: &World) -> Ts {
    let flushed = world.client.now();
    wait_until("the checkpoint is raised", || {
        world.tikv.flush(flushed, flushed);
        world.global() == Some(flushed.get())
    });
    flushed
}

/// Lets GC pass the checkpoint of a task that an operator has paused. Returns the checkpoint and the safepoint.
fn lose_history_while_paused(world: &World) -> (Ts, Ts) {
    let reached = raise_checkpoint(world);
    // TiKV writes it into the archive, and notes that in PD.
    let file = world.archive.dir().join("v1/global_checkpoint/1.ts");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(file, reached.get().to_le_bytes()).unwrap();
    let key = "/tidb/br-stream/storage-checkpoint/t/1".to_owned();
    world.keys.put(key, reached.get().to_be_bytes().to_vec());

    let pause = ["log", "pause", "--task-name", "t", "--json"];
    world.cluster.run(&pause).json();
    world.daemon.wait_status("\"state\":\"paused\"");

    let safe_point = world.client.now();
    run_gc(&world.cluster, safe_point);
    world.daemon.wait_status("broken at");
    wait_until("PD has the report", || world.keys.get(GAP_REPORT).is_some());
    (reached, safe_point)
}

/// Returns where each gap in the catalog begins, and whether it reaches `safe_point`.
fn recorded_gaps(world: &World, safe_point: Ts) -> Vec<(Ts, bool)> {
    let storage = pitr_storage::open_url(&world.archive.url()).unwrap();
    let opening = Archive::open(storage, Env::default());
    let archive = Runtime::new().unwrap().block_on(opening).unwrap();
    let findings = archive.catalog().findings().iter();
    findings
        .filter(|finding| finding.kind == FindingKind::HistoryLost)
        .map(|finding| (finding.from, finding.to >= safe_point))
        .collect()
}

/// Asserts that the catalog has one gap with these times, and that a snapshot is due or taken.
fn assert_gap_is_recorded(world: &World, lost_after: Ts, safe_point: Ts) {
    assert_eq!(recorded_gaps(world, safe_point), [(lost_after, true)]);

    let is_due = !world.keys.list(SNAPSHOT_DUE).is_empty();
    assert!(is_due || world.archive.dir().join("bases").exists());
}

fn wait_until_gap_report_ends(world: &World) {
    wait_until("the report is withdrawn", || {
        let shown = world.daemon.page("/status.json");
        world.keys.get(GAP_REPORT).is_none() && !shown.contains("\"gap\":true")
    });
}

#[test]
fn tikvs_own_log_continues_after_gc_has_passed_its_checkpoint() {
    let world = World::start("");
    let reached = raise_checkpoint(&world);
    let safe_point = world.client.now();
    run_gc(&world.cluster, safe_point);

    wait_until("the checkpoint passes the gap", || {
        let now = world.client.now();
        world.tikv.flush(now, now);
        world.global() != Some(reached.get())
    });
    assert_gap_is_recorded(&world, reached, safe_point);
    let counted = "tikv_log_backup_fatal_errors{type=\"PITR:Gap\"} 1\n";
    assert!(world.daemon.page("/metrics").contains(counted));

    wait_until_gap_report_ends(&world);
    raise_checkpoint(&world);
    world.daemon.stop();
}

#[test]
fn tikvs_own_log_that_an_operator_paused_continues_only_if_the_gap_is_accepted() {
    let world = World::start("");
    let (reached, safe_point) = lose_history_while_paused(&world);
    let later = world.client.now();
    world.tikv.flush(later, later);
    world.daemon.wait_status("history after it may be missing");
    assert_eq!(world.global(), Some(reached.get()));

    let resume = ["log", "resume", "--task-name", "t", "--json"];
    assert_eq!(world.cluster.run(&resume).error()["code"], "PITR1310");
    let accept = [&resume[..], &["--accept-gaps"]].concat();
    let resumed = world.cluster.run(&accept).json();
    assert_eq!(resumed["lost_after"]["tso"], reached.get());
    assert_gap_is_recorded(&world, reached, safe_point);

    wait_until_gap_report_ends(&world);
    raise_checkpoint(&world);
    world.daemon.stop();
}

#[test]
fn a_gap_report_that_outlived_its_coordinator_is_withdrawn_by_the_next() {
    let mut world = World::start("");
    let (reached, safe_point) = lose_history_while_paused(&world);
    let report = world.keys.get(GAP_REPORT).unwrap();
    world.daemon.stop();

    // The state after a crash between moving the checkpoint and removing the report.
    let resume = [
        "log",
        "resume",
        "--task-name",
        "t",
        "--accept-gaps",
        "--json",
    ];
    world.cluster.run(&resume).json();
    world.keys.put(GAP_REPORT.to_owned(), report);

    world.daemon = Sidecar::start_builtin(&world.cluster, "");
    wait_until_gap_report_ends(&world);
    assert!(world.global() >= Some(safe_point.get()));
    assert_gap_is_recorded(&world, reached, safe_point);
    world.daemon.stop();
}

#[test]
fn lost_history_that_another_advancer_has_passed_is_recorded() {
    // The pause keeps the coordinator from being faster.
    let world = World::start("");
    let (reached, safe_point) = lose_history_while_paused(&world);

    let advanced = world.client.now().get().to_be_bytes();
    world.keys.put(GLOBAL.to_owned(), advanced.to_vec());

    wait_until_gap_report_ends(&world);
    assert_gap_is_recorded(&world, reached, safe_point);
    assert!(world.keys.get("/tidb/br-stream/pause/t").is_some());
    world.daemon.stop();
}
