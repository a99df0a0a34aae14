//! `tables history`: the transactions that changed a table, or the versions of one row.

use std::collections::BTreeMap;
use std::fmt;

use pitr_notation::time;
use pitr_tables::changes::{self, Listing, ShownRow, describe_tables};
use pitr_tables::{Catalog, Name};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{Interval, Judged, catalog_in, finish, one_line, warn};
use crate::cli::Outcome;
use crate::cli::args::OutputArgs;
use crate::cli::output::{self, Lines};
use crate::cli::past_args::PastArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr tables history shop.orders --since -2h -s s3://BUCKET/prod
  tikv-pitr tables history shop.orders --row 4711 -s s3://BUCKET/prod

Transactions are listed largest first, and the versions of a row newest first. Each line begins with
the TSO of the commit, which `tables undo --transaction` accepts, and ends with the bounds of a
period that includes it. TIMESTAMP values are in UTC.";

/// Arguments of `tables history`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The table. Put a name with a dot into backticks, as in SQL.
    #[arg(value_name = "DB.TABLE")]
    name: Name,
    /// List the versions of the row with this primary key. Repeat it for each column of the key. Without a primary key, specify the
    /// `_tidb_rowid`.
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    row: Vec<String>,
    /// Print at most this many transactions or versions.
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    interval: Interval,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A transaction, or a version of a row. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(in crate::cli) enum Line {
    /// What a transaction did to the table. A row with a new clustered key or partition counts as deleted and as inserted.
    Transaction {
        /// When it was committed.
        committed: time::Shown,
        /// The last point in time before it: the `--since` of a period that includes it.
        before: time::Shown,
        /// When it began.
        started: time::Shown,
        /// The number of inserted rows.
        inserted: u64,
        /// The number of updated rows.
        updated: u64,
        /// The number of deleted rows.
        deleted: u64,
        /// The numbers of rows that it changed in other tables, by their names; null if that is not known.
        other_tables: Option<BTreeMap<String, u64>>,
        #[serde(skip)]
        other_tables_text: String,
    },
    /// A version of the row.
    Version {
        /// When it was committed; for `initial`, the start of the period.
        committed: time::Shown,
        /// `insert`, `update`, `delete`, or `initial` for the row at the start of the period.
        change: &'static str,
        /// The columns, except virtual ones; for `delete`, those of the deleted row.
        values: Columns,
    },
}

/// Values as `SELECT` shows them, by the names of their columns. Binary values are `0x` and hexadecimal digits.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub(in crate::cli) struct Columns {
    by_name: BTreeMap<String, Option<String>>,
    /// In the order of the table.
    #[serde(skip)]
    text: String,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let catalog = catalog_in(&args.past, &args.interval).await?;
    let (name, limit, options) = (&args.name, args.limit, args.past.options());
    if args.row.is_empty() {
        let listing = Box::pin(changes::transactions(&catalog, name, limit, &options)).await?;
        print(&args, &catalog, listing, |it| Line::Transaction {
            committed: time::show(it.committed),
            before: time::show(it.committed.prev()),
            started: time::show(it.started),
            inserted: it.inserted,
            updated: it.updated,
            deleted: it.deleted,
            other_tables_text: it
                .other_tables
                .as_ref()
                .map(describe_tables)
                .unwrap_or_default(),
            other_tables: it.other_tables.map(|tables| {
                let tables = tables.into_iter();
                tables
                    .map(|(name, rows)| (name.to_string(), rows))
                    .collect()
            }),
        })
    } else {
        let finding = changes::versions_of_row(&catalog, name, &args.row, limit, &options);
        let listing = Box::pin(finding).await?;
        if !args.output.json && listing.total > 0 {
            output::say("note: the times of commits are local, and TIMESTAMP values are in UTC");
        }
        print(&args, &catalog, listing, |it| Line::Version {
            committed: time::show(it.committed),
            change: it.change.as_str(),
            values: it.values.into(),
        })
    }
}

fn print<T>(args: &Args, catalog: &Catalog, listing: Listing<T>, line: fn(T) -> Line) -> Outcome {
    warn(&listing.warnings);
    let present = &args.interval.present;
    let verified = listing.is_exact && present.is_reached(catalog.period()[1]);
    let mut out = Lines::new(args.output.json);
    for entry in listing.entries {
        out.print(&Judged {
            line: line(entry),
            verified,
        })?;
    }
    out.flush();

    let (limit, total) = (args.limit, listing.total);
    if total == 0 {
        let [from, to] = catalog.period().map(time::line);
        let what = if args.row.is_empty() {
            "no row was changed"
        } else {
            "no row had this primary key"
        };
        output::say(&format!("{what} between {from} and {to}"));
    } else if total > limit as u64 {
        output::say(&format!(
            "note: {limit} of {total} are listed; raise `--limit`, or shorten the period"
        ));
    }
    finish(listing.doubt, catalog, &args.past, present)
}

impl From<ShownRow> for Columns {
    fn from(row: ShownRow) -> Self {
        let pair = |(name, value): &(String, Option<String>)| match value {
            Some(value) => format!("{name}='{}'", value.replace('\'', "''")),
            None => format!("{name}=NULL"),
        };
        let pairs: Vec<_> = row.iter().map(pair).collect();
        Columns {
            text: one_line(&pairs.join(", ")),
            by_name: row.into_iter().collect(),
        }
    }
}

impl fmt::Display for Columns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The printed TSO and time would each exclude the commit at one end of a period.
fn bounds(committed: &time::Shown) -> String {
    let at = committed.ts();
    let [since, until] = [at.prev(), at].map(time::argument);
    format!("  --since {since} --until {until}")
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Transaction {
                committed,
                started,
                inserted,
                updated,
                deleted,
                other_tables_text,
                ..
            } => {
                write!(
                    f,
                    "{} {}  {inserted} inserted, {updated} updated, {deleted} deleted",
                    committed.tso, committed.local
                )?;
                if !other_tables_text.is_empty() {
                    write!(f, "; also {}", one_line(other_tables_text))?;
                }
                write!(f, "  (started at {}){}", started.tso, bounds(committed))
            }
            Line::Version {
                committed,
                change,
                values,
            } => write!(
                f,
                "{} {}  {change:<7}  {values}{}",
                committed.tso,
                committed.local,
                if *change == "initial" {
                    String::new()
                } else {
                    bounds(committed)
                }
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_one_line_in_their_order_and_one_object() {
        let columns = Columns::from(vec![
            ("z".to_owned(), Some("it's\n".to_owned())),
            ("a".to_owned(), None),
        ]);
        assert_eq!(columns.to_string(), r"z='it''s\n', a=NULL");
        let json = serde_json::to_string(&columns).unwrap();
        assert_eq!(json, r#"{"a":null,"z":"it's\n"}"#);
    }
}
