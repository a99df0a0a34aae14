//! Loads the definitions and the counters of tables, of which the catalog holds only summaries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pitr_buckets::storage;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_queries::scan::Found;
use pitr_rows::catalog::{self, Counters};
use pitr_rows::keys::{Counter, MetaKey};

use super::records::{Summary, Version};
use super::{Catalog, Generation, Kind, get, omitted};
use crate::table::decoding_failure;
use crate::{Judgement, Name, Selected, Table, TableVersion};

/// How many ids of tables a message names.
const MAX_NAMED_IDS: usize = 10;

impl Catalog {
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
            is_unproven: false,
        }
    }

    /// What a name referred to just before it was last dropped or truncated. If it never was, at its last time in the period.
    pub async fn select(&self, name: &Name) -> Result<Selected, Failure> {
        let Some(generation) = self.generations.to_export(name) else {
            return Err(self.not_found(Some(name)));
        };
        let mut selected = self.load(generation).await?;
        let [start, end] = self.period;
        if generation.kind == Kind::Database {
            let losses = self.losses_in(generation);
            selected.completeness.warnings.extend(losses);
        }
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

    /// Names the tables that a database has lost one by one, before its last time.
    fn losses_in(&self, database: &Generation) -> Vec<String> {
        let is_own = |it: &&Generation| it.kind == Kind::Table && it.database_id == database.id;
        let tables = self.generations.all.iter().filter(is_own);
        let mut lost: Vec<_> = tables
            .filter(|it| it.is_lost() && it.last < database.last)
            .collect();
        lost.sort_by_key(|it| Reverse(it.last));

        let describe = |table: &&Generation| {
            let (name, ending) = (table.name.to_string(), table.ending.as_ref()?);
            Some(format!(
                "{name} was {} at {}, so its earlier rows are not in this export; export {} with `--at {}`",
                ending.change.as_str(),
                time::show(ending.at).local,
                storage::quoted(&name),
                time::argument(table.last)
            ))
        };
        let mut warnings: Vec<_> = lost
            .iter()
            .take(MAX_NAMED_IDS)
            .filter_map(describe)
            .collect();
        if let Some(oldest) = lost.get(MAX_NAMED_IDS..).and_then(<[_]>::last) {
            warnings.push(format!(
                "{} more were dropped or truncated, which `tables ls --deleted` lists; `--at {}` is before all of them",
                lost.len() - MAX_NAMED_IDS,
                time::argument(oldest.last)
            ));
        }
        warnings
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
            is_database: generation.kind == Kind::Database,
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
}

fn parse_table(json: &[u8]) -> Result<catalog::Table, Failure> {
    catalog::Table::parse_or_outline(json).map_err(|error| decoding_failure(&error))
}
