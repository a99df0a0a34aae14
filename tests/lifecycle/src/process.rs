//! Threads and randomness of the simulated processes: workers run on the caller's thread, and names come from a counter.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use pitr_budget::MemoryBudget;
use pitr_env::{Env, Random, Spawn, Step, Worker};
use uuid::Uuid;

/// See the module.
#[derive(Default)]
pub struct Process {
    workers: Mutex<Vec<Box<dyn Worker>>>,
    names: AtomicU64,
}

impl Process {
    /// The environment of a command.
    pub fn env(self: &Arc<Self>) -> Env {
        let mut env = Env::default();
        env.spawner = self.clone();
        env.random = self.clone();
        env
    }

    /// The environment of a writer of the log.
    pub fn writer_env(self: &Arc<Self>) -> Env {
        let mut env = self.env();
        env.budget = MemoryBudget::new(64 << 20);
        env
    }

    /// Runs `work`, and the workers whenever it waits.
    pub async fn drive<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            loop {
                let polled = work.as_mut().poll(context);
                if polled.is_ready() || !self.step_workers() {
                    return polled;
                }
            }
        })
        .await
    }

    /// Drops the workers. They refer to the process, so neither would be freed.
    pub fn stop(&self) {
        self.workers.lock().clear();
    }

    /// Returns whether any had something to do.
    fn step_workers(&self) -> bool {
        let mut has_worked = false;
        self.workers.lock().retain_mut(|worker| {
            let step = worker.step();
            has_worked |= step == Step::Worked;
            step != Step::Over
        });
        has_worked
    }
}

impl Spawn for Process {
    fn worker(&self, _: String, worker: Box<dyn Worker>) -> io::Result<()> {
        self.workers.lock().push(worker);
        Ok(())
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        // The simulated clock stands still meanwhile.
        tokio::task::spawn_blocking(work);
        Ok(())
    }
}

impl Random for Process {
    fn uuid(&self) -> Uuid {
        let number = self.names.fetch_add(1, Relaxed) + 1;
        Uuid::from_u64_pair(number.wrapping_mul(0x9E37_79B9_7F4A_7C15), number)
    }
}
