//! The state of one background job, and the settings of all.

use std::fmt;

use pitr_failure::{Code, Failure};
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::log::flush_pace::FlushPace;

/// The name of the job that takes snapshots of the cluster.
pub const SNAPSHOT_JOB: &str = "cluster_snapshots";
/// The name of the job that checks the archive.
pub const CHECK_JOB: &str = "check";

/// The checks that `verify-restore-interval = "0s"` turns off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DisabledChecks {
    /// A new snapshot is still compared with the log.
    AllButAudit,
    /// Nothing is checked.
    All,
}

/// One background job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobStatus {
    /// Its name, as in the label `work` of the metrics.
    pub name: String,
    /// The store whose sidecar runs it; absent for a job of the coordinator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_id: Option<u64>,
    /// When it last did its work, or found that there was none.
    pub last_success: Option<Shown>,
    /// Its last failure, even if it has succeeded since.
    pub last_failure: Option<JobFailure>,
    /// Failures since the last success.
    pub failures: u32,
    /// The start of its first attempt since the last success.
    pub due_since: Option<Shown>,
    /// Whether it keeps failing, or has been running for too long.
    pub overdue: bool,
}

/// A failure of a background job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobFailure {
    /// When it failed.
    pub at: Shown,
    /// The error code, such as `PITR1205`.
    pub code: String,
    /// What failed, and on which object.
    pub what: String,
    /// What to do.
    pub action: String,
}

impl JobFailure {
    /// Describes a failure at the time `at`.
    pub fn new(failure: &Failure, at: Shown) -> Self {
        // It is stored in PD, from where every sidecar reads it.
        const MAX_CHARS: usize = 4096;

        let mut what = match failure.place.as_str() {
            "" => failure.what.clone(),
            place => format!("{} ({place})", failure.what),
        };
        if let Some((end, _)) = what.char_indices().nth(MAX_CHARS) {
            what.replace_range(end.., "…");
        }

        JobFailure {
            at,
            code: failure.code.to_string(),
            what,
            action: failure.action.to_string(),
        }
    }

    /// Returns whether it has this error code.
    pub fn has_code(&self, code: Code) -> bool {
        Code::parse(&self.code) == Some(code)
    }
}

impl fmt::Display for JobFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = local_second(&self.at);
        write!(f, "{}: {} (at {at})", self.code, self.what)
    }
}

impl JobStatus {
    /// Returns the last failure, unless a success has followed it.
    pub fn current_failure(&self) -> Option<&JobFailure> {
        self.last_failure.as_ref().filter(|_| self.failures > 0)
    }

    /// Returns its name, with the store if it has one.
    pub fn title(&self) -> String {
        match self.store_id {
            Some(store) => format!("{} of store {store}", self.name),
            None => self.name.clone(),
        }
    }

    /// Describes why it is overdue.
    pub fn problem(&self) -> String {
        match (self.current_failure(), &self.due_since) {
            (Some(failure), _) => failure.to_string(),
            (None, Some(since)) => format!("it has not finished since {}", local_second(since)),
            (None, None) => "it has not finished".to_owned(),
        }
    }
}

impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let overdue = if self.overdue { "overdue, " } else { "" };
        write!(f, "{}: {overdue}", self.title())?;

        match &self.last_success {
            Some(at) => write!(f, "last success at {}", local_second(at))?,
            None => f.write_str("no success yet")?,
        }
        match &self.last_failure {
            Some(failure) => write!(f, "; last failure: {failure}"),
            None => Ok(()),
        }
    }
}

/// The process that recorded a time may be in another time zone.
fn local_second(at: &Shown) -> String {
    time::show(at.ts()).to_second()
}

/// The settings that the jobs of a task were given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSettings {
    /// The machine of the `serve` process that has or had them.
    pub host: String,
    /// The retention period; null if nothing is deleted.
    pub retention_seconds: Option<u64>,
    /// The work that any process with `-s` for the archive has asked for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub configured: Vec<ConfiguredWork>,
    /// Where the settings of these processes differ, and which apply.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<String>,
    /// The `snapshot-rate-limit`, in bytes a second for each store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_rate_limit: Option<u64>,
    /// How often the stores flush; absent until that is chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flush_pace: Option<FlushPace>,
    /// The checks that are turned off; absent if all run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled_checks: Option<DisabledChecks>,
}

/// A setting that starts a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfiguredWork {
    /// The name of the job.
    pub job: String,
    /// The setting, without credentials.
    pub setting: String,
    /// The machine of the process that has or had it.
    pub host: String,
}

impl JobSettings {
    /// Returns the setting that asks for a copy, as [`ConfiguredWork`] has it.
    pub fn copy_setting(url: &str) -> String {
        format!("--copy-to {url}")
    }

    /// Returns the retention period as a value of `--retention`.
    pub fn retention(&self) -> Option<String> {
        self.retention_seconds.map(time::period)
    }
}

#[cfg(test)]
mod tests {
    use pitr_failure::Code;
    use pitr_format::Ts;

    use super::*;

    #[test]
    fn a_long_failure_is_shortened_for_pd() {
        let failure = Failure::new(Code::ArchiveIncomplete, "changes are missing");
        let failure = failure.at("é".repeat(1 << 20));

        let stored = JobFailure::new(&failure, pitr_notation::time::show(Ts::ZERO));
        assert!(stored.what.starts_with("changes are missing (éé"));
        assert_eq!(stored.what.chars().count(), 4097);
    }
}
