//! Runs `tables history` and `tables undo`. The SQL is applied to the rows of the model, including those that are not in the archive yet.

use std::collections::BTreeSet;
use std::fs;

use pitr_catalog::When;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::Point;
use pitr_reader::LogSource;
use pitr_tables::undo::{self, Request, Scope, Selection};
use pitr_tables::{Catalog, Since, changes};

use super::{Rows, SqlTable, table_name};
use crate::answers::{reports_loss, require_cause};
use crate::steps::Time;
use crate::{Invariant, Reply, Violation, World};

/// The undone period has at most so many changes. The others are later ones.
const UNDONE_CHANGES: usize = 3;

/// What the product has said.
struct Undone {
    /// The end of the archive.
    end: Ts,
    transactions: BTreeSet<Ts>,
    conflicts: BTreeSet<i64>,
    /// `None` if it found nothing to undo.
    sql: Option<String>,
    has_warned: bool,
    is_inexact: bool,
    catalog: Catalog,
}

impl SqlTable {
    /// The commits after a time that changed a row, each with its primary key.
    fn changes_after(&self, since: Ts) -> Vec<(Ts, i64)> {
        let note = |at: Ts, id: i64| self.rows_at(at).and_then(|mut rows| rows.remove(&id));
        let written = self.generations.iter().flat_map(|table| &table.changes);
        written
            .map(|(at, id, _)| (*at, *id))
            .filter(|(at, id)| *at > since && note(*at, *id) != note(at.prev(), *id))
            .collect()
    }
}

impl World {
    /// As [`Step::UndoTable`](crate::Step::UndoTable), but returns how the product has answered.
    pub fn undo_table(&self, since: Time) -> Result<Reply, Violation> {
        self.block_on(Box::pin(self.check_undo(since)))
    }

    pub(crate) async fn check_undo(&self, since: Time) -> Result<Reply, Violation> {
        let (table, since) = (&self.model.table, self.resolve(since));
        let changes = table.changes_after(since);
        let times = changes.iter().map(|(at, _)| *at).take(UNDONE_CHANGES);
        let until = times.filter(|at| *at <= self.checkpoint).max();
        let until = until.unwrap_or(self.checkpoint);
        let undone = match Box::pin(self.undo_once([since, until])).await {
            Ok(undone) => undone,
            Err(failure) => return require_cause(&failure).map(|()| Reply::Refused),
        };
        if undone.is_inexact {
            return Ok(Reply::Warned);
        }
        Box::pin(self.check_listings(&undone.catalog)).await?;
        if let Some((_, id)) = changes.first() {
            Box::pin(self.check_row_history(&undone.catalog, *id)).await?;
        }

        let [before, after, archived] =
            [since, until, undone.end].map(|at| table.rows_at(at).unwrap_or_default());
        let logged = changes.iter().filter(|(at, _)| *at <= undone.end);
        let transactions: BTreeSet<_> = logged.clone().map(|(at, _)| *at).collect();
        let ids = before.keys().chain(after.keys()).copied();
        let is_changed_again = |id: &i64| logged.clone().any(|(at, it)| *at > until && it == id);
        let is_as_left = |id: &i64| {
            archived.get(id) == after.get(id) && (after.contains_key(id) || !is_changed_again(id))
        };
        let wrong = ids.filter(|id| before.get(id) != after.get(id));
        let wrong: BTreeSet<_> = wrong
            .filter(|id| archived.get(id) != before.get(id))
            .collect();
        let conflicts: BTreeSet<_> = wrong.iter().copied().filter(|id| !is_as_left(id)).collect();

        // A row that was written after the end of the archive is only protected by the guard of its statement.
        let present = table.rows_at(Ts::MAX).unwrap_or_else(|| archived.clone());
        let mut rows = present.clone();
        for _run in 0..2 {
            execute(undone.sql.as_deref().unwrap_or_default(), &mut rows);
        }

        // A deletion and an insertion may be taken for a move, so a later change of one may keep both as they are.
        let is_half = |id: &i64| before.contains_key(id) != after.contains_key(id);
        let may_stay = |id: &i64| {
            let is_same_row = |other: &i64| {
                after
                    .get(other)
                    .is_some_and(|it| before.get(id) == Some(it))
            };
            let is_partner = |other: &i64| {
                is_half(id) && is_half(other)
                    || is_same_row(other)
                    || before
                        .get(other)
                        .is_some_and(|it| after.get(id) == Some(it))
            };
            changes
                .iter()
                .any(|(at, other)| *at > until && other != id && is_partner(other))
        };
        let mut expected = present.clone();
        for id in wrong.difference(&conflicts) {
            let has_stayed = may_stay(id) && rows.get(id) == present.get(id);
            if present.get(id) == after.get(id) && !has_stayed {
                expected.remove(id);
                expected.extend(before.get(id).map(|note| (*id, note.clone())));
            }
        }
        let mut own_conflicts = undone.conflicts.clone();
        own_conflicts.retain(|id| conflicts.contains(id) || !may_stay(id));

        let found = (&undone.transactions, &own_conflicts, &rows);
        let expected = (&transactions, &conflicts, &expected);
        if found != expected {
            let what = format!(
                "the transactions, conflicts and rows of the undo from {since} to {until} are {found:?} instead of {expected:?}"
            );
            return Invariant::RightOrRefused.violated(what);
        }
        self.counts.borrow_mut().exact += 1;
        Ok(match (undone.sql, undone.has_warned) {
            (None, _) => Reply::Refused,
            (_, true) => Reply::Warned,
            (_, false) => Reply::Complete,
        })
    }

    async fn undo_once(&self, period: [Ts; 2]) -> Result<Undone, Failure> {
        let options = self.table_options();
        let source = LogSource::at(self.timeline(self.shared()).await?, When::default());
        let since = Since::At(Point::Tso(period[0]));
        let catalog = Box::pin(Catalog::read(source.into(), since, &options)).await?;
        let name = table_name();
        let listing = changes::transactions(&catalog, &name, usize::MAX, &options);
        let listing = Box::pin(listing).await?;

        let (dir, mut conflicts) = (tempfile::tempdir().unwrap(), BTreeSet::new());
        let request = Request {
            names: vec![name],
            selection: Selection::Period(period),
            scope: Scope::Rows,
            zone: None,
            to: dir.path().join("undo.sql"),
        };
        let writing = undo::run(&catalog, &request, &options, |conflict| {
            let id = conflict.row[0].1.as_deref().unwrap();
            conflicts.insert(id.parse::<i64>().unwrap());
            Ok(())
        });
        let is_inexact = match Box::pin(writing).await {
            Ok(written) => reports_loss(written.doubt.as_ref()),
            Err(failure) if failure.code == Code::NoChangedRows => !listing.warnings.is_empty(),
            Err(failure) => return Err(failure),
        };
        Ok(Undone {
            end: catalog.period()[1],
            transactions: listing.entries.iter().map(|it| it.committed).collect(),
            conflicts,
            sql: fs::read_to_string(&request.to).ok(),
            has_warned: !(catalog.warnings().is_empty() && listing.warnings.is_empty()),
            is_inexact,
            catalog,
        })
    }
}

/// Runs the statements on the table. Their only numbers are primary keys, and their only strings are notes.
fn execute(sql: &str, rows: &mut Rows) {
    let (mut at_begin, mut changed) = (rows.clone(), 0);
    for statement in sql.split(";\n") {
        if statement.contains("BEGIN") {
            (at_begin, changed) = (rows.clone(), 0);
        } else if let Some(condition) = statement.strip_prefix("SET @statement = IF(@rows = ") {
            if numbers(condition)[0] != changed {
                rows.clone_from(&at_begin);
            }
        } else if let Some((verb, rest)) = statement.split_once(" `shop`.`orders` ") {
            changed += change_rows(verb, rest, rows);
        }
    }
}

/// Returns the number of changed rows.
fn change_rows(verb: &str, rest: &str, rows: &mut Rows) -> i64 {
    let (assignment, condition) = rest.split_once("WHERE").unwrap_or_default();
    let mut changed = 0;
    for id in BTreeSet::from_iter(numbers(rest)) {
        let own = format!("WHEN `id` = {id} THEN");
        let (guard, result) = match verb {
            "INSERT IGNORE INTO" => (None, Some(note_after(rest, &format!("({id},")))),
            "UPDATE IGNORE" => (
                Some(note_after(condition, &own)),
                Some(note_after(assignment, &own)),
            ),
            "DELETE FROM" => (Some(note_after(condition, &own)), None),
            _ => unreachable!("an unknown statement: {verb}"),
        };
        if rows.get(&id).map(String::as_str) == guard {
            rows.remove(&id);
            rows.extend(result.map(|note| (id, note.to_owned())));
            changed += 1;
        }
    }
    changed
}

fn numbers(text: &str) -> Vec<i64> {
    let words = text.split([' ', '(', ')', ',']);
    words.filter_map(|word| word.parse().ok()).collect()
}

/// The first note after `mark`. Without that, all rows have the same.
fn note_after<'a>(text: &'a str, mark: &str) -> &'a str {
    let rest = text.split_once(mark).map_or(text, |(_, rest)| rest);
    rest.split('\'').nth(1).unwrap()
}
