//! `tables ls`: databases and tables, and how each ended.

use std::fmt;

use pitr_buckets::storage::quoted;
use pitr_notation::time;
use pitr_tables::Name;
use pitr_tables::catalog::{Change, DdlJob, Generation, Kind};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{
    Interval, Judged, STATEMENTS_PER_READ, catalog_at, catalog_in, finish, one_line,
};
use crate::cli::Outcome;
use crate::cli::args::OutputArgs;
use crate::cli::output::{self, Lines};
use crate::cli::past_args::PastArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr tables ls --deleted -s s3://BUCKET/prod
  tikv-pitr tables ls shop --at -1h -s s3://BUCKET/prod
  tikv-pitr tables ls -s s3://BUCKET/log --snapshot s3://BUCKET/full

A name has one line for each id that it had. Each line begins with the arguments of `tables export`.
For an archive of stock BR, `--snapshot` is a full backup, or a folder of them.";

/// Listed only by name.
const SYSTEM_DATABASES: [&str; 2] = ["mysql", "sys"];

/// Arguments of `tables ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// `DB` or `DB.TABLE`. Put a name with a dot into backticks, as in SQL. Default: all databases except `mysql` and `sys`.
    name: Option<Name>,
    /// List only what existed at this point in time: a date and time, `20:48`, `-10m`, Unix time, a TSO, `latest`, or the name of a pin
    /// or a long-term state.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with_all = ["since", "until", "deleted"])]
    at: Option<String>,
    /// List only what was dropped, truncated, renamed or replaced.
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    interval: Interval,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A database or a table under one name and one id. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::cli) struct Line {
    /// `database`, `table`, `view` or `sequence`.
    kind: &'static str,
    /// The name, as the commands of `tables` accept it.
    name: String,
    /// The name of the database.
    database: String,
    /// The name of the table; null for a database.
    table: Option<String>,
    /// Its id in TiDB.
    id: i64,
    /// The number of its partitions; 0 if it is not partitioned.
    partitions: usize,
    /// When it got the name; null if that precedes the snapshot that was read.
    created: Option<time::Shown>,
    /// When it lost the name; null if it is present.
    ended: Option<time::Shown>,
    /// `present` at the end of the period, `dropped`, `truncated`, `renamed`, or `replaced` by another id without a loss of rows.
    state: &'static str,
    /// Its next name, if it was renamed.
    renamed_to: Option<String>,
    /// The statement that ended it; null if it is present, or if the job finished after the period.
    statement: Option<String>,
    /// Its last point in time: the `--at` of `tables export`.
    at: time::Shown,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let catalog = match &args.at {
        Some(at) => catalog_at(&args.past, &args.interval.present, Some(at)).await?,
        None => catalog_in(&args.past, &args.interval).await?,
    };
    if let Some(note) = catalog.list_note() {
        output::say(&format!("note: {}", one_line(&note)));
    }
    let mut listed = catalog.generations(args.name.as_ref())?;
    listed.retain(|generation| {
        let is_system = SYSTEM_DATABASES.contains(&generation.name.database.as_str());
        (args.name.is_some() || !is_system) && (!args.deleted || generation.ending.is_some())
    });
    if listed.is_empty() {
        let [from, to] = catalog.period().map(time::line);
        output::say(&format!("nothing was found between {from} and {to}"));
    }
    let judgement = catalog.judge(None);
    let present = &args.interval.present;
    let verified = judgement.is_exact() && present.is_reached(catalog.period()[1]);
    let mut out = Lines::new(args.output.json);
    for batch in listed.chunks(STATEMENTS_PER_READ) {
        let jobs: Vec<_> = batch.iter().copied().filter_map(job_of).collect();
        let mut statements = catalog.statements(&jobs).await?.into_iter();
        for generation in batch {
            let statement = job_of(generation).and_then(|_| statements.next());
            let line = Line::of(generation, statement);
            out.print(&Judged { line, verified })?;
        }
    }
    finish(judgement.doubt, &catalog, &args.past, present)
}

fn job_of(generation: &Generation) -> Option<&DdlJob> {
    generation.ending.as_ref()?.job.as_deref()
}

impl Line {
    fn of(generation: &Generation, statement: Option<String>) -> Self {
        let (name, ending) = (&generation.name, generation.ending.as_ref());
        Line {
            kind: match generation.kind {
                Kind::Database => "database",
                Kind::Table => "table",
                Kind::View => "view",
                Kind::Sequence => "sequence",
            },
            name: name.to_string(),
            database: name.database.clone(),
            table: name.table.clone(),
            id: generation.id,
            partitions: generation.partitions,
            created: generation.created.map(time::show),
            ended: ending.map(|ending| time::show(ending.at)),
            state: ending.map_or("present", |ending| ending.change.as_str()),
            renamed_to: ending.and_then(|ending| match &ending.change {
                Change::Renamed(name) => Some(name.to_string()),
                _ => None,
            }),
            statement,
            at: time::show(generation.last),
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = format!(
            "{} --at {}",
            quoted(&self.name),
            time::argument(self.at.ts())
        );
        write!(f, "{:<48}  {}", one_line(&arguments), self.kind)?;
        if let Some(ended) = &self.ended {
            write!(f, ", {} at {}", self.state, ended.to_second())?;
        }
        if let Some(name) = &self.renamed_to {
            write!(f, " to {}", one_line(name))?;
        }
        if let Some(statement) = &self.statement {
            write!(f, ": {}", one_line(statement))?;
        }
        Ok(())
    }
}
