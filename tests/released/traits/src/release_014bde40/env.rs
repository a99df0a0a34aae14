//! The traits of `pitr-env`.

use std::io;
use std::time::{Duration, SystemTime};

use pitr_env::{Clock, Random, Sleep, Spawn, Step, Worker};
use uuid::Uuid;

/// A stopped clock.
pub struct MinimalClock;

impl Clock for MinimalClock {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
}

/// A stopped clock that never waits.
pub struct CompleteClock;

impl Clock for CompleteClock {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep(&self, _time: Duration) -> Sleep {
        Box::pin(std::future::ready(()))
    }
}

/// Draws from the operating system.
pub struct OsRandom;

impl Random for OsRandom {
    fn uuid(&self) -> Uuid {
        Uuid::new_v4()
    }
}

/// A worker that has no work.
pub struct FinishedWorker;

impl Worker for FinishedWorker {
    fn step(&mut self) -> Step {
        Step::Over
    }

    fn run(self: Box<Self>) {}
}

/// Starts a thread for everything.
pub struct ThreadSpawner;

impl Spawn for ThreadSpawner {
    fn worker(&self, name: String, worker: Box<dyn Worker>) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(name);
        thread.spawn(move || worker.run()).map(drop)
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        std::thread::Builder::new().spawn(work).map(drop)
    }
}
