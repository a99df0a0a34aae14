//! `volumes check`: which files of a JuiceFS volume could be read as they were.

use std::collections::BTreeMap;
use std::fmt;

use pitr_buckets::storage_url::environment;
use pitr_failure::{Code, Exit, Failure};
use pitr_juicefs::contents::check::{BucketOptions, CheckedFile, Contents, State};
use pitr_juicefs::diff::Differences;
use pitr_juicefs::model::lookup::LastLink;
use pitr_juicefs::model::spelling::Speller;
use pitr_juicefs::model::tree::Tree;
use pitr_notation::plural::counted;
use pitr_notation::time::{self, Point};
use pitr_reader::KeySelection;
use pitr_storage::cloud::Retention;
use pitr_tikv::juicefs;
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::OutputArgs;
use super::output::{self, Lines};
use super::past_args::PastArgs;
use super::path_args::volume_path;
use super::volume_args::{judge, say_notes};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes check --volume vol --at -1d -s s3://BUCKET/prod
  tikv-pitr volumes check /photos --volume vol --at 20:48 -s s3://BUCKET/prod

The archive contains only file metadata. File contents are in the bucket of the volume until
JuiceFS deletes them.";

/// Arguments of `volumes check`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Check only the files under this path of the volume.
    #[arg(default_value = "/", value_parser = volume_path())]
    path: VolumePath,
    #[command(flatten)]
    pub(super) volume: VolumeArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A volume at a moment.
#[derive(Debug, clap::Args)]
pub(super) struct VolumeArgs {
    /// The volume, named by the path in its metadata URL.
    #[arg(long = "volume", value_name = "NAME")]
    pub name: String,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO, or the
    /// name of a pin or a long-term state.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub at: String,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    pub past: PastArgs,
}

/// How the bucket of a volume is read.
#[derive(Debug, clap::Args)]
pub(super) struct BucketArgs {
    /// Bucket URL, in the format of `--storage`. Default: the bucket in the newest settings of the volume.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    bucket: Option<String>,
    /// Trust objects written after the point in time, for example by the JuiceFS option `--writeback` or by a change of storage class.
    #[arg(long, hide_short_help = true)]
    accept_newer_objects: bool,
}

impl BucketArgs {
    pub fn options(&self) -> BucketOptions {
        BucketOptions {
            url: self.bucket.clone(),
            accepts_newer_objects: self.accept_newer_objects,
            clouds: environment(),
        }
    }
}

impl VolumeArgs {
    /// Opens the log from the point in time to its end, or only the long-term state of that time.
    pub async fn open(&self) -> Result<Differences, Failure> {
        let at = self
            .past
            .point(Some(&self.at))
            .await?
            .unwrap_or(Point::Latest);
        let mut source = self.past.source(None).await?;
        source.keys = KeySelection::of(vec![juicefs::range_of(&self.name)]);
        let mut alone = source.clone();
        alone.when.point = Some(at.clone());
        if alone.is_before_log().await? {
            output::say(
                "warning: no log leads from this long-term state to the present. The settings of its time are used, and a file counts as \
                 intact if its contents exist now, even if the volume is about to delete them",
            );
            source = alone;
        }
        let differences = Differences::open(source, &at, self.past.options()).await?;
        output::warn_of(differences.warnings());
        Ok(differences)
    }

    /// Opens the files at and below a typed path, and their bucket.
    pub async fn contents<'a>(
        &self,
        log: &'a Differences,
        path: &VolumePath,
    ) -> Result<Contents<'a>, Failure> {
        let [at, end] = log.moments();
        let tree = Tree::new(log.data(), &self.name, at);
        tree.setting_for(at).await?;
        let top = tree.resolve(path, LastLink::Follow, end).await?;
        say_notes(&top.notes);
        Contents::open(log, &self.name, &top.node.path, &self.bucket.options()).await
    }

    /// Prints the paths of those files.
    pub fn speller<'a>(&self, log: &'a Differences) -> Speller<'a> {
        let at = log.moments()[0];
        Tree::new(log.data(), &self.name, at).speller(at)
    }
}

/// A file whose contents are at risk or missing, or the totals. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Line {
    /// A file.
    File(File),
    /// All files: the last line.
    Total(Total),
}

/// A file.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct File {
    /// Its path in the volume. `\xNN` stands for one byte.
    path: String,
    /// Its length.
    bytes: u64,
    /// State of its contents.
    state: ShownState,
}

/// All files at the point in time.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Total {
    /// The point in time.
    at: time::Shown,
    /// The bucket, without credentials.
    bucket: String,
    /// Whether the bucket retains deleted objects; null if unknown.
    keeps_deleted: Option<bool>,
    /// Days for which it retains them; null if unlimited or unknown.
    kept_days: Option<u32>,
    /// Files and their bytes, by the state of their contents.
    files: BTreeMap<ShownState, Amount>,
    /// Whether the archive is proven to have the files of that time.
    verified: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
struct Amount {
    /// Files.
    count: u64,
    /// Their bytes.
    bytes: u64,
}

/// State of the contents of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ShownState {
    /// The contents exist.
    Intact,
    /// The contents exist, but the volume will delete them.
    Endangered,
    /// The contents were deleted, but the bucket retains them.
    Hidden,
    /// The contents must be retrieved from an archival storage class.
    Archived,
    /// The objects were written after the point in time, and may belong to another file.
    Replaced,
    /// The contents are permanently deleted.
    Lost,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let log = args.volume.open().await?;
    let (mut out, mut files) = (Lines::new(args.output.json), BTreeMap::new());
    let checking = async {
        let contents = args.volume.contents(&log, &args.path).await?;
        let (mut check, mut speller) = (contents.check(), args.volume.speller(&log));
        while !output::is_refused()
            && let Some(found) = check.next().await?
        {
            for file in found {
                let CheckedFile {
                    path, bytes, state, ..
                } = file;
                let state = ShownState::from(state);
                let amount: &mut Amount = files.entry(state).or_default();
                amount.count += 1;
                amount.bytes += bytes;
                if state != ShownState::Intact {
                    let path = speller.text(&path).await?;
                    out.print(&Line::File(File { path, bytes, state }))?;
                }
            }
            out.flush();
        }
        let bucket = contents.bucket();
        Ok::<_, Failure>((bucket.uri(), bucket.retention().await?))
    };
    let checked = log.data().while_read(checking).await;
    let trust = log.trust_at(log.moments()[0]);
    let (bucket, retention) = match checked {
        Ok(checked) => checked,
        Err(failure) => return judge(&trust, Err(failure)),
    };
    let missing = files.range(ShownState::Hidden..);
    let missing: Vec<_> = missing
        .map(|(state, amount)| format!("{} {}", amount.count, state.as_str()))
        .collect();
    out.print(&Line::Total(Total {
        at: time::show(log.moments()[0]),
        bucket: bucket.clone(),
        keeps_deleted: match retention {
            Retention::Nothing => Some(false),
            Retention::Days(_) | Retention::Unlimited => Some(true),
            Retention::Unknown => None,
        },
        kept_days: match retention {
            Retention::Days(days) => Some(days),
            _ => None,
        },
        files,
        verified: trust.is_exact(),
    }))?;
    drop(out);
    if missing.is_empty() {
        return judge(&trust, Ok(Exit::Ok));
    }
    let what = format!(
        "files whose contents at that point in time cannot be read: {}",
        missing.join(", ")
    );
    Err(Failure::new(Code::ContentsMissing, what).at(bucket))
}

impl From<State> for ShownState {
    fn from(state: State) -> Self {
        match state {
            State::Intact => ShownState::Intact,
            State::Endangered => ShownState::Endangered,
            State::Hidden => ShownState::Hidden,
            State::Archived => ShownState::Archived,
            State::Replaced => ShownState::Replaced,
            State::Lost => ShownState::Lost,
        }
    }
}

impl ShownState {
    pub fn as_str(self) -> &'static str {
        match self {
            ShownState::Intact => "intact",
            ShownState::Endangered => "endangered",
            ShownState::Hidden => "hidden",
            ShownState::Archived => "archived",
            ShownState::Replaced => "replaced",
            ShownState::Lost => "lost",
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::File(File { path, bytes, state }) => {
                write!(
                    f,
                    "{:<10} {path}  {}",
                    state.as_str(),
                    output::bytes(*bytes)
                )
            }
            Line::Total(total) => total.fmt(f),
        }
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kept = match (self.keeps_deleted, self.kept_days) {
            (Some(true), Some(days)) => {
                &*format!("retains deleted objects for {}", counted(days, "day"))
            }
            (Some(true), None) => "retains deleted objects",
            (Some(false), _) => "does not retain deleted objects",
            (None, _) => "may not retain deleted objects",
        };
        write!(f, "{}: ", self.at.local)?;
        let counts = self.files.iter().map(|(state, Amount { count, bytes })| {
            format!("{count} {} ({})", state.as_str(), output::bytes(*bytes))
        });
        match counts.collect::<Vec<_>>() {
            none if none.is_empty() => f.write_str("no files")?,
            counts => write!(f, "files: {}", counts.join(", "))?,
        }
        write!(f, "\nbucket: {}, which {kept}", self.bucket)
    }
}
