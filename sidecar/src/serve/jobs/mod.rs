//! Background work on the archive of a task. One [`JobRunner`] per process schedules all of it, reports its failures, and keeps it within
//! `memory-budget`.
//!
//! | Job | Runs in |
//! |---|---|
//! | [`snapshots`], [`derived_snapshots`], [`retention`], [`verifications`], [`completeness`], [`index`], [`key_ring`], [`copy`], [`hazards`] | the process that coordinates the task |
//! | [`log_sorting`] | the sidecar of each store, and the coordinator for what they left |

mod completeness;
mod copy;
mod derived_snapshots;
mod hazards;
mod index;
mod key_ring;
mod log_sorting;
mod memory;
mod retention;
mod runner;
mod snapshots;
mod verifications;

use std::sync::Arc;
use std::time::Duration;

use pitr_budget::MemoryBudget;
use pitr_cluster::tasks::Task;
use pitr_operations::cluster::Cluster;

use super::OpenStorage;
use super::reporting::Reports;
use crate::config::Config;
use crate::storage;
use completeness::Completeness;
use copy::CopyJob;
use derived_snapshots::DerivedSnapshots;
use hazards::{PlaintextCheck, VersionCheck};
use index::Index;
use key_ring::KeyRingJob;
use log_sorting::{Flushes, LogSorting};
use memory::JobMemory;
use retention::RetentionJob;
use snapshots::Snapshots;
use verifications::Verifications;

/// The longest time between two checks whether a costly job is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// What the jobs of all tasks share. Clones share the memory.
#[derive(Clone)]
pub(super) struct JobRunner {
    cluster: Cluster,
    config: Arc<Config>,
    open_storage: OpenStorage,
    reports: Reports,
    memory: JobMemory,
}

impl JobRunner {
    /// `budget` is that of the whole process.
    pub fn new(
        config: &Config,
        cluster: &Cluster,
        reports: &Reports,
        budget: Arc<MemoryBudget>,
    ) -> Self {
        let temp_dir = config.temp_path.clone().unwrap_or_else(std::env::temp_dir);
        JobRunner {
            cluster: cluster.clone(),
            config: Arc::new(config.clone()),
            open_storage: storage::opener(config),
            reports: reports.clone(),
            memory: JobMemory::new(budget, temp_dir),
        }
    }

    /// Runs the jobs of a task that this process coordinates, until the future is dropped.
    pub async fn run_for_coordinator(self, task: Task) {
        let config = &self.config;
        let sorting = LogSorting::new(config, Flushes::of_coordinator(config.source));
        tokio::join!(
            self.repeat(&task, Some(Snapshots::new(config, &task, &self.reports))),
            self.repeat(&task, DerivedSnapshots::new(config)),
            self.repeat(&task, RetentionJob::new(config, &task)),
            self.repeat(&task, Verifications::new(config, &task)),
            self.repeat(&task, Completeness::new(config, &task)),
            self.repeat(&task, Some(Index::default())),
            self.repeat(&task, KeyRingJob::new(&task)),
            self.repeat(&task, sorting),
            self.repeat(&task, Some(VersionCheck::new(&self, &task))),
            self.repeat(&task, Some(PlaintextCheck::new(&self, &task))),
            self.repeat(&task, CopyJob::new(config, &task)),
        );
    }

    /// Runs the jobs for the log of one store, until the future is dropped.
    pub async fn run_for_store(self, task: Task, store_id: u64) {
        let sorting = LogSorting::new(&self.config, Flushes::of_store(store_id));
        self.repeat(&task, sorting).await;
    }
}
