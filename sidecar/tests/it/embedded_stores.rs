//! A store that embeds `pitr-capture`, with the test as its source, under a real coordinator.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use pitr_capture::{
    BoxError, CaptureError, Clients, Config, Feed, Subscription, SubscriptionError, members,
};
use pitr_cluster::net::{normalize, store_channel};
use pitr_cluster::tls::{Security, TlsConfig};
use pitr_format::key_version::KeyVersion;
use pitr_format::{Cf, EncodedRange, OpKind, RecordBatch, Ts};
use pitr_observer::{Env, RegionMeta};
use pitr_playground::certificates::Authority;
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use pitr_proto::logbackup::{
    FlushNowRequest, GetLastFlushTsOfRegionRequest, SubscribeFlushEventRequest,
};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::command::tikv_pitr;
use crate::encryption::files_below;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};
use crate::tls::Site;

const MEMORY: usize = 32 << 20;

struct Store {
    runtime: Runtime,
    sessions: Receiver<Session>,
    shutdown: oneshot::Sender<()>,
    joined: JoinHandle<Result<(), CaptureError>>,
}

struct Session {
    feed: Feed,
    /// The source returns this error, or panics if the sender is dropped.
    fail: oneshot::Sender<BoxError>,
}

impl Store {
    fn join(cluster: &Cluster) -> Self {
        Store::join_with(cluster, Security::default())
    }

    fn join_with(cluster: &Cluster, security: Security) -> Self {
        let store_id = Client::of(cluster).region_of(b"a").leader_store();
        let mut config = Config::new(cluster.pds(), store_id, ([127, 0, 0, 1], 0).into());
        config.security = security;
        config.settings.flush_interval = Duration::from_millis(500);
        let (started, sessions) = channel();
        let source = move |feed| {
            let (fail, failure) = oneshot::channel();
            started.send(Session { feed, fail }).unwrap();
            async { Err(failure.await.unwrap()) }
        };
        let env = Env::with_registry(&Default::default(), MEMORY as u64).unwrap();
        let (shutdown, stopped) = oneshot::channel();
        let runtime = Runtime::new().unwrap();
        let joined = runtime.spawn(pitr_capture::join(config, env, source, async {
            stopped.await.unwrap_or(())
        }));
        Store {
            runtime,
            sessions,
            shutdown,
            joined,
        }
    }

    fn next_session(&self) -> Session {
        self.sessions
            .recv_timeout(Duration::from_secs(600))
            .unwrap()
    }

    fn subscribe(&self, session: &Session) -> Subscription {
        let region = RegionMeta {
            id: 2,
            conf_ver: 1,
            version: 1,
            range: EncodedRange::ALL,
        };
        self.runtime
            .block_on(session.feed.subscribe(region))
            .unwrap()
    }

    /// Sends one commit in a new subscription, and resolves its time.
    fn commit(&self, session: &Session, value: &str) -> (Ts, Subscription) {
        let subscription = self.subscribe(session);
        self.runtime.block_on(async {
            subscription.finish_scan().await.unwrap();
            let now = session.feed.now().await.unwrap();
            subscription.try_send(put(value, now)).unwrap();
            subscription.resolve(now).await.unwrap();
            (now, subscription)
        })
    }

    fn stop(self) {
        self.shutdown.send(()).unwrap();
        self.runtime.block_on(self.joined).unwrap().unwrap();
    }
}

fn put(value: &str, commit_ts: Ts) -> RecordBatch {
    let version = KeyVersion {
        key: "key".into(),
        value: Some(value.to_owned().into()),
        start_ts: commit_ts.prev(),
        commit_ts,
    };
    let mut records = RecordBatch::default();
    for cf in [Cf::Default, Cf::Write] {
        if let Some((key, value)) = version.record(cf) {
            records.push(cf, OpKind::Put, &key, &value).unwrap();
        }
    }
    records
}

fn coordinator(cluster: &Cluster) -> Sidecar {
    Sidecar::start_without_address(cluster, "source = \"embedded\"\n")
}

#[track_caller]
fn assert_archived(archive: &Storage, at: Ts, value: &str, flags: &[&str]) {
    let get = || {
        tikv_pitr(
            &[
                &["get", "key", "-s", &archive.url(), "--at", &at.to_string()],
                flags,
            ]
            .concat(),
        )
    };
    wait_until("the archive has the commit", || get().code == 0);
    assert_eq!(get().stdout.trim(), value);
}

#[test]
fn a_store_logs_through_failures_pauses_and_restarts_and_holds_gc_until_its_task_stops() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let (store, client) = (Store::join(&cluster), Client::of(&cluster));
    cluster.log_start(&archive.url()).json();
    let mut session = store.next_session();
    let task = session.feed.task().to_owned();
    let check = cluster.run(&["check"]).stdout;
    assert!(check.contains("serve --source embedded"), "{check}");
    let _coordinator = coordinator(&cluster);
    let gc_limit =
        |now| client.ask(|pd| async move { pd.raise_txn_safe_point(now).await.unwrap() });

    let mut commits = Vec::new();
    for event in ["error", "panic", "pause"] {
        let (at, subscription) = store.commit(&session, event);
        assert_archived(&archive, at, event, &[]);
        commits.push((at, event));
        match event {
            "error" => session.fail.send("the scan failed".into()).unwrap(),
            "panic" => drop(session.fail),
            _ => {
                for verb in ["pause", "resume"] {
                    cluster
                        .run(&["log", verb, "--task-name", &task, "--json"])
                        .json();
                }
            }
        }
        session = store.next_session();
        assert!(matches!(
            subscription.try_send(put("late", client.now())),
            Err(SubscriptionError::Ended)
        ));
        assert!(gc_limit(client.now()) <= at);
    }
    store.stop();

    let store = Store::join(&cluster);
    let session = store.next_session();
    let (at, subscription) = store.commit(&session, "restart");
    assert_eq!(subscription.checkpoint(), commits[2].0);
    for (at, value) in commits.into_iter().chain([(at, "restart")]) {
        assert_archived(&archive, at, value, &[]);
    }
    let status = cluster.run(&["status", "--json"]).shown();
    assert_eq!(status["stores"][0]["sidecar"]["embedded"], true);
    assert_eq!(status["sidecars"].as_array().unwrap().len(), 1, "{status}");

    cluster
        .run(&[
            "log",
            "stop",
            "--wait",
            "0s",
            "--task-name",
            &task,
            "--json",
        ])
        .json();
    let now = client.now();
    wait_until("GC is released", || gc_limit(now) == now);
}

#[test]
fn no_time_is_resolved_before_the_scan_or_after_a_refused_batch() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let (store, now) = (Store::join(&cluster), Client::of(&cluster).now());
    let session = store.next_session();
    let subscription = store.subscribe(&session);
    store.runtime.block_on(async {
        assert!(matches!(
            subscription.resolve(now).await,
            Err(SubscriptionError::ScanUnfinished)
        ));
        subscription.finish_scan().await.unwrap();
        let refused = subscription.try_send(put(&"x".repeat(MEMORY / 4), now));
        assert!(matches!(refused, Err(SubscriptionError::TooLarge(_))));
        assert!(matches!(
            subscription.finish_scan().await,
            Err(SubscriptionError::Ended)
        ));
        assert!(matches!(
            subscription.resolve(now).await,
            Err(SubscriptionError::Ended)
        ));
    });
    store.stop();
}

#[test]
fn a_scan_that_gc_has_passed_leaves_a_gap_and_the_log_continues() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let (store, client) = (Store::join(&cluster), Client::of(&cluster));
    let session = store.next_session();
    let subscription = store.subscribe(&session);
    let (lost, safe_point) = (client.now(), client.now());
    crate::troubles::run_gc(&cluster, safe_point);
    let finished = store.runtime.block_on(subscription.finish_scan());
    assert!(
        matches!(finished, Err(SubscriptionError::HistoryLost { .. })),
        "{finished:?}"
    );
    wait_until("the store reports it", || {
        cluster
            .run(&["status"])
            .stdout
            .contains("GC removed history")
    });

    let _coordinator = coordinator(&cluster);
    let session = store.next_session();
    let (at, subscription) = store.commit(&session, "after the gap");
    assert!(subscription.checkpoint() >= safe_point);
    cluster.wait_checkpoint(at);
    store.stop();
    let scan = tikv_pitr(&["scan", "-s", &archive.url(), "--at", &lost.to_string()]);
    assert_ne!(scan.code, 0, "{}", scan.stderr);
}

#[test]
fn a_store_encrypts_with_the_key_of_its_task_and_excludes_a_second_writer() {
    let (cluster, archive, keys) = (Cluster::start(), Storage::new(), Storage::new());
    std::fs::write(keys.dir().join("key"), "ab".repeat(32) + "\n").unwrap();
    let key = [
        "--master-key",
        &format!("local://{}/key", keys.dir().display()),
    ];
    cluster.log_start_with(&archive.url(), &key).json();
    let (store, _coordinator) = (Store::join(&cluster), coordinator(&cluster));
    let session = store.next_session();
    let (at, _subscription) = store.commit(&session, "secret");
    assert_archived(&archive, at, "secret", &key);
    for file in files_below(archive.dir()) {
        assert!(
            !String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).contains("secret")
        );
    }

    let second = Store::join(&cluster);
    // On an overloaded machine, the lease of the first one can expire.
    let ended = store
        .runtime
        .block_on(futures::future::select(second.joined, store.joined))
        .factor_first()
        .0;
    assert!(matches!(
        ended.unwrap(),
        Err(CaptureError::StoreTaken { .. } | CaptureError::Seat(_))
    ));
}

#[test]
fn a_task_without_ranges_is_refused_because_its_checkpoint_would_mean_nothing() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    Client::of(&cluster).ask(|pd| async move {
        let etcd = pitr_cluster::etcd::EtcdClient::of(&pd).unwrap();
        for range in etcd.get_prefix(b"/tidb/br-stream/ranges/").await.unwrap().0 {
            etcd.delete(&range.key).await.unwrap();
        }
    });
    let store = Store::join(&cluster);
    wait_until("the store reports it", || {
        cluster.run(&["status"]).stdout.contains("no key ranges")
    });
    assert!(store.sessions.try_recv().is_err());
}

#[test]
fn a_future_time_and_a_late_commit_are_refused() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let store = Store::join(&cluster);
    let session = store.next_session();
    let (at, subscription) = store.commit(&session, "first");
    let tomorrow = Ts::compose(at.physical_ms() + 86_400_000, 0);
    assert!(matches!(
        store.runtime.block_on(subscription.resolve(tomorrow)),
        Err(SubscriptionError::FutureTime(_))
    ));
    assert!(matches!(
        subscription.try_send(put("late", at)),
        Err(SubscriptionError::LateCommit(_))
    ));
    store.stop();
}

#[test]
fn the_listener_of_a_store_answers_only_allowed_names() {
    let site = Site::new(&Authority::new().unwrap());
    let (cluster, archive) = (site.start_with(|_| {}), Storage::new());
    let security = Security::load(TlsConfig {
        cert_allowed_cn: vec!["person".to_owned()],
        ..site.config("sidecar")
    });
    let store = Store::join_with(&cluster, security.unwrap());
    cluster.log_start(&archive.url()).json();
    let _session = store.next_session();

    store.runtime.block_on(async {
        let clients = Clients::connect(&cluster.pds(), &cluster.security()).await;
        let mut stores = members::stores(&clients.unwrap()).await.unwrap();
        let address = stores.remove(0).sidecar.unwrap().log_backup_address;
        for (security, is_allowed) in [
            (Security::load(site.config("person")).unwrap(), true),
            (Security::load(site.config("cluster")).unwrap(), false),
            (Security::default(), false),
        ] {
            let url = normalize(&security, &address).unwrap();
            let mut client = LogBackupClient::new(store_channel(&security, &url).unwrap());
            let last_flush = GetLastFlushTsOfRegionRequest::default();
            let subscription = SubscribeFlushEventRequest::default();
            let answers = [
                (client.get_last_flush_ts_of_region(last_flush).await).is_ok(),
                client.subscribe_flush_event(subscription).await.is_ok(),
                client.flush_now(FlushNowRequest {}).await.is_ok(),
            ];
            assert_eq!(answers, [is_allowed; 3], "{url}");
        }
    });
}
