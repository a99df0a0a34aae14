//! Clusters in which a fault is staged, with a sidecar or with the log that TiKV writes itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use pitr_cluster::tasks::keys;
use pitr_format::checkpoint_ts;
use pitr_format::object_name::checkpoint_path;
use pitr_tikv::cluster::pause_key::Pause;

use crate::bucket::Bucket;
use crate::builtin::{StockTikv, World, start_into};
use crate::command::tikv_pitr;
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// How often the log is flushed.
const FLUSH_INTERVAL: &str = "10s";

/// A cluster with a fault, until dropped.
pub(super) struct Staged {
    pub(super) pd: String,
    /// A process of ours that still runs.
    pub(super) admin: Option<Sidecar>,
    _rest: Box<dyn std::any::Any>,
}

/// A sidecar that logs into a bucket.
pub(super) struct WithSidecar {
    pub(super) cluster: Cluster,
    pub(super) bucket: Bucket,
    pub(super) sidecar: Sidecar,
    archive: Storage,
}

impl WithSidecar {
    fn start(lines: &str, log: &[&str]) -> Self {
        let (cluster, archive) = (Cluster::start(), Storage::new());
        let bucket = Bucket::of(archive.dir());
        cluster.log_start_with(&bucket.url(), log).json();
        let sidecar = Sidecar::start_flushing_with(&cluster, lines, FLUSH_INTERVAL);
        let staged = WithSidecar {
            cluster,
            bucket,
            sidecar,
            archive,
        };
        wait_protected(&staged.cluster.pd());
        staged
    }

    fn staged(self) -> Staged {
        let pd = self.cluster.pd();
        Staged {
            pd,
            admin: Some(self.sidecar),
            _rest: Box::new((self.cluster, self.bucket, self.archive)),
        }
    }
}

fn wait_protected(pd: &str) {
    wait_until("the log protects", || {
        let status = tikv_pitr(&["status", "-u", pd]);
        status.stdout.starts_with("protected: yes")
    });
}

/// A fault of a cluster with one sidecar.
pub(super) fn sidecar(fault: impl FnOnce(&WithSidecar)) -> Staged {
    let staged = WithSidecar::start("", &[]);
    fault(&staged);
    staged.staged()
}

pub(super) fn dead_sidecar() -> Staged {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let archive = Storage::new();
    cluster.log_start(&archive.url()).json();
    let second = cluster.playground.addresses()[1].store;
    // After three flush intervals it adopts the other store, which ends the fault.
    let stays = Sidecar::start_flushing_every(&cluster, "2m");
    let goes = Sidecar::start_at(&cluster, second);
    wait_until("both stores have a sidecar", || {
        let status = cluster.run(&["status"]).stdout;
        status
            .lines()
            .next()
            .is_some_and(|line| line.contains("first flush") || line.starts_with("protected: yes"))
    });
    drop(goes);
    Staged {
        pd: cluster.pd(),
        admin: Some(stays),
        _rest: Box::new((cluster, archive)),
    }
}

pub(super) fn pd_away_from_sidecar() -> Staged {
    let WithSidecar {
        cluster,
        bucket,
        sidecar,
        archive,
    } = WithSidecar::start("", &[]);
    let pd = cluster.pd();
    drop(cluster);
    Staged {
        pd,
        admin: Some(sidecar),
        _rest: Box::new((bucket, archive)),
    }
}

pub(super) fn unlogged_volume() -> Staged {
    let cluster = Cluster::start();
    let client = Client::of(&cluster);
    client.put(b"old\xFDsetting", b"{}");
    let archive = Storage::new();
    cluster
        .log_start_with(&archive.url(), &["--volume", "old", "--with-snapshot"])
        .json();
    let sidecar = Sidecar::start(&cluster);
    wait_protected(&cluster.pd());
    client.put(b"new\xFDsetting", b"{}");
    Staged {
        pd: cluster.pd(),
        admin: Some(sidecar),
        _rest: Box::new((cluster, archive)),
    }
}

pub(super) fn failing_snapshots() -> Staged {
    let staged = WithSidecar::start("snapshot-interval = \"4s\"", &[]);
    staged.bucket.fail("PUT", "/bases/", 403);
    staged.staged()
}

/// What TiKV does after an error that no retry ends.
pub(super) fn give_up(keys: &Keys) {
    let pause = Pause::by_failure("KV:LogBackup:Other").encode().unwrap();
    keys.put(keys::pause("t"), pause);
}

/// How the flushes of a TiKV end from the fault on.
#[derive(Clone, Copy)]
pub(super) enum Flushes {
    Work,
    Fail,
    Hang,
}

/// A TiKV that logs into a bucket by itself, and flushes each second.
pub(super) struct OwnLog {
    pub(super) world: World,
    pub(super) bucket: Bucket,
    is_faulty: Arc<AtomicBool>,
    flusher: Flusher,
}

/// Flushes until dropped.
struct Flusher {
    stop: Arc<AtomicBool>,
    running: Option<JoinHandle<()>>,
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(running) = self.running.take() {
            running.join().unwrap();
        }
    }
}

impl OwnLog {
    pub(super) fn start(lines: &str, fault: Flushes, log: &[&str]) -> Self {
        let mut bucket = None;
        let world = World::start_by(lines, |cluster, archive| {
            let served = Bucket::of(archive.dir());
            start_into(cluster, &served.url(), log).json();
            bucket = Some(served);
        });
        let (is_faulty, stop) = (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
        let (tikv, client) = (world.tikv.clone(), Client::of(&world.cluster));
        let ends = (is_faulty.clone(), stop.clone());
        let running = spawn(move || flush_regularly(&tikv, &client, fault, &ends.0, &ends.1));
        let staged = OwnLog {
            world,
            bucket: bucket.unwrap(),
            is_faulty,
            flusher: Flusher {
                stop,
                running: Some(running),
            },
        };
        publish_first_checkpoint(&staged.world);
        wait_protected(&staged.world.cluster.pd());
        staged
    }
}

/// Copies the global checkpoint to the archive and reports that in PD, as TiKV does.
fn publish_first_checkpoint(world: &World) {
    let now = world.client.now();
    let global = || {
        world
            .keys
            .get(&keys::global_checkpoint("t"))
            .map(|value| u64::from_be_bytes(value.try_into().unwrap()))
    };
    wait_until("the checkpoint advances", || global() >= Some(now.get()));
    let file = world.archive.dir().join(checkpoint_path(1));
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(file, checkpoint_ts::encode(now)).unwrap();
    world.keys.put(
        keys::storage_checkpoint("t", 1),
        now.get().to_be_bytes().to_vec(),
    );
}

impl OwnLog {
    pub(super) fn staged(self) -> Staged {
        let pd = self.world.cluster.pd();
        let (admin, rest) = self.world.without_daemon();
        Staged {
            pd,
            admin: Some(admin),
            _rest: Box::new((self.flusher, self.bucket, rest)),
        }
    }
}

fn flush_regularly(
    tikv: &StockTikv,
    client: &Client,
    fault: Flushes,
    is_faulty: &AtomicBool,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        match (is_faulty.load(Ordering::Relaxed), fault) {
            (false, _) | (true, Flushes::Work) => {
                let now = client.now();
                tikv.flush(now, now);
            }
            (true, Flushes::Fail) => tikv.fail_to_flush(),
            (true, Flushes::Hang) => {}
        }
        sleep(Duration::from_secs(1));
    }
}

/// A fault of a cluster whose TiKV writes the log.
pub(super) fn own_log(fault: impl FnOnce(&OwnLog), flushes: Flushes) -> Staged {
    let staged = OwnLog::start("", flushes, &[]);
    staged.is_faulty.store(true, Ordering::Relaxed);
    fault(&staged);
    staged.staged()
}

pub(super) fn unlogged_volume_of_own_log() -> Staged {
    let staged = OwnLog::start("", Flushes::Work, &["--volume", "old"]);
    staged.world.client.put(b"new\xFDsetting", b"{}");
    staged.staged()
}

pub(super) fn dead_coordinator() -> Staged {
    let mut staged = own_log(|_| {}, Flushes::Hang);
    staged.admin = None;
    staged
}

pub(super) fn pd_away_from_coordinator() -> Staged {
    let staged = OwnLog::start("", Flushes::Hang, &[]);
    staged.is_faulty.store(true, Ordering::Relaxed);
    let OwnLog {
        world,
        bucket,
        flusher,
        ..
    } = staged;
    drop(flusher);
    let pd = world.cluster.pd();
    let (admin, rest) = world.without_daemon();
    drop(rest);
    Staged {
        pd,
        admin: Some(admin),
        _rest: Box::new(bucket),
    }
}
