//! The coordinator repairs a store while an operator pauses, resumes or stops the task. A seed orders their calls to etcd, and decides
//! when the coordinator dies or loses the election, and when its leases expire.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use pitr_cluster::etcd::{EtcdCalls, EtcdClient, EtcdError, compare};
use pitr_cluster::tasks::{Task, TaskRegistry, keys};
use pitr_cluster::tls::Security;
use pitr_coordinator::load_repair::pause_briefly;
use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_proto::etcdserverpb as pb;
use pitr_proto::mvccpb::KeyValue;
use pitr_tasks::log;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::pause_key::Pause;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, oneshot};

const SEEDS: u64 = 200;
const ROUNDS: usize = 8;
const TASK: &str = "t";
/// The coordinator leads while this key exists.
const LEADER: &str = "leader";
const GC_TTL: Duration = Duration::from_secs(3600);

/// The etcd of one seed.
#[derive(Clone, Default)]
struct Etcd {
    memory: Arc<MemoryEtcd>,
    /// The leases that have not ended, oldest first.
    leases: Arc<Mutex<Vec<i64>>>,
}

impl Etcd {
    fn pause(&self) -> Option<KeyValue> {
        self.memory.peek(keys::pause(TASK).as_bytes())
    }

    fn has_leased_pause(&self) -> bool {
        self.pause().is_some_and(|pause| pause.lease != 0)
    }

    /// The value of a pause that does not end by itself.
    fn lasting_pause(&self) -> Option<Bytes> {
        let pause = self.pause().filter(|pause| pause.lease == 0);
        pause.map(|pause| pause.value)
    }

    /// Returns false if there is no lease.
    async fn expire_oldest_lease(&self) -> bool {
        let oldest = self.leases.lock().first().copied();
        let Some(id) = oldest else {
            return false;
        };
        self.leases.lock().remove(0);
        self.memory.client().end_lease(id).await.unwrap();
        true
    }
}

/// Lets each call of a process wait for its turn.
struct Gate {
    etcd: Etcd,
    calls: mpsc::Sender<oneshot::Sender<()>>,
}

impl Gate {
    async fn turn(&self) -> &MemoryEtcd {
        let (permit, permitted) = oneshot::channel();
        self.calls.send(permit).await.unwrap();
        permitted.await.unwrap();
        &self.etcd.memory
    }
}

#[async_trait]
impl EtcdCalls for Gate {
    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, EtcdError> {
        self.turn().await.range(request).await
    }

    async fn put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, EtcdError> {
        self.turn().await.put(request).await
    }

    async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, EtcdError> {
        self.turn().await.delete_range(request).await
    }

    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, EtcdError> {
        self.turn().await.txn(request).await
    }

    async fn grant_lease(
        &self,
        mut request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, EtcdError> {
        // Only the seed lets it expire.
        request.ttl = 24 * 3600;
        let granted = self.turn().await.grant_lease(request).await?;
        self.etcd.leases.lock().push(granted.id);
        Ok(granted)
    }

    async fn keep_lease(
        &self,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, EtcdError> {
        self.turn().await.keep_lease(request).await
    }

    async fn revoke_lease(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, EtcdError> {
        let memory = self.turn().await;
        self.etcd.leases.lock().retain(|id| *id != request.id);
        memory.revoke_lease(request).await
    }
}

/// Runs one call to etcd at a time.
struct Process {
    /// `None` once it has finished or died.
    work: Option<LocalBoxFuture<'static, ()>>,
    calls: mpsc::Receiver<oneshot::Sender<()>>,
    waiting: Option<oneshot::Sender<()>>,
}

impl Process {
    async fn start<F>(etcd: &Etcd, work: impl FnOnce(Arc<EtcdClient>) -> F) -> Self
    where
        F: Future<Output = ()> + 'static,
    {
        let (sender, calls) = mpsc::channel(1);
        let gate = Gate {
            etcd: etcd.clone(),
            calls: sender,
        };
        let mut process = Process {
            work: Some(work(EtcdClient::answered_by(Arc::new(gate))).boxed_local()),
            calls,
            waiting: None,
        };
        process.step().await;
        process
    }

    /// Performs the call that waits, and runs up to the next one.
    async fn step(&mut self) {
        let Some(mut work) = self.work.take() else {
            return;
        };
        if let Some(permit) = self.waiting.take() {
            permit.send(()).unwrap();
        }
        self.waiting = tokio::select! {
            biased;
            () = &mut work => None,
            Some(permit) = self.calls.recv() => Some(permit),
        };
        self.work = self.waiting.is_some().then_some(work);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Command {
    Start,
    Pause,
    Resume,
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Operator(Command),
    Coordinator,
    Death,
    LostElection,
    Expiry,
}

/// No repair may make a command fail.
async fn operate(cluster: Cluster, task: Task, command: Command, seed: u64) {
    let failure = match command {
        Command::Start => {
            cluster.tasks.start(&task).await.unwrap();
            None
        }
        Command::Pause => log::pause::pause(&cluster, TASK, GC_TTL, None, &[])
            .await
            .err(),
        Command::Resume => log::resume::resume(&cluster, TASK, None, &[]).await.err(),
        Command::Stop => log::stop::stop(&cluster, TASK, &[]).await.err(),
    };
    assert!(failure.is_none(), "seed {seed}: {command:?}: {failure:?}");
}

async fn repair(client: Arc<EtcdClient>, is_reload: bool) {
    let tasks = TaskRegistry::new(client).fenced(compare::exists(LEADER));
    if is_reload {
        let value = Pause::by_failure("reload").encode().unwrap();
        // It fails if its lease has expired.
        let _ = pause_briefly(&tasks, TASK, &[], value).await;
    } else {
        tasks.repeat_pause(TASK).await.unwrap();
    }
}

/// Checks that the task is as the last command has left it, apart from a pause that ends by itself.
fn check_state(etcd: &Etcd, last: Command, seed: u64) {
    let exists = etcd.memory.peek(keys::info(TASK).as_bytes()).is_some();
    assert_eq!(exists, last != Command::Stop, "seed {seed}: {last:?}");

    let is_manual = etcd
        .lasting_pause()
        .map(|value| !Pause::decode(&value).is_error());
    let expected = (last == Command::Pause).then_some(true);
    assert_eq!(is_manual, expected, "seed {seed}: {last:?}");
    assert!(
        exists || etcd.pause().is_none(),
        "seed {seed}: a stopped task is paused"
    );
}

/// Runs one command beside one repair. Returns the events that have met a leased pause; for a command, only if it has changed the key.
async fn run_round(
    etcd: &Etcd,
    mut operator: Process,
    command: Command,
    rng: &mut StdRng,
    seed: u64,
) -> Vec<Event> {
    let client = etcd.memory.client();
    client.put(LEADER, "").await.unwrap();
    let is_reload = rng.random_bool(0.75);
    let mut coordinator = Process::start(etcd, move |client| repair(client, is_reload)).await;
    let earlier_leases = etcd.leases.lock().clone();

    let (mut met, mut leads, mut has_died) = (Vec::new(), true, false);
    while operator.work.is_some() || coordinator.work.is_some() {
        let event = match rng.random_range(0..16) {
            0 => Event::Death,
            1 => Event::LostElection,
            2 => Event::Expiry,
            3..8 => Event::Coordinator,
            _ => Event::Operator(command),
        };
        let (before, lasting) = (etcd.pause(), etcd.lasting_pause());
        let was_leased = etcd.has_leased_pause();
        match event {
            Event::Operator(_) => operator.step().await,
            Event::Coordinator => coordinator.step().await,
            Event::Death => has_died |= coordinator.work.take().is_some(),
            Event::LostElection => {
                client.delete(LEADER.as_bytes()).await.unwrap();
                leads = false;
            }
            Event::Expiry => {
                etcd.expire_oldest_lease().await;
            }
        }

        let after = etcd.pause();
        let is_operator = matches!(event, Event::Operator(_));
        if !is_operator {
            assert_eq!(etcd.lasting_pause(), lasting, "seed {seed}: {event:?}");
            let has_written = after.is_some() && after != before;
            assert!(
                leads || !has_written,
                "seed {seed}: a former leader has written"
            );
        }
        if was_leased && (!is_operator || after != before) {
            met.push(event);
        }
        if operator.work.is_none() {
            check_state(etcd, command, seed);
        }
    }

    let leases = etcd.leases.lock().clone();
    let has_left_lease = leases.iter().any(|id| !earlier_leases.contains(id));
    assert!(
        has_died || !has_left_lease,
        "seed {seed}: the lease was not revoked"
    );
    met
}

#[tokio::test]
async fn a_repair_never_overrides_an_operator_and_never_leaves_a_task_paused() {
    let dir = tempfile::tempdir().unwrap();
    let playground = Playground::start(PlaygroundConfig::new(dir.path())).unwrap();
    let endpoints = [playground.pd_addr().to_string()];
    let cluster = Cluster::connect(&endpoints, &Security::default())
        .await
        .unwrap();
    let task = Task {
        name: TASK.to_owned(),
        info: StreamBackupTaskInfo {
            name: TASK.to_owned(),
            start_ts: cluster.now().await.unwrap().get(),
            ..StreamBackupTaskInfo::default()
        },
        ranges: vec![(Bytes::from_static(b"a"), Bytes::from_static(b"z"))],
        paused: false,
    };

    let mut met = BTreeSet::new();
    for seed in 0..SEEDS {
        let (etcd, mut rng) = (Etcd::default(), StdRng::seed_from_u64(seed));
        let mut command = Command::Stop;
        for _ in 0..ROUNDS {
            command = match (command, rng.random_range(0..5)) {
                (Command::Stop, _) => Command::Start,
                (_, 0) => Command::Stop,
                (_, 1 | 2) => Command::Pause,
                _ => Command::Resume,
            };
            let work = |client| {
                operate(
                    cluster.clone().with_etcd(client),
                    task.clone(),
                    command,
                    seed,
                )
            };
            let operator = Process::start(&etcd, work).await;
            met.extend(run_round(&etcd, operator, command, &mut rng, seed).await);
        }

        while etcd.expire_oldest_lease().await {}
        check_state(&etcd, command, seed);
        assert!(!etcd.has_leased_pause(), "seed {seed}");
    }

    for event in [
        Event::Operator(Command::Pause),
        Event::Operator(Command::Resume),
        Event::Operator(Command::Stop),
        Event::Coordinator,
        Event::Death,
        Event::LostElection,
        Event::Expiry,
    ] {
        assert!(
            met.contains(&event),
            "{event:?} has never met a leased pause"
        );
    }
}
