//! The databases, tables and DDL jobs of a period, and where the rows of a table are read.
//!
//! ```text
//! source.rs       opens the keys of the catalog, from a snapshot or a backup of BR
//! records.rs      collects their versions, and the jobs
//! generations.rs  derives drops, truncations and renames, and resolves names
//! new_ids.rs      decides whether the log has the rows that a backup of BR lacks
//! ```

mod generations;
mod new_ids;
mod records;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::plural::counted;
use pitr_foundation::time;
use pitr_operations::past::scan::Found;
use pitr_operations::past::{Options, PastData};
use pitr_rows::catalog::{self, Counters};
use pitr_rows::keys::{Counter, MetaKey};
use pitr_timeline::br::{self, TableBackup};
use pitr_timeline::{CheckedState, LogSource, When};

use self::generations::Generations;
pub use self::generations::{Change, Ending, Generation};
pub use self::records::{DdlJob, Kind};
use self::records::{Records, Summary, Version};
pub use self::source::{Since, Source};
use crate::table::decoding_failure;
use crate::{Judgement, Name, Selected, Table, TableVersion};

/// See the module.
pub struct Catalog {
    source: Source,
    period: [Ts; 2],
    data: Option<PastData>,
    backup: Option<Arc<TableBackup>>,
    records: Records,
    generations: Generations,
    judgement: Judgement,
}

impl Catalog {
    /// Reads the history of the catalog, up to the time of `source`.
    pub async fn read(source: Source, since: Since, options: &Options) -> Result<Self, Failure> {
        let opened = Box::pin(source.open(&since, options)).await?;
        let (period, data, backup) = (opened.period, opened.data, opened.backup);
        let records = read_records(data.as_ref(), backup.as_deref(), period).await?;
        let generations = Generations::of(&records, period);

        let judged = data.as_ref().map(|data| Judgement::of_catalog(data.plan()));
        let mut judgement = judged.unwrap_or_default();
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
        if records.unreadable_jobs > 0 {
            let jobs = counted(records.unreadable_jobs, "DDL job");
            warnings.push(format!("{jobs} cannot be decoded"));
        }
        Ok(Catalog {
            source,
            period,
            data,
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

    /// What a name referred to just before it was last dropped or truncated. If it never was, at its last time in the period.
    pub async fn select(&self, name: &Name) -> Result<Selected, Failure> {
        let generation = self.generations.to_export(name);
        self.load(generation.ok_or_else(|| self.not_found(Some(name)))?)
            .await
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
        let is_selected = |version: &&Version<Summary>| {
            let is_named = generation.kind == Kind::Database || version.value.id == generation.id;
            is_named && version.database == id && version.contains(at)
        };
        let versions = self.records.tables.values().flatten();
        let mut selected: Vec<_> = versions.filter(is_selected).collect();
        selected.sort_by(|left, right| left.value.name.cmp(&right.value.name));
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
        let logged = self.get(keys.collect()).await?;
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

    /// The newest version of each key up to its time. With a backup of BR, `None` means that it has not changed since.
    async fn get(&self, keys: Vec<(MetaKey, Ts)>) -> Result<Vec<Option<Found>>, Failure> {
        let Some(data) = &self.data else {
            return Ok(vec![None; keys.len()]);
        };
        let keys = keys.into_iter().map(|(key, at)| (key.encode(), at));
        Box::pin(data.while_read(data.get_many(keys.collect()))).await
    }

    /// The counters of a table at a time of the period.
    pub async fn counters(&self, table: &Table, at: Ts) -> Result<Counters, Failure> {
        let keys = Counter::ALL.map(|it| (table.info.counter_key(table.database.id, it), at));
        let stored = self.get(keys.to_vec()).await?;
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
        if let Some(table) = self.with_lost_rewrite(tables, &log, base, to).await? {
            log.policy.snapshot_doubt = Some(format!(
                "sidecars before 0.2.1 did not log the rows that a column change of {} rewrote",
                table.name()
            ));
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
        for table in tables {
            for id in table.info.physical_ids() {
                if backed_up.contains(&id) {
                    continue;
                }
                if !new_ids::is_new(&self.records, id, backup.ts()) {
                    let what = format!(
                        "the backup does not contain {} (physical id {id}), and no DDL job after the backup has created it",
                        table.name()
                    );
                    return Err(Failure::new(Code::RowsNotInBackup, what).at(backup.uri()));
                }
                ids.insert(id);
            }
        }
        Ok(ids)
    }

    /// Finds a table whose rows were rewritten in the part of the log that is read, if an older sidecar has written some of that.
    async fn with_lost_rewrite<'a>(
        &self,
        tables: &'a [Table],
        log: &LogSource,
        base: Option<Ts>,
        to: Ts,
    ) -> Result<Option<&'a Table>, Failure> {
        let rewritten_after = |start: Ts| {
            tables.iter().find(|table| {
                let mut versions = self.records.versions(table.info.id).iter();
                versions.any(|it| it.value.is_rewritten && it.until > start && it.from <= to)
            })
        };
        // The rest takes requests.
        if rewritten_after(Ts::ZERO).is_none() {
            return Ok(None);
        }
        let start = match base {
            Some(start) => start,
            None => {
                let choosing = log.timeline.choice_for(&log.when, &log.keys, &log.policy);
                choosing.await?.base.map_or(Ts::ZERO, |base| base.ts)
            }
        };
        let table = rewritten_after(start).filter(|_| start < to);
        if table.is_some() && br::has_older_writer(log.timeline.archive(), start).await? {
            return Ok(table);
        }
        Ok(None)
    }

    /// Judges the rows that were opened from [`Catalog::rows`], together with this catalog. Omits the [warnings](Catalog::warnings) of
    /// the catalog.
    pub fn judge(&self, rows: Option<&CheckedState>) -> Judgement {
        let changes = &self.source.timeline().archive().catalog().unlogged;
        let judged = rows.map(|rows| Judgement::of_rows(rows, changes));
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

async fn read_records(
    data: Option<&PastData>,
    backup: Option<&TableBackup>,
    [_, to]: [Ts; 2],
) -> Result<Records, Failure> {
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
    if let Some(data) = data {
        let keys = source::catalog_keys();
        let visiting = data.visit_versions(&keys, [start, to], records);
        records = Box::pin(data.while_read(visiting)).await?;
    }
    records.finish()
}

fn describe_flashback(job: &DdlJob) -> String {
    format!(
        "FLASHBACK CLUSTER has changed rows and definitions without logging at {}; use `--at` with an earlier time, or with one after the next snapshot",
        time::line(job.started)
    )
}

fn parse_table(json: &[u8]) -> Result<catalog::Table, Failure> {
    catalog::Table::parse(json).map_err(|error| decoding_failure(&error))
}
