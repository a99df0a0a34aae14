//! `volumes recover`: copies a folder of a JuiceFS volume, as it was, into a directory.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use indicatif::ProgressBar;
use pitr_failure::Exit;
use pitr_foundation::time;
use pitr_juicefs::recover::{self, Event, Problem, Recovered, Request};
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, optional_point};
use super::diff::Candidate;
use super::output::Lines;
use super::past_args::{PastArgs, volume_path};
use super::volumes_check::{BucketArgs, ShownState};
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes recover /photos --to /mnt/vol/photos -s s3://BUCKET/prod
  tikv-pitr volumes recover /notes/plan.txt --to /tmp/before --volume vol --at -1h -s s3://BUCKET/prod

This requires the archive, the bucket of the volume and the `juicefs` program, but no cluster or
mount. After an interruption, run the same command again.";

/// Arguments of `volumes recover`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Path of the folder or file, from the root of the volume.
    #[arg(value_parser = volume_path())]
    path: VolumePath,
    /// Destination directory for the file or the contents of the folder. It is created if it does not exist. For a single file, it
    /// may also be an existing file, or a new path with the same name.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO. Default:
    /// just before the largest deletion under the path, preferring the last day of the archive.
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
    /// Why: `lost`, `replaced`, `archived` or `hidden` as in `volumes check`; `exists` if another file is in the way; `failed`.
    state: &'static str,
    /// The error, if it failed.
    error: Option<String>,
}

/// The result of a recovery.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Total {
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// The folder or file.
    path: String,
    /// The point in time.
    at: time::Shown,
    /// The value of `--to`.
    to: String,
    /// Where the folder or file is now.
    recovered_path: String,
    /// Files, links and devices that were written and read back.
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
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let at = optional_point(args.at.as_deref())?;
    let request = Request {
        sources: [args.past.source(None).await?, args.past.source(None).await?],
        options: args.past.options(),
        volume: args.volume,
        path: args.path,
        at,
        destination: args.to,
        overwrites: args.overwrite,
        bucket: args.bucket.options(),
        juicefs: args.juicefs,
        threads: args.threads.into(),
    };
    let display = Display {
        path: &request.path,
        out: RefCell::new(Lines::new(args.output.json)),
        bar: RefCell::new(progress::spinner("reading the archive")),
        names: Cell::default(),
    };
    let recovered = recover::run(&request, &|event| display.show(event)).await;
    display.bar.borrow().finish_and_clear();
    let recovered = recovered?;
    display
        .out
        .borrow_mut()
        .print(&Line::Total(total(&request, &recovered)))?;
    recovered.judge().map(|()| Exit::Ok)
}

fn total(
    request: &Request,
    Recovered {
        volume,
        at,
        path,
        tally,
    }: &Recovered,
) -> Total {
    Total {
        volume: volume.clone(),
        path: request.path.to_string(),
        at: time::show(*at),
        to: request.destination.display().to_string(),
        recovered_path: path.display().to_string(),
        copied: tally.copied,
        bytes: tally.bytes,
        unchanged: tally.unchanged,
        folders: tally.folders,
        without_attributes: tally.without_attributes,
        missing: tally.lost + tally.conflicts + tally.failed,
    }
}

struct Display<'a> {
    path: &'a VolumePath,
    out: RefCell<Lines>,
    bar: RefCell<ProgressBar>,
    /// Names that are done, and all.
    names: Cell<(u64, u64)>,
}

impl Display<'_> {
    fn show(&self, event: Event<'_>) {
        let say = |text: String| self.bar.borrow().suspend(|| output::say(&text));
        match event {
            Event::Found(found, others) => {
                let until = time::line(found.whole_until());
                let then = if found.was_renamed {
                    "it was renamed or replaced".to_owned()
                } else {
                    format!("{} files and folders were deleted", found.names)
                };
                say(format!(
                    "{}:{} was complete until {until}; then {then}",
                    found.volume, self.path
                ));
                for other in others {
                    say(format!("another candidate: {}", Candidate::from(other)));
                }
            }
            Event::Resuming(at) => say(format!("resuming the recovery as of {}", time::line(at))),
            Event::Warning(text) => say(format!("warning: {text}")),
            Event::Undeleted(objects) => say(format!(
                "{objects} deleted objects were restored in the bucket until the files are copied"
            )),
            Event::Copying(names, bytes) => {
                say(format!("copying {names} files ({})", output::bytes(bytes)));
                self.names.set((0, names));
                self.bar.replace(progress::bytes()).finish_and_clear();
                self.bar.borrow().set_length(bytes);
            }
            Event::Progress(names, bytes) => {
                let ((done, all), bar) = (self.names.get(), self.bar.borrow());
                self.names.set((done + names, all));
                if !bar.is_hidden() {
                    bar.set_message(format!("{}/{all}", done + names));
                    bar.inc(bytes);
                }
            }
            Event::Problem(path, problem) => {
                let (state, error) = match problem {
                    Problem::Contents(state) => (ShownState::from(*state).as_str(), None),
                    Problem::Exists => ("exists", None),
                    Problem::Failed(error) => ("failed", Some(error.clone())),
                };
                let (path, mut out) = (path.to_string(), self.out.borrow_mut());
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
        write!(
            f,
            "{volume}:{path} as of {} is in {recovered_path}: {copied} files copied and checked ({})",
            at.local,
            output::bytes(self.bytes)
        )?;
        let others = [
            (self.unchanged, "existed already"),
            (
                self.without_attributes,
                "lack their owner or extended attributes",
            ),
            (self.missing, "NOT recovered"),
        ];
        others
            .iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}
