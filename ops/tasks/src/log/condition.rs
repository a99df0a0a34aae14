//! The facts about a task that commands read themselves, and that `serve` keeps for its pages and metrics.

use pitr_recovery_window::ArchiveState;
use pitr_retention::pinned::PinnedData;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::log::job_reports::JobReports;
use crate::log::long_term::LongTermStatus;

/// The state of the archive and the jobs of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskCondition {
    /// What can be restored from the archive.
    #[serde(flatten)]
    pub archive: ArchiveState,
    /// Why the archive cannot be read; absent if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_problem: Option<String>,
    /// What pins retain outside the retention period; absent if nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<PinnedData>,
    /// The long-term states. A `serve` process reads them only if it runs the jobs of the task.
    #[serde(flatten)]
    pub long_term: LongTermStatus,
    /// Why a snapshot that is due cannot be taken. A `serve` process reports only its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_problem: Option<String>,
    /// How the task differs from the configuration of `serve`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_problem: Option<String>,
    /// The coordinator and the background jobs, as recorded in PD.
    #[serde(flatten)]
    pub job_reports: JobReports,
}
