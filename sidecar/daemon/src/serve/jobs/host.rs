//! Connects the jobs of a task to the cluster, and to the memory and reports of this process.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pitr_archive::sorted::SortedReport;
use pitr_buckets::storage::{keys_of_task, uri_of_task};
use pitr_catalog::{ingest_notes, past_log};
use pitr_cluster::tasks::Task;
use pitr_encryption::Keys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_jobs::{Answer, Host, Load, Part, SourceCluster, Workspace};
use pitr_notation::ranges::RawRange;
use pitr_recovery_window::last_runs::LastRun;
use pitr_snapshots::backup::{Progress, Request, SnapshotReport};
use pitr_snapshots::due;
use pitr_snapshots::request::{self, SnapshotDue};
use pitr_storage::SharedStorage;
use pitr_tasks::log::flush_pace::FlushPace;
use pitr_tasks::log::job_reports::JobStatus;
use pitr_tikv::cluster::Cluster;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::JobRunner;
use super::results::JobResults;
use super::upkeep::Upkeep;
use crate::storage;

#[derive(Clone)]
pub(super) struct TaskHost {
    pub runner: JobRunner,
    pub task: Task,
    pub results: Arc<JobResults>,
    pub snapshot_rate_limit: Option<u64>,
    pub flush_pace: Arc<parking_lot::Mutex<Option<FlushPace>>>,
    summary_turn: Arc<Mutex<()>>,
}

impl TaskHost {
    /// `store_id` is `None` for the jobs of the coordinator. `inherited` has the results of the previous process.
    pub fn new(
        runner: JobRunner,
        task: Task,
        store_id: Option<u64>,
        inherited: Vec<JobStatus>,
    ) -> Self {
        let results = Arc::new(JobResults::new(store_id, inherited));
        TaskHost {
            runner,
            task,
            results,
            snapshot_rate_limit: None,
            flush_pace: Arc::default(),
            summary_turn: Arc::default(),
        }
    }
}

#[async_trait]
impl SourceCluster for TaskHost {
    fn cluster_id(&self) -> u64 {
        self.runner.cluster.pd.cluster_id()
    }

    fn cluster(&self) -> Option<Cluster> {
        Some(self.runner.cluster.clone())
    }

    async fn now(&self) -> Result<Ts, Failure> {
        self.runner.cluster.now().await
    }

    async fn checkpoint(&self) -> Result<Option<Ts>, Failure> {
        Ok(self
            .runner
            .cluster
            .tasks
            .global_checkpoint(&self.task.name)
            .await?)
    }

    async fn last_uncovered_import(&self, archive: &SharedStorage) -> Result<Option<Ts>, Failure> {
        ingest_notes::snapshot_wanted(&self.runner.cluster, archive).await
    }

    async fn requested_snapshot(
        &self,
        archive: &SharedStorage,
    ) -> Result<Option<SnapshotDue>, Failure> {
        request::snapshot_due(&self.runner.cluster, archive, &uri_of_task(&self.task.info)).await
    }

    async fn end_aborted_restores(&self, archive: &SharedStorage) -> Result<(), Failure> {
        past_log::end_cut_off(&self.runner.cluster, archive).await
    }

    async fn ensure_snapshot(&self, max_age: Duration) -> Result<Option<SnapshotReport>, Failure> {
        let clouds =
            storage::pooled_environment(&self.runner.config.storage, &self.runner.connections);
        let request = Request {
            storage: clouds
                .with_working_keys(self.task.info.storage.clone().unwrap_or_default())
                .await,
            clouds,
            ranges: self.task.ranges.clone(),
            at: None,
            archive: None,
            keys: self.keys()?,
            rate_limit: Arc::new(self.snapshot_rate_limit.unwrap_or_default().into()),
            written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
        };
        let taken = due::protect(
            &self.runner.cluster,
            request,
            Some(max_age),
            self.runner.config.log_backup.flush_interval(),
            &Progress::default(),
        )
        .await?;
        if taken.is_some() {
            tokio::spawn(super::flush_pace::request_first_checkpoint(self.clone()));
        }
        Ok(taken)
    }
}

#[async_trait]
impl Host for TaskHost {
    fn task_name(&self) -> &str {
        &self.task.name
    }

    fn requested_flush_seconds(&self) -> Option<u64> {
        self.flush_pace
            .lock()
            .filter(|pace| pace.requested)
            .map(|pace| pace.interval_seconds)
    }

    fn ranges(&self) -> &[RawRange] {
        &self.task.ranges
    }

    fn open_archive(&self) -> Result<SharedStorage, Failure> {
        Ok((self.runner.open_storage)(&self.task.info)?)
    }

    fn keys(&self) -> Result<Keys, Failure> {
        keys_of_task(&self.task.info, &storage::keys_of(&self.runner.config))
    }

    async fn execute<T, W>(
        &self,
        load: Load,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>> + 'static,
    {
        match load {
            Load::Data => self.runner.memory.run_on_data(work).await,
            Load::Help => self.runner.memory.run_beside_jobs(work).await,
            Load::Metadata => self.runner.memory.run_on_metadata(work).await,
        }
    }

    async fn require_owner(&self) -> Result<(), Failure> {
        self.check_owner().await
    }

    async fn complete(&self, job: &'static str, parts: Vec<Part>) -> Result<Vec<Answer>, Failure> {
        self.share(job, parts).await
    }

    async fn summary_turn(&self) -> Option<OwnedMutexGuard<()>> {
        Some(self.summary_turn.clone().lock_owned().await)
    }

    fn do_snapshots_or_checks_fail(&self) -> bool {
        self.results.is_failing(Upkeep::ClusterSnapshots) || self.results.is_failing(Upkeep::Check)
    }

    fn report_snapshots(&self, failures: u64, last: Option<&Failure>) {
        self.runner
            .reports
            .show_snapshots(&self.task.name, failures, last);
    }

    fn report_verifications(&self, runs: Vec<LastRun>) {
        let (reports, name) = (&self.runner.reports, &self.task.name);
        reports.metrics.show_verifications(name, &runs);
        reports
            .board
            .task(name, |status| status.archive.verifications = runs);
    }

    fn sorted_part_reporter(&self) -> Box<dyn Fn(&SortedReport) + Send> {
        let metrics = self.runner.reports.metrics.clone();
        Box::new(move |part| metrics.count_sorted(part))
    }
}

/// Reports the state of a task's snapshots and long-term states until it is dropped. After that, the next coordinator does.
pub(super) struct SnapshotReporting<'a>(&'a TaskHost);

impl<'a> SnapshotReporting<'a> {
    pub fn start(host: &'a TaskHost) -> Self {
        host.runner.reports.board.start_jobs(&host.task.name);
        host.report_snapshots(0, None);
        SnapshotReporting(host)
    }
}

impl Drop for SnapshotReporting<'_> {
    fn drop(&mut self) {
        self.0.runner.reports.forget_snapshots(&self.0.task.name);
        self.0.runner.reports.board.end_jobs(&self.0.task.name);
    }
}
