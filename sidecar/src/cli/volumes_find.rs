//! `volumes find`: the paths that match a pattern, and when each existed.

use std::fmt;

use pitr_failure::{Code, Exit, Failure};
use pitr_juicefs::search::{Match, Pattern};
use pitr_notation::time;
use pitr_queries::Access;
use schemars::JsonSchema;
use serde::Serialize;

use super::diff::FileType;
use super::output::{self, Lines};
use super::volume_args::{ArchivedVolume, Interval, path_argument, say_notes};
use super::{Outcome, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes find '*plan*' -i -s s3://BUCKET/prod
  tikv-pitr volumes find '/photos/**/*.jpg' --deleted --since yesterday -s s3://BUCKET/prod

Each line ends with the arguments of `volumes recover`.";

/// Arguments of `volumes find`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A name, the end of a path, or a path from the root. It may contain `*`, `?`, `[abc]`, and `**` for any number of folders.
    /// These characters also match themselves.
    pattern: String,
    /// Do not distinguish upper and lower case.
    #[arg(short, long)]
    ignore_case: bool,
    /// Show only paths that no longer exist, because they were deleted or renamed.
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    interval: Interval,
    #[command(flatten)]
    pub(super) volume: ArchivedVolume,
}

/// A period in which a path existed. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Line {
    /// Path in the volume. `\xNN` stands for one byte.
    path: String,
    /// Type of file.
    file_type: FileType,
    /// When it appeared, or the start of the search.
    from: time::Shown,
    /// The last point in time at which it existed, or the end of the search.
    until: time::Shown,
    /// Whether the period lasts to the end of the search.
    exists: bool,
    /// The `--at` of `volumes recover`: `until`, but for a deleted folder the time before its contents were deleted. Null if that
    /// folder had millions of changes.
    at: Option<time::Shown>,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let pattern = Pattern::new(&args.pattern, args.ignore_case);
    let (volume, log, _) = args.interval.open(&args.volume, Access::Scan).await?;
    let [from, to] = log.moments();
    let (bar, mut out) = (
        progress::counter("names searched"),
        Lines::new(args.volume.output.json),
    );
    let line = |Match { lifetime, text, at }| Line {
        path: text,
        file_type: lifetime.kind.into(),
        from: time::show(lifetime.from),
        until: time::show(lifetime.until),
        exists: lifetime.until == to,
        at: at.map(time::show),
    };
    let mut printed = None;
    let print = |matches: Vec<Match>, names| {
        bar.inc(names as u64);
        if !matches.is_empty() {
            bar.suspend(|| {
                printed = Some(
                    matches
                        .into_iter()
                        .try_for_each(|found| out.print(&line(found))),
                );
                out.flush();
            });
        }
        !matches!(printed, Some(Err(_))) && !output::is_refused()
    };
    let searched = log
        .data()
        .while_read(log.find_paths(&volume, &pattern, args.deleted, print))
        .await;
    bar.finish_and_clear();
    say_notes(&searched?);
    let none = || {
        let what = format!(
            "no {}path matches between {} and {}",
            if args.deleted { "deleted " } else { "" },
            time::line(from),
            time::line(to)
        );
        Failure::new(Code::KeyNotInLog, what)
            .effect("nothing was found")
            .action("to match a part of a name in any case, use `'*PART*' -i`")
    };
    let found = printed.unwrap_or_else(|| Err(none()));
    args.interval
        .judge(&args.volume, &log, found.map(|()| Exit::Ok))
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let until = if self.exists {
            "the end".to_owned()
        } else {
            self.until.to_second()
        };
        write!(
            f,
            "{} to {until:<25}  {}",
            self.from.to_second(),
            path_argument(&self.path, self.file_type)
        )?;
        if let Some(at) = &self.at {
            write!(f, " --at {}", time::argument(at.ts()))?;
        }
        Ok(())
    }
}
