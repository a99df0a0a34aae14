//! Copies folders and files of a JuiceFS volume, as they were at a point in time, into a directory.
//!
//! Names, attributes, links and the lists of slices come from the archive. The user's `juicefs` program reads those slices from the bucket,
//! so every storage, compression and encryption of JuiceFS works.
//!
//! | module | contents |
//! |---|---|
//! | `list` | reads a list of paths |
//! | `opening` | finds the volume, and opens its log |
//! | `time` | chooses the point in time, if none is given |
//! | `absent` | chooses another one for each path that did not exist then |
//! | `selection` | finds what the paths and the pattern stood for |
//! | `work_dir` | what a recovery keeps in its destination until it has ended |
//! | `availability` | checks the bucket, and shows deleted objects |
//! | `copy` | walks the trees |
//! | `reader` | copies given files, through `client`, which runs `juicefs webdav` |
//! | `destination` | writes one file or folder |

mod absent;
pub(crate) mod availability;
mod certificates;
mod client;
mod copy;
pub(crate) mod destination;
mod list;
mod location;
mod opening;
mod permissions;
pub(crate) mod reader;
mod selection;
mod time;
mod work_dir;

use std::ffi::OsString;
use std::path::PathBuf;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::Point;
use pitr_queries::Options;
use pitr_reader::{LogSource, Trust};
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;

use self::availability::Availability;
use self::copy::Copier;
pub use self::list::{Listed, read_list};
use self::location::Location;
use self::opening::Opened;
use self::reader::Reader;
use self::selection::Selected;
pub use self::selection::Selection;
use self::work_dir::{Identity, WorkDir};
use crate::bursts::Choice;
use crate::contents::check::{BucketOptions, State};
use crate::model::tree::Tree;

/// What is recovered, and how.
pub struct Request {
    /// The archive up to its end.
    pub source: LogSource,
    /// How it is read.
    pub options: Options,
    /// The volume; `None` if the archive has only one.
    pub volume: Option<String>,
    /// The folders and files.
    pub selection: Selection,
    /// The point in time, also for listed paths that have their own; `None` for the one before the accident.
    pub at: Option<Point>,
    /// The directory that becomes the folder, or that gets the file; or the file itself. With several paths, it stands for the root.
    pub destination: PathBuf,
    /// Replace files that are there and differ.
    pub overwrites: bool,
    /// How the bucket is read.
    pub bucket: BucketOptions,
    /// The program `juicefs`.
    pub juicefs: OsString,
    /// Files that are copied at a time.
    pub threads: usize,
}

/// What happens during a recovery, for the caller to show.
pub enum Event<'a> {
    /// The point in time was chosen, for a volume and these typed paths. The warnings of the choice follow as events.
    Found(&'a str, &'a [VolumePath], &'a Choice),
    /// A recovery that was interrupted continues.
    Resuming(Ts),
    /// Something that the user has to know.
    Warning(&'a str),
    /// How a path was understood.
    Note(&'a str),
    /// So many deleted objects were shown again.
    Undeleted(u64),
    /// Copying begins: names other than folders, and their bytes.
    Copying(u64, u64),
    /// So many of both are done, in whichever way.
    Progress(u64, u64),
    /// A name was not recovered. It is given by the text form of its path.
    Problem(&'a str, &'a Problem),
}

/// Why a name was not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Its contents are not in the bucket.
    Contents(State),
    /// The destination has something else under this name.
    Exists,
    /// Reading or writing failed.
    Failed(String),
    /// One of several paths did not exist, or is ambiguous.
    NotFound(String),
    /// The path is listed with this point in time, and with a later one, which is recovered.
    Superseded(Ts),
}

/// What became of the names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Files, links and devices that were written.
    pub copied: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Those that were there already.
    pub unchanged: u64,
    /// Folders.
    pub folders: u64,
    /// Names whose owner or extended attributes the destination did not accept.
    pub without_attributes: u64,
    /// See [`Problem::Contents`].
    pub lost: u64,
    /// See [`Problem::Exists`].
    pub conflicts: u64,
    /// See [`Problem::Failed`].
    pub failed: u64,
    /// See [`Problem::NotFound`].
    pub not_found: u64,
    /// See [`Problem::Superseded`].
    pub superseded: u64,
}

impl Tally {
    /// Names that were not recovered.
    pub fn missing(&self) -> u64 {
        self.lost + self.conflicts + self.failed + self.not_found + self.superseded
    }

    fn add(&mut self, problem: &Problem) {
        *match problem {
            Problem::Contents(_) => &mut self.lost,
            Problem::Exists => &mut self.conflicts,
            Problem::Failed(_) => &mut self.failed,
            Problem::NotFound(_) => &mut self.not_found,
            Problem::Superseded(_) => &mut self.superseded,
        } += 1;
    }
}

/// A recovery that has looked at every name.
pub struct Recovered {
    /// The volume.
    pub volume: String,
    /// The point in time; the earliest one, if there are several.
    pub at: Ts,
    /// The latest point in time of a path.
    pub last_at: Ts,
    /// Where the folder or file is now.
    pub path: PathBuf,
    /// What became of the names.
    pub tally: Tally,
    /// The verdict on the archive at `last_at`.
    pub trust: Trust,
    /// See [`Choice::gap_end`](crate::bursts::Choice::gap_end).
    pub gap_end: Option<Ts>,
    /// The end of the log that was read.
    pub log_end: Ts,
}

impl Recovered {
    /// Fails unless the destination has every name, exactly as it was.
    pub fn judge(&self) -> Result<(), Failure> {
        let Tally {
            lost,
            conflicts,
            failed,
            not_found,
            superseded,
            ..
        } = self.tally;
        let code = match (failed + not_found + superseded, lost, conflicts) {
            (0, 0, 0) => return self.trust.require(),
            (0, 0, _) => Code::FilesInTheWay,
            (0, ..) => Code::ContentsMissing,
            _ => Code::RecoveredInPart,
        };
        let counts = [
            (lost, "without contents"),
            (conflicts, "with another file in the way"),
            (failed, "failed"),
            (not_found, "not found"),
            (superseded, "listed again with a later time"),
        ];
        let counts: Vec<_> = counts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, why)| format!("{count} {why}"))
            .collect();
        let failure = Failure::new(code, format!("not recovered: {}", counts.join(", ")));
        Err(match code {
            Code::ContentsMissing => failure.effect("the other files were recovered").action(
                "retrieve `archived` objects, or restore `lost` ones from a copy of the bucket, and run the command \
                 again. `--accept-newer-objects` copies `replaced` files, which may have wrong contents",
            ),
            _ if not_found > 0 => failure.effect("the other files were recovered").action(selection::NOT_FOUND_ADVICE),
            _ if superseded > 0 => failure
                .effect("the latest listed version of each path was recovered")
                .action("recover each earlier version into another directory, with its `--at`"),
            _ => failure,
        })
    }
}

/// Runs a recovery. After an error or an interruption, the same request continues it.
pub async fn run(request: &Request, events: &dyn Fn(Event<'_>)) -> Result<Recovered, Failure> {
    let begun = begun_recovery(request)?;
    let opened = opening::open(request, begun.as_ref(), events).await?;
    let log = &opened.log;
    for warning in log.warnings() {
        events(Event::Warning(&warning.to_string()));
    }
    let recovering = recover(request, &opened, events);
    let recovered = match log.data().while_read(recovering).await {
        Err(absent) if absent.code == Code::KeyNotInLog => {
            return Err(log.trust_at(opened.at).absence(absent));
        }
        recovered => recovered?,
    };
    let tally = &recovered.tally;
    if tally.copied + tally.unchanged + tally.missing() == 0 && request.at.is_some() {
        events(Event::Warning(
            "the folder had no files at that point in time; without `--at`, the time before their deletion is used",
        ));
    }
    Ok(recovered)
}

/// Returns the interrupted recovery. Whether the path is a folder depends on the point in time, which is not known yet.
fn begun_recovery(request: &Request) -> Result<Option<Identity>, Failure> {
    let dir = Location::of(request, false, None).dir;
    if dir == request.destination {
        return WorkDir::identity_in(&dir);
    }
    Ok(WorkDir::identity_in(&dir)
        .unwrap_or_default()
        .filter(|begun| begun.has_selection(&Identity::selection_of(request))))
}

async fn recover(
    request: &Request,
    opened: &Opened,
    events: &dyn Fn(Event<'_>),
) -> Result<Recovered, Failure> {
    let (log, volume, at) = (&opened.log, opened.volume.as_str(), opened.at);
    let (tree, warn) = (Tree::new(log.data(), volume, at), |text: &str| {
        events(Event::Warning(text))
    });
    let selected = Selected::find(request, log, &tree, at, &opened.other_times, events).await?;
    let tops = selected.forest.tops();
    if request.selection.single().is_some()
        && let Some(end) = opened.burst_end
        && let Some((_, top)) = tops.first()
    {
        let period = [at, end.min(log.moments()[1])];
        time::refuse_intact_link(&tree, period, top).await?;
    }
    let [first, last] = [tops.first(), tops.last()].map(|top| top.map_or(at, |(at, _)| *at));
    let is_folder = tops.iter().any(|(_, top)| top.kind == Kind::Folder);
    let location = Location::of(request, is_folder, Some(selected.base.name()));
    // Before anything is changed, so that a missing program leaves nothing behind.
    let mut reader = Reader::start(log, volume, first, &request.juicefs, request.threads).await?;
    let mut identity = Identity::of(request, volume, at);
    identity.gap_end = opened.gap_end.map(Ts::get);
    let work = WorkDir::open(&location.dir, &identity)?;
    let (files, shown_for) = (selected.forest.clone(), work.reader().to_owned());
    let mut availability = Availability::check(log, volume, files, &request.bucket, &warn).await?;
    let objects = availability.undelete(&shown_for, &warn).await?;
    if objects > 0 {
        events(Event::Undeleted(objects));
    }
    let (names, bytes) = measure(&selected, &tree).await?;
    events(Event::Copying(names, bytes));
    let speller = tree.at(log.moments()[0]).speller(log.moments()[1]);
    let mut copier = Copier::new(request, &tree, &selected, &location, work, speller, events);
    copier.copy(&mut reader, &availability.unusable).await?;
    availability.hide(&shown_for, &warn).await;
    let mut tally = copier.finish().await?;
    for problem in &selected.problems {
        tally.add(problem);
    }
    Ok(Recovered {
        volume: volume.to_owned(),
        at: first,
        last_at: last,
        path: location.top,
        tally,
        trust: log.trust_at(last),
        gap_end: opened.gap_end,
        log_end: log.moments()[1],
    })
}

/// Counts the names other than folders, and their bytes.
async fn measure(selected: &Selected, tree: &Tree<'_>) -> Result<(u64, u64), Failure> {
    let (mut walk, mut names, mut bytes) = (selected.forest.walk(tree), 0, 0);
    while let Some((_, nodes)) = walk.next().await? {
        for node in nodes.iter().filter(|node| node.kind != Kind::Folder) {
            names += 1;
            bytes += reader::bytes_of(node);
        }
    }
    Ok((names, bytes))
}
