//! Collects the versions of the catalog's records. Only a summary of each table and of each job stays in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::scan::{VersionSpan, VersionVisitor};
use pitr_reader::tidb::{self, Period};
use pitr_rows::catalog::{Counters, Database, State, Table};
use pitr_rows::job::{Job, JobKind, JobState};
use pitr_rows::keys::MetaKey;

use crate::table::decoding_failure;

/// Begins the name of the column into which `MODIFY COLUMN` rewrites the rows.
const REWRITTEN_COLUMN: &str = "_Col$_";
/// The state of an index while it is being filled.
const REORGANIZING: State = State(3);

/// What an entry of the catalog is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A database.
    Database,
    /// A table.
    Table,
    /// A view.
    View,
    /// A sequence.
    Sequence,
}

/// A finished DDL job. [`Catalog::statements`](super::Catalog::statements) reads its statement, which may be large.
#[derive(Clone, Debug)]
pub struct DdlJob {
    /// Its id.
    pub id: i64,
    /// What it did.
    pub kind: JobKind,
    /// How it ended.
    pub state: JobState,
    /// The name of its database; may be empty.
    pub database: String,
    /// The name of its table; may be empty.
    pub table: String,
    /// The id of its database.
    pub database_id: i64,
    /// The ids of its tables: before it, then after it.
    pub table_ids: Vec<i64>,
    /// When it was submitted.
    pub started: Ts,
    /// When its record was committed, which follows all of its changes.
    pub finished: Ts,
    /// It has ingested the entries of indexes, even if it was then rolled back.
    ingests: bool,
    /// Why it may have changed rows without logging.
    doubt: Option<String>,
}

impl DdlJob {
    fn of(job: Job, finished: Ts) -> Self {
        let results = job.history.table.iter().chain(&job.history.tables);
        let mut table_ids = vec![job.table_id];
        table_ids.extend(results.map(|table| table.id));
        table_ids.retain(|id| *id != 0);
        DdlJob {
            ingests: job.ingests(),
            doubt: tidb::doubt_about(&job),
            id: job.id,
            kind: job.kind,
            state: job.state,
            database: job.schema_name,
            table: job.table_name,
            database_id: job.schema_id,
            table_ids,
            started: Ts::new(job.start_ts),
            finished,
        }
    }

    /// Returns whether it names this table or one of its partitions, or else no table and no other database.
    fn may_concern(&self, database: i64, table: &Table) -> bool {
        if self.table_ids.is_empty() {
            return [0, database].contains(&self.database_id);
        }
        let mut ids = table.physical_ids().into_iter().chain([table.id]);
        ids.any(|id| self.table_ids.contains(&id))
    }
}

/// One version of a record.
pub(super) struct Version<T> {
    /// Its commit; zero if it is in the snapshot.
    pub from: Ts,
    /// The commit that replaced or deleted it; [`Ts::MAX`] if there is none.
    pub until: Ts,
    /// The id of the database, which is part of the key.
    pub database: i64,
    pub value: T,
}

impl<T> Version<T> {
    pub fn contains(&self, time: Ts) -> bool {
        self.from <= time && time < self.until
    }
}

/// The summary of a table.
pub(super) struct Summary {
    pub id: i64,
    pub name: String,
    pub kind: Kind,
    /// `false` while it is being created or dropped.
    pub is_public: bool,
    pub physical_ids: Vec<i64>,
    pub writable_ids: Vec<i64>,
    pub partitions: usize,
    /// A column change is rewriting the rows.
    pub is_rewritten: bool,
    /// An index is being filled.
    pub is_indexed: bool,
}

impl Summary {
    fn of(table: &Table) -> Self {
        let kind = match (&table.view, &table.sequence) {
            (Some(_), _) => Kind::View,
            (_, Some(_)) => Kind::Sequence,
            _ => Kind::Table,
        };
        let mut names = table.columns.iter().map(|column| column.name.as_str());
        Summary {
            id: table.id,
            name: table.name.original.clone(),
            kind,
            is_public: table.state.is_public(),
            physical_ids: table.physical_ids(),
            writable_ids: table.writable_ids(),
            partitions: table.partitions().len(),
            is_rewritten: names.any(|name| name.starts_with(REWRITTEN_COLUMN)),
            is_indexed: table
                .indexes
                .iter()
                .any(|index| index.state == REORGANIZING),
        }
    }
}

/// The catalog since a snapshot. After [`Records::finish`], versions and jobs are ordered by time.
#[derive(Default)]
pub(super) struct Records {
    /// The time of the snapshot; zero without one.
    pub start: Ts,
    /// The snapshot is a backup of BR, which has schemas instead of the keys of the catalog.
    pub has_backup: bool,
    pub databases: BTreeMap<i64, Vec<Version<Arc<Database>>>>,
    pub tables: BTreeMap<i64, Vec<Version<Summary>>>,
    pub jobs: Vec<Arc<DdlJob>>,
    pub backup_counters: BTreeMap<i64, Counters>,
    /// With a backup: the commits that deleted the record of a table, by the ids of the table and of its database.
    pub deletions: BTreeSet<(i64, i64, Ts)>,
    /// With a backup: the ids of the tables whose counters were written, and of their databases.
    pub counted: BTreeSet<(i64, i64)>,
    /// When the jobs finished that cannot be decoded. They do not prevent an export, but leave it unverified.
    pub unreadable_jobs: Vec<Ts>,
    failure: Option<Failure>,
}

impl Records {
    pub fn new(start: Ts, has_backup: bool) -> Self {
        Records {
            start,
            has_backup,
            ..Records::default()
        }
    }

    /// Adds a schema of the backup. All of them precede the versions of the log.
    pub fn add_schema(&mut self, database: &[u8], table: Option<&[u8]>) -> pitr_rows::Result<()> {
        let database = Database::parse(database)?;
        let id = database.id;
        if let Some(table) = table.map(Table::parse_or_outline).transpose()? {
            self.backup_counters
                .insert(table.id, Counters::of_backup(&table));
            self.tables
                .insert(table.id, vec![in_backup(id, Summary::of(&table))]);
        }
        self.databases
            .entry(id)
            .or_insert_with(|| vec![in_backup(id, Arc::new(database))]);
        Ok(())
    }

    fn add(&mut self, key: MetaKey, version: &VersionSpan<'_>) -> pitr_rows::Result<()> {
        let is_new = version.committed > self.start;
        if !is_new && self.has_backup {
            return Ok(());
        }
        let from = if is_new { version.committed } else { Ts::ZERO };
        let times = [from, version.until];
        match (key, version.value) {
            (MetaKey::Database { id }, value) => {
                let database = value.map(Database::parse).transpose()?;
                let versions = self.databases.entry(id).or_default();
                add_version(versions, id, times, database.map(Arc::new));
            }
            (MetaKey::Table { database, id }, value) => {
                if self.has_backup && value.is_none() {
                    self.deletions.insert((id, database, from));
                }
                let table = value.map(Table::parse_or_outline).transpose()?;
                let versions = self.tables.entry(id).or_default();
                add_version(versions, database, times, table.as_ref().map(Summary::of));
            }
            (
                MetaKey::Counter {
                    database, table, ..
                },
                Some(_),
            ) if self.has_backup => {
                self.counted.insert((table, database));
            }
            (MetaKey::Job { .. }, Some(value)) if is_new => match Job::parse(value) {
                Ok(job) => self.jobs.push(Arc::new(DdlJob::of(job, from))),
                Err(_) => self.unreadable_jobs.push(from),
            },
            _ => {}
        }
        Ok(())
    }

    /// Fails if the record of a database or a table could not be read.
    pub fn finish(mut self) -> Result<Self, Failure> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        for versions in self.databases.values_mut() {
            versions.sort_by_key(|version| version.from);
        }
        for versions in self.tables.values_mut() {
            versions.sort_by_key(|version| version.from);
        }
        self.jobs.sort_by_key(|job| (job.finished, job.id));
        Ok(self)
    }

    pub fn database_at(&self, id: i64, time: Ts) -> Option<&Arc<Database>> {
        let mut versions = self.databases.get(&id)?.iter();
        Some(&versions.find(|version| version.contains(time))?.value)
    }

    /// The versions of a table.
    pub fn versions(&self, id: i64) -> &[Version<Summary>] {
        self.tables.get(&id).map(Vec::as_slice).unwrap_or_default()
    }

    /// The first `FLASHBACK CLUSTER` since the snapshot. The stores make its changes themselves, without transactions.
    pub fn flashback(&self) -> Option<&DdlJob> {
        let mut jobs = self.jobs.iter().map(|job| &**job);
        jobs.find(|job| job.kind == JobKind::FLASHBACK_CLUSTER && job.state.has_succeeded())
    }

    /// When jobs have ingested the entries of indexes. A running job is not in the history, so the state of its index shows it.
    pub fn index_builds(&self) -> Vec<Period> {
        let finished = self.jobs.iter().filter(|job| job.ingests);
        let mut periods: Vec<_> = finished.map(|job| (job.started, job.finished)).collect();
        let versions = self.tables.values().flatten();
        for version in versions.filter(|version| version.value.is_indexed) {
            let first = self.jobs.partition_point(|job| job.finished < version.from);
            let mut later = self.jobs.iter().skip(first);
            if !later.any(|job| job.table_ids.contains(&version.value.id)) {
                periods.push((version.from, Ts::MAX));
            }
        }
        periods
    }

    /// The jobs up to `to` that may have changed the rows of these tables without logging: when each finished, and why.
    pub fn doubts(&self, tables: &[(i64, &Table)], to: Ts) -> Vec<(Ts, String)> {
        let decoded = self.jobs.iter().filter_map(|job| {
            let doubt = job.doubt.as_ref().filter(|_| job.started < to)?;
            let is_concerned = tables
                .iter()
                .any(|(database, table)| job.may_concern(*database, table));
            is_concerned.then(|| (job.finished, doubt.clone()))
        });
        let unreadable = self.unreadable_jobs.iter().filter(|at| **at <= to).map(|at| {
            let what = format!("the DDL job that finished at TSO {at} cannot be decoded, and may have bypassed the log");
            (*at, what)
        });
        decoded.chain(unreadable).collect()
    }

    /// Finds the successful job that made a commit. Of the jobs on one object, which run one at a time, it is the next to finish.
    pub fn job_of(&self, commit: Ts, concerns: impl Fn(&DdlJob) -> bool) -> Option<&Arc<DdlJob>> {
        let first = self.jobs.partition_point(|job| job.finished < commit);
        let mut later = self.jobs.iter().skip(first);
        later.find(|job| job.started < commit && job.state.has_succeeded() && concerns(job))
    }
}

fn in_backup<T>(database: i64, value: T) -> Version<T> {
    Version {
        from: Ts::ZERO,
        until: Ts::MAX,
        database,
        value,
    }
}

/// `value` is `None` for a deletion.
fn add_version<T>(
    versions: &mut Vec<Version<T>>,
    database: i64,
    [from, until]: [Ts; 2],
    value: Option<T>,
) {
    // A schema of the backup lasts until the first change of its key.
    if let Some(first) = versions.first_mut()
        && first.from.is_zero()
        && first.database == database
    {
        first.until = first.until.min(from);
    }
    versions.extend(value.map(|value| Version {
        from,
        until,
        database,
        value,
    }));
}

impl VersionVisitor for Records {
    fn visit(&mut self, version: &VersionSpan<'_>) -> ControlFlow<()> {
        if let Some(key) = MetaKey::parse(version.key)
            && let Err(error) = self.add(key, version)
        {
            let place = format!(
                "the key {} at TSO {}",
                version.key.escape_ascii(),
                version.committed
            );
            self.failure = Some(decoding_failure(&error).at(place));
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
