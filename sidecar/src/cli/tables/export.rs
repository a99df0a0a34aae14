//! `tables export`: writes a table or a database, as it was, into a directory as SQL or CSV.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use indicatif::ProgressBar;
use pitr_buckets::storage;
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_restore_worker::Progress;
use pitr_tables::export::{self, ExportedTable, Request};
use pitr_tables::{Name, Zone};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{catalog_at, finish, one_line, warn};
use crate::cli::args::OutputArgs;
use crate::cli::output::{self, Lines};
use crate::cli::past_args::PastArgs;
use crate::cli::present_args::PresentArgs;
use crate::cli::{Outcome, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr tables export shop.orders --to /tmp/orders -s s3://BUCKET/prod
  tikv-pitr tables export shop.orders --partition p2026 --as shop.old_orders --to /tmp/old -s s3://BUCKET/prod
  tikv-pitr tables export shop --to /tmp/shop --at -1h --format csv -s s3://BUCKET/prod
  tikv-pitr tables export shop.orders --to /tmp/orders -s s3://BUCKET/log --snapshot s3://BUCKET/full

This requires no cluster. The files are named as Dumpling names them, and `load.sh` among them loads
them. The export is complete once the file `metadata` exists. After an interruption, run the same
command again.";

/// Arguments of `tables export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A database, or a table as `DB.TABLE`.
    #[arg(value_name = "NAME")]
    name: Name,
    /// Destination directory. It must be empty, and is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO, or the
    /// name of a pin or a long-term state. Default: just before the last DROP or TRUNCATE of this name, and otherwise now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Format of the data files. `csv` is the dialect of Dumpling and LOAD DATA; other programs need `rfc4180`.
    #[arg(long, value_enum, default_value_t = Format::Sql)]
    format: Format,
    /// Write the files for another database, or for one table as `DB.TABLE`. Use it if the name is taken, as after TRUNCATE.
    #[arg(long = "as", value_name = "NAME")]
    rename: Option<Name>,
    /// Export only the rows of this partition; can be repeated. Without `--at`, as it was just before it was last dropped or truncated.
    #[arg(long = "partition", value_name = "NAME")]
    partitions: Vec<String>,
    /// Write TIMESTAMP values in this zone, such as `+08:00` or `Asia/Shanghai`. TiDB Lightning needs the zone of its cluster. Default: UTC.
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
enum Format {
    Sql,
    Csv,
    Rfc4180,
}

/// An exported table, or the result. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(in crate::cli) enum Line {
    /// A table, a view or a sequence.
    Table(Table),
    /// The result: the last line.
    Total(Total),
}

/// An exported table, view or sequence.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::cli) struct Table {
    /// `DB.TABLE`, quoted where necessary.
    name: String,
    /// The name of its database.
    database: String,
    /// Its own name.
    table: String,
    /// Its id in TiDB.
    id: i64,
    /// The number of its rows; 0 for a view or a sequence.
    rows: u64,
    /// The size of its data files.
    bytes: u64,
    /// Its schema files, and then its data files, in the order in which they are loaded.
    files: Vec<String>,
    #[serde(skip)]
    has_rows: bool,
}

/// The result of an export.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::cli) struct Total {
    /// The point in time.
    at: time::Shown,
    /// The value of `--to`.
    to: String,
    /// The extension of the data files: `sql` or `csv`.
    format: &'static str,
    /// The number of tables, views and sequences.
    tables: usize,
    /// The number of all rows.
    rows: u64,
    /// The size of all data files.
    bytes: u64,
    /// The time zone of `TIMESTAMP` values; absent if no table has such a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_zone: Option<String>,
    /// The command that loads the files; null for `--format rfc4180`.
    load: Option<String>,
    /// Whether the files are proven to have the rows of the cluster.
    verified: bool,
    /// The same as `verified`.
    exact: bool,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let catalog = catalog_at(&args.past, &args.present, args.at.as_deref()).await?;
    let selected = match &args.partitions[..] {
        [] => catalog.select(&args.name).await?,
        names => catalog.select_partitions(&args.name, names).await?,
    };
    if let Some(note) = &selected.note {
        output::say(&format!("note: {}", one_line(note)));
    }

    let request = Request {
        to: args.to,
        format: match args.format {
            Format::Sql => export::Format::Sql,
            Format::Csv => export::Format::Csv,
            Format::Rfc4180 => export::Format::Rfc4180,
        },
        rename: args.rename,
        partitions: args.partitions,
        zone: args.time_zone,
        temp_dir: args.past.options().temp_dir,
    };
    let done = Arc::new(Progress::default());
    let exporting = Box::pin(export::run(&catalog, &selected, &request, done.clone()));
    let draw = |bar: &ProgressBar| {
        progress::draw_restore(bar, &done);
        bar.set_message("exporting");
    };
    let exported = progress::drawn(exporting, progress::bytes(), draw).await?;
    warn(&exported.warnings);

    let verified = exported.is_exact && args.present.is_reached(catalog.period()[1]);
    let total = Total {
        at: time::show(selected.at),
        to: request.to.display().to_string(),
        format: request.format.as_str(),
        tables: exported.tables.len(),
        rows: exported.tables.iter().map(|table| table.rows).sum(),
        bytes: exported.tables.iter().map(|table| table.bytes).sum(),
        time_zone: exported.has_timestamps().then(|| {
            request
                .zone
                .as_ref()
                .map_or("UTC".to_owned(), Zone::to_string)
        }),
        load: request
            .format
            .is_loadable()
            .then(|| load_command(&request.to)),
        verified,
        exact: verified,
    };
    let mut out = Lines::new(args.output.json);
    for table in exported.tables {
        out.print(&Line::Table(table.into()))?;
    }
    out.print(&Line::Total(total))?;
    finish(exported.doubt, &catalog, &args.past, &args.present)
}

fn load_command(dir: &Path) -> String {
    let script = dir.join(export::LOAD_SCRIPT).display().to_string();
    // A shell would take it for an option.
    let prefix = if script.starts_with('-') { "./" } else { "" };
    format!(
        "sh {prefix}{} -h HOST -P 4000 -u root -p",
        storage::quoted(&script)
    )
}

impl From<ExportedTable> for Table {
    fn from(exported: ExportedTable) -> Self {
        let table = &exported.table;
        Table {
            name: table.name().to_string(),
            database: table.database.name.to_string(),
            table: table.info.name.to_string(),
            id: table.info.id,
            rows: exported.rows,
            bytes: exported.bytes,
            files: exported.files,
            has_rows: table.info.has_rows(),
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Table(table) if !table.has_rows => {
                write!(f, "{}: definition only", one_line(&table.name))
            }
            Line::Table(table) => write!(
                f,
                "{}: {}, {}",
                one_line(&table.name),
                counted(table.rows, "row"),
                output::bytes(table.bytes)
            ),
            Line::Total(total) => {
                write!(
                    f,
                    "exported {} with {} as of {} to {}",
                    counted(total.tables, "table"),
                    counted(total.rows, "row"),
                    time::line(total.at.ts()),
                    total.to
                )?;
                if let Some(zone) = &total.time_zone {
                    write!(
                        f,
                        "\nTIMESTAMP values are in the time zone {zone}; a bulk loader must use the same one, or export with `--time-zone`"
                    )?;
                }
                total
                    .load
                    .iter()
                    .try_for_each(|load| write!(f, "\nto load it: {load}"))
            }
        }
    }
}
