//! Derives from the records of the catalog when each name referred to which id, and which of them a name selects.
//!
//! The times come from the records and not from the jobs, which finish later. A table counts until its record is deleted: servers with
//! an older schema can still commit while it is being dropped, and its columns do not change meanwhile.

use std::collections::HashMap;
use std::sync::Arc;

use pitr_format::Ts;
use pitr_rows::catalog::Database;
use pitr_rows::job::JobKind;

use super::records::{DdlJob, Kind, Records, Summary, Version};
use crate::Name;

/// One id under one name.
#[derive(Clone, Debug)]
pub struct Generation {
    /// What it is.
    pub kind: Kind,
    /// Its name.
    pub name: Name,
    /// Its id.
    pub id: i64,
    /// The id of its database.
    pub database_id: i64,
    /// The number of its partitions at `last`.
    pub partitions: usize,
    /// When it got the name; `None` if that precedes the snapshot.
    pub created: Option<Ts>,
    /// The last point in time of the period at which it had the name.
    pub last: Ts,
    /// `None` if it lasts to the end of the period.
    pub ending: Option<Ending>,
}

/// How a generation ended.
#[derive(Clone, Debug)]
pub struct Ending {
    /// The commit.
    pub at: Ts,
    /// What happened.
    pub change: Change,
    /// `None` if the job had not finished at the end of the period.
    pub job: Option<Arc<DdlJob>>,
}

/// See [`Ending`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// It was dropped, alone or with its database.
    Dropped,
    /// An empty table took its name.
    Truncated,
    /// It got this name.
    Renamed(Name),
    /// Another id took its name without a loss of rows: after a repartitioning, an exchange or `CREATE OR REPLACE VIEW`.
    Replaced,
}

impl Change {
    /// The participle that describes it.
    pub fn as_str(&self) -> &'static str {
        match self {
            Change::Dropped => "dropped",
            Change::Truncated => "truncated",
            Change::Renamed(_) => "renamed",
            Change::Replaced => "replaced",
        }
    }
}

impl Generation {
    /// Its tables at its last time, by name, and those that are left out. A database has only what statements could use then. A named
    /// table counts in any state, so that it can be read just before its record is deleted.
    pub(super) fn tables<'a>(
        &self,
        records: &'a Records,
    ) -> (Vec<&'a Version<Summary>>, Vec<&'a Version<Summary>>) {
        let is_database = self.kind == Kind::Database;
        let is_selected = |version: &&Version<Summary>| {
            let is_named = is_database || version.value.id == self.id;
            is_named && version.database == self.database_id && version.contains(self.last)
        };
        let versions = records.tables.values().flatten();
        let mut selected: Vec<_> = versions.filter(is_selected).collect();
        selected.sort_by(|left, right| left.value.name.cmp(&right.value.name));
        selected
            .into_iter()
            .partition(|version| !is_database || version.value.is_public)
    }

    pub(super) fn is_lost(&self) -> bool {
        let change = self.ending.as_ref().map(|ending| &ending.change);
        matches!(change, Some(Change::Dropped | Change::Truncated))
    }
}

/// The generations of a period, ordered by name and then by time.
pub(super) struct Generations {
    pub all: Vec<Generation>,
    /// How many are left out because their database is not known.
    pub without_database: usize,
}

impl Generations {
    pub fn of(records: &Records, [from, to]: [Ts; 2]) -> Self {
        let (mut all, mut without_database) = (Vec::new(), 0);
        for versions in records.databases.values() {
            let runs = versions.chunk_by(|earlier, later| earlier.until == later.from);
            all.extend(runs.filter_map(|run| of_database(records, run, to)));
        }

        let tables = Tables::of(records);
        for versions in records.tables.values() {
            for run in versions.chunk_by(continues) {
                match tables.generation(run, to) {
                    Some(generation) => all.push(generation),
                    None => without_database += 1,
                }
            }
        }
        all.retain(|generation| generation.last >= from);
        all.sort_by(|left, right| (&left.name, left.last).cmp(&(&right.name, right.last)));
        Generations {
            all,
            without_database,
        }
    }

    /// The newest generation that was dropped or truncated, else the newest one.
    pub fn to_export(&self, name: &Name) -> Option<&Generation> {
        let named = self.all.iter().filter(|it| name.matches(&it.name));
        named.max_by_key(|it| (it.is_lost(), it.last))
    }

    /// The newest generation of a name, followed through its renames.
    pub fn newest(&self, name: &Name) -> Option<&Generation> {
        let named = self.all.iter().filter(|it| name.matches(&it.name));
        Some(self.after_renames(named.max_by_key(|it| it.last)?))
    }

    pub fn after_renames<'a>(&'a self, mut generation: &'a Generation) -> &'a Generation {
        while let Some(renamed) = self.successor(generation) {
            generation = renamed;
        }
        generation
    }

    fn successor(&self, generation: &Generation) -> Option<&Generation> {
        let created = Some(generation.ending.as_ref()?.at);
        let mut all = self.all.iter();
        all.find(|it| (it.kind, it.id, it.created) == (generation.kind, generation.id, created))
    }
}

fn continues(earlier: &Version<Summary>, later: &Version<Summary>) -> bool {
    earlier.until == later.from
        && earlier.database == later.database
        && earlier.value.name == later.value.name
}

fn unless(time: Ts, none: Ts) -> Option<Ts> {
    (time != none).then_some(time)
}

fn drops_database(job: &DdlJob, id: i64) -> bool {
    job.kind == JobKind::DROP_DATABASE && job.database_id == id
}

fn of_database(records: &Records, run: &[Version<Arc<Database>>], to: Ts) -> Option<Generation> {
    let (first, last) = (run.first()?, run.last()?);
    let id = last.database;
    Some(Generation {
        kind: Kind::Database,
        name: Name {
            database: last.value.name.original.clone(),
            table: None,
        },
        id,
        database_id: id,
        partitions: 0,
        created: unless(first.from, Ts::ZERO),
        last: last.until.prev().min(to),
        ending: unless(last.until, Ts::MAX).map(|at| Ending {
            at,
            change: Change::Dropped,
            job: records.job_of(at, |job| drops_database(job, id)).cloned(),
        }),
    })
}

struct Tables<'a> {
    records: &'a Records,
    /// The id that a commit has written under a name in a database.
    written: HashMap<(Ts, i64, &'a str), i64>,
}

impl<'a> Tables<'a> {
    fn of(records: &'a Records) -> Self {
        let mut written = HashMap::new();
        for version in records.tables.values().flatten() {
            let key = (version.from, version.database, version.value.name.as_str());
            written.insert(key, version.value.id);
        }
        Tables { records, written }
    }

    /// Returns `None` if its database is not known.
    fn generation(&self, run: &'a [Version<Summary>], to: Ts) -> Option<Generation> {
        let (first, last) = (run.first()?, run.last()?);
        let time = last.until.prev().min(to);
        Some(Generation {
            kind: last.value.kind,
            name: self.name_at(last, time)?,
            id: last.value.id,
            database_id: last.database,
            partitions: last.value.partitions,
            created: unless(first.from, Ts::ZERO),
            last: time,
            ending: unless(last.until, Ts::MAX).map(|at| self.ending(last, at)),
        })
    }

    fn name_at(&self, version: &Version<Summary>, time: Ts) -> Option<Name> {
        let database = self.records.database_at(version.database, time)?;
        Some(Name {
            database: database.name.original.clone(),
            table: Some(version.value.name.clone()),
        })
    }

    fn ending(&self, last: &'a Version<Summary>, at: Ts) -> Ending {
        let Summary { id, name, .. } = &last.value;
        let replacement = self.written.get(&(at, last.database, name.as_str()));
        let job = self.records.job_of(at, |job| {
            job.table_ids.contains(id)
                || replacement.is_some_and(|id| job.table_ids.contains(id))
                || drops_database(job, last.database)
        });
        let mut versions = self.records.versions(*id).iter();
        let next = versions.find(|version| version.from == at);
        let change = match (next.and_then(|next| self.name_at(next, at)), replacement) {
            (Some(name), _) => Change::Renamed(name),
            (None, None) => Change::Dropped,
            _ if job.is_none_or(|job| job.kind == JobKind::TRUNCATE_TABLE) => Change::Truncated,
            _ => Change::Replaced,
        };
        Ending {
            at,
            change,
            job: job.cloned(),
        }
    }
}
