//! What DDL statements have left to do after a restore.

use pitr_archive::verdict::{Cause, Facts, Gap};
use pitr_failure::{Code, Failure};
use pitr_format::catalog::UnloggedKind;
use pitr_notation::time::Shown;
use schemars::JsonSchema;
use serde::Serialize;

use super::effect::Period;

/// Indexes, jobs and doubts that a message names.
const MAX_NAMED: usize = 3;

/// The DDL jobs of TiDB that affect a restore. If all lists are empty, none does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DdlReport {
    /// The indexes whose entries were ingested since the snapshot, and so are missing.
    pub incomplete_indexes: Vec<String>,
    /// The statements that rebuild them. Run them in one session, in this order.
    pub repair_sql: Vec<String>,
    /// The jobs that were queued or running at the restored time, at most 100. TiDB continues them.
    pub running_jobs: Vec<RunningJob>,
    /// The last earlier time at which no job was queued or running; absent if there is no such job, or if its start is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_running_jobs: Option<Shown>,
    /// Other reasons why the data may be wrong, at most 100.
    pub doubts: Vec<String>,
    /// When the jobs ran that have ingested files.
    #[serde(skip)]
    pub(super) ingests: Vec<Period>,
    /// The interval whose jobs were read.
    #[serde(skip)]
    pub(super) examined: Period,
}

/// A DDL job that had not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RunningJob {
    /// Its ID, as in `ADMIN SHOW DDL JOBS`.
    pub id: i64,
    /// The beginning of its statement; absent if its record cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statement: Option<String>,
}

impl DdlReport {
    /// Returns whether no job affects the restore.
    pub fn is_clean(&self) -> bool {
        self.incomplete_indexes.is_empty() && self.running_jobs.is_empty() && self.doubts.is_empty()
    }

    /// Makes it an input of the verdict on the examined state.
    pub(crate) fn add_to(&self, facts: &mut Facts) {
        let (_, at) = self.examined;
        match self.failure() {
            Some(failure) => facts.add_gaps([Gap::new((at.prev(), at), Cause::Ddl(failure.what))]),
            None => facts.logged_ddl.push(self.examined),
        }
    }

    /// Returns whether [`DdlReport::failure`] is the better description of a gap.
    pub(crate) fn explains(&self, gap: &Gap) -> bool {
        matches!(gap.cause, Cause::Ddl(_))
            || gap.cause.is_unlogged(UnloggedKind::SchemaChange)
            || (!self.is_clean() && gap.is_ingest_of(&self.ingests))
    }

    /// Why the restore is not verified, and what to do.
    pub fn failure(&self) -> Option<Failure> {
        let running: Vec<_> = self.running_jobs.iter().map(RunningJob::name).collect();
        let reasons = [
            some_of(&running, ", ").map(|jobs| {
                format!("a TiDB DDL job was running at that time, and TiDB will continue it: {jobs}")
            }),
            some_of(&self.doubts, "; "),
            some_of(&self.incomplete_indexes, ", ").map(|indexes| {
                format!("TiDB has built indexes since the snapshot, whose entries are not in the log: {indexes}")
            }),
        ];
        let reasons: Vec<_> = reasons.into_iter().flatten().collect();
        if reasons.is_empty() {
            return None;
        }

        let failure = Failure::new(Code::TidbNotVerified, reasons.join("; "));
        Some(match &self.before_running_jobs {
            Some(before) => failure.action(format!(
                "restore into a new cluster, to a time after the job has finished, or to `{}` ({}), the last time before it",
                before.tso, before.local
            )),
            None if running.is_empty() && self.doubts.is_empty() => failure
                .effect("queries that use these indexes miss rows, and unique ones accept duplicates")
                .action("start TiDB, and run the printed SQL (`tidb.repair_sql` in JSON) before applications connect"),
            None => failure,
        })
    }
}

impl RunningJob {
    fn name(&self) -> String {
        match &self.statement {
            Some(statement) => format!("job {} ({statement:?})", self.id),
            None => format!("job {}", self.id),
        }
    }
}

/// The failure of a restore that is complete, but whose DDL jobs could not be read.
pub fn unreadable(cause: &Failure) -> Failure {
    let what = format!(
        "restored, but the DDL jobs of TiDB cannot be read from the archive: {}",
        cause.what
    );
    Failure::new(Code::TidbNotVerified, what)
        .at(&cause.place)
        .action("fix the cause, and run the command with `--dry-run`, which reports the jobs")
}

fn some_of(all: &[String], separator: &str) -> Option<String> {
    let named = all[..all.len().min(MAX_NAMED)].join(separator);
    match all.len() {
        0 => None,
        1..=MAX_NAMED => Some(named),
        _ => Some(format!("{named}{separator}and more")),
    }
}
