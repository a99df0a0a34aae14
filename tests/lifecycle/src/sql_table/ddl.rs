//! Writes the records of TiDB's DDL jobs, and compares the DDL verdict of `restore point` with them.

use pitr_catalog::When;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::{CheckedState, LogSource, Purpose};

use super::{DATABASE_ID, catalog_key, comparable, row_key, row_value};
use crate::{Invariant, Violation, World};

/// The id of `mysql.tidb_ddl_job`, and that of its column `job_meta`.
const JOB_TABLE_ID: i64 = (1 << 48) - 2;
const JOB_COLUMN_ID: u8 = 5;
const RUNNING: u8 = 1;
const SYNCED: u8 = 6;

/// The values are TiDB's numbers for the types of jobs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Statement {
    CreateDatabase = 1,
    CreateTable = 3,
    DropTable = 4,
}

impl Statement {
    pub(super) fn text(self) -> &'static str {
        match self {
            Statement::CreateDatabase => "CREATE DATABASE shop",
            Statement::CreateTable => {
                "CREATE TABLE orders (id BIGINT PRIMARY KEY, note VARCHAR(999))"
            }
            Statement::DropTable => "DROP TABLE orders",
        }
    }
}

/// A job runs from `submitted` until just before `finished`.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub id: i64,
    pub statement: Statement,
    /// `None` if it concerns the database.
    pub table: Option<i64>,
    pub submitted: Ts,
    pub finished: Ts,
}

impl Job {
    fn record(&self, state: u8) -> String {
        let record = serde_json::json!({
            "id": self.id,
            "type": self.statement as u8,
            "state": state,
            "schema_id": DATABASE_ID,
            "schema_name": "shop",
            "table_id": self.table.unwrap_or(0),
            "table_name": self.table.map_or("", |_| "orders"),
            "query": self.statement.text(),
            "start_ts": self.submitted.get(),
        });
        record.to_string()
    }
}

fn schema_version_key() -> Vec<u8> {
    let name = comparable(b"SchemaVersionKey");
    [&b"m"[..], &name, b"\0\0\0\0\0\0\0s"].concat()
}

impl World {
    /// Changes a record of the catalog by a job, and returns when. The job begins between two ticks, so that it adds no time from which
    /// the steps of a seed choose.
    pub(super) fn run_ddl(
        &mut self,
        statement: Statement,
        table: Option<i64>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Ts {
        let submitted = Ts::compose(self.now_ms + 500, 0);
        let finished = self.tick();
        let job = Job {
            id: self.model.table.jobs.len() as i64 + 1,
            statement,
            table,
            submitted,
            finished,
        };
        let queue_key = row_key(JOB_TABLE_ID, job.id);
        let running = row_value(JOB_COLUMN_ID, &job.record(RUNNING));
        self.commit_at(&queue_key, Some(running.as_slice()), submitted);

        let history_key = catalog_key(b"DDLJobHistory", &job.id.to_be_bytes());
        let (record, version) = (job.record(SYNCED), job.id.to_string());
        self.commit_at(key, value, finished);
        self.commit_at(&schema_version_key(), Some(version.as_bytes()), finished);
        self.commit_at(&history_key, Some(record.as_bytes()), finished);
        self.commit_at(&queue_key, None, finished);
        self.model.table.jobs.push(job);
        finished
    }

    /// The database exists `at`. All jobs of the model are entirely in the log, so only a running one leaves a restore unverified.
    pub(super) async fn check_ddl_verdict(&self, at: Ts) -> Result<(), Violation> {
        let state = match Box::pin(self.examine_jobs(at)).await {
            Ok(state) => state,
            Err(failure) => return self.check_further_read(at, &failure),
        };
        let Some(report) = state.ddl() else {
            let what = format!("a restore of {at} finds no schema of TiDB");
            return Invariant::RightOrRefused.violated(what);
        };

        let mut jobs = self.model.table.jobs.iter();
        let running = jobs.find(|job| (job.submitted..job.finished).contains(&at));
        let listed = report.running_jobs.iter();
        let found = (
            Vec::from_iter(listed.map(|job| (job.id, job.statement.as_deref()))),
            report.before_running_jobs.as_ref().map(|time| time.tso),
            report.failure().is_some(),
        );
        let expected = (
            Vec::from_iter(running.map(|job| (job.id, Some(job.statement.text())))),
            running.map(|job| job.submitted.prev().get()),
            running.is_some(),
        );
        if found != expected || (running.is_some() && state.trust(Purpose::Keys).require().is_ok())
        {
            let what = format!("the running DDL job at {at} is {running:?}, but got {report:?}");
            return Invariant::RightOrRefused.violated(what);
        }
        if !report.doubts.is_empty() || !report.incomplete_indexes.is_empty() {
            let what = format!("no DDL job has bypassed the log up to {at}: {report:?}");
            return Invariant::NoFalseAlarm.violated(what);
        }
        Ok(())
    }

    /// Leaves no trace in the archive.
    async fn examine_jobs(&self, at: Ts) -> Result<CheckedState, Failure> {
        let source = LogSource::at(self.timeline(self.storage.fork()).await?, When::at(at));
        let mut state = Box::pin(source.open()).await?;
        Box::pin(state.examine_ddl(&self.temp_dir())).await?;
        Ok(state)
    }
}
