//! The table of jobs: their names in reports and metrics, and how long they may run.

use std::time::Duration;

use pitr_tasks::log::job_reports::{CHECK_JOB, SNAPSHOT_JOB};

/// The time limit of a job that reads only metadata.
const METADATA_LIMIT: Duration = Duration::from_secs(3600);
/// The time limit of a job that reads data. It includes the wait for other such jobs.
const DATA_LIMIT: Duration = Duration::from_secs(12 * 3600);

/// The time limit of a job whose work grows with the cluster, and is sized for a day.
const SHARED_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// The time limit of the checks, which may compare a whole cluster.
const CHECK_LIMIT: Duration = Duration::from_secs(8 * 24 * 3600);

/// A background job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Upkeep {
    /// Snapshots of the cluster.
    ClusterSnapshots,
    /// Deletion of what is outside the retention period.
    Retention,
    /// The second copy.
    Copy,
    /// All checks of the archive.
    Check,
    /// The search for commits that the change stream omits.
    HiddenCommits,
    /// Stands for the test restores that another process was configured for.
    Verification,
    /// Snapshots that are made from the archive.
    Snapshots,
    /// The summaries of snapshots.
    Summaries,
    /// Sorted parts of the log.
    Sorting,
    /// The index of the metas.
    Index,
    /// The listing of the full backups of BR.
    BrBackups,
    /// The wrapping keys in the key ring.
    KeyRing,
    /// The search for plaintext in an encrypted archive.
    Plaintext,
    /// The check of the stores' versions.
    Versions,
}

impl Upkeep {
    /// Returns its name in reports, and the value of the label `work`.
    pub fn label(self) -> &'static str {
        self.row().0
    }

    /// Returns the time after which a run counts as hanging.
    pub fn time_limit(self) -> Duration {
        self.row().1
    }

    /// Returns whether another metric than `tikv_pitr_upkeep_failures` counts its failures.
    pub fn has_own_metric(self) -> bool {
        matches!(self, Upkeep::ClusterSnapshots | Upkeep::Copy)
    }

    fn row(self) -> (&'static str, Duration) {
        match self {
            Upkeep::ClusterSnapshots => (SNAPSHOT_JOB, DATA_LIMIT),
            Upkeep::Retention => ("retention", DATA_LIMIT),
            Upkeep::Copy => ("copy", DATA_LIMIT),
            Upkeep::Check => (CHECK_JOB, CHECK_LIMIT),
            Upkeep::HiddenCommits => ("hidden_commits", METADATA_LIMIT),
            Upkeep::Verification => ("verification", DATA_LIMIT),
            Upkeep::Snapshots => ("snapshots", DATA_LIMIT),
            Upkeep::Summaries => ("summaries", SHARED_LIMIT),
            Upkeep::Sorting => ("sorting", DATA_LIMIT),
            Upkeep::Index => ("index", METADATA_LIMIT),
            Upkeep::BrBackups => ("br_backups", METADATA_LIMIT),
            Upkeep::KeyRing => ("key_ring", METADATA_LIMIT),
            Upkeep::Plaintext => ("plaintext", METADATA_LIMIT),
            Upkeep::Versions => ("versions", METADATA_LIMIT),
        }
    }
}
