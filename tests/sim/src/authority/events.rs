//! What happens to the clusters while their processes write: crashes, a second process for a store, disks that are set back, a copy of the
//! cluster, and a task that is stopped and started again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_authority::history;
use pitr_cluster::tasks::{Task, TaskRegistry, keys};
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::{BACKUP_META, checkpoint_path};
use pitr_format::{Ts, checkpoint_ts};
use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_proto::backup::StreamBackupTaskInfo;
use rand::RngExt;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::World;
use super::sidecar::{Members, Process};
use super::truth::{Cluster, TASK};
use crate::SimError;

/// Stores of a cluster.
const STORES: u64 = 2;

/// What a seed is about, besides crashes and second processes.
#[derive(Clone, Copy)]
enum Scenario {
    Processes,
    Rollback,
    Copy,
    Registration,
}

/// The processes of one cluster.
struct Fleet {
    world: Arc<World>,
    cluster: Cluster,
    members: Arc<Members>,
    running: Vec<(u64, AbortHandle)>,
    started: u64,
}

impl Fleet {
    fn new(world: &Arc<World>, number: usize, etcd: MemoryEtcd) -> Self {
        Fleet {
            world: world.clone(),
            cluster: Cluster {
                number,
                etcd: Arc::new(etcd),
            },
            members: Arc::default(),
            running: Vec::new(),
            started: 0,
        }
    }

    /// Starts a process for a store, whether another one serves it or not.
    fn start(&mut self, work: &mut JoinSet<()>, store: u64) {
        self.started += 1;
        let process = Process {
            world: self.world.clone(),
            cluster: self.cluster.clone(),
            members: self.members.clone(),
            store,
            name: format!("{}-{};", self.cluster.number, self.started),
        };
        self.running.push((store, work.spawn(process.live())));
    }

    fn start_all(&mut self, work: &mut JoinSet<()>) {
        (1..=STORES).for_each(|store| self.start(work, store));
    }

    fn kill_all(&mut self) {
        for (_, process) in self.running.drain(..) {
            process.abort();
        }
        self.members.grants.lock().clear();
    }

    /// One process dies, and another one takes its place.
    async fn replace(&mut self, work: &mut JoinSet<()>) {
        let at = self
            .world
            .random(|rng| rng.random_range(0..self.running.len()));
        let (store, process) = self.running.remove(at);
        process.abort();
        pause(&self.world, 0..10).await;
        self.start(work, store);
    }

    /// An operator's client, whose calls always work.
    fn tasks(&self) -> TaskRegistry {
        TaskRegistry::new(self.cluster.etcd.client())
    }
}

async fn pause(world: &World, seconds: std::ops::Range<u64>) {
    let seconds = world.random(|rng| rng.random_range(seconds));
    sleep(Duration::from_secs(seconds)).await;
}

/// Runs until `end`.
pub async fn run(world: Arc<World>, end: Instant) -> Result<(), SimError> {
    let failed = |error: &dyn std::error::Error| SimError::Observer(error.to_string());
    let head = backup_meta::encode(&LogBackupMeta {
        cluster_id: 7,
        cluster_version: String::new(),
        start_ts: world.tso(),
        backup_schema_version: 1,
    });
    let written = world.archive.put(BACKUP_META, head.into()).await;
    written.map_err(|error| failed(&error))?;

    let scenario = world.random(|rng| {
        [
            Scenario::Processes,
            Scenario::Rollback,
            Scenario::Copy,
            Scenario::Registration,
        ][rng.random_range(0..4)]
    });
    let mut work = JoinSet::new();
    let mut fleet = Fleet::new(&world, 0, MemoryEtcd::default());
    let task = task(&world);
    let registered = fleet.tasks().start(&task).await;
    registered.map_err(|error| failed(&error))?;
    fleet.start_all(&mut work);
    let mut copy: Option<Fleet> = None;
    let mut backup = (fleet.cluster.etcd.copy(), Instant::now());
    while Instant::now() < end {
        pause(&world, 2..12).await;
        match scenario {
            _ if world.random(|rng| rng.random_bool(0.4)) => {
                if world.random(|rng| rng.random_bool(0.5)) {
                    fleet.replace(&mut work).await;
                } else {
                    // It waits until the lease of the first one ends.
                    fleet.start(&mut work, 1);
                }
            }
            Scenario::Processes => {}
            Scenario::Rollback => {
                if world.random(|rng| rng.random_bool(0.6)) {
                    backup = (fleet.cluster.etcd.copy(), Instant::now());
                } else {
                    roll_back(&world, &mut fleet, &mut work, &backup).await;
                }
            }
            Scenario::Copy => match &mut copy {
                // Until somebody has claimed the archive, nothing keeps a copy from writing there.
                None if !is_claimed(&world).await => {}
                None => {
                    world
                        .truth
                        .count(format_args!("a copy of the cluster begins"), |outcome| {
                            outcome.copies += 1;
                        });
                    let mut second = Fleet::new(&world, 1, fleet.cluster.etcd.copy());
                    second.start_all(&mut work);
                    copy = Some(second);
                }
                Some(second) => {
                    // One of them is away for so long that the other one may take the archive.
                    let away = if world.random(|rng| rng.random_bool(0.5)) {
                        &mut fleet
                    } else {
                        second
                    };
                    away.kill_all();
                    pause(&world, 10..60).await;
                    away.start_all(&mut work);
                }
            },
            Scenario::Registration => register_anew(&world, &fleet, &task).await,
        }
    }
    work.shutdown().await;
    Ok(())
}

async fn is_claimed(world: &World) -> bool {
    let claims = world.archive.list(CLAIM_DIR).await;
    claims.is_ok_and(|claims| !claims.is_empty())
}

fn task(world: &World) -> Task {
    Task {
        name: TASK.to_owned(),
        info: StreamBackupTaskInfo {
            name: TASK.to_owned(),
            start_ts: world.tso().get(),
            ..StreamBackupTaskInfo::default()
        },
        ranges: vec![(Bytes::from_static(b"a"), Bytes::from_static(b"z"))],
        paused: false,
    }
}

/// PD's disks are set back, while the processes run or while none does.
async fn roll_back(
    world: &Arc<World>,
    fleet: &mut Fleet,
    work: &mut JoinSet<()>,
    (backup, copied): &(MemoryEtcd, Instant),
) {
    let is_stopped = world.random(|rng| rng.random_bool(0.5));
    if is_stopped {
        fleet.kill_all();
    }
    fleet.cluster.etcd.set_back(backup);
    let known = backup
        .peek(keys::global_checkpoint(TASK).as_bytes())
        .and_then(|kv| <[u8; 8]>::try_from(&kv.value[..]).ok())
        .map_or(Ts::ZERO, |bytes| Ts::new(u64::from_be_bytes(bytes)));
    let mut reached = Ts::ZERO;
    for store in 1..=STORES {
        if let Ok(bytes) = world.archive.get(&checkpoint_path(store)).await {
            reached = reached.max(checkpoint_ts::decode(&bytes).unwrap_or(Ts::ZERO));
        }
    }
    let number = fleet.cluster.number;
    world.truth.rolled_back(number, *copied, reached > known);
    if is_stopped {
        fleet.start_all(work);
    }
}

/// `log stop` and `log start` with the same archive.
async fn register_anew(world: &World, fleet: &Fleet, task: &Task) {
    let tasks = fleet.tasks();
    if history::stop(&tasks, TASK).await.is_err() {
        return;
    }
    pause(world, 0..3).await;
    let next = Task {
        info: StreamBackupTaskInfo {
            start_ts: world.tso().get(),
            ..task.info.clone()
        },
        ..task.clone()
    };
    if tasks.start(&next).await.is_ok() {
        world
            .truth
            .count(format_args!("the task was registered anew"), |outcome| {
                outcome.registrations += 1;
            });
    }
}
