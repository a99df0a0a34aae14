//! The share of `memory-budget` that jobs take. Those that read much data run one at a time, so it does not grow with the number of jobs
//! or tasks.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use pitr_archive::Env;
use pitr_budget::MemoryBudget;
use pitr_failure::Failure;
use pitr_jobs::Workspace;
use pitr_restore_worker::restore::MIN_MEMORY;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::serve::own_thread::on_own_thread;

/// Little enough that one partition is sorted at a time, on one processor.
const DATA_MEMORY: u64 = 64 << 20;
const METADATA_MEMORY: u64 = 16 << 20;

/// Lends memory of the process to jobs. Clones share it.
#[derive(Clone)]
pub(super) struct JobMemory {
    process: Arc<MemoryBudget>,
    data_turn: Arc<Mutex<()>>,
    temp_dir: PathBuf,
}

impl JobMemory {
    pub fn new(process: Arc<MemoryBudget>, temp_dir: PathBuf) -> Self {
        JobMemory {
            process,
            data_turn: Arc::default(),
            temp_dir,
        }
    }

    /// Runs work that reads records, when no other such work runs. It leaves at least half of the budget to the log.
    pub async fn run_on_data<T, W>(
        &self,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>>,
    {
        let turn = self.data_turn.clone().lock_owned().await;
        let bytes = DATA_MEMORY.min(self.process.limit() / 2);
        self.run(bytes, Some(turn), work).await
    }

    /// Returns whether more than half of the budget is in use, as when the log has a backlog.
    pub fn is_scarce(&self) -> bool {
        self.process.used() > self.process.limit() / 2
    }

    /// Runs work that reads records next to the other jobs. If the budget is too small for both, they take turns.
    pub async fn run_beside_jobs<T, W>(
        &self,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>>,
    {
        let bytes = DATA_MEMORY.min(self.process.limit() / 8);
        if bytes < MIN_MEMORY {
            return self.run_on_data(work).await;
        }

        self.run(bytes, None, work).await
    }

    /// Runs short work that reads only metadata. It does not wait for other jobs, which may take hours.
    pub async fn run_on_metadata<T, W>(
        &self,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>>,
    {
        let bytes = METADATA_MEMORY.min(self.process.limit() / 8);
        self.run(bytes, None, work).await
    }

    /// Runs work that never ends, next to the other jobs.
    pub async fn run_continuously<W>(
        &self,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<(), Failure>
    where
        W: Future<Output = Result<(), Failure>>,
    {
        self.run(DATA_MEMORY.min(self.process.limit() / 8), None, work)
            .await
    }

    async fn run<T, W>(
        &self,
        bytes: u64,
        turn: Option<OwnedMutexGuard<()>>,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>>,
    {
        let reservation = self.process.reserve(bytes).await;
        let workspace = Workspace {
            env: Env::system(MemoryBudget::new(bytes)),
            temp_dir: self.temp_dir.clone(),
            tables: None,
        };
        on_own_thread(async move || {
            // The thread of a cancelled job ends later than this future. The next job gets its turn when the memory is free.
            let _held = (reservation, turn);
            // A cleaner of temporary files may have deleted it since the start. Work that needs it reports a failure.
            let created = DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&workspace.temp_dir);
            if let Err(error) = created {
                tracing::debug!(%error, "cannot create the temporary directory");
            }
            work(workspace).await
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn jobs_that_read_data_take_turns_within_the_budget_of_the_process() {
        for (limit, share) in [(512 << 20, DATA_MEMORY), (32 << 20, 16 << 20)] {
            let process = MemoryBudget::new(limit);
            let memory = JobMemory::new(process.clone(), PathBuf::new());
            let job = |_| {
                let process = process.clone();
                memory.run_on_data(async move |_| Ok(process.used()))
            };
            for used in join_all((0..8).map(job)).await {
                assert_eq!(used.unwrap(), share);
            }
            assert_eq!(process.peak(), share);
        }
    }

    #[tokio::test]
    async fn help_leaves_the_turn_to_other_jobs_that_read_data() {
        let memory = JobMemory::new(MemoryBudget::new(128 << 20), PathBuf::new());
        let data_turn = memory.data_turn.clone();
        let is_free = memory.run_beside_jobs(async move |_| Ok(data_turn.try_lock().is_ok()));
        assert!(is_free.await.unwrap());
    }

    #[tokio::test]
    async fn a_job_finds_its_temporary_directory_although_it_was_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let memory = JobMemory::new(MemoryBudget::new(1 << 20), parent.path().join("deleted"));
        let found = memory.run_on_data(async |workspace| Ok(workspace.temp_dir.is_dir()));
        assert!(found.await.unwrap());
    }
}
