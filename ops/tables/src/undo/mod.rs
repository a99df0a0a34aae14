//! Writes the SQL that undoes transactions or a period. Nothing is executed.
//!
//! Later changes are protected twice. A row whose values at the end of the archive are not those that the undone changes left is a
//! conflict, and gets no statement. Every statement also requires these values, which protects what is written after that.
//!
//! ```text
//! selection.rs    which changes
//! scope.rs        which tables, and whether their definitions allow an undo
//! target.rs       one of these tables
//! journal.rs      collects the history of each changed row
//! edit.rs         that history, and what can be done about it
//! bounds.rs       the transactions that the period just misses
//! moves.rs        the rows that got another key
//! unique_keys.rs  the values of keys, by which rows depend on each other
//! order.rs        finds the conflicts, and an order that violates no unique key
//! statements.rs   the guarded statements
//! script.rs       the SQL file: its session, its check of the definitions, its transactions and its count
//! conflicts.rs    the file of conflicts
//! output_file.rs  how both are written
//! ```

mod bounds;
mod conflicts;
mod edit;
mod journal;
mod lookup;
mod moves;
mod order;
mod output_file;
mod scope;
mod script;
mod selection;
mod similarity;
mod statements;
mod target;
mod unique_keys;

use std::collections::BTreeMap;
use std::path::PathBuf;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_queries::Options;

pub use self::conflicts::{Conflict, path_beside as conflicts_path};
use self::journal::Journal;
use self::output_file::OutputFile;
use self::script::Script;
pub use self::selection::{Commit, Selection};
use crate::changes::spill::Spill;
use crate::changes::{collect, open, ranges_of, source_of, unblock};
use crate::{Catalog, Judgement, Name, Zone};

/// What is undone of the selected changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// Whole rows. Any later change of a row is a conflict.
    #[default]
    Rows,
    /// The columns that were changed. Later changes of the others remain.
    Columns,
    /// Deleted rows come back as they were deleted. Nothing else changes.
    Deletions,
}

/// What is undone, and where the SQL is written.
#[derive(Clone, Debug)]
pub struct Request {
    /// Tables, or databases for all their tables. If empty, those that the selected transactions changed.
    pub names: Vec<Name>,
    /// Their changes.
    pub selection: Selection,
    /// Which part of these.
    pub scope: Scope,
    /// The zone in which the application writes, if it is not the global one of the server.
    pub zone: Option<Zone>,
    /// A file that does not exist, or that an earlier undo wrote.
    pub to: PathBuf,
}

/// The numbers of rows. A row that was moved to another key counts as inserted and as deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Those that the SQL inserts again.
    pub inserts: u64,
    /// Those that it changes back.
    pub updates: u64,
    /// Those that it deletes.
    pub deletes: u64,
    /// Those that it leaves wrong.
    pub conflicts: u64,
    /// Those that have their old values again.
    pub already_restored: u64,
}

impl Counts {
    /// The rows that the SQL changes, if none has changed after the end of the archive.
    pub fn expected(&self) -> u64 {
        self.inserts + self.updates + self.deletes
    }

    fn plus(self, other: &Counts) -> Counts {
        Counts {
            inserts: self.inserts + other.inserts,
            updates: self.updates + other.updates,
            deletes: self.deletes + other.deletes,
            conflicts: self.conflicts + other.conflicts,
            already_restored: self.already_restored + other.already_restored,
        }
    }
}

/// A written file.
#[derive(Debug, Default)]
pub struct Written {
    /// What it does.
    pub counts: Counts,
    /// The same for each table that the undone changes have reached.
    pub tables: BTreeMap<Name, Counts>,
    /// What the user has to know, besides the warnings of the catalog.
    pub warnings: Vec<String>,
    /// Why the rows may differ from those of the cluster. The caller returns it after reporting the result.
    pub doubt: Option<Failure>,
    /// Whether the SQL is proven to restore the rows of the cluster.
    pub is_exact: bool,
}

/// Writes the files, and then reports each conflict. The period of the catalog must extend to the end of the archive.
pub async fn run(
    catalog: &Catalog,
    request: &Request,
    options: &Options,
    report: impl FnMut(Conflict) -> Result<(), Failure>,
) -> Result<Written, Failure> {
    let [since, until] = request.selection.period();
    check_period([since, until], catalog.period())?;
    let period = [since, catalog.period()[1]];
    let (tables, mut judgement) = Box::pin(scope::select(catalog, request, options)).await?;
    let is_private = catalog.is_confidential(&tables);
    let script = Script::create(&request.to, is_private)?;
    let conflicts = conflicts::create(&request.to, is_private)?;

    let read = Box::pin(scope::with_relatives(catalog, &tables, &mut judgement)).await?;
    let data = open(source_of(catalog, &read, period).await?, options.clone()).await?;
    let mut journal = Journal::new(&tables, request, Spill::create(data.scratch_dir())?)?;
    journal.observe(&read, request.zone.as_ref())?;
    let mut journal = collect(&data, &ranges_of(&read), period, journal).await?;
    request.selection.require_found(&journal.transactions)?;
    if !request.names.is_empty() {
        let others = scope::other_tables(catalog, &tables, &journal.transactions, options);
        judgement.warnings.extend(Box::pin(others).await);
    }
    judgement.merge(catalog.judge(Some(data.plan())));

    let is_exact = judgement.is_exact();
    let (journal, mut written) = unblock(&data, move || {
        let times = [since, until, period[1]];
        let written = write_files(&mut journal, script, conflicts, times, is_exact)?;
        Ok((journal, written))
    })
    .await?;
    conflicts::report(&journal, report)?;

    judgement.add_doubt(written.doubt.take());
    written.is_exact = judgement.is_exact();
    written.warnings.extend(judgement.warnings);
    written.doubt = judgement.doubt;
    Ok(written)
}

/// `times` are the undone period and the end of the archive.
fn write_files(
    journal: &mut Journal,
    mut script: Script,
    conflicts: OutputFile,
    times: [Ts; 3],
    is_exact: bool,
) -> Result<Written, Failure> {
    journal.finish()?;
    let mut warnings = journal.near_misses.warnings();
    if journal.moved_rows > 0 {
        warnings.push(format!(
            "the undo leaves out {} that the same transaction inserted again under another key; omit `--only` to move them back",
            counted(journal.moved_rows, "deleted row")
        ));
    }
    let edited = journal.edited_tables()?;
    if edited.is_empty() {
        return Err(nothing_to_undo(journal.scope, times, warnings));
    }

    script.begin(times, &edited, is_exact)?;
    let (tables, retyped) = order::write(journal, &mut script)?;
    let counts = tables.values().fold(Counts::default(), Counts::plus);
    conflicts::write(journal, conflicts)?;
    script.publish(&counts)?;

    let mut of_values = Judgement::default();
    if let Some(what) = retyped {
        of_values.note_changed_values(what);
    }
    warnings.append(&mut of_values.warnings);
    warnings.extend(scope::warnings_about(journal, &edited));
    Ok(Written {
        counts,
        tables,
        warnings,
        is_exact: is_exact && of_values.is_exact(),
        doubt: of_values.doubt,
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

fn nothing_to_undo(scope: Scope, times: [Ts; 3], warnings: Vec<String>) -> Failure {
    let [since, until, _] = times.map(time::line);
    let verb = if scope == Scope::Deletions {
        "was deleted"
    } else {
        "differs"
    };
    let what = format!("no row of these tables {verb} between {since} and {until}");
    Failure::new(
        Code::NoChangedRows,
        [vec![what], warnings].concat().join("; "),
    )
}

#[cfg(test)]
mod tests;
