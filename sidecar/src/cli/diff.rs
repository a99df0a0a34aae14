//! `diff`: what changed between two moments, and when a folder was last complete.

use std::collections::BTreeMap;
use std::fmt;

use pitr_buckets::storage::quoted;
use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_format::Ts;
use pitr_juicefs::bursts::{self, Burst, Deletions, Removal, Start};
use pitr_juicefs::diff::{Change, Detail, Difference, Differences};
use pitr_juicefs::search::Archived;
use pitr_notation::time;
use pitr_reader::KeySelection;
use pitr_volume::keys::{Attributes, Kind, Part};
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, RangeArgs};
use super::diff_paths::VolumePaths;
use super::output::{self, Lines};
use super::past_args::PastArgs;
use super::path_args::volume_path;
use super::present_args::PresentArgs;
use super::volume_args::say_notes;
use super::{Outcome, archive};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr diff --since -1h -s s3://BUCKET/prod
  tikv-pitr diff --since 20:00 --until 21:00 --volume photos -s s3://BUCKET/prod
  tikv-pitr diff --since -1d --deleted /projects -s s3://BUCKET/prod

Files of JuiceFS volumes are shown by path. The last example finds the point in time just before
the folder was deleted. Only `--deleted` waits for the latest changes, and uses `-u` and `--wait`.";

/// The lines of text for files are sorted in groups of this size.
const SORTED_FILES: usize = 50_000;

/// Arguments of `diff`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Start of the comparison: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO,
    /// `today` or `yesterday`.
    #[arg(long = "since", value_name = "TIME", allow_hyphen_values = true)]
    from: String,
    /// End of the comparison, in the same formats. Default: `latest`, or now with `--deleted`.
    #[arg(long = "until", value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Find the last point in time at which this folder of a JuiceFS volume was complete.
    #[arg(long, value_name = "PATH", value_parser = volume_path(), conflicts_with_all = ["ranges", "prefixes", "by_key", "count"])]
    deleted: Option<VolumePath>,
    /// Show only the files and folders of JuiceFS volumes at and below this path.
    #[arg(long, value_name = "PATH", value_parser = volume_path(), conflicts_with_all = ["deleted", "by_key"])]
    path: Option<VolumePath>,
    #[command(flatten)]
    ranges: RangeArgs,
    /// Show the keys of JuiceFS volumes instead of their files.
    #[arg(long)]
    by_key: bool,
    /// Print only the number of changes.
    #[arg(long)]
    count: bool,
    #[command(flatten)]
    pub(super) past: PastArgs,
    #[command(flatten)]
    present: PresentArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// One difference, or the totals. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Line {
    /// A key that belongs to no file of JuiceFS.
    Key(Key),
    /// A file or folder of a JuiceFS volume.
    File(Box<File>),
    /// The totals: the last line.
    Total(Total),
    /// The answer to `--deleted`.
    DeletedFolder(DeletedFolder),
}

/// A key that changed.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Key {
    /// Type of change.
    change: ShownChange,
    /// The key, hex.
    key: String,
    #[serde(skip)]
    readable_key: String,
    /// Time of the last write. In a comparison with a long-term state, the time of a deletion is not known: this is then the latest
    /// possible time, the end of the comparison.
    committed: time::Shown,
    /// Bytes of its value before; null if there was none.
    bytes_before: Option<u64>,
    /// Bytes of its value after; null if there is none.
    bytes_after: Option<u64>,
}

/// A file or folder that changed.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct File {
    /// Type of change.
    change: ShownChange,
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// Path in the volume; the former path if it was deleted. `\xNN` stands for one byte.
    path: String,
    /// Type of file.
    file_type: FileType,
    /// Time of the last write. In a comparison with a long-term state, the time of a deletion or a move is not known: this is then the latest
    /// possible time, usually the end of the comparison.
    committed: time::Shown,
    /// The new path, if it was moved.
    moved_to: Option<String>,
    /// It was deleted, and is in the trash of the volume.
    in_trash: bool,
    /// Its contents were written.
    contents_changed: bool,
    /// Attributes before the change; null if it did not exist.
    before: Option<FileState>,
    /// Attributes after the change; null if it no longer exists.
    after: Option<FileState>,
}

/// Attributes of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
struct FileState {
    /// Its length.
    bytes: u64,
    /// Its permissions, octal.
    mode: String,
    /// Its owner.
    uid: u32,
    /// Its group.
    gid: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ShownChange {
    Added,
    Deleted,
    Changed,
    Moved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum FileType {
    File,
    Folder,
    Link,
    Special,
}

/// Number of changes.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Total {
    /// Start of the comparison.
    from: time::Shown,
    /// End of the comparison.
    to: time::Shown,
    /// Keys that belong to no file, by type of change.
    keys: BTreeMap<ShownChange, u64>,
    /// Files and folders, by type of change.
    files: BTreeMap<ShownChange, u64>,
    /// Whether the data is proven to be exact.
    verified: bool,
}

/// The last point in time at which a folder was complete.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct DeletedFolder {
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// The folder.
    path: String,
    /// The last point in time before any of its contents were deleted.
    complete_until: time::Shown,
    /// Time of the first deletion in the folder.
    first_deletion: time::Shown,
    /// Time of the last deletion in the folder, or of the folder itself.
    last_deletion: time::Shown,
    /// The folder still exists.
    is_left: bool,
    /// The whole folder was renamed.
    was_renamed: bool,
    /// Number of files and folders that were deleted.
    deleted: u64,
    /// Other deletions in the same period, oldest first; at most the 9 that look most like an accident.
    other_candidates: Vec<Candidate>,
    /// Whether the data is proven to be exact.
    verified: bool,
    #[serde(skip)]
    archive: String,
}

/// A point in time after which something was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Candidate {
    /// The volume, by the path in its metadata URL.
    volume: String,
    /// The last point in time before the deletion.
    complete_until: time::Shown,
    /// Number of files and folders that were deleted.
    deleted: u64,
}

impl From<&(String, Burst)> for Candidate {
    fn from((volume, burst): &(String, Burst)) -> Self {
        Candidate {
            volume: volume.clone(),
            complete_until: time::show(burst.before()),
            deleted: burst.deleted_names(),
        }
    }
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Candidate {
            volume,
            complete_until,
            deleted,
        } = self;
        write!(
            f,
            "{} deleted after {}: --volume {} --at {}",
            deleted,
            complete_until.local,
            quoted(volume),
            time::argument(complete_until.ts())
        )
    }
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let from = args.past.start_point(&args.from).await?;
    let mut source = args
        .past
        .source(args.past.point(args.to.as_deref()).await?)
        .await?;
    source.keys = KeySelection::of(args.ranges.sorted_with_escapes()?);
    if args.deleted.is_some() {
        source = args.present.catch_up(source).await?;
    }
    let (differences, starts_later) =
        Differences::open_from_earliest(source.clone(), &from, args.past.options())
            .await
            .map_err(|failure| {
                if args.ranges.volumes.is_empty() {
                    pitr_juicefs::model::volumes::advise_on_gap(failure)
                } else {
                    failure
                }
            })?;
    if starts_later {
        output::say(&format!(
            "note: `--since` is before the earliest restorable point in time; comparing from {}",
            time::line(differences.moments()[0])
        ));
    }
    if !differences.comparison().has_log() {
        if args.deleted.is_some() {
            return Err(no_log_for_deleted(&differences));
        }
        output::say(
            "note: `--since` is a long-term state, so two full states are compared; deletions and moves are shown with their latest possible time",
        );
    }
    output::warn_of(differences.warnings());
    let mut out = Lines::new(args.output.json);
    match &args.deleted {
        Some(path) => {
            let asked = if starts_later {
                Ts::ZERO
            } else {
                differences.moments()[0]
            };
            let archived = Box::pin(Archived::read(&source)).await?;
            let start = archived.start_of(&differences, asked);
            out.print(&find_deleted(&args, &differences, start, path).await?)?;
        }
        None => show(&args, &differences, &mut out).await?,
    }
    differences.comparison().require_trust()?;
    let end = differences.moments()[1];
    args.present
        .require_reached(end, args.past.accepts_doubts())?;
    Ok(Exit::Ok)
}

fn no_log_for_deleted(differences: &Differences) -> Failure {
    let from = time::line(differences.moments()[0]);
    let what = format!(
        "`--deleted` needs the log, but {from} is a long-term state, and the archive has no log of the changes after it"
    );
    Failure::new(Code::BadTime, what).action(advice![
        "replace `--deleted` with `--path` to list what is missing; ",
        command!["volumes recover", "PATH --at STATE --to DIR", Archive],
        " copies it from the state"
    ])
}

async fn show(args: &Args, differences: &Differences, out: &mut Lines) -> Result<(), Failure> {
    let [from, to] = differences.moments().map(time::show);
    let mut total = Total {
        from,
        to,
        keys: BTreeMap::new(),
        files: BTreeMap::new(),
        verified: false,
    };
    let detail = match (args.by_key, args.ranges.volumes.is_empty()) {
        (true, _) => Detail::Keys,
        (false, true) => Detail::FilesAndOtherKeys,
        (false, false) => Detail::Files,
    };
    let reading = async {
        let (mut reader, mut files, mut paths) = (differences.read(detail), Vec::new(), None);
        while !output::is_refused()
            && let Some(found) = reader.next().await?
        {
            for difference in found {
                let Some(line) = line_of(args, differences, &mut paths, difference).await? else {
                    continue;
                };
                let (counts, change) = match &line {
                    Line::File(file) => (&mut total.files, file.change),
                    Line::Key(key) => (&mut total.keys, key.change),
                    _ => continue,
                };
                *counts.entry(change).or_default() += 1;
                match line {
                    _ if args.count => {}
                    Line::File(file) if !args.output.json => files.push(*file),
                    line => out.print(&line)?,
                }
            }
            if files.len() >= SORTED_FILES {
                print_sorted(&mut files, out)?;
            }
            out.flush();
        }
        print_sorted(&mut files, out)
    };
    differences.while_read(reading).await?;
    total.verified = differences.comparison().is_exact();
    out.print(&Line::Total(total))
}

/// Returns `None` for what `--path` excludes. `paths`: those of the volume of the previous file.
async fn line_of<'a>(
    args: &Args,
    log: &'a Differences,
    paths: &mut Option<VolumePaths<'a>>,
    difference: Difference,
) -> Result<Option<Line>, Failure> {
    let Difference::File(file) = &difference else {
        return Ok(args.path.is_none().then(|| difference.into()));
    };
    let known = match paths.take().filter(|known| known.volume == file.volume) {
        Some(known) => known,
        None => VolumePaths::open(log, &file.volume, args.path.as_ref()).await?,
    };
    let Some(texts) = paths.insert(known).texts(file).await? else {
        return Ok(None);
    };
    let mut line = Line::from(difference);
    if let Line::File(file) = &mut line {
        (file.path, file.moved_to) = texts;
    }
    Ok(Some(line))
}

fn print_sorted(files: &mut Vec<File>, out: &mut Lines) -> Result<(), Failure> {
    files.sort_by(|a, b| {
        (&a.volume, &a.path, a.committed.tso).cmp(&(&b.volume, &b.path, b.committed.tso))
    });
    files.drain(..).try_for_each(|file| out.print(&file))
}

async fn find_deleted(
    args: &Args,
    differences: &Differences,
    start: Start,
    path: &VolumePath,
) -> Result<Line, Failure> {
    let volume = match &args.ranges.volumes[..] {
        [volume] => Some(volume.as_str()),
        _ => None,
    };
    let Deletions {
        found: (volume, found),
        others,
        without_deletions,
        notes,
    } = Box::pin(bursts::find_deletions(differences, path, volume)).await?;
    say_notes(&notes);
    if let Some(other) = without_deletions {
        let from = time::line(other.first);
        output::say(&output::advice(advice![
            "warning: files were also harmed without being deleted: {other}, from {from}. ",
            command!["volumes history", "--bursts", Archive],
            " lists all bursts"
        ]));
    }
    if start.may_cut(&found) {
        let (warning, advice) = (start.warning("the deletion"), start.advice());
        output::say(&format!("warning: {warning}; {advice}"));
    }
    Ok(Line::DeletedFolder(DeletedFolder {
        complete_until: time::show(found.before()),
        first_deletion: time::show(found.losses[0]),
        last_deletion: time::show(found.losses[1]),
        is_left: found.removal.is_none(),
        was_renamed: found.removal == Some(Removal::Renamed),
        deleted: found.deleted_names(),
        other_candidates: others.iter().map(Candidate::from).collect(),
        verified: differences.comparison().is_exact()
            && args.present.is_reached(differences.moments()[1]),
        archive: differences.data().plan().slices.uri.clone(),
        volume,
        path: path.to_string(),
    }))
}

impl From<Change> for ShownChange {
    fn from(change: Change) -> Self {
        match change {
            Change::Added => ShownChange::Added,
            Change::Deleted => ShownChange::Deleted,
            Change::Changed => ShownChange::Changed,
            Change::Moved => ShownChange::Moved,
        }
    }
}

impl From<Kind> for FileType {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::File => FileType::File,
            Kind::Folder => FileType::Folder,
            Kind::Link => FileType::Link,
            Kind::Special => FileType::Special,
        }
    }
}

impl From<Attributes> for FileState {
    fn from(attributes: Attributes) -> Self {
        FileState {
            bytes: attributes.length,
            mode: format!("{:04o}", attributes.mode),
            uid: attributes.uid,
            gid: attributes.gid,
        }
    }
}

impl From<Difference> for Line {
    fn from(difference: Difference) -> Self {
        match difference {
            Difference::Key(key) => {
                let [bytes_before, bytes_after] = key.bytes;
                Line::Key(Key {
                    change: key.change.into(),
                    readable_key: archive::key::printed(&key.key),
                    key: hex::encode(&key.key),
                    committed: time::show(key.committed),
                    bytes_before,
                    bytes_after,
                })
            }
            Difference::File(file) => {
                let [before, after] = file.attributes.map(|state| state.map(FileState::from));
                Line::File(Box::new(File {
                    change: file.change.into(),
                    volume: file.volume,
                    path: file.path.to_string(),
                    file_type: file.kind.into(),
                    committed: time::show(file.committed),
                    moved_to: file.moved_to.map(|path| path.to_string()),
                    in_trash: file.is_in_trash,
                    contents_changed: file.parts.contains(&Part::Chunk),
                    before,
                    after,
                }))
            }
        }
    }
}

impl ShownChange {
    fn as_str(self) -> &'static str {
        match self {
            ShownChange::Added => "added",
            ShownChange::Deleted => "deleted",
            ShownChange::Changed => "changed",
            ShownChange::Moved => "moved",
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Key(key) => write!(
                f,
                "{:<8} {}  {}",
                key.change.as_str(),
                key.committed.to_second(),
                key.readable_key
            ),
            Line::File(file) => file.fmt(f),
            Line::Total(total) => total.fmt(f),
            Line::DeletedFolder(folder) => folder.fmt(f),
        }
    }
}

impl fmt::Display for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let File { change, path, .. } = self;
        let is_folder = self.file_type == FileType::Folder;
        let slash = if is_folder { "/" } else { "" };
        write!(
            f,
            "{:<8} {}  {}:{path}{slash}",
            change.as_str(),
            self.committed.to_second(),
            self.volume
        )?;
        if let Some(now) = &self.moved_to {
            write!(f, " → {now}{slash}")?;
        }
        let size =
            |state: &Option<FileState>| state.as_ref().map(|state| output::bytes(state.bytes));
        match (size(&self.before), size(&self.after), change) {
            _ if is_folder => {}
            (Some(before), Some(after), ShownChange::Changed) if before != after => {
                write!(f, "  {before} → {after}")?;
            }
            (before, after, _) => {
                if let Some(size) = after.or(before) {
                    write!(f, "  {size}")?;
                }
            }
        }
        if self.in_trash {
            f.write_str(", in the trash")?;
        }
        if let (Some(before), Some(after), ShownChange::Changed) =
            (&self.before, &self.after, change)
        {
            let owner = |state: &FileState| format!("{}:{} {}", state.uid, state.gid, state.mode);
            if owner(before) != owner(after) {
                write!(f, ", {} → {}", owner(before), owner(after))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "from {} to {}: ",
            self.from.to_second(),
            self.to.to_second()
        )?;
        let shown = |counts: &BTreeMap<ShownChange, u64>, what: &str| {
            let counts = counts.iter();
            let counts: Vec<_> = counts
                .map(|(change, count)| format!("{count} {}", change.as_str()))
                .collect();
            (!counts.is_empty()).then(|| format!("{what}: {}", counts.join(", ")))
        };
        let parts = [
            shown(&self.files, "files and folders"),
            shown(&self.keys, "keys"),
        ];
        match parts.into_iter().flatten().collect::<Vec<_>>() {
            none if none.is_empty() => f.write_str("nothing changed"),
            parts => f.write_str(&parts.join("; ")),
        }
    }
}

impl fmt::Display for DeletedFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DeletedFolder { volume, path, .. } = self;
        let until = &self.complete_until.local;
        let tso = time::argument(self.complete_until.ts());
        let (first, last) = (&self.first_deletion.local, &self.last_deletion.local);
        writeln!(f, "{volume}:{path} was complete until {until}")?;
        if self.was_renamed {
            writeln!(f, "it was renamed or replaced at {first}")?;
        } else {
            let verb = if self.deleted == 1 { "was" } else { "were" };
            writeln!(
                f,
                "{} of its files and folders {verb} deleted from {first} to {last}",
                self.deleted
            )?;
        }
        if !self.other_candidates.is_empty() {
            writeln!(f, "\nother candidates:")?;
        }
        for candidate in &self.other_candidates {
            writeln!(f, "  {candidate}")?;
        }
        let [archive, volume, path] = [&self.archive, volume, path].map(|text| quoted(text));
        f.write_str(&output::advice(advice![
            "\nto browse it: ",
            command!["view", "--at {tso}", "-s {archive}"],
            "\nto copy it: ",
            command![
                "volumes recover",
                "{path} --volume {volume} --at {tso}",
                "-s {archive}",
                "--to DIR"
            ]
        ]))
    }
}
