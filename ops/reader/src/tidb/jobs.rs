//! Judges the DDL jobs of a restored state by TiDB's own records. No I/O of its own.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::Failure;
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_rows::catalog::{Database, Table};
use pitr_rows::job::{Job, JobKind, ReorgKind, SubJob};
use pitr_rows::keys::{self, MetaKey};
use pitr_rows::row::Decoder;
use pitr_rows::sql::{identifier, qualified};

use super::effect::{self, Effect};
use super::rebuild;
use super::report::{DdlReport, RunningJob};

/// Running jobs and doubts in a report.
const MAX_LISTED: usize = 100;
const MAX_STATEMENT_CHARS: usize = 200;
/// The one column of `mysql.tidb_ddl_job` that is needed. The decoder skips the others like dropped ones.
const JOB_TABLE: &str = r#"{"id": 281474976710654, "state": 5, "version": 5, "cols": [{
    "id": 5, "name": {"O": "job_meta", "L": "job_meta"}, "offset": 0, "state": 5, "version": 2,
    "type": {"Tp": 251, "Flag": 128, "Flen": 4294967295, "Charset": "binary", "Collate": "binary"}}]}"#;

/// Gets a key, its commit time and its value.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(&[u8], Ts, &[u8]);

/// The keys of a restored state.
pub(super) trait Records {
    /// Visits the keys of a range that have a value which was committed after `after`.
    fn visit(&self, range: &RawRange, after: Ts, visitor: Visitor<'_>) -> Result<(), Failure>;
}

/// The result of [`judge`].
#[derive(Default)]
pub(super) struct Judgement {
    pub report: DdlReport,
    /// A job that may have rewritten the rows of a table.
    pub column_change: Option<String>,
    /// The IDs of a table or partition, and of an index whose entries were ingested there.
    ingested: BTreeSet<(i64, i64)>,
}

/// Judges a state whose snapshot has everything that was ingested up to `since`. Returns `None` if it has no schema of TiDB.
pub(super) fn judge(records: &dyn Records, since: Ts) -> Result<Option<Judgement>, Failure> {
    let mut changed_at = None;
    let version = ranges::of_key(&tidb_keys::schema_version());
    records.visit(&version, Ts::ZERO, &mut |_, at, _| changed_at = Some(at))?;
    let Some(changed_at) = changed_at else {
        return Ok(None);
    };

    let mut judgement = Judgement::default();
    let first_start = judgement.read_running(records)?;

    // The time before the running jobs must not be within an older one.
    let after = first_start.map_or(since, |_| Ts::ZERO);
    let (mut periods, mut has_new_jobs) = (Vec::new(), false);
    records.visit(&keys::job_history(), after, &mut |_, committed, value| {
        has_new_jobs |= committed > since;
        match Job::parse(value) {
            Ok(job) => {
                periods.extend(first_start.map(|_| (Ts::new(job.start_ts), committed)));
                if committed > since {
                    judgement.add_finished(&job, committed, since);
                }
            }
            Err(error) if committed > since => judgement.doubt(error.to_string()),
            Err(_) => {}
        }
    })?;
    judgement.report.before_running_jobs =
        first_start.map(|start| time::show(last_idle_time(start, periods)));

    if changed_at > since && !has_new_jobs && judgement.report.running_jobs.is_empty() {
        let doubt = "the schema of TiDB has changed since the snapshot, and the log has no DDL job that explains it";
        judgement.doubt(doubt.to_owned());
    }
    if !judgement.ingested.is_empty() {
        judgement.find_indexes(records)?;
    }
    Ok(Some(judgement))
}

impl Judgement {
    pub fn doubt(&mut self, doubt: String) {
        if self.report.doubts.len() < MAX_LISTED {
            self.report.doubts.push(doubt);
        }
    }

    /// Returns when the first of the running jobs was submitted, if that is known of all.
    fn read_running(&mut self, records: &dyn Records) -> Result<Option<Ts>, Failure> {
        let table = Table::parse(JOB_TABLE.as_bytes()).map_err(Failure::internal)?;
        let decoder = Decoder::new(&table).map_err(Failure::internal)?;
        let parse = |key: &[u8], value: &[u8]| {
            let json = decoder.decode(key, value).ok()?.first()?.text()?;
            Job::parse(&json).ok()
        };

        let mut first = Ts::MAX;
        records.visit(&keys::rows(table.id), Ts::ZERO, &mut |key, _, value| {
            let job = parse(key, value);
            let start = job.as_ref().map_or(Ts::ZERO, |job| Ts::new(job.start_ts));
            first = first.min(start);
            if job.as_ref().is_some_and(Job::ingests) {
                self.report.ingests.push((start, Ts::MAX));
            }

            let handle = key.last_chunk().copied().map_or(0, i64::from_be_bytes);
            if self.report.running_jobs.len() < MAX_LISTED {
                self.report.running_jobs.push(RunningJob {
                    id: job.as_ref().map_or(handle ^ i64::MIN, |job| job.id),
                    statement: job.as_ref().map(statement_of),
                });
            }
        })?;
        Ok((first != Ts::MAX && !first.is_zero()).then_some(first))
    }

    fn add_finished(&mut self, job: &Job, committed: Ts, since: Ts) {
        let finished = match job.history.finished_ts {
            0 => committed,
            finished => Ts::new(finished),
        };
        if finished <= since {
            return;
        }

        if let Some(doubt) = doubt_about(job) {
            return self.doubt(doubt);
        }

        let name = name_of(job);
        if job.ingests() {
            let period = (Ts::new(job.start_ts), committed);
            self.report.ingests.push(period);
        }
        // A rollback removes the new columns and indexes from the schema.
        if !job.state.has_succeeded() {
            return;
        }
        if job.ingests() {
            self.add_ingested(job, &name);
        }
        if parts_of(job)
            .iter()
            .any(|(kind, _)| *kind == JobKind::MODIFY_COLUMN)
        {
            self.column_change = Some(name);
        }
    }

    fn add_ingested(&mut self, job: &Job, name: &str) {
        let table = job.history.table.as_ref();
        let Some(table) = table.filter(|it| it.unreadable.is_none()) else {
            return self.doubt(format!("{name} has ingested files into an unknown table"));
        };
        // Rebuilding too many indexes only takes longer.
        let are_all_named = !job.sub_jobs().iter().any(hides_indexes);
        let named = job.ingested_indexes().ok();
        let indexes = named.filter(|ids| are_all_named && !ids.is_empty());
        let indexes =
            indexes.unwrap_or_else(|| table.indexes.iter().map(|index| index.id).collect());
        for place in places_of(table) {
            let ingested = indexes.iter().map(|index| (place, *index));
            self.ingested.extend(ingested);
        }
    }

    /// Looks the ingested indexes up by their IDs, which survive renames, recoveries and exchanges of partitions.
    fn find_indexes(&mut self, records: &dyn Records) -> Result<(), Failure> {
        let (mut databases, mut affected) = (BTreeMap::new(), Vec::new());
        let range = tidb_keys::all_databases();
        records.visit(&range, Ts::ZERO, &mut |key, _, value| {
            let parsed = match MetaKey::parse(key) {
                Some(MetaKey::Database { id }) => Database::parse(value).map(|database| {
                    databases.insert(id, database.name);
                }),
                Some(MetaKey::Table { database, .. }) => Table::parse(value).map(|table| {
                    let ids = self.incomplete_indexes(&table);
                    if !ids.is_empty() {
                        affected.push((database, table, ids));
                    }
                }),
                _ => Ok(()),
            };
            if let Err(error) = parsed {
                self.doubt(error.to_string());
            }
        })?;

        for (database, table, ids) in affected {
            let Some(database) = databases.get(&database) else {
                let table = table.name.as_str();
                self.doubt(format!(
                    "the table {table:?} has an incomplete index, and its database is unknown"
                ));
                continue;
            };
            for index in table.indexes.iter().filter(|index| ids.contains(&index.id)) {
                let name = format!(
                    "{} of {}",
                    identifier(index.name.as_str()),
                    qualified(database.as_str(), table.name.as_str())
                );
                match rebuild::statements(database.as_str(), &table, index) {
                    Ok(statements) => self.report.repair_sql.extend(statements),
                    Err(error) => self.doubt(format!("no SQL rebuilds the index {name}: {error}")),
                }
                self.report.incomplete_indexes.push(name);
            }
        }

        if !self.report.repair_sql.is_empty() {
            let statements = std::mem::take(&mut self.report.repair_sql);
            self.report.repair_sql = rebuild::session().chain(statements).collect();
        }
        Ok(())
    }

    /// A table or an index that is not public belongs to a running job, which is reported instead.
    fn incomplete_indexes(&self, table: &Table) -> Vec<i64> {
        let places = places_of(table);
        let was_ingested = |id: &i64| {
            let mut places = places.iter();
            places.any(|place| self.ingested.contains(&(*place, *id)))
        };
        let indexes = table.indexes.iter().filter(|index| {
            table.state.is_public() && index.state.is_public() && rebuild::has_entries(table, index)
        });
        indexes.map(|index| index.id).filter(was_ingested).collect()
    }
}

/// Returns why a job of the history may have changed anything but the entries of indexes without logging.
pub fn doubt_about(job: &Job) -> Option<String> {
    let is_unknown = |(kind, reorg): &(JobKind, ReorgKind)| match effect::of(*kind) {
        Effect::Logged => !matches!(reorg.0, 0 | 1 | 3),
        Effect::BuildsIndexes => !matches!(reorg.0, 0..=3),
        Effect::OfParts | Effect::Unknown => true,
    };
    if let Some((kind, _)) = parts_of(job).into_iter().find(is_unknown) {
        let kind = match kind.name() {
            Some(name) => format!("the type \"{name}\""),
            None => format!("the unknown type {}", kind.0),
        };
        return Some(format!(
            "{} of {kind} may have bypassed the log",
            name_of(job)
        ));
    }
    (!job.state.is_finished())
        .then(|| format!("{} has the unknown state {}", name_of(job), job.state.0))
}

fn parts_of(job: &Job) -> Vec<(JobKind, ReorgKind)> {
    match effect::of(job.kind) {
        Effect::OfParts if !job.sub_jobs().is_empty() => {
            let parts = job.sub_jobs().iter();
            let method = |part: &SubJob| match part.reorg_kind {
                ReorgKind::INGEST if !part.kind.can_build_indexes() => ReorgKind::default(),
                kind => kind,
            };
            parts.map(|part| (part.kind, method(part))).collect()
        }
        _ => vec![(job.kind, job.reorg_meta.kind)],
    }
}

fn name_of(job: &Job) -> String {
    format!("job {} ({:?})", job.id, statement_of(job))
}

/// The IDs under which a table has index entries. Those of a global index are under its own.
fn places_of(table: &Table) -> Vec<i64> {
    let partitions = table.partitions().iter().map(|partition| partition.id);
    partitions.chain([table.id]).collect()
}

/// A column change that rewrites only indexes does not record their IDs. The arguments are an object or, in version 1, a list.
fn hides_indexes(part: &SubJob) -> bool {
    let ids = part.raw_args.get("new_index_ids").or(part.raw_args.get(2));
    let has_ids = ids.is_some_and(|ids| ids.get(0).is_some());
    part.kind == JobKind::MODIFY_COLUMN && part.reorg_kind == ReorgKind::INGEST && !has_ids
}

fn statement_of(job: &Job) -> String {
    job.query.chars().take(MAX_STATEMENT_CHARS).collect()
}

/// Returns the last time before `start` that is in none of the periods, which exclude their ends.
fn last_idle_time(start: Ts, mut periods: Vec<(Ts, Ts)>) -> Ts {
    periods.sort_unstable();
    let mut idle = start.prev();
    for (start, end) in periods.into_iter().rev() {
        if !start.is_zero() && start <= idle && idle < end {
            idle = start.prev();
        }
    }
    idle
}
