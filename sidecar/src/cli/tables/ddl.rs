//! `tables ddl`: the DDL jobs that finished in a period.

use std::fmt;

use pitr_format::Ts;
use pitr_notation::time;
use pitr_tables::Name;
use pitr_tables::catalog::DdlJob;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{Interval, Judged, STATEMENTS_PER_READ, catalog_in, finish, one_line};
use crate::cli::Outcome;
use crate::cli::args::OutputArgs;
use crate::cli::output::{self, Lines};
use crate::cli::past_args::PastArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr tables ddl --since yesterday -s s3://BUCKET/prod
  tikv-pitr tables ddl shop.orders -s s3://BUCKET/prod

Jobs are listed newest first, each with the last TSO and time before it took effect. To get back a
dropped column, pass that TSO to `tables export --at`.";

/// Arguments of `tables ddl`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// `DB` or `DB.TABLE`. Put a name with a dot into backticks, as in SQL. Default: all jobs.
    name: Option<Name>,
    /// Print at most this many jobs.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    interval: Interval,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A DDL job. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::cli) struct Line {
    /// Its id in TiDB.
    id: i64,
    /// What it did, such as `drop table`; TiDB's number for a type that this version does not know.
    #[serde(rename = "type")]
    kind: String,
    /// As in `ADMIN SHOW DDL JOBS`: `synced` if it has succeeded.
    state: String,
    /// The name of the database, usually in lower case; null if it has none.
    database: Option<String>,
    /// The same for the table.
    table: Option<String>,
    /// The id of the table when the job began.
    table_id: Option<i64>,
    /// When it was submitted. It had changed nothing at this time.
    started: time::Shown,
    /// The last point in time before it changed a definition: the `--at` that exports what it has removed.
    before: time::Shown,
    /// When it finished.
    finished: time::Shown,
    /// The statement.
    statement: String,
    #[serde(skip)]
    has_succeeded: bool,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let catalog = catalog_in(&args.past, &args.interval).await?;
    let mut jobs = catalog.jobs(args.name.as_ref());
    if jobs.is_empty() {
        // A mistyped name must not look like a table without changes.
        catalog.generations(args.name.as_ref())?;
        let [from, to] = catalog.period().map(time::line);
        output::say(&format!("no DDL job finished between {from} and {to}"));
    }
    jobs.reverse();
    jobs.truncate(args.limit.unwrap_or(usize::MAX));
    let judgement = catalog.judge(None);
    let present = &args.interval.present;
    let verified = judgement.is_exact() && present.is_reached(catalog.period()[1]);
    let mut out = Lines::new(args.output.json);
    for batch in jobs.chunks(STATEMENTS_PER_READ) {
        let statements = catalog.statements(batch).await?;
        for (job, statement) in batch.iter().zip(statements) {
            let line = Line::of(job, catalog.last_time_before(job), statement);
            out.print(&Judged { line, verified })?;
        }
    }
    finish(judgement.doubt, &catalog, &args.past, present)
}

impl Line {
    fn of(job: &DdlJob, before: Ts, statement: String) -> Self {
        let known = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let (kind, state) = (job.kind.name(), job.state.name());
        Line {
            id: job.id,
            kind: kind.map_or_else(|| job.kind.0.to_string(), str::to_owned),
            state: state.map_or_else(|| job.state.0.to_string(), str::to_owned),
            database: known(&job.database),
            table: known(&job.table),
            table_id: job.table_ids.first().copied(),
            started: time::show(job.started),
            before: time::show(before),
            finished: time::show(job.finished),
            statement,
            has_succeeded: job.state.has_succeeded(),
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.before.tso, self.before.local)?;
        if let Some(database) = &self.database {
            write!(f, "  {}", one_line(database))?;
        }
        if !self.has_succeeded {
            write!(f, "  ({})", self.state)?;
        }
        // TiDB's own jobs may have no statement.
        if self.statement.is_empty() {
            write!(f, "  {}", self.kind)
        } else {
            write!(f, "  {}", one_line(&self.statement))
        }
    }
}
