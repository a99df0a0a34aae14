//! Derives the intervals of all jobs that read data from the settings and the archive.

use std::time::Duration;

use pitr_format::catalog::Catalog;
use pitr_format::catalog::upkeep::Cadence;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// Whether snapshots follow the need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ByNeed {
    /// The user has set a schedule, or the task gets no snapshots by default.
    #[default]
    Never,
    /// Unless an older version or another tool began the archive, so that an upgrade changes no schedule.
    InNewArchives,
    /// The user has asked for it.
    Always,
}

/// The settings that concern several jobs of a task. The default adds no work to any job.
#[derive(Clone, Copy, Debug, Default)]
pub struct Routine {
    /// See [`ByNeed`].
    pub by_need: ByNeed,
    /// The time between two snapshots, or its minimum if they follow the need.
    pub snapshot_interval: Duration,
    /// The retention period.
    pub retention: Option<Duration>,
    /// The `verify-restore-interval`. Zero turns the periodic checks off.
    pub verify_interval: Duration,
    /// Whether that is the default, which the rotating check replaces.
    pub is_verify_default: bool,
    /// Whether the audit runs.
    pub audits: bool,
}

impl Routine {
    /// Returns the intervals for an archive.
    pub fn cadence(&self, catalog: &Catalog) -> Cadence {
        let by_need = self.is_by_need(catalog);
        let checks = !self.verify_interval.is_zero();
        Cadence {
            snapshot_seconds: self.snapshot_interval.as_secs(),
            max_snapshot_seconds: by_need
                .then_some(self.retention.unwrap_or(WEEK).min(WEEK).as_secs()),
            retention_seconds: self.retention.map(|period| period.as_secs()),
            test_restore_seconds: if by_need && self.is_verify_default {
                0
            } else {
                self.verify_interval.as_secs()
            },
            rotates: by_need && checks,
            reads_back: checks,
            ..Cadence::default()
        }
    }

    pub(crate) fn is_by_need(&self, catalog: &Catalog) -> bool {
        match self.by_need {
            ByNeed::Never => false,
            ByNeed::InNewArchives => catalog.upkeep.snapshots_by_need,
            ByNeed::Always => true,
        }
    }
}
