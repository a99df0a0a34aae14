//! Derives the intervals of all jobs that read data from the settings.

use std::time::Duration;

use pitr_format::catalog::upkeep::Cadence;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// The settings that concern several jobs of a task. The default adds no work to any job.
#[derive(Clone, Copy, Debug, Default)]
pub struct Routine {
    /// Whether snapshots follow the need, instead of a schedule.
    pub by_need: bool,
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
    /// Returns the intervals.
    pub fn cadence(&self) -> Cadence {
        let by_need = self.by_need;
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
}
