//! Writes the SQL that undoes a transaction or a period. Nothing is executed.
//!
//! Later changes are protected twice. A row that the archive shows to have changed again is a conflict, and gets no statement. Every
//! statement also requires the values that the undone changes left, which protects what is written after the end of the archive.
//!
//! ```text
//! scope.rs        which tables, and whether their definitions allow an undo
//! journal.rs      collects each row before and after the period, and later changes
//! bounds.rs       the transactions that the period just misses
//! unique_keys.rs  the values of unique keys, by which rows depend on each other
//! order.rs        finds the conflicts, and an order that violates no unique key
//! statements.rs   the guarded statement for a row
//! script.rs       the file: its session, its check of the definitions, its transactions and its count
//! ```

mod bounds;
mod journal;
mod order;
mod scope;
mod script;
mod statements;
mod unique_keys;

use std::path::PathBuf;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::time;
use pitr_operations::past::Options;

use self::journal::Journal;
use self::script::Script;
use crate::changes::spill::Spill;
use crate::changes::{ShownRow, collect, open, ranges_of, source_of, unblock};
use crate::{Catalog, Name};

/// The changes that are undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    /// Those of one transaction.
    Transaction {
        /// When it was committed.
        committed: Ts,
        /// When it began. It is needed if another one has the same commit.
        started: Option<Ts>,
    },
    /// All after the first time, up to and including the second.
    Period([Ts; 2]),
}

impl Selection {
    /// The time whose rows are restored, and that of the last change that is undone.
    pub fn period(self) -> [Ts; 2] {
        match self {
            Selection::Transaction { committed, .. } => [committed.prev(), committed],
            Selection::Period(period) => period,
        }
    }
}

/// What is undone, and where the SQL is written.
#[derive(Clone, Debug)]
pub struct Request {
    /// Tables, or databases for all their tables.
    pub names: Vec<Name>,
    /// Their changes.
    pub selection: Selection,
    /// A file that does not exist, or that an earlier undo wrote.
    pub to: PathBuf,
}

/// A row that is not restored, because of a later change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Its table.
    pub name: Name,
    /// Its primary key. Without one, its `_tidb_rowid` and all its columns.
    pub row: ShownRow,
    /// The commit of a later change of it, or of a row that has one of its unique values.
    pub changed: Ts,
}

/// The numbers of rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Those that the SQL inserts again.
    pub inserts: u64,
    /// Those that it changes back.
    pub updates: u64,
    /// Those that it deletes.
    pub deletes: u64,
    /// Those that it leaves alone.
    pub conflicts: u64,
}

impl Counts {
    /// The rows that the SQL changes, if none has changed after the end of the archive.
    pub fn expected(&self) -> u64 {
        self.inserts + self.updates + self.deletes
    }
}

/// A written file.
#[derive(Debug)]
pub struct Written {
    /// What it does.
    pub counts: Counts,
    /// What the user has to know, besides the warnings of the catalog.
    pub warnings: Vec<String>,
    /// Why the rows may differ from those of the cluster. The caller returns it after reporting the result.
    pub doubt: Option<Failure>,
}

/// Writes the file, and then reports each conflict. The period of the catalog must extend to the end of the archive.
pub async fn run(
    catalog: &Catalog,
    request: &Request,
    options: &Options,
    report: impl FnMut(Conflict) -> Result<(), Failure>,
) -> Result<Written, Failure> {
    let [since, until] = request.selection.period();
    check_period([since, until], catalog.period())?;
    let period = [since, catalog.period()[1]];
    let (tables, mut warnings) = scope::select(catalog, &request.names, since).await?;
    let mut script = Script::create(&request.to, catalog.is_confidential(&tables))?;

    let data = open(source_of(catalog, &tables, period).await?, options.clone()).await?;
    let spill = Spill::create(data.scratch_dir())?;
    let journal = Journal::new(&tables, request.selection, spill)?;
    let mut journal = collect(&data, &ranges_of(&tables), period, journal).await?;
    let judgement = catalog.judge(Some(data.plan()));

    let is_exact = judgement.doubt.is_none();
    let (journal, counts, notes) = unblock(&data, move || {
        journal.finish()?;
        let edited = journal.edited_tables()?;
        script.begin([since, until, period[1]], &edited, is_exact)?;
        let (counts, notes) = order::write(&journal, &mut script)?;
        if counts == Counts::default() {
            return Err(nothing_to_undo([since, until], &journal));
        }
        script.publish(&counts)?;
        Ok((journal, counts, notes))
    })
    .await?;
    order::report_conflicts(&journal, report)?;

    warnings.extend(journal.near_misses.warnings());
    warnings.extend(notes);
    warnings.extend(judgement.warnings);
    Ok(Written {
        counts,
        warnings,
        doubt: judgement.doubt,
    })
}

/// Undoing only the part that the archive has would look like success.
fn check_period([since, until]: [Ts; 2], [first, last]: [Ts; 2]) -> Result<(), Failure> {
    let (what, action) = if since < first {
        let first = time::line(first);
        (
            format!("the archive has no complete log before {first}"),
            "choose a later time, or get the earlier rows with `tikv-pitr tables export`",
        )
    } else if until > last {
        let last = time::line(last);
        (
            format!("the changes to undo end after the archive, which ends at {last}"),
            "specify an earlier end, or run the command again when the log has reached that time",
        )
    } else if until <= since {
        (
            "the period is empty".to_owned(),
            "set `--since` to a time before the first wrong change, and `--until` to one after the last",
        )
    } else {
        return Ok(());
    };
    Err(Failure::new(Code::BadTime, what).action(action))
}

fn nothing_to_undo(period: [Ts; 2], journal: &Journal) -> Failure {
    let [since, until] = period.map(time::line);
    let what = format!("no row of these tables differs between {since} and {until}");
    let parts = [vec![what], journal.near_misses.warnings()].concat();
    Failure::new(Code::NoChangedRows, parts.join("; "))
}

#[cfg(test)]
mod tests;
