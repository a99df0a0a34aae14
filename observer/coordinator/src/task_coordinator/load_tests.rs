//! A coordinator of many regions leaves time to the rest of its process, and spares PD the polls that cannot advance the checkpoint.

use std::future::poll_fn;
use std::pin::pin;

use bytes::Bytes;
use pitr_authority::election::{COORDINATORS, Candidate};
use pitr_cluster::pd::PdClient;
use pitr_cluster::tasks::TaskRegistry;
use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_proto::backup::StreamBackupTaskInfo;
use tempfile::TempDir;

use super::*;
use crate::coordinator::Options;
use crate::fixed_recovery::FixedRecovery;
use crate::policy::Policy;

const STORE: u64 = 1;

/// The coordinator of one TiKV that writes its own log. It hears only what the test passes to it.
struct Rig {
    coordinator: TaskCoordinator,
    /// PD's time just before the coordinator was opened.
    now: Ts,
    _cluster: (Playground, TempDir),
}

impl Rig {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let playground = Playground::start(PlaygroundConfig::new(dir.path().join("data"))).unwrap();
        let address = playground.pd_addr().to_string();
        let pd = PdClient::connect(&[address]).await.unwrap();
        let now = pd.tso().await.unwrap();

        let etcd = Arc::new(MemoryEtcd::default()).client();
        let tasks = TaskRegistry::new(etcd.clone());
        let task = Task {
            name: "t".to_owned(),
            info: StreamBackupTaskInfo {
                name: "t".to_owned(),
                start_ts: now.earlier(3_600_000).get(),
                ..StreamBackupTaskInfo::default()
            },
            ranges: vec![(Bytes::from_static(b"a"), Bytes::from_static(b"z"))],
            paused: false,
        };
        tasks.start(&task).await.unwrap();

        let endpoint = Endpoint {
            store_id: STORE,
            address: playground.store_addr().to_string(),
            started: 0,
            own_status_address: Some(String::new()),
        };
        let candidate = Candidate::stand(etcd.clone(), COORDINATORS, "a")
            .await
            .unwrap();
        let shared = Arc::new(Leadership {
            began: Instant::now(),
            pd,
            etcd,
            tasks,
            authority: candidate.authority().await.unwrap(),
            options: options(),
            archives: None,
            condition: candidate.condition(),
            endpoints: watch::channel(Arc::new(vec![endpoint])).1,
            status: watch::channel(Default::default()).0,
            needs: Default::default(),
            loads: Arc::default(),
            doubt: mpsc::channel(1).0,
        });

        let paused = watch::channel(false).1;
        let opened = TaskCoordinator::open(&shared, &task, &paused).await;
        let mut coordinator = opened.unwrap().unwrap();
        coordinator.following.abort_all();
        Rig {
            coordinator,
            now,
            _cluster: (playground, dir),
        }
    }
}

fn options() -> Options {
    Options {
        id: "a".to_owned(),
        policy: Policy {
            flush_interval: Duration::from_secs(180),
            lag_limit: Duration::from_secs(48 * 3600),
            standstill: None,
        },
        recovery: Arc::new(FixedRecovery::default()),
        locks: None,
        metrics: Arc::new(|_| Box::pin(async { Err("no metrics".to_owned()) })),
        beside: None,
        history_unwatched: false,
        sealers: None,
        gc_driver: None,
    }
}

/// Runs `work`, and returns how often it let other tasks run.
async fn count_yields(work: impl Future<Output = ()>) -> usize {
    let mut work = pin!(work);
    let mut yields = 0;
    poll_fn(|context| {
        let progress = work.as_mut().poll(context);
        yields += usize::from(progress.is_pending());
        progress
    })
    .await;
    yields
}

#[tokio::test]
async fn the_coordinator_yields_between_the_messages_of_the_stores() {
    let mut rig = Rig::new().await;
    let flushed = |ts| Heard::Flushed(STORE, vec![(EncodedRange::ALL, Ts::new(ts))]);
    for ts in 2..=10 {
        rig.coordinator.heard.0.try_send(flushed(ts)).unwrap();
    }

    let yields = count_yields(rig.coordinator.take_queued(flushed(1))).await;
    assert!(yields >= 9, "{yields}");
    assert_eq!(rig.coordinator.checkpoint.reported(), Ts::new(10));
}

#[tokio::test]
async fn the_coordinator_yields_while_it_merges_a_large_poll() {
    let mut rig = Rig::new().await;
    let regions = 8 * REPORTS_PER_SLICE as u64;
    let reports = (1..=regions).map(|ts| (EncodedRange::ALL, Ts::new(ts)));
    let polled = Polled {
        told: reports.collect(),
        ..Polled::default()
    };

    let yields = count_yields(rig.coordinator.polled(polled)).await;
    assert!(yields >= 7, "{yields}");
    assert_eq!(rig.coordinator.checkpoint.reported(), Ts::new(regions));
}

#[tokio::test]
async fn no_poll_starts_before_a_flush_that_counts_is_overdue() {
    let mut rig = Rig::new().await;
    let coordinator = &mut rig.coordinator;

    coordinator.poll(vec![EncodedRange::ALL]);
    assert!(!coordinator.is_polling);
    assert_eq!(coordinator.page.reason, NOT_KNOWN_YET);

    let since = Ts::compose(rig.now.physical_ms() + 3_600_000, 0);
    coordinator.take(Heard::Health {
        store_id: STORE,
        health: StoreHealth::Subscribed,
    });
    coordinator.take(Heard::Speaks {
        store_id: STORE,
        since: Ok(since),
    });
    for (seconds, is_polling) in [(239, false), (241, true)] {
        let now = Ts::compose(since.physical_ms() + seconds * 1000, 0);
        coordinator.checkpoint.set_time(now, Duration::ZERO);
        coordinator.poll(vec![EncodedRange::ALL]);
        assert_eq!(coordinator.is_polling, is_polling, "after {seconds} s");
    }
}
