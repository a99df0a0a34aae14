//! Takes back a burst of destructive changes in the live volume, through a mount.
//!
//! Three states are compared: before the burst and at its end, from the archive, and now, from the mount. Only what is still as the burst
//! left it is changed. Nothing is deleted: what has to go is renamed into [`UNDO_FOLDER`], and each step is recorded there beforehand.
//!
//! | module | contents |
//! |---|---|
//! | `discovery`, `search` | find the mount, and the burst or its earlier undo |
//! | `archive`, `changes` | what the burst did |
//! | `rollback` | what takes the place of a burst in [`Mode::Exact`] |
//! | `mounted`, `live` | access to the mount, and what it shows now |
//! | `planner`, `schedule`, `plan` | which steps are made, and in which order; without I/O |
//! | `space` | whether they fit into the volume |
//! | `contents`, `trash`, `staging`, `links` | prepare what is restored |
//! | `executor` | makes the steps |
//! | `journal`, `rounds` | record them, and resume or revert them |
//! | `run` | the order of all that |
//! | `preview` | the part of it that needs no mount |

mod archive;
mod changes;
mod contents;
mod discovery;
mod executor;
mod journal;
mod links;
mod live;
mod mounted;
mod plan;
mod planner;
mod preview;
mod rollback;
mod rounds;
mod run;
mod schedule;
mod search;
mod space;
mod staging;
mod taken;
mod trash;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use pitr_buckets::storage::quoted;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_queries::Options;
use pitr_reader::{LogSource, Trust};
use pitr_volume::path::VolumePath;

pub use self::plan::{Action, Change, Problem};
pub use self::preview::{AffectedFile, FileState, Preview, preview};
pub use self::run::run;
use crate::contents::check::BucketOptions;

/// The folder in a volume that has the records of undos, and the files that they have displaced. Searches for bursts ignore it.
pub const UNDO_FOLDER: &str = ".tikv-pitr-undo";
/// The names of one undo. They are held in memory.
pub const MAX_NAMES: usize = 1_000_000;
/// The changes besides its own that one undo lists. It counts all of them.
pub const MAX_OTHER_CHANGES: usize = 1_000;

/// Which changes are undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Those of one burst. An added file is moved aside only if it clearly replaces a lost one.
    Burst,
    /// The same, but an added file stays unless a lost one needs its name.
    KeepAdded,
    /// All from [`Request::since`] to [`Request::until`].
    Exact,
}

/// What is undone, and how.
pub struct Request {
    /// The archive up to its end.
    pub source: LogSource,
    /// How it is read.
    pub options: Options,
    /// The volume; `None` if the archive has only one.
    pub volume: Option<String>,
    /// The folder or file, as it was typed.
    pub path: VolumePath,
    /// A time before the burst.
    pub since: Option<Point>,
    /// A time at or after its end.
    pub until: Option<Point>,
    /// Which changes are undone.
    pub mode: Mode,
    /// Where the volume is mounted; `None` to search the mounts of this machine.
    pub mount: Option<PathBuf>,
    /// Take back an undo instead of a burst.
    pub reverts: bool,
    /// Otherwise nothing is changed.
    pub applies: bool,
    /// How the bucket is read.
    pub bucket: BucketOptions,
    /// The program `juicefs`.
    pub juicefs: OsString,
    /// Files that are processed at a time.
    pub threads: usize,
}

/// What happens during an undo, for the caller to show. Texts may contain commands.
pub enum Event<'a> {
    /// What was found or decided.
    Note(&'a str),
    /// Something that the user has to know.
    Warning(&'a str),
    /// A change was made or planned; or, with a problem, it is not made. Contents that are only hidden are undeleted after this event.
    Change(&'a Change, Option<&'a Problem>),
    /// So many deleted objects were shown again.
    Undeleted(u64),
    /// Copying begins: files, and their bytes.
    Copying(u64, u64),
    /// So many more bytes are done, in whichever way.
    Copied(u64),
    /// So many of all changes in a plan are done.
    Applying(u64, u64),
}

/// What became of the names, or would become of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// See [`Action::Restore`] and [`Action::Replace`].
    pub restored: u64,
    /// Their bytes.
    pub bytes: u64,
    /// See [`Action::Rename`].
    pub renamed: u64,
    /// See [`Action::Reset`].
    pub reset: u64,
    /// See [`Action::MoveAside`] and [`Action::Replace`].
    pub moved_aside: u64,
    /// Restored names whose owner or extended attributes this user or this mount cannot set.
    pub without_attributes: u64,
    /// See [`Problem::Kept`].
    pub kept: u64,
    /// See [`Problem::Added`].
    pub added: u64,
    /// See [`Problem::Contents`].
    pub lost: u64,
    /// See [`Problem::Failed`].
    pub failed: u64,
}

impl Tally {
    fn add(&mut self, change: &Change, problem: Option<&Problem>) {
        match (problem, change.action) {
            (Some(Problem::Kept(_)), _) => self.kept += 1,
            (Some(Problem::Added), _) => self.added += 1,
            (Some(Problem::Contents(_)), _) => self.lost += 1,
            (Some(Problem::Failed(_)), _) => self.failed += 1,
            (_, Action::Restore | Action::Replace) => {
                self.restored += 1;
                self.bytes += change.bytes;
                self.moved_aside += u64::from(change.action == Action::Replace);
            }
            (_, Action::Rename) => self.renamed += 1,
            (_, Action::Reset) => self.reset += 1,
            (_, Action::MoveAside) => self.moved_aside += 1,
        }
    }
}

/// How far a command went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It has only made a plan.
    Planned,
    /// It has applied one.
    Applied,
    /// An earlier command had done everything.
    AlreadyDone,
}

/// An undo or a revert that has looked at every name.
pub struct Report {
    /// The volume.
    pub volume: String,
    /// The last point in time before the burst, and its last commit.
    pub period: [Ts; 2],
    /// The path, the times and the volume, quoted for a shell.
    pub arguments: String,
    /// The mount point.
    pub mount: PathBuf,
    /// The folder of this undo in the mount, if it has one.
    pub folder: Option<PathBuf>,
    /// How far the command went.
    pub status: Status,
    /// What became of the names.
    pub tally: Tally,
    /// The verdict on the archive at the end of the burst; `None` if only the journal was read.
    pub trust: Option<Trust>,
    /// See [`Choice::gap_end`](crate::bursts::Choice::gap_end).
    pub gap_end: Option<Ts>,
}

impl Report {
    /// Fails if something is not undone for another reason than later work.
    pub fn judge(&self, path: &VolumePath) -> Result<(), Failure> {
        let Tally { lost, failed, .. } = self.tally;
        if failed > 0 {
            let what = format!("not undone: {failed} failed, {lost} without contents");
            return Err(Failure::new(Code::UndoneInPart, what));
        }
        if lost == 0 {
            return Ok(());
        }
        let (path, volume, at) = (
            quoted(&path.to_string()),
            quoted(&self.volume),
            time::argument(self.period[0]),
        );
        let what = format!("not undone: {lost} without contents");
        Err(Failure::new(Code::ContentsMissing, what)
            .effect("what the burst left in their place stays; the other changes are not affected")
            .action(advice![
                "restore `hidden` objects with ",
                command!["volumes undelete", "{path} --volume {volume} --at {at}", Archive],
                ", retrieve `archived` ones, or take `lost` ones from a copy of the bucket; then run the command again. ",
                "`--accept-newer-objects` copies `replaced` files, which may have wrong contents"
            ]))
    }
}

fn too_many_names() -> Failure {
    let what = format!("more than {MAX_NAMES} names were changed");
    Failure::new(Code::BadArguments, what)
        .effect("nothing was changed")
        .action("undo it for one subfolder at a time")
}

/// `path`: in the volume.
fn cannot_write(path: &VolumePath, error: &io::Error) -> Failure {
    let what = format!("the mount cannot be read or written: {error}");
    Failure::new(Code::UndoneInPart, what)
        .at(path.to_string())
        .effect("nothing was deleted, but the undo may be half done")
        .action("check the mount, its free space and its quotas, and run the same command again: it continues where it stopped")
}

#[cfg(test)]
mod tests;
