//! `volumes recover`: copies folders and files of a JuiceFS volume, as they were, into a directory.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_juicefs::bursts::require_no_gap;
use pitr_juicefs::recover::{self, Event, Listed, Problem, Recovered, Request, Selection};
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::output::{self, Lines};
use super::past_args::PastArgs;
use super::path_args::unambiguous_path;
use super::present_args::PresentArgs;
use super::volume_args::absence;
use super::volumes_bursts::explain_choice;
use super::volumes_check::{BucketArgs, ShownState};
use super::{Outcome, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes recover /photos --to /mnt/vol/photos -s s3://BUCKET/prod
  tikv-pitr volumes recover /notes/plan.txt --to /tmp/before --volume vol --at -1h -s s3://BUCKET/prod
  tikv-pitr volumes recover /photos --match '*.jpg' --to /tmp/before -s s3://BUCKET/prod
  tikv-pitr volumes recover --paths-from lost.txt --to /mnt/vol -s s3://BUCKET/prod

This requires the archive, the bucket of the volume and the `juicefs` program, but no cluster or
mount. After an interruption, run the same command again.";

/// Arguments of `volumes recover`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Paths of folders or files, from the root of the volume.
    #[arg(value_name = "PATH", value_parser = unambiguous_path(), required_unless_present_any = ["paths_from", "pattern"])]
    paths: Vec<VolumePath>,
    /// Also recover the paths in this file, or in the standard input for `-`: one per line, separated by NUL, or the output of
    /// `volumes find`.
    #[arg(long, value_name = "FILE")]
    paths_from: Option<PathBuf>,
    /// Recover only what matches this pattern, which is written as for `volumes find`. Without paths, the whole volume is searched.
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// Destination directory, which is created if it does not exist. It gets a single file, or the contents of a single folder. For a
    /// single file, it may also be an existing file, or a new path with the same name. With several paths, a list or a pattern, `/a/b`
    /// becomes `DIR/a/b`.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO, or the
    /// name of a pin or a long-term state. Default: the time in each line from `volumes find`, and otherwise just before the burst of
    /// destructive changes under the paths.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// The volume, named by the path in its metadata URL. Default: the only volume in the archive.
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Replace existing files that differ, and reset the attributes of identical ones.
    #[arg(long)]
    overwrite: bool,
    /// Path of the JuiceFS client.
    #[arg(
        long,
        value_name = "PROGRAM",
        default_value = "juicefs",
        hide_short_help = true
    )]
    juicefs: OsString,
    /// Number of files to copy in parallel.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=256), hide_short_help = true)]
    threads: u16,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    present: PresentArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A name that was not recovered, or the result. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Line {
    /// A file or folder that was not recovered.
    File(File),
    /// The result: the last line.
    Total(Total),
}

/// A file or folder that was not recovered.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct File {
    /// Its path in the volume. `\xNN` stands for one byte.
    path: String,
    /// Why: `lost`, `replaced`, `archived` or `hidden` as in `volumes check`; `exists` if another file is in the way; `failed`;
    /// `not_found`; `superseded` if a later version of it is listed too.
    state: &'static str,
    /// The reason, for the last three states.
    error: Option<String>,
}

/// The result of a recovery.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Total {
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// The folder or file; `/` for several paths, a list or a pattern.
    path: String,
    /// The point in time; the earliest one, if the paths have their own.
    at: time::Shown,
    /// The latest point in time of a path.
    last_at: time::Shown,
    /// The value of `--to`.
    to: String,
    /// Where the folder or file is now.
    recovered_path: String,
    /// Files, links and devices that were written, and compared with the archive's length and the bytes of its slices.
    copied: u64,
    /// Their bytes.
    bytes: u64,
    /// Files that existed already.
    unchanged: u64,
    /// Folders.
    folders: u64,
    /// Names whose owner, ACLs or extended attributes could not be set.
    without_attributes: u64,
    /// Names that were not recovered.
    missing: u64,
    /// Whether every name was recovered, from an archive that is proven to be exact.
    verified: bool,
    /// Only a part of `path` was asked for.
    #[serde(skip)]
    is_selection: bool,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let at = args.past.point(args.at.as_deref()).await?;
    let list = match args.paths_from {
        Some(file) => Some(read_list(file).await?),
        None => None,
    };
    let selection = Selection::new(&args.paths, list, args.pattern);
    let mut source = args.past.source(at.clone()).await?;
    if at.is_some() || selection.needs_time() {
        source = args.present.catch_up(source).await?;
    }
    // The later log supplies the newest settings of the volume.
    source.when.point = None;
    let request = Request {
        source,
        options: args.past.options(),
        volume: args.volume,
        selection,
        at,
        destination: args.to,
        overwrites: args.overwrite,
        bucket: args.bucket.options(),
        juicefs: args.juicefs,
        threads: args.threads.into(),
    };
    let display = Display {
        out: RefCell::new(Lines::new(args.output.json)),
        bar: RefCell::new(progress::spinner("reading the archive")),
        names: Cell::default(),
    };
    let recovered = recover::run(&request, &|event| display.show(event)).await;
    display.bar.borrow().finish_and_clear();
    let reached = |end| {
        args.present
            .require_reached(end, args.past.accepts_doubts())
    };
    let recovered = recovered.map_err(|failure| absence(failure, reached(Ts::MAX)))?;
    let mut total = total(&request, &recovered);
    total.verified &= args.present.is_reached(recovered.log_end);
    display.out.borrow_mut().print(&Line::Total(total))?;
    recovered.judge()?;
    require_no_gap(recovered.gap_end, &request.source.policy)?;
    reached(recovered.log_end).map(|()| Exit::Ok)
}

/// It has a thread of its own, so that a signal ends the command while a pipe is silent.
async fn read_list(file: PathBuf) -> Result<Vec<Listed>, Failure> {
    let read = move || {
        if file == Path::new("-") {
            return recover::read_list(std::io::stdin().lock(), "the standard input");
        }
        let input = std::fs::File::open(&file).map_err(|error| {
            let what = format!("the list of paths cannot be opened: {error}");
            Failure::of_path(Code::BadArguments, &file, what)
                .effect("nothing was changed")
                .action("set `--paths-from` to a readable file, or to `-` for the standard input")
        })?;
        recover::read_list(input, &file.to_string_lossy())
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(sender.send(read())));
    receiver.await.map_err(Failure::internal)?
}

fn total(
    request: &Request,
    Recovered {
        volume,
        at,
        last_at,
        path,
        tally,
        trust,
        gap_end,
        ..
    }: &Recovered,
) -> Total {
    let single = request.selection.single();
    Total {
        volume: volume.clone(),
        path: single.cloned().unwrap_or_default().to_string(),
        at: time::show(*at),
        last_at: time::show(*last_at),
        to: request.destination.display().to_string(),
        recovered_path: path.display().to_string(),
        copied: tally.copied,
        bytes: tally.bytes,
        unchanged: tally.unchanged,
        folders: tally.folders,
        without_attributes: tally.without_attributes,
        missing: tally.missing(),
        verified: trust.is_exact() && gap_end.is_none() && tally.missing() == 0,
        is_selection: single.is_none(),
    }
}

struct Display {
    out: RefCell<Lines>,
    bar: RefCell<ProgressBar>,
    /// Names that are done, and all.
    names: Cell<(u64, u64)>,
}

impl Display {
    fn show(&self, event: Event<'_>) {
        let say = |text: String| self.bar.borrow().suspend(|| output::say(&text));
        match event {
            Event::Found(volume, paths, choice) => say(explain_choice(volume, paths, choice)),
            Event::Resuming(at) => say(format!("resuming the recovery as of {}", time::line(at))),
            Event::Warning(text) => say(format!("warning: {text}")),
            Event::Note(text) => say(format!("note: {text}")),
            Event::Undeleted(objects) => say(format!(
                "restored {} in the bucket until the files are copied",
                counted(objects, "deleted object")
            )),
            Event::Copying(names, bytes) => {
                let files = counted(names, "file");
                say(format!("copying {files} ({})", output::bytes(bytes)));
                self.names.set((0, names));
                self.bar.replace(progress::bytes()).finish_and_clear();
                self.bar.borrow().set_length(bytes);
            }
            Event::Progress(names, bytes) => {
                let ((done, all), bar) = (self.names.get(), self.bar.borrow());
                self.names.set((done + names, all));
                bar.set_message(format!("{}/{all}", done + names));
                bar.inc(bytes);
            }
            Event::Problem(path, problem) => {
                let (state, error) = match problem {
                    Problem::Contents(state) => (ShownState::from(*state).as_str(), None),
                    Problem::Exists => ("exists", None),
                    Problem::Failed(error) => ("failed", Some(error.clone())),
                    Problem::NotFound(why) => ("not_found", Some(why.clone())),
                    Problem::Superseded(at) => (
                        "superseded",
                        Some(format!(
                            "the version of {} is not the latest in the list",
                            time::line(*at)
                        )),
                    ),
                };
                let (path, mut out) = (path.to_owned(), self.out.borrow_mut());
                self.bar.borrow().suspend(|| {
                    // Text and numbers can always be printed; a refusal by stdout is reported at the end.
                    let _ = out.print(&Line::File(File { path, state, error }));
                    out.flush();
                });
            }
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::File(File { path, state, error }) => {
                write!(f, "{state:<10} {path}")?;
                error.iter().try_for_each(|error| write!(f, ": {error}"))
            }
            Line::Total(total) => total.fmt(f),
        }
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Total {
            volume,
            path,
            at,
            recovered_path,
            copied,
            ..
        } = self;
        let when = if *at == self.last_at {
            at.local.clone()
        } else {
            format!("{} to {}", at.local, self.last_at.local)
        };
        if self.is_selection {
            write!(f, "the selection from {volume}")?;
        } else {
            write!(f, "{volume}:{path}")?;
        }
        write!(
            f,
            " as of {when} is in {recovered_path}: {} copied and checked ({})",
            counted(copied, "file"),
            output::bytes(self.bytes)
        )?;
        let others = [
            (self.unchanged, "existed already"),
            (
                self.without_attributes,
                "without their owner or extended attributes",
            ),
            (self.missing, "NOT recovered"),
        ];
        others
            .iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}
