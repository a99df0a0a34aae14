//! A second world, in which several processes want to write the same log: the product's own authority ([`pitr_authority`]) has to keep them
//! apart.
//!
//! One thread and the paused clock of tokio: it advances only when everybody waits, and the seed decides how long each call takes and which
//! of them fail before or after their effect. A process that is suspended is one whose calls take very long. There are two clusters at most:
//! one, and a copy of it with the same ids, addresses and archive.
//!
//! - [`doubles`]: PD's etcd and the archive as one process sees them, with the planted mistake;
//! - [`sidecar`]: a process that serves a store and writes its log;
//! - [`coordinator`]: a process that raises the checkpoint and keeps the claim on the archive;
//! - [`truth`]: who may write, known by the world and not by our code;
//! - [`events`]: what happens to the clusters.

mod coordinator;
mod doubles;
mod events;
mod sidecar;
mod truth;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_authority::claim::Periods;
use pitr_format::Ts;
use pitr_storage::SharedStorage;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::SimError;
use crate::env::EPOCH_MS;
use truth::Truth;

/// How long a run takes in virtual time.
const DURATION: Duration = Duration::from_secs(150);

/// A mechanism that does not work, because its answers are always in favour of the process that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenMechanism {
    /// PD does not compare who has the seat of a store.
    Seat,
    /// PD does not compare the mark by which a step back of its disks shows.
    Mark,
    /// PD does not compare the registration of a task.
    Registration,
    /// The archive has no claim.
    Claim,
    /// The archive does not say how far it reaches.
    History,
}

impl BrokenMechanism {
    /// All of them.
    pub const ALL: [BrokenMechanism; 5] = [
        BrokenMechanism::Seat,
        BrokenMechanism::Mark,
        BrokenMechanism::Registration,
        BrokenMechanism::Claim,
        BrokenMechanism::History,
    ];
}

/// What a run showed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthorityOutcome {
    /// Metas and checkpoints that were written into the archive.
    pub objects: u64,
    /// Checkpoints that were written to PD.
    pub checkpoints: u64,
    /// Flushes that were refused.
    pub refusals: u64,
    /// Stores that were taken over from a process that still ran.
    pub takeovers: u64,
    /// Times that PD was set back.
    pub rollbacks: u64,
    /// Copies of a cluster that ran.
    pub copies: u64,
    /// Times that the task was registered anew.
    pub registrations: u64,
    /// What happened, a line each, if that was asked for.
    pub trace: Vec<String>,
}

/// What all processes share.
struct World {
    rng: Mutex<StdRng>,
    /// The archive itself.
    archive: SharedStorage,
    truth: Truth,
    broken: Option<BrokenMechanism>,
    periods: Periods,
    began: Instant,
    logical: Mutex<u64>,
}

impl World {
    fn random<T>(&self, choose: impl FnOnce(&mut StdRng) -> T) -> T {
        choose(&mut self.rng.lock())
    }

    /// Waits for as long as a call takes; now and then longer than any lease.
    async fn delay(&self) {
        let ms = self.random(|rng| match rng.random_range(0..200) {
            0 => rng.random_range(5_000..30_000),
            1..10 => rng.random_range(200..2_000),
            _ => rng.random_range(0..20),
        });
        sleep(Duration::from_millis(ms)).await;
    }

    /// A timestamp of PD, whose clock no rollback sets back.
    fn tso(&self) -> Ts {
        let mut logical = self.logical.lock();
        *logical += 1;
        let passed = self.began.elapsed().as_millis() as u64;
        Ts::compose(EPOCH_MS + passed, *logical)
    }

    /// Whether a call fails now.
    fn fails(&self) -> bool {
        self.random(|rng| rng.random_bool(0.005))
    }
}

/// Plays one seed.
pub fn play(
    seed: u64,
    broken: Option<BrokenMechanism>,
    trace: bool,
) -> (AuthorityOutcome, Result<(), SimError>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            let error = SimError::Observer(error.to_string());
            return (AuthorityOutcome::default(), Err(error));
        }
    };
    let archive = match pitr_storage::open_url("memory://") {
        Ok(archive) => archive,
        Err(error) => {
            let error = SimError::Observer(error.to_string());
            return (AuthorityOutcome::default(), Err(error));
        }
    };
    let (world, played) = runtime.block_on(async {
        let began = Instant::now();
        let world = Arc::new(World {
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            archive,
            truth: Truth::new(trace),
            broken,
            periods: Periods::of(Duration::from_secs(5)),
            began,
            logical: Mutex::new(0),
        });
        let played = events::run(world.clone(), began + DURATION).await;
        (world, played)
    });
    let outcome = world.truth.outcome();
    (outcome, played.and_then(|()| world.truth.verdict()))
}
