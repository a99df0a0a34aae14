//! `volumes history`: the versions of a path, or the bursts of changes in a folder.

use std::fmt;

use pitr_buckets::storage::quoted;
use pitr_failure::{Advice, Code, Exit, Failure, advice, command};
use pitr_juicefs::contents::check::Contents;
use pitr_juicefs::model::tree::Tree;
use pitr_juicefs::search::History;
use pitr_notation::time;
use pitr_queries::Access;
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::diff::FileType;
use super::output::{self, Lines};
use super::path_args::volume_path;
use super::volume_args::{ArchivedVolume, Interval, path_argument, say_notes};
use super::volumes_check::{BucketArgs, ShownState};
use super::{Outcome, volumes_bursts};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes history /notes/plan.txt -s s3://BUCKET/prod
  tikv-pitr volumes history /photos --bursts --since -1d -s s3://BUCKET/prod

Versions are listed newest first. Each line ends with the arguments of `volumes recover`.
The line of a burst ends with the command that undoes it.";

/// Arguments of `volumes history`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Path of the file, from the root of the volume; with `--bursts`, usually of a folder.
    #[arg(value_parser = volume_path(), default_value = "/")]
    path: VolumePath,
    /// List the bursts in which files under the path were deleted, overwritten, truncated, renamed or had their permissions changed.
    #[arg(long)]
    bursts: bool,
    /// Print at most this many versions or bursts.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    #[command(flatten)]
    interval: Interval,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    pub(super) volume: ArchivedVolume,
}

/// A version. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Line {
    /// Path in the volume at that time. `\xNN` stands for one byte.
    path: String,
    /// Type of file.
    file_type: FileType,
    /// When it was complete or got this path, or the start of the search.
    saved: time::Shown,
    /// The last point in time at which the path had it: the `--at` of `volumes recover`.
    until: time::Shown,
    /// Whether the path still has it at the end of the search.
    is_current: bool,
    /// Its length.
    bytes: u64,
    /// Whether the bucket has its contents; null if it is no regular file, or if the bucket cannot be read.
    state: Option<ShownState>,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let (path, limit) = (&args.path, args.limit as usize);
    if args.bursts {
        return volumes_bursts::run(path, limit, &args.interval, &args.volume).await;
    }
    if path.names().is_empty() {
        return Err(
            Failure::new(Code::BadArguments, "the root of a volume has no versions").action(
                "specify the path of a file, or add `--bursts` to see what happened in the volume",
            ),
        );
    }
    let (volume, log, _) = args.interval.open(&args.volume, Access::Lookups).await?;
    let (mut bucket, mut out) = (
        Some(args.bucket.options()),
        Lines::new(args.volume.output.json),
    );
    let [start, end] = log.moments();
    let tree = Tree::new(log.data(), &volume, start);
    let mut speller = tree.speller(end);
    let listed = log
        .data()
        .while_read(async {
            let History { versions, notes } = log.versions(&volume, path, limit + 1).await?;
            say_notes(&notes);
            // The file remains if only a symbolic link to it has changed.
            if let Some((path, last)) = versions.first().filter(|(_, last)| last.until < end)
                && tree.at(last.until.next()).find(path).await?.is_none()
            {
                output::say(&format!(
                    "{path} was deleted or renamed at {}",
                    time::show(last.until.next()).to_second()
                ));
            }
            for (path, version) in versions
                .iter()
                .take(limit)
                .take_while(|_| !output::is_refused())
            {
                let checked = match bucket.as_ref().filter(|_| version.kind == Kind::File) {
                    Some(bucket) => {
                        Contents::state_of(&log, &volume, path, version.until, bucket).await
                    }
                    None => Ok(None),
                };
                let state = checked.unwrap_or_else(|failure| {
                    output::say(&format!(
                        "warning: the contents are not checked: {}",
                        failure.one_line()
                    ));
                    bucket = None;
                    None
                });
                out.print(&Line {
                    path: speller.text(path).await?,
                    file_type: version.kind.into(),
                    saved: time::show(version.saved),
                    until: time::show(version.until),
                    is_current: version.until == end,
                    bytes: version.bytes,
                    state: state.map(Into::into),
                })?;
                out.flush();
            }
            if versions.len() > limit {
                output::say(
                    "note: there are older versions; raise `--limit`, or specify `--until`",
                );
            }
            if versions.iter().any(|(_, it)| it.kind == Kind::Folder) {
                output::say(&output::advice(bursts_hint(path, &volume)));
            }
            Ok(Exit::Ok)
        })
        .await;
    args.interval.judge(&args.volume, &log, listed)
}

fn bursts_hint(folder: &VolumePath, volume: &str) -> Advice {
    let (folder, volume) = (quoted(&folder.to_string()), quoted(volume));
    advice![
        "note: ",
        command![
            "volumes history",
            "{folder} --bursts --volume {volume}",
            Archive
        ],
        " shows what happened to the files in this folder"
    ]
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, path) = (
            self.state.map_or("-", ShownState::as_str),
            path_argument(&self.path, self.file_type),
        );
        write!(
            f,
            "{} {:>11}  {state:<10}  {path} --at {}",
            self.saved.to_second(),
            output::bytes(self.bytes),
            time::argument(self.until.ts())
        )
    }
}
