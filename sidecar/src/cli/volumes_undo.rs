//! `volumes undo`: takes back a burst of destructive changes in a mounted JuiceFS volume.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use indicatif::ProgressBar;
use pitr_buckets::storage::quoted;
use pitr_failure::{Exit, advice, command};
use pitr_juicefs::bursts::require_no_gap;
use pitr_juicefs::search::Archived;
use pitr_juicefs::undo::{self, Action, Change, Event, Mode, Problem, Report, Request, Status};
use pitr_notation::time;
use pitr_reader::Trust;
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::output::{self, Lines};
use super::past_args::PastArgs;
use super::path_args::unambiguous_path;
use super::present_args::PresentArgs;
use super::volume_args::absence;
use super::volumes_check::{BucketArgs, ShownState};
use super::{Outcome, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes undo /photos -s s3://BUCKET/prod
  tikv-pitr volumes undo /photos --since 09:00 --until 09:30 --yes -s s3://BUCKET/prod
  tikv-pitr volumes undo /site --since before-upgrade --exact -s s3://BUCKET/prod
  tikv-pitr volumes undo /photos --revert --yes -s s3://BUCKET/prod

This requires the archive, a mount of the volume, its bucket and the `juicefs` program. Without
`--yes`, it only prints the plan. Nothing is deleted: overwritten files, and new ones that replace
lost ones, are moved into .tikv-pitr-undo on the volume. Other added files, and files that were
changed after the burst, stay and are listed. After an interruption, run the same command again.
One undo handles up to 1,000,000 names.

Exit codes: 0 if everything is undone or kept, 20 if contents are missing, 30 if a change failed.
A plan exits with 0. If the archive is not exact, a plan exits with 23, and `--yes` is refused with 23
unless `--accept-doubts` is given.";

/// Arguments of `volumes undo`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Path of a folder or file, from the root of the volume.
    #[arg(value_parser = unambiguous_path())]
    path: VolumePath,
    /// A time before the burst: a date and time, `20:48`, `-10m`, `yesterday`, Unix time, a TSO. Default: the burst that
    /// `volumes recover` would choose.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// A time at or after the end of the burst. Of several bursts in the interval, the most likely accident is undone, and the others
    /// are listed. Default: now.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Undo every change since `--since`, valid work included, so that the path is exactly as it was then. Added files are moved aside.
    #[arg(long, requires = "since", conflicts_with = "keep_added")]
    exact: bool,
    /// Leave all added files, also those that replace lost ones under another name, such as `photo.jpg.locked`.
    #[arg(long)]
    keep_added: bool,
    /// Apply the plan.
    #[arg(long)]
    yes: bool,
    /// Take back your latest undo of this path and interval.
    #[arg(long)]
    revert: bool,
    /// Mount point of the volume. Default: found among the mounts of this machine.
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// The volume, named by the path in its metadata URL. Default: the only volume in the archive.
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Path of the JuiceFS client.
    #[arg(
        long,
        value_name = "PROGRAM",
        default_value = "juicefs",
        hide_short_help = true
    )]
    juicefs: OsString,
    /// Number of files to process in parallel.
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

/// A name, or the result. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Line {
    /// A file or folder.
    File(File),
    /// The result: the last line.
    Total(Box<Total>),
}

/// A change of a file or folder.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct File {
    /// Its path in the volume. `\xNN` stands for one byte.
    path: String,
    /// `restore`; `replace`, which moves the present file aside and restores the earlier one; `rename`; `reset`, for permissions and other
    /// attributes; or `move_aside`.
    action: &'static str,
    /// For a rename, the path before it.
    from: Option<String>,
    /// The length of a file.
    bytes: u64,
    /// `planned` or `done`. Otherwise why it is not: `kept` because of later work; `added` if it is new and may be valid work; `lost`, `replaced`, `archived` or `hidden` as in
    /// `volumes check`; or `failed`. A `hidden` file has a second line if it can be undeleted.
    state: &'static str,
    /// The reason, for `kept` and `failed`; or a remark on a planned change.
    reason: Option<String>,
}

/// The result of an undo or a revert. In a plan, the numbers say what would happen.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Total {
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// The folder or file.
    path: String,
    /// The last point in time before the burst.
    before: time::Shown,
    /// The last commit of the burst.
    last: time::Shown,
    /// The mount point.
    mount: String,
    /// The folder with the journal and the displaced files, if it exists.
    undo_folder: Option<String>,
    /// `planned`, `applied`, or `already_done` if an earlier command has done everything.
    status: &'static str,
    /// An undo was taken back, and not a burst.
    is_revert: bool,
    /// Names that were created again.
    restored: u64,
    /// Their bytes.
    bytes: u64,
    /// Files and folders that were renamed back.
    renamed: u64,
    /// Files and folders that got their attributes back.
    reset: u64,
    /// Names that were moved into the undo folder.
    moved_aside: u64,
    /// Restored names whose owner, ACLs or extended attributes could not be set.
    without_attributes: u64,
    /// Names that were left as they are because of later work.
    kept: u64,
    /// Names that were added around the time of the burst, and stay. With many other changes, only 1,000 have a line.
    added: u64,
    /// Names that were not undone for another reason.
    missing: u64,
    /// False if the archive was read, and is not proven to be exact.
    verified: bool,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let since = match &args.since {
        Some(since) => Some(args.past.start_point(since).await?),
        None => None,
    };
    let until = args.past.point(args.until.as_deref()).await?;
    let mut source = args.past.source(until.clone()).await?;
    if !args.revert {
        source = args.present.catch_up(source).await?;
    }
    // Later work is searched up to the end of the archive.
    source.when.point = None;
    let end = Archived::read(&source).await?.end;
    let reached = args
        .present
        .require_reached(end, args.past.accepts_doubts());
    if args.yes {
        // The accident may have gone on, and only its beginning would be undone.
        reached
            .clone()
            .map_err(|failure| failure.effect("nothing was changed"))?;
    }
    let request = Request {
        source,
        options: args.past.options(),
        volume: args.volume,
        path: args.path,
        since,
        until,
        mode: match (args.exact, args.keep_added) {
            (true, _) => Mode::Exact,
            (_, true) => Mode::KeepAdded,
            _ => Mode::Burst,
        },
        mount: args.mount,
        reverts: args.revert,
        applies: args.yes,
        bucket: args.bucket.options(),
        juicefs: args.juicefs,
        threads: args.threads.into(),
    };
    let display = Display {
        out: RefCell::new(Lines::new(args.output.json)),
        bar: RefCell::new(progress::spinner("reading the archive")),
        is_applying: Cell::new(false),
        state: if args.yes { "done" } else { "planned" },
    };
    let report = undo::run(&request, &|event| display.show(event)).await;
    display.bar.borrow().finish_and_clear();
    let report = report.map_err(|failure| absence(failure, reached.clone()))?;
    let mut out = display.out.into_inner();
    let mut total = total(&request, &report);
    total.verified &= args.present.is_reached(end);
    out.print(&Line::Total(Box::new(total)))?;
    out.flush();
    let judged = report.judge(&request.path);
    if let (Err(failure), false) = (&judged, request.applies) {
        let action = output::advice(&failure.action);
        output::say(&format!("warning: {}: {action}", failure.what));
    }
    advise(&request, &report);
    if request.applies {
        judged?;
    }
    report.trust.as_ref().map_or(Ok(()), Trust::require)?;
    require_no_gap(report.gap_end, &request.source.policy)?;
    reached.map(|()| Exit::Ok)
}

/// Prints the next command. Its times make it select the same burst, whatever the archive gets meanwhile.
fn advise(request: &Request, report: &Report) {
    let mut arguments = report.arguments.clone();
    if request.mount.is_some() {
        arguments += &format!(" --mount {}", quoted(&report.mount.to_string_lossy()));
    }
    let folder = report.folder.as_deref().unwrap_or(&report.mount).display();
    let mode = match request.mode {
        Mode::Burst => "",
        Mode::KeepAdded => " --keep-added",
        Mode::Exact => " --exact",
    };
    let consent = if request.source.policy.accept_doubts {
        " --accept-doubts"
    } else {
        ""
    };
    let revert = command!["volumes undo", "{arguments} --revert --yes", Archive];
    let advice = match (report.status, request.reverts) {
        (Status::Planned, false) => advice![
            "nothing was changed. To apply this plan, run ",
            command!["volumes undo", "{arguments}{mode}{consent} --yes", Archive]
        ],
        (Status::Planned, true) => advice!["nothing was changed. To apply this plan, run ", revert],
        (_, false) => advice![
            "the journal and the displaced files are in {folder}; delete it only when you have checked the result. ",
            "To take this undo back, run ",
            revert
        ],
        (_, true) => advice!["the files that the undo had restored are in {folder}"],
    };
    output::say(&output::advice(advice));
}

fn total(request: &Request, report: &Report) -> Total {
    let tally = &report.tally;
    Total {
        volume: report.volume.clone(),
        path: request.path.to_string(),
        before: time::show(report.period[0]),
        last: time::show(report.period[1]),
        mount: report.mount.display().to_string(),
        undo_folder: report.folder.as_ref().map(|it| it.display().to_string()),
        status: match report.status {
            Status::Planned => "planned",
            Status::Applied => "applied",
            Status::AlreadyDone => "already_done",
        },
        is_revert: request.reverts,
        restored: tally.restored,
        bytes: tally.bytes,
        renamed: tally.renamed,
        reset: tally.reset,
        moved_aside: tally.moved_aside,
        without_attributes: tally.without_attributes,
        kept: tally.kept,
        added: tally.added,
        missing: tally.lost + tally.failed,
        verified: report.gap_end.is_none() && report.trust.as_ref().is_none_or(Trust::is_exact),
    }
}

struct Display {
    out: RefCell<Lines>,
    bar: RefCell<ProgressBar>,
    /// The bar shows the steps of a plan.
    is_applying: Cell<bool>,
    /// That of a change without a problem.
    state: &'static str,
}

impl Display {
    fn show(&self, event: Event<'_>) {
        let say = |text: &str| self.bar.borrow().suspend(|| output::say(text));
        match event {
            Event::Note(text) => say(&output::stored(text)),
            Event::Warning(text) => say(&format!("warning: {}", output::stored(text))),
            Event::Undeleted(objects) => say(&format!(
                "deleted objects were restored in the bucket until the files are copied: {objects}"
            )),
            Event::Copying(files, bytes) => {
                say(&format!(
                    "files to copy: {files} ({})",
                    output::bytes(bytes)
                ));
                self.is_applying.set(false);
                self.bar.replace(progress::bytes()).finish_and_clear();
                self.bar.borrow().set_length(bytes);
            }
            Event::Copied(bytes) => self.bar.borrow().inc(bytes),
            Event::Applying(done, all) => {
                if !self.is_applying.replace(true) {
                    self.bar
                        .replace(progress::steps("names"))
                        .finish_and_clear();
                }
                self.bar.borrow().set_length(all);
                self.bar.borrow().set_position(done);
            }
            Event::Change(change, problem) => {
                let (line, mut out) = (self.line(change, problem), self.out.borrow_mut());
                self.bar.borrow().suspend(|| {
                    // Text and numbers can always be printed; a refusal by stdout is reported at the end.
                    let _ = out.print(&line);
                    out.flush();
                });
            }
        }
    }

    fn line(&self, change: &Change, problem: Option<&Problem>) -> Line {
        let (state, reason) = match problem {
            None => (self.state, None),
            Some(Problem::Unreadable) => (
                self.state,
                Some(
                    "unless it was changed later; only `--yes` opens its folder to check"
                        .to_owned(),
                ),
            ),
            Some(Problem::Kept(reason)) => ("kept", Some((*reason).to_owned())),
            Some(Problem::Added) => ("added", None),
            Some(Problem::Contents(state)) => (ShownState::from(*state).as_str(), None),
            Some(Problem::Failed(error)) => ("failed", Some(error.clone())),
        };
        Line::File(File {
            path: change.path.clone(),
            action: match change.action {
                Action::Restore => "restore",
                Action::Replace => "replace",
                Action::Rename => "rename",
                Action::Reset => "reset",
                Action::MoveAside => "move_aside",
            },
            from: change.from.clone(),
            bytes: change.bytes,
            state,
            reason,
        })
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::File(file) => file.fmt(f),
            Line::Total(total) => total.fmt(f),
        }
    }
}

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = quoted(&self.path);
        let from = self.from.as_deref().map(quoted);
        match (self.state, from) {
            ("planned" | "done", Some(from)) => write!(f, "{:<10} {from} -> {path}", self.action)?,
            ("planned" | "done", None) => {
                write!(f, "{:<10} {path}", self.action.replace('_', " "))?
            }
            (state, Some(from)) => write!(f, "{state:<10} {from} (was {path})")?,
            (state, None) => write!(f, "{state:<10} {path}")?,
        }
        self.reason.iter().try_for_each(|it| write!(f, ": {it}"))
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Total {
            volume,
            path,
            mount,
            ..
        } = self;
        let verb = if self.is_revert { "revert" } else { "undo" };
        match self.status {
            "planned" => write!(f, "plan for the {verb} of {volume}:{path} in {mount}: ")?,
            "applied" => write!(f, "{verb} of {volume}:{path} in {mount}: ")?,
            _ if self.is_revert => {
                return write!(
                    f,
                    "the undo of {volume}:{path} is already reverted; nothing was changed"
                );
            }
            _ => {
                return write!(
                    f,
                    "this burst in {volume}:{path} is already undone; nothing was changed"
                );
            }
        }
        write!(
            f,
            "{} restored ({})",
            self.restored,
            output::bytes(self.bytes)
        )?;
        let others = [
            (self.renamed, "renamed"),
            (self.reset, "with attributes reset"),
            (self.moved_aside, "moved aside"),
            (
                self.without_attributes,
                "without their owner or extended attributes",
            ),
            (self.kept, "kept because of later work"),
            (self.added, "added and left in place"),
            (self.missing, "NOT undone"),
        ];
        others
            .iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, what)| write!(f, ", {count} {what}"))
    }
}
