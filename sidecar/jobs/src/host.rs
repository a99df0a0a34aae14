//! The cluster and the process, as far as jobs depend on them.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use pitr_archive::Env;
use pitr_archive::sorted::SortedReport;
use pitr_catalog::unreadable::ReadProbe;
use pitr_catalog::{Timeline, catalog};
use pitr_encryption::Keys;
use pitr_env::SystemClock;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::ranges::RawRange;
use pitr_recovery_window::last_runs::LastRun;
use pitr_restore_worker::sst::Tables;
use pitr_snapshots::backup::SnapshotReport;
use pitr_snapshots::key_parts;
use pitr_snapshots::request::SnapshotDue;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::sync::OwnedMutexGuard;

use crate::parts::{Answer, Part};

/// The cluster that a task backs up.
#[async_trait]
pub trait SourceCluster: Sync {
    /// The ID of the cluster.
    fn cluster_id(&self) -> u64;

    /// The connection for reading its data; `None` if the cluster is only simulated.
    fn cluster(&self) -> Option<Cluster> {
        None
    }

    /// PD's current time.
    async fn now(&self) -> Result<Ts, Failure>;

    /// The global checkpoint of the task.
    async fn checkpoint(&self) -> Result<Option<Ts>, Failure>;

    /// The end of the last import, unless a snapshot follows it or an import is still running.
    async fn last_uncovered_import(&self, archive: &SharedStorage) -> Result<Option<Ts>, Failure>;

    /// The request for a snapshot that is stored in PD, unless the archive satisfies it.
    async fn requested_snapshot(
        &self,
        archive: &SharedStorage,
    ) -> Result<Option<SnapshotDue>, Failure>;

    /// Records the end of restores by BR that are no longer running.
    async fn end_aborted_restores(&self, archive: &SharedStorage) -> Result<(), Failure>;

    /// Takes or resumes a snapshot, unless the archive has a sufficient one that is younger than `max_age`.
    async fn ensure_snapshot(&self, max_age: Duration) -> Result<Option<SnapshotReport>, Failure>;
}

/// The process that runs the jobs of one task.
#[async_trait]
pub trait Host: SourceCluster {
    /// The name of the task.
    fn task_name(&self) -> &str;

    /// The key ranges of the task.
    fn ranges(&self) -> &[RawRange];

    /// Opens the archive of the task, with its keys attached.
    fn open_archive(&self) -> Result<SharedStorage, Failure>;

    /// Fails unless the archive has the history of this cluster.
    async fn require_owner(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// The encryption keys of the task.
    fn keys(&self) -> Result<Keys, Failure>;

    /// Runs `work` within the memory that is available for its kind of load.
    async fn execute<T, W>(
        &self,
        load: Load,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>> + 'static;

    /// Has all parts of a job done, by any process. Returns their answers in order.
    async fn complete(&self, job: &'static str, parts: Vec<Part>) -> Result<Vec<Answer>, Failure>;

    /// Waits until no summary is being written, and keeps others waiting while the result lives.
    async fn summary_turn(&self) -> Option<OwnedMutexGuard<()>> {
        None
    }

    /// The time between two flushes, if the coordinator requests them.
    fn requested_flush_seconds(&self) -> Option<u64> {
        None
    }

    /// The least size of the keys and values of a part.
    fn min_part_bytes(&self) -> u64 {
        key_parts::MIN_BYTES
    }

    /// Returns whether the last attempt at a snapshot or at a check has failed.
    fn do_snapshots_or_checks_fail(&self) -> bool {
        false
    }

    /// Reports the number of consecutive failed snapshots, and the last failure.
    fn report_snapshots(&self, failures: u64, last: Option<&Failure>);

    /// Reports the last verification of each kind.
    fn report_verifications(&self, runs: Vec<LastRun>);

    /// Returns a callback for each sorted part that is written.
    fn sorted_part_reporter(&self) -> Box<dyn Fn(&SortedReport) + Send>;
}

/// The kind of work, which determines its share of memory.
#[derive(Clone, Copy, Debug)]
pub enum Load {
    /// Reads records, possibly for hours.
    Data,
    /// Reads records for a job that may run elsewhere, next to the jobs of this process.
    Help,
    /// Reads only metadata.
    Metadata,
}

/// The resources of a running job.
pub struct Workspace {
    /// Memory, threads and clock.
    pub env: Env,
    /// The directory for temporary files.
    pub temp_dir: PathBuf,
    /// Replaces the default reader and writer of SST files.
    pub tables: Option<Tables>,
}

impl Workspace {
    pub(crate) async fn timeline(&self, storage: SharedStorage) -> Result<Timeline, Failure> {
        let mut timeline = Timeline::open(storage, self.env.clone()).await?;
        timeline.temp_dir = Some(self.temp_dir.clone());
        if let Some(tables) = &self.tables {
            timeline.tables = tables.clone();
        }
        Ok(timeline)
    }
}

/// Runs work on the timeline of the task's archive. An unreadable object counts as damaged, and is recorded.
pub(crate) async fn on_timeline<T, W>(
    host: &(impl Host + ?Sized),
    load: Load,
    work: impl FnOnce(Timeline) -> W + Send + 'static,
) -> Result<T, Failure>
where
    T: Default + Send + 'static,
    W: Future<Output = Result<T, Failure>> + 'static,
{
    let storage = host.open_archive()?;
    let now = host.now().await?;
    host.execute(load, async move |workspace| {
        let probe = ReadProbe::new(storage.clone(), &workspace.env);
        // A helper may lack access that the owner of the job has, so it fails and leaves the part to that.
        let storage = if matches!(load, Load::Help) {
            storage
        } else {
            probe.clone()
        };
        let mut timeline = workspace.timeline(storage).await?;
        timeline.job_time = Some(now);

        let result = Box::pin(work(timeline.clone())).await;
        let mut unreadable = Vec::new();
        for damage in probe.found() {
            let is_new = !timeline.archive().catalog().is_damaged(&damage.object);
            // A truncation deletes an expired object although it cannot read it.
            if is_new && !matches!(timeline.storage().head(&damage.object).await, Ok(None)) {
                unreadable.push(damage);
            }
        }
        if !unreadable.is_empty() {
            Box::pin(timeline.report_damage(&unreadable)).await?;
        }
        result
    })
    .await
}

/// Reads the catalog of the task's archive.
pub async fn read_catalog(host: &impl Host) -> Result<Catalog, Failure> {
    let storage = host.open_archive()?;
    Ok(
        pitr_archive::catalog::read(storage.as_ref(), &SystemClock::new())
            .await?
            .catalog,
    )
}

pub(crate) async fn change_catalog(
    host: &impl Host,
    change: impl Fn(&mut Catalog) + Send + 'static,
) -> Result<(), Failure> {
    // A job may have run for days since that was checked.
    host.require_owner().await?;
    on_timeline(host, Load::Metadata, async move |timeline| {
        catalog::record(timeline.archive(), change).await.map(drop)
    })
    .await
}
