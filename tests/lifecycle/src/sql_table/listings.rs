//! Compares `tables ls`, `tables ddl` and the `tables history` of a row with the model, for a catalog that another step has read.

use pitr_format::Ts;
use pitr_tables::Catalog;
use pitr_tables::catalog::Change as Ending;
use pitr_tables::changes::{self, Change, RowVersion};

use super::{SqlTable, table_name};
use crate::{Invariant, Violation, World};

/// A line of `tables ls`.
#[derive(Debug, PartialEq, Eq)]
struct Listed {
    id: i64,
    /// `None` unless it follows the start of the period. Whether an earlier time is known depends on the snapshot.
    created: Option<Ts>,
    last: Ts,
    /// When and how it ended, and the id of the job.
    ending: Option<(Ts, Ending, Option<i64>)>,
}

impl SqlTable {
    fn listed_in(&self, [from, to]: [Ts; 2]) -> Vec<Listed> {
        let job_at = |at: Ts| self.jobs.iter().find(|job| job.finished == at);
        self.generations
            .iter()
            .filter(|table| table.created <= to && table.dropped.is_none_or(|at| at > from))
            .map(|table| {
                let dropped = table.dropped.filter(|at| *at <= to);
                Listed {
                    id: table.id,
                    created: (table.created > from).then_some(table.created),
                    last: dropped.map_or(to, |at| at.prev()),
                    ending: dropped.map(|at| (at, Ending::Dropped, job_at(at).map(|job| job.id))),
                }
            })
            .collect()
    }

    /// The versions of a row of the newest table in a period, newest first.
    fn versions_of_row(&self, id: i64, [from, to]: [Ts; 2]) -> Vec<RowVersion> {
        let newest = self.generations.iter().rfind(|table| table.created <= to);
        let written = newest.into_iter().flat_map(|table| &table.changes);
        let mut versions = Vec::new();
        let mut current: Option<&String> = None;
        for (at, _, note) in written.filter(|(at, row, _)| *row == id && *at <= to) {
            if *at <= from {
                versions.clear();
            }
            let change = match (current, note.as_ref()) {
                (_, new) if *at <= from => new.map(|new| (Change::Initial, new)),
                (None, new) => new.map(|new| (Change::Insert, new)),
                (Some(old), None) => Some((Change::Delete, old)),
                (Some(old), Some(new)) => (old != new).then_some((Change::Update, new)),
            };
            versions.extend(change.map(|(change, shown)| RowVersion {
                committed: from.max(*at),
                change,
                values: vec![
                    ("id".to_owned(), Some(id.to_string())),
                    ("note".to_owned(), Some(shown.clone())),
                ],
            }));
            current = note.as_ref();
        }
        versions.reverse();
        versions
    }
}

impl World {
    /// `tables ls` and `tables ddl` with the name of the table.
    pub(super) async fn check_listings(&self, catalog: &Catalog) -> Result<(), Violation> {
        let (name, [from, to]) = (table_name(), catalog.period());
        let generations = catalog.generations(Some(&name)).unwrap_or_default();
        let found = Vec::from_iter(generations.iter().map(|table| Listed {
            id: table.id,
            created: table.created.filter(|at| *at > from),
            last: table.last,
            ending: table.ending.as_ref().map(|ending| {
                let job = ending.job.as_ref().map(|job| job.id);
                (ending.at, ending.change.clone(), job)
            }),
        }));
        let expected = self.model.table.listed_in([from, to]);
        if found != expected {
            let what =
                format!("the tables from {from} to {to} are {found:?} instead of {expected:?}");
            return Invariant::RightOrRefused.violated(what);
        }

        // A job that finished exactly at the start is listed only if the snapshot is older.
        let mut jobs = catalog.jobs(Some(&name));
        jobs.retain(|job| job.finished != from);
        let statements = match Box::pin(catalog.statements(&jobs)).await {
            Ok(statements) => statements,
            Err(failure) => return self.check_further_read(to, &failure),
        };
        let found: Vec<_> = jobs
            .iter()
            .zip(&statements)
            .map(|(job, text)| {
                let table = job.table_ids.first().copied();
                (job.id, table, job.started, job.finished, text.as_str())
            })
            .collect();
        let all = self.model.table.jobs.iter();
        let expected: Vec<_> = all
            .filter(|job| job.table.is_some() && from < job.finished && job.finished <= to)
            .map(|job| {
                let text = job.statement.text();
                (job.id, job.table, job.submitted, job.finished, text)
            })
            .collect();
        if found != expected {
            let what =
                format!("the DDL jobs from {from} to {to} are {found:?} instead of {expected:?}");
            return Invariant::RightOrRefused.violated(what);
        }
        Ok(())
    }

    /// `tables history` with a primary key.
    pub(super) async fn check_row_history(
        &self,
        catalog: &Catalog,
        id: i64,
    ) -> Result<(), Violation> {
        let (name, key, options) = (table_name(), [id.to_string()], self.table_options());
        let [from, to] = catalog.period();
        let reading = changes::versions_of_row(catalog, &name, &key, usize::MAX, &options);
        let found = match Box::pin(reading).await {
            Ok(listing) => listing.entries,
            Err(failure) => return self.check_further_read(to, &failure),
        };
        let expected = self.model.table.versions_of_row(id, [from, to]);
        if found != expected {
            let what = format!(
                "the versions of the row {id} from {from} to {to} are {found:?} instead of {expected:?}"
            );
            return Invariant::RightOrRefused.violated(what);
        }
        Ok(())
    }
}
