//! `tables undo`: writes the SQL that undoes a transaction or a period, and lists the rows that were changed again.

use std::fmt;
use std::path::PathBuf;

use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time::{self, Point};
use pitr_tables::undo::{self, Commit, Request, Scope, Selection};
use pitr_tables::{Name, Since, Zone};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{catalog, finish, one_line, warn};
use super::history::Columns;
use crate::cli::Outcome;
use crate::cli::args::OutputArgs;
use crate::cli::output::Lines;
use crate::cli::past_args::PastArgs;
use crate::cli::present_args::PresentArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr tables undo --transaction 462381923817439233 --to undo.sql -s s3://BUCKET/prod
  tikv-pitr tables undo shop.orders --transaction 462381923817439233 --only columns --to undo.sql -s s3://BUCKET/prod
  tikv-pitr tables undo shop --since 20:48 --until 20:51 --to undo.sql -s s3://BUCKET/prod

Nothing is executed: review the file, and run it with
`mysql --default-character-set=utf8mb4 < undo.sql`. Rows that were changed again get no statement,
and are written to `undo.sql.conflicts.jsonl`. A statement also skips a row that differs when the
file runs. Foreign keys are not checked and do not cascade.";

/// Arguments of `tables undo`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Undo only these tables: `DB.TABLE`, or `DB` for all its tables. Default: all that the transactions changed.
    #[arg(value_name = "NAME", required_unless_present = "transactions")]
    names: Vec<Name>,
    /// Write the SQL to this file. Only the file of an earlier undo is replaced.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Undo the transaction with this commit TSO, as `tables history` prints it; can be repeated. If two have the same, append `/` and the
    /// start TSO.
    #[arg(long = "transaction", value_name = "TSO", value_parser = transaction, required_unless_present = "since", conflicts_with_all = ["since", "until"])]
    transactions: Vec<Commit>,
    /// Undo all changes after this time: a date and time, `20:48`, `-10m`, Unix time, a TSO, or the name of a pin.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Keep the changes after this time. Default: now, so that valid changes since `--since` are undone too.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Undo only the `columns` that were changed, so that later changes of others are no conflict, or only the `deletions`.
    #[arg(long, value_enum, value_name = "PART")]
    only: Option<Only>,
    /// The zone in which the application writes, for generated columns that depend on it. Default: the global zone of the server.
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<Zone>,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    present: PresentArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Only {
    Columns,
    Deletions,
}

/// A row in conflict, or the result. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(in crate::cli) enum Line {
    /// A row that is not restored, because of a later change.
    Conflict {
        /// `DB.TABLE`, quoted where necessary.
        name: String,
        /// Its primary key. Without one, its `_tidb_rowid` and all its columns.
        row: Columns,
        /// The commit of a later change of it, or of a row on which it depends.
        changed: time::Shown,
    },
    /// The result: the last line.
    Total {
        /// The time whose rows are restored.
        since: time::Shown,
        /// The end of the undone changes.
        until: time::Shown,
        /// The value of `--to`.
        to: String,
        /// The number of rows that the SQL inserts again.
        inserts: u64,
        /// The number of rows that it changes back.
        updates: u64,
        /// The number of rows that it deletes.
        deletes: u64,
        /// The number of rows in conflict.
        conflicts: u64,
        /// The file with their old, wrong and present values; null if there are none.
        conflicts_file: Option<String>,
        /// The number of rows that have their old values again, and need no statement.
        already_restored: u64,
        /// The tables that the undone changes have reached.
        tables: Vec<String>,
        /// Whether the SQL is proven to restore the rows of the cluster.
        verified: bool,
        /// The same as `verified`.
        exact: bool,
    },
}

fn transaction(text: &str) -> Result<Commit, String> {
    let tso = |text: &str| match text.parse::<u64>() {
        Ok(tso) if tso > 0 => Ok(Ts::new(tso)),
        _ => Err("use the TSO at the start of a line of `tables history`".to_owned()),
    };
    let (committed, started) = match text.split_once('/') {
        Some((committed, started)) => (tso(committed)?, Some(tso(started)?)),
        None => (tso(text)?, None),
    };
    Ok(Commit { committed, started })
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let (past, now) = (&args.past, time::local_now());
    let commits = Some(args.transactions).filter(|all| !all.is_empty());
    let transactions = commits.map(Selection::Transactions);
    let since = match &transactions {
        Some(transactions) => transactions.period()[0],
        None => {
            let text = args.since.as_deref().unwrap_or_default();
            past.start_point(text).await?.resolve(now, None)?
        }
    };
    let until = past.point(args.until.as_deref()).await?;
    // Conflicts are found up to the present, also after `--until`.
    let end = until.clone().filter(|point| *point == Point::Latest);
    let catalog = catalog(past, &args.present, Since::At(Point::Tso(since)), end).await?;
    let latest = Some(catalog.period()[1]);
    // What was committed during the wait, such as a manual repair, is not part of the accident.
    let called = args.present.awaited().map_or(Point::Latest, Point::Tso);
    let until = until.unwrap_or(called).resolve(now, latest)?;
    let request = Request {
        names: args.names,
        selection: transactions.unwrap_or(Selection::Period([since, until])),
        scope: match args.only {
            None => Scope::Rows,
            Some(Only::Columns) => Scope::Columns,
            Some(Only::Deletions) => Scope::Deletions,
        },
        zone: args.time_zone,
        to: args.to,
    };

    let (mut out, options) = (Lines::new(args.output.json), past.options());
    let writing = undo::run(&catalog, &request, &options, |conflict| {
        out.print(&Line::Conflict {
            name: conflict.name.to_string(),
            row: conflict.row.into(),
            changed: time::show(conflict.changed),
        })
    });
    let written = Box::pin(writing).await?;
    out.flush();
    warn(&written.warnings);

    let ([since, until], counts) = (request.selection.period(), written.counts);
    let verified = written.is_exact && args.present.is_reached(catalog.period()[1]);
    out.print(&Line::Total {
        since: time::show(since),
        until: time::show(until),
        to: request.to.display().to_string(),
        inserts: counts.inserts,
        updates: counts.updates,
        deletes: counts.deletes,
        conflicts: counts.conflicts,
        conflicts_file: (counts.conflicts > 0)
            .then(|| undo::conflicts_path(&request.to).display().to_string()),
        already_restored: counts.already_restored,
        tables: written.tables.keys().map(Name::to_string).collect(),
        verified,
        exact: verified,
    })?;
    finish(written.doubt, &catalog, past, &args.present)
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Conflict { name, row, changed } => write!(
                f,
                "conflict with the change at {} {}  {}  {row}",
                changed.tso,
                changed.local,
                one_line(name)
            ),
            Line::Total {
                to,
                inserts,
                updates,
                deletes,
                conflicts,
                conflicts_file,
                already_restored,
                tables,
                ..
            } => {
                write!(
                    f,
                    "wrote {to} with {}, {} and {} in {}",
                    counted(inserts, "insert"),
                    counted(updates, "update"),
                    counted(deletes, "delete"),
                    one_line(&tables.join(", "))
                )?;
                if *already_restored > 0 {
                    write!(f, "; {} already restored", counted(already_restored, "row"))?;
                }
                write!(f, "; {} in conflict", counted(conflicts, "row"))?;
                if let Some(file) = conflicts_file {
                    write!(f, ", see {file}")?;
                }
                f.write_str(". Nothing was executed")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_its_commit_and_optionally_its_start() {
        let committed = Ts::new(20);
        for (text, started) in [("20", None), ("20/15", Some(Ts::new(15)))] {
            let expected = Commit { committed, started };
            assert_eq!(transaction(text), Ok(expected));
        }
        for text in ["", "0", "20/", "-1h", "20/15/1"] {
            assert!(transaction(text).is_err(), "{text}");
        }
    }
}
