//! A logged cluster, and a record of the keys that it had.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use pitr_archive::{Archive, Env};
use pitr_format::Ts;
use pitr_format::digest::ScanDigest;
use pitr_standby::state::State;
use pitr_tikv::cluster::Cluster as Connection;

use crate::command::{Ran, cache_home, tikv_pitr};
use crate::gaps::objects;
use crate::pauses::Keys;
use crate::standby::Follower;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// The hazards record range deletes themselves, so that their times are known.
const SETTINGS: &str = "unlogged-check-interval = \"0s\"\n";

/// The cluster at a point in time. Each key is its own value.
#[derive(Clone, Default)]
pub struct Point {
    pub at: Ts,
    pub keys: BTreeSet<&'static str>,
}

impl Point {
    pub fn digest(&self) -> String {
        let mut digest = ScanDigest::default();
        for key in &self.keys {
            digest.add(key.as_bytes(), key.as_bytes());
        }
        digest.to_string()
    }
}

pub struct Scene {
    pub client: Client,
    pub cluster: Cluster,
    pub archive: Storage,
    pub keys: BTreeSet<&'static str>,
    pub before: Point,
    pub within: Point,
}

pub async fn open(url: &str) -> Archive {
    Archive::open(
        pitr_storage::open_existing_url(url).unwrap(),
        Env::default(),
    )
    .await
    .unwrap()
}

pub async fn connect(cluster: &Cluster) -> Connection {
    Connection::connect(&cluster.pds(), &cluster.security())
        .await
        .unwrap()
}

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(work)
}

impl Scene {
    /// Logs a cluster up to the time `before`.
    pub fn start(with_snapshot: bool) -> Self {
        let cluster = Cluster::start();
        let mut scene = Scene {
            client: Client::of(&cluster),
            cluster,
            archive: Storage::new(),
            keys: BTreeSet::from(["a"]),
            before: Point::default(),
            within: Point::default(),
        };
        scene.client.put(b"a", b"a");
        let flag = with_snapshot.then_some("--with-snapshot");
        scene
            .cluster
            .log_start_with(&scene.archive.url(), flag.as_slice())
            .json();
        let sidecar = Sidecar::start_with(&scene.cluster, SETTINGS);
        scene.before = scene.log("b");
        sidecar.stop();
        scene
    }

    /// Logs two more flushes, up to the time `within`.
    pub fn log_changes(&mut self) {
        let sidecar = Sidecar::start_with(&self.cluster, SETTINGS);
        self.log("c");
        self.within = self.log("d");
        sidecar.stop();
    }

    /// Continues the log with all jobs, and returns a time after a new snapshot. Checks whether `serve` takes that by itself.
    pub(super) fn recover(&mut self, remedy: super::Remedy) -> Point {
        let is_automatic = remedy == super::Remedy::Automatic;
        let sidecar =
            Sidecar::start_with_args(&self.cluster, SETTINGS, &["-s", &self.archive.url()]);
        let has_taken_one = || sidecar.said().contains("a snapshot was taken");
        if is_automatic {
            wait_until("`serve` takes a snapshot", has_taken_one);
        } else {
            // The job first runs after one flush interval.
            for _ in 0..3 {
                self.wait_archived();
            }
            // One of `serve` may be running.
            wait_until("the user takes a snapshot", || {
                self.cluster.run(&["snapshot", "create", "--json"]).code == 0
            });
        }
        let after = self.log("e");
        assert!(has_taken_one() == is_automatic || remedy == super::Remedy::Eventual);
        sidecar.stop();
        after
    }

    /// Starts a sidecar that changes nothing about a hazard, and waits until it has read the archive and published its state.
    pub fn serve_without_jobs(&self) -> Sidecar {
        let sidecar = Sidecar::start_flushing_with(&self.cluster, "coordinator = false", "3m");
        sidecar.wait_status("\"has_flushed\":true");
        let keys = Keys::of(&self.cluster);
        wait_until("the task is loaded", || {
            let member =
                String::from_utf8(keys.get("/tikv-pitr/v1/store/1").unwrap_or_default()).unwrap();
            member.contains("\"running\"") || member.contains("\"failing\"")
        });
        sidecar
    }

    /// Returns a standby whose follower has stopped: once it has reached `position` and set its pin, or else as soon as possible.
    pub fn standby(&self, position: Option<Ts>) -> Cluster {
        let standby = Cluster::start();
        let mut command = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"));
        command.args([
            "standby",
            "follow",
            "--interval",
            "1s",
            "-u",
            &standby.pd(),
            "-s",
            &self.archive.url(),
        ]);
        let mut follower = Follower(
            command
                .env("XDG_CACHE_HOME", cache_home())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        let mut has_ended = false;
        wait_until("the standby follows", || {
            has_ended = follower.0.try_wait().unwrap().is_some();
            let state = block_on(async { State::require(&connect(&standby).await).await });
            has_ended
                || state.is_ok_and(|state| {
                    position.is_none() || (state.at() >= position && state.pinned.is_some())
                })
        });
        if has_ended {
            assert_eq!(position, None, "the follower has failed");
        } else {
            follower.signal("-TERM");
            follower.exit_code();
        }
        standby
    }

    /// Runs a command on the archive.
    pub fn run(&self, args: &[&str]) -> Ran {
        tikv_pitr(&[args, &["--json", "-s", &self.archive.url()]].concat())
    }

    /// Returns the files with a suffix in a folder of the archive.
    pub fn files(&self, folder: &str, suffix: &str) -> Vec<PathBuf> {
        let mut files = objects(&self.archive, folder);
        files.retain(|file| file.to_str().unwrap().ends_with(suffix));
        files
    }

    fn log(&mut self, key: &'static str) -> Point {
        self.client.put(key.as_bytes(), key.as_bytes());
        self.keys.insert(key);
        Point {
            at: self.wait_archived(),
            keys: self.keys.clone(),
        }
    }

    fn wait_archived(&self) -> Ts {
        let at = self.client.now();
        wait_until("the archive has the time", || {
            block_on(open(&self.archive.url())).info.log_max > Some(at)
        });
        at
    }
}
