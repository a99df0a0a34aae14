//! Everything that the libraries take from their host, in one value.
//!
//! With a [`Spawn`] that keeps the workers and lets the caller step them, and a seeded [`Random`], the libraries run on one thread and
//! write the same bytes for the same seed. The simulation does that.

use std::io;
use std::sync::Arc;

use pitr_budget::MemoryBudget;
use pitr_budget::spill::SpillDir;

use crate::metrics::{Metrics, Registry};
use crate::{Clock, Random, Spawn, SystemClock, SystemRandom, SystemSpawner, unblock};

/// The budget of [`Env::default`].
const DEFAULT_MEMORY: u64 = 512 << 20;

/// The clock, threads, randomness, memory and metrics with which a log is written or restored. Clones share them.
///
/// Begin with a constructor, and assign the parts that the host has itself.
#[derive(Clone)]
#[non_exhaustive]
pub struct Env {
    /// For delays between attempts, rate limits, expiry, and the durations in metrics.
    pub clock: Arc<dyn Clock>,
    /// Runs the workers of a log, and all work that blocks.
    pub spawner: Arc<dyn Spawn>,
    /// For the names of objects and files.
    pub random: Arc<dyn Random>,
    /// Bounds all buffers: rows until they are durable, metas, sort runs, requests in flight and caches.
    pub budget: Arc<MemoryBudget>,
    /// Where a log keeps rows that exceed the budget; without it, they are refused.
    pub spill: Option<Arc<SpillDir>>,
    /// What a log reports.
    pub metrics: Arc<Metrics>,
}

impl Env {
    /// Uses the clock, threads and randomness of the operating system. Blocking work goes to the tokio runtime that polls the library's
    /// futures. Nothing is spilled, and no metric is exported.
    pub fn system(budget: Arc<MemoryBudget>) -> Self {
        Env {
            clock: Arc::new(SystemClock::new()),
            spawner: Arc::new(SystemSpawner),
            random: Arc::new(SystemRandom),
            budget,
            spill: None,
            metrics: Arc::new(Metrics::unregistered()),
        }
    }

    /// [`Env::system`] with a budget of `memory` bytes, and with new metrics in `registry`.
    pub fn with_registry(registry: &Registry, memory: u64) -> Result<Self, prometheus::Error> {
        Ok(Env {
            metrics: Arc::new(Metrics::new(registry)?),
            ..Env::system(MemoryBudget::new(memory))
        })
    }

    /// Adds a directory for the rows that exceed the budget.
    #[must_use]
    pub fn with_spill(mut self, dir: Arc<SpillDir>) -> Self {
        self.spill = Some(dir);
        self
    }

    /// Runs blocking `work` and waits for its result.
    pub async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        unblock(self.spawner.as_ref(), work).await
    }
}

impl Default for Env {
    /// [`Env::system`] with a budget of 512 MiB.
    fn default() -> Self {
        Env::system(MemoryBudget::new(DEFAULT_MEMORY))
    }
}
