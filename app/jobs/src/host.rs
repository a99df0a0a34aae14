//! The cluster and the process, as far as jobs depend on them.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use pitr_archive::Env;
use pitr_archive::sorted::SortedReport;
use pitr_encryption::Keys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::ranges::RawRange;
use pitr_operations::snapshot::backup::SnapshotReport;
use pitr_operations::snapshot::request::SnapshotDue;
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;
use pitr_timeline::Timeline;
use pitr_timeline::last_runs::LastRun;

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

    /// Whether a sidecar runs that does not poll what the change stream omits.
    async fn has_older_sidecars(&self) -> Result<bool, Failure> {
        Ok(false)
    }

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
    /// Reads records at a limited rate, possibly for days, so other jobs must not wait for it.
    Throttled,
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
