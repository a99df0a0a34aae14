//! The databases, tables and DDL jobs of a period, and where the rows of a table are read.
//!
//! ```text
//! source.rs       opens the keys of the catalog, from a snapshot or a backup of BR
//! records.rs      collects their versions, and the jobs
//! generations.rs  derives drops, truncations and renames, and resolves names
//! new_ids.rs      decides whether the log has the rows that a backup of BR lacks
//! omitted.rs      finds the tables that a filter has left out of such a backup
//! ```

mod generations;
mod new_ids;
mod omitted;
mod records;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pitr_failure::{Code, Exit, Failure, advice};
use pitr_format::{Ts, tidb_keys};
use pitr_foundation::plural::counted;
use pitr_foundation::time;
use pitr_operations::past::scan::Found;
use pitr_operations::past::{Options, PastData};
use pitr_rows::catalog::{self, Counters};
use pitr_rows::job::Job;
use pitr_rows::keys::{self, Counter, MetaKey};
use pitr_timeline::br::{self, TableBackup};
use pitr_timeline::{CheckedState, LogSource, When};

use self::generations::Generations;
pub use self::generations::{Change, Ending, Generation};
pub use self::records::{DdlJob, Kind};
use self::records::{Records, Summary, Version};
use self::source::Opened;
pub use self::source::{Since, Source};
use crate::table::decoding_failure;
use crate::{Judgement, Name, Selected, Table, TableVersion};

/// How many ids of tables a message names.
const MAX_NAMED_IDS: usize = 10;

/// See the module.
pub struct Catalog {
    source: Source,
    options: Options,
    period: [Ts; 2],
    data: Option<Arc<PastData>>,
    job_data: Option<Arc<PastData>>,
    backup: Option<Arc<TableBackup>>,
    records: Records,
    generations: Generations,
    judgement: Judgement,
}

impl Catalog {
    /// Reads the history of the catalog, up to the time of `source`.
    pub async fn read(source: Source, since: Since, options: &Options) -> Result<Self, Failure> {
        let opened = Box::pin(source.open(&since, options)).await?;
        let records = read_records(&opened).await?;
        let (period, data, backup) = (opened.period, opened.data, opened.backup);
        let generations = Generations::of(&records, period);

        let mut judgement = Judgement::default();
        for part in data.iter().chain(&opened.jobs) {
            judgement.merge(Judgement::of_catalog(part.plan()));
        }
        let warnings = &mut judgement.warnings;
        warnings.retain(|warning| !opened.warnings.contains(warning));
        warnings.extend(opened.warnings);
        if generations.without_database > 0 {
            let tables = counted(generations.without_database, "table");
            warnings.push(format!(
                "the database of {tables} is in no snapshot or backup that was read"
            ));
        }
        warnings.extend(records.flashback().map(describe_flashback));
        if !records.unreadable_jobs.is_empty() {
            let jobs = counted(records.unreadable_jobs.len(), "DDL job");
            warnings.push(format!("{jobs} cannot be decoded"));
        }
        Ok(Catalog {
            source,
            options: options.clone(),
            period,
            data,
            job_data: opened.jobs,
            backup,
            records,
            generations,
            judgement,
        })
    }

    /// The first and the last point in time. The first may be later than was asked for, with a warning.
    pub fn period(&self) -> [Ts; 2] {
        self.period
    }

    /// What its user has to know.
    pub fn warnings(&self) -> &[String] {
        &self.judgement.warnings
    }

    /// The generations that a name includes, or all, ordered by name and then by time. Fails if there are none.
    pub fn generations(&self, name: Option<&Name>) -> Result<Vec<&Generation>, Failure> {
        let all = self.generations.all.iter();
        let found: Vec<_> = all
            .filter(|it| name.is_none_or(|name| name.includes(&it.name)))
            .collect();
        if found.is_empty() {
            return Err(self.not_found(name));
        }
        Ok(found)
    }

    /// The jobs that finished in the period, oldest first. With a name, those on anything that it has included.
    pub fn jobs(&self, name: Option<&Name>) -> Vec<&DdlJob> {
        let named = self.generations(name).unwrap_or_default();
        let tables = named.iter().filter(|it| it.kind != Kind::Database);
        let table_ids: BTreeSet<_> = tables.map(|it| it.id).collect();
        let endings = named.iter().filter_map(|it| it.ending.as_ref());
        let job_ids: BTreeSet<_> = endings
            .filter_map(|ending| Some(ending.job.as_ref()?.id))
            .collect();
        let concerns = |job: &DdlJob, name: &Name| {
            let of_job = Name {
                database: job.database.clone(),
                table: Some(job.table.clone()),
            };
            name.includes(&of_job)
                || job_ids.contains(&job.id)
                || job.table_ids.iter().any(|id| table_ids.contains(id))
        };
        let jobs = self.records.jobs.iter().map(|job| &**job);
        jobs.filter(|job| job.finished >= self.period[0])
            .filter(|job| name.is_none_or(|name| concerns(job, name)))
            .collect()
    }

    /// Reads the statements of some jobs, in their order.
    pub async fn statements(&self, jobs: &[&DdlJob]) -> Result<Vec<String>, Failure> {
        let keys = jobs
            .iter()
            .map(|job| (MetaKey::Job { id: job.id }, job.finished));
        let stored = get(self.job_data.as_deref(), keys.collect()).await?;
        let mut statements = Vec::new();
        for (job, found) in jobs.iter().zip(stored) {
            let Some(value) = found.and_then(|found| found.value) else {
                let what = format!("the record of the DDL job {} is gone", job.id);
                return Err(Failure::new(Code::Internal, what));
            };
            let job = Job::parse(&value).map_err(|error| decoding_failure(&error))?;
            statements.push(job.query);
        }
        Ok(statements)
    }

    /// Says where the list of tables comes from, if it may be incomplete.
    pub fn list_note(&self) -> Option<String> {
        Some(format!(
            "the list of tables comes from the backup {}. If that was taken with a table filter, other tables are missing",
            self.backup.as_ref()?.uri()
        ))
    }

    /// Judges whether all tables are known that a database had at a time.
    fn completeness(&self, database: &Generation) -> Judgement {
        let Some(backup) = &self.backup else {
            return Judgement::default();
        };
        let ids = omitted::tables(&self.records, database.id, database.last);
        let doubt = (!ids.is_empty()).then(|| {
            let named: Vec<_> = ids.iter().take(MAX_NAMED_IDS).map(i64::to_string).collect();
            let what = format!(
                "the log shows {} of {} that the backup does not contain (ids: {})",
                counted(ids.len(), "table"),
                database.name,
                named.join(", ")
            );
            Failure::new(Code::RowsNotVerified, what)
                .at(backup.uri())
                .effect("the output has only the other tables")
                .action(
                    "specify a backup that was taken without a table filter with `--snapshot URL`",
                )
        });
        Judgement {
            warnings: Vec::from_iter(self.list_note()),
            doubt,
        }
    }

    /// What a name referred to just before it was last dropped or truncated. If it never was, at its last time in the period.
    pub async fn select(&self, name: &Name) -> Result<Selected, Failure> {
        let Some(generation) = self.generations.to_export(name) else {
            return Err(self.not_found(Some(name)));
        };
        let mut selected = self.load(generation).await?;
        let [start, end] = self.period;
        // Retention may have deleted the time of the statement that the user has in mind.
        if selected.note.is_none() && start < end {
            selected.note = Some(format!(
                "{} is read at the latest time: it was not dropped or truncated since {}, where the search begins",
                generation.name,
                time::line(start)
            ));
        }
        Ok(selected)
    }

    /// What last had a name, at the last time in the period at which it existed under any name.
    pub async fn newest(&self, name: &Name) -> Result<Selected, Failure> {
        let generation = self.generations.newest(name);
        self.load(generation.ok_or_else(|| self.not_found(Some(name)))?)
            .await
    }

    async fn load(&self, generation: &Generation) -> Result<Selected, Failure> {
        let (at, id) = (generation.last, generation.database_id);
        let Some(database) = self.records.database_at(id, at) else {
            return Err(self.not_found(Some(&generation.name)));
        };
        let (selected, hidden) = generation.tables(&self.records);
        let mut completeness = if generation.kind == Kind::Database {
            self.completeness(generation)
        } else {
            Judgement::default()
        };
        completeness.warnings.extend(hidden.iter().map(|version| {
            let name = Name {
                database: database.name.original.clone(),
                table: Some(version.value.name.clone()),
            };
            format!("{name} is left out, because it was being created or dropped at that time; export it by its name")
        }));
        let definitions = self.definitions(&selected).await?.into_iter();
        let table = |info| Table {
            database: database.clone(),
            info,
        };
        Ok(Selected {
            at,
            database: database.clone(),
            tables: definitions.map(table).collect(),
            note: generation.ending.as_ref().map(|ending| {
                format!(
                    "{} is read at {}, just before it was {}",
                    generation.name,
                    time::line(at),
                    ending.change.as_str()
                )
            }),
            completeness,
        })
    }

    /// Each definition that the id of a table had in the period, oldest first.
    pub async fn versions(&self, table: &Table) -> Result<Vec<TableVersion>, Failure> {
        let [start, end] = self.period;
        let all = self.records.versions(table.info.id).iter();
        let versions: Vec<_> = all.filter(|version| version.until > start).collect();
        let definitions = self.definitions(&versions).await?;
        let mut found = Vec::new();
        for (version, info) in versions.into_iter().zip(definitions) {
            let (from, to) = (version.from.max(start), version.until.prev().min(end));
            let known = self.records.database_at(version.database, to);
            let database = known.unwrap_or(&table.database).clone();
            found.push(TableVersion {
                from,
                to,
                table: Table { database, info },
            });
        }
        Ok(found)
    }

    /// Reads the whole records of some summaries, in their order.
    async fn definitions(
        &self,
        versions: &[&Version<Summary>],
    ) -> Result<Vec<Arc<catalog::Table>>, Failure> {
        let is_in_backup =
            |version: &Version<Summary>| self.records.has_backup && version.from.is_zero();
        let of_backup = versions.iter().filter(|version| is_in_backup(version));
        let ids: BTreeSet<_> = of_backup.map(|version| version.value.id).collect();
        let mut from_backup = self.definitions_in_backup(&ids).await?;

        let keys = versions.iter().map(|version| {
            let (database, id) = (version.database, version.value.id);
            let at = version.from.max(self.records.start);
            (MetaKey::Table { database, id }, at)
        });
        let logged = get(self.data.as_deref(), keys.collect()).await?;
        let mut definitions = Vec::new();
        for (version, found) in versions.iter().zip(logged) {
            let definition = if is_in_backup(version) {
                from_backup.remove(&version.value.id)
            } else {
                let value = found.and_then(|found| found.value);
                value.as_deref().map(parse_table).transpose()?
            };
            let Some(definition) = definition else {
                let what = format!("the record of the table {} is gone", version.value.id);
                return Err(Failure::new(Code::Internal, what));
            };
            definitions.push(Arc::new(definition));
        }
        Ok(definitions)
    }

    async fn definitions_in_backup(
        &self,
        ids: &BTreeSet<i64>,
    ) -> Result<BTreeMap<i64, catalog::Table>, Failure> {
        let mut found = BTreeMap::new();
        if let Some(backup) = self.backup.as_ref().filter(|_| !ids.is_empty()) {
            let reading = backup.schemas(|schema| {
                let table = schema.table.as_deref().map(parse_table).transpose()?;
                let wanted = table.filter(|table| ids.contains(&table.id));
                found.extend(wanted.map(|table| (table.id, table)));
                Ok(())
            });
            reading.await?;
        }
        Ok(found)
    }

    /// The counters of a table at a time of the period.
    pub async fn counters(&self, table: &Table, at: Ts) -> Result<Counters, Failure> {
        let keys = Counter::ALL.map(|it| (table.info.counter_key(table.database.id, it), at));
        let stored = get(self.data.as_deref(), keys.to_vec()).await?;
        let in_backup = self.records.backup_counters.get(&table.info.id);
        let mut counters = in_backup.copied().unwrap_or_default();
        for (counter, found) in Counter::ALL.into_iter().zip(stored) {
            if let Some(Found { value, .. }) = found {
                let parsed = value.as_deref().map(Counter::parse_value).transpose();
                counters.set(counter, parsed.map_err(|error| table.failure(&error))?);
            }
        }
        Ok(counters)
    }

    /// The rows of some tables up to the end of `period`, from a snapshot at or before its start. `None` if they cannot have rows. Fails
    /// if a backup of BR lacks some of them.
    pub async fn rows(
        &self,
        tables: &[Table],
        period: [Ts; 2],
    ) -> Result<Option<LogSource>, Failure> {
        let mut ranges: Vec<_> = tables.iter().flat_map(Table::ranges).collect();
        ranges.sort();
        ranges.dedup();
        if ranges.is_empty() {
            return Ok(None);
        }

        let [from, to] = period;
        let (mut log, base) = match &self.source {
            Source::Log(log) => (source::narrowed(log, ranges, period).await?, None),
            Source::Br { archive, .. } => {
                let (_, backup) = archive.resolve(&When::at(from)).await?;
                let new_ids = self.new_ids(tables, &backup).await?;
                let log = archive.rows(&backup, to, ranges, new_ids);
                (source::without_volumes(log), Some(backup.ts()))
            }
        };
        if let Some(doubt) = self.unlogged_by_job(tables, &log, base, to).await? {
            log.policy.snapshot_doubt = Some(doubt);
        }
        if let Some(job) = self.records.flashback().filter(|job| job.started < to) {
            log.policy.snapshot_doubt = Some(describe_flashback(job));
        }
        Ok(Some(log))
    }

    /// The physical ids of the tables that the backup does not have.
    async fn new_ids(
        &self,
        tables: &[Table],
        backup: &TableBackup,
    ) -> Result<BTreeSet<i64>, Failure> {
        let (backed_up, mut ids) = (backup.physical_ids().await?, BTreeSet::new());
        let mut later = None;
        for table in tables {
            for id in table.info.physical_ids() {
                if backed_up.contains(&id) {
                    continue;
                }
                let mut is_new = new_ids::is_new(&self.records, id, backup.ts());
                if !is_new {
                    // A job publishes an id before it ends, and only its end is recorded.
                    let records = match &mut later {
                        Some(records) => records,
                        unread => {
                            let read = self.records_until_latest(backup).await;
                            unread.insert(read.map_err(|cause| unknown_origin(table, id, cause))?)
                        }
                    };
                    is_new = new_ids::is_new(records, id, backup.ts());
                }
                if !is_new {
                    let what = format!(
                        "the backup does not contain {} (physical id {id}), and no DDL job that ended after the backup has created it",
                        table.name()
                    );
                    return Err(Failure::new(Code::RowsNotInBackup, what).at(backup.uri()));
                }
                ids.insert(id);
            }
        }
        Ok(ids)
    }

    /// The records from a backup to the end of the log.
    async fn records_until_latest(&self, backup: &TableBackup) -> Result<Records, Failure> {
        let opening = self.source.open_until_latest(backup.ts(), &self.options);
        let opened = Box::pin(opening).await?;
        read_records(&opened).await
    }

    /// Describes a job in the part of the log that is read, whose changes of these tables may not be in it.
    async fn unlogged_by_job(
        &self,
        tables: &[Table],
        log: &LogSource,
        base: Option<Ts>,
        to: Ts,
    ) -> Result<Option<String>, Failure> {
        let definitions: Vec<_> = tables
            .iter()
            .map(|table| (table.database.id, &*table.info))
            .collect();
        let doubts = self.records.doubts(&definitions, to);
        let rewritten_after = |start: Ts| {
            tables.iter().find(|table| {
                let mut versions = self.records.versions(table.info.id).iter();
                versions.any(|it| it.value.is_rewritten && it.until > start && it.from <= to)
            })
        };
        // The rest takes requests.
        if doubts.is_empty() && rewritten_after(Ts::ZERO).is_none() {
            return Ok(None);
        }
        let start = match base {
            Some(start) => start,
            None => {
                let choosing = log.timeline.choice_for(&log.when, &log.keys, &log.policy);
                choosing.await?.base.map_or(Ts::ZERO, |base| base.ts)
            }
        };
        if start >= to {
            return Ok(None);
        }
        if let Some((_, doubt)) = doubts.into_iter().find(|(finished, _)| *finished > start) {
            return Ok(Some(doubt));
        }
        if let Some(table) = rewritten_after(start)
            && br::has_older_writer(log.timeline.archive(), start).await?
        {
            return Ok(Some(format!(
                "sidecars before 0.2.1 did not log the rows that a column change of {} rewrote",
                table.name()
            )));
        }
        Ok(None)
    }

    /// Judges the rows that were opened from [`Catalog::rows`], together with this catalog. Omits the [warnings](Catalog::warnings) of
    /// the catalog.
    pub fn judge(&self, rows: Option<&CheckedState>) -> Judgement {
        let judged = rows.map(|rows| Judgement::of_rows(rows, &self.records.index_builds()));
        let Judgement {
            mut warnings,
            doubt,
        } = judged.unwrap_or_default();
        warnings.retain(|warning| !self.warnings().contains(warning));
        Judgement {
            warnings,
            doubt: doubt.or_else(|| self.judgement.doubt.clone()),
        }
    }

    fn not_found(&self, name: Option<&Name>) -> Failure {
        let subject = match name {
            Some(name) if name.table.is_some() => format!("table {name}"),
            Some(name) => format!("database {name}"),
            None => "database of TiDB".to_owned(),
        };
        let [from, to] = self.period.map(time::line);
        let what = if self.period[0] == self.period[1] {
            format!("there is no {subject} at {to}")
        } else {
            format!("there is no {subject} between {from} and {to}")
        };
        Failure::new(Code::TableNotFound, what).at(&self.source.timeline().info().uri)
    }
}

/// The newest version of each key up to its time. With a backup of BR, `None` means that it has not changed since.
async fn get(
    data: Option<&PastData>,
    keys: Vec<(MetaKey, Ts)>,
) -> Result<Vec<Option<Found>>, Failure> {
    let Some(data) = data.filter(|_| !keys.is_empty()) else {
        return Ok(vec![None; keys.len()]);
    };
    let keys = keys.into_iter().map(|(key, at)| (key.encode(), at));
    Box::pin(data.while_read(data.get_many(keys.collect()))).await
}

async fn read_records(opened: &Opened) -> Result<Records, Failure> {
    let (data, backup) = (opened.data.as_deref(), opened.backup.as_deref());
    let [_, to] = opened.period;
    let snapshot = data.and_then(|data| Some(data.plan().base.as_ref()?.ts));
    let start = backup.map(TableBackup::ts).or(snapshot).unwrap_or_default();
    let mut records = Records::new(start, backup.is_some());
    if let Some(backup) = backup {
        let reading = backup.schemas(|schema| {
            let added = records.add_schema(&schema.db, schema.table.as_deref());
            added.map_err(|error| decoding_failure(&error).at(backup.uri()))
        });
        reading.await?;
    }
    for (part, keys) in [
        (data, [tidb_keys::all_databases()]),
        (opened.jobs.as_deref(), [keys::job_history()]),
    ] {
        if let Some(part) = part {
            let visiting = part.visit_versions(&keys, [start, to], records);
            records = Box::pin(part.while_read(visiting)).await?;
        }
    }
    records.finish()
}

fn describe_flashback(job: &DdlJob) -> String {
    format!(
        "FLASHBACK CLUSTER has changed rows and definitions without logging at {}; use `--at` with an earlier time, or with one after the next snapshot",
        time::line(job.started)
    )
}

/// Explains why the log was read beyond the requested time, which has failed with `cause`.
fn unknown_origin(table: &Table, physical_id: i64, cause: Failure) -> Failure {
    if cause.exit() == Exit::TryAgain {
        return cause;
    }
    let what = format!(
        "the backup does not contain {} (physical id {physical_id}), and the log cannot be searched for the DDL job that created it: {}",
        table.name(),
        cause.what
    );
    // The log ends before the newest backup. The user did not specify that time, so the advice of the cause does not apply.
    if cause.code == Code::OutsideWindow {
        return Failure::new(Code::RowsNotInBackup, what).at(cause.place);
    }
    let action = advice![
        "if a DDL job was running on the table, specify a time just after its end. Otherwise specify a full backup that contains the table with `--snapshot URL`, or fix the cause: ",
        &cause.action
    ];
    Failure::new(cause.code, what)
        .at(cause.place)
        .effect("no rows were read")
        .action(action)
}

fn parse_table(json: &[u8]) -> Result<catalog::Table, Failure> {
    catalog::Table::parse(json).map_err(|error| decoding_failure(&error))
}

#[cfg(test)]
mod tests;
