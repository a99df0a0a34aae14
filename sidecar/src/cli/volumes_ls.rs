//! `volumes ls`: the names in a folder at a point in time.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStrExt as _;

use pitr_buckets::storage::quoted;
use pitr_catalog::When;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_juicefs::diff::Differences;
use pitr_juicefs::model::lookup::{LastLink, Resolved};
use pitr_juicefs::model::spelling::Speller;
use pitr_juicefs::model::tree::{Node, Tree};
use pitr_notation::time::{self, Point};
use pitr_queries::{Access, PastData};
use pitr_reader::{LogSource, Purpose};
use pitr_restore_worker::restore::Versions;
use pitr_volume::keys::{Attributes, Kind};
use pitr_volume::path::{self, VolumePath};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::diff::FileType;
use super::output::{self, Lines};
use super::path_args::volume_path_text;
use super::volume_args::{ArchivedVolume, judge, path_argument, say_notes};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes ls /notes -l --at -1h -s s3://BUCKET/prod
  tikv-pitr volumes ls /.trash -s s3://BUCKET/prod";

/// Arguments of `volumes ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Path of the folder or file, from the root of the volume. With `--long`, a symbolic link to a folder is followed only if a slash
    /// follows it.
    #[arg(default_value = "/", value_parser = volume_path_text())]
    path: OsString,
    /// Point in time: a date and time, `20:48`, `-10m`, Unix time, a TSO, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Also show the type, mode, owner, size, modification time, and the target of a symbolic link.
    #[arg(short, long)]
    long: bool,
    #[command(flatten)]
    pub(super) volume: ArchivedVolume,
}

/// A file or folder. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Line {
    /// Path in the volume. `\xNN` stands for one byte.
    path: String,
    /// Type of file.
    file_type: FileType,
    /// Null without `--long`, and if the volume has lost them.
    attributes: Option<Details>,
    /// The target of a symbolic link, with the escapes of `path`. Null without `--long`.
    target: Option<String>,
}

/// The attributes of a file.
#[derive(Debug, Serialize, JsonSchema)]
struct Details {
    /// Its permissions, octal.
    mode: String,
    /// Its owner.
    uid: u32,
    /// Its group.
    gid: u32,
    /// Its length.
    bytes: u64,
    /// Its modification time, in seconds since 1970.
    modified: i64,
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let past = &args.volume.past;
    let whole = past.source(past.point(args.at.as_deref()).await?).await?;
    let (volume, source) = args.volume.select(whole).await?;
    let options = args.volume.past.options().with_access(Access::Lookups);
    let data = PastData::open(source.clone(), Versions::Newest, options.clone()).await?;
    output::warn_of(&data.plan().warnings());
    let at = data.plan().restored;
    let listed = data.while_read(list(&args, &data, &volume, [at, at])).await;
    let trust = data.plan().trust(Purpose::Keys);
    let missing = match listed {
        Err(failure) if failure.code == Code::KeyNotInLog && args.at.is_some() => failure,
        listed => return judge(&trust, listed),
    };
    drop(data);

    // A folder may have got the path later. Only that needs the rest of the log.
    let to_end = LogSource {
        when: When {
            point: None,
            now: source.when.now,
        },
        ..source
    };
    let Ok(log) = Box::pin(Differences::open(to_end, &Point::Tso(at), options)).await else {
        return Err(trust.absence(missing));
    };
    let listing = list(&args, log.data(), &volume, log.moments());
    let listed = log.data().while_read(listing).await;
    judge(&log.trust_at(at), listed)
}

/// Lists the path at `at`. Its folders may have got their paths up to `until`.
async fn list(args: &Args, data: &PastData, volume: &str, [at, until]: [Ts; 2]) -> Outcome {
    let tree = Tree::new(data, volume, at);
    tree.setting_for(at).await?;
    let Resolved { node: top, notes } = resolve(args, &tree, until).await?;
    say_notes(&notes);
    let (mut speller, mut out) = (tree.speller(at), Lines::new(args.volume.output.json));
    let path = speller.text(&top.path).await?;
    output::say(&format!("{volume}:{path} at {}", time::line(at)));
    let mut print = async |nodes: Vec<Node>| {
        for node in &nodes {
            out.print(&Line::of(node, &tree, &mut speller, args.long).await?)?;
        }
        Ok::<_, Failure>(!output::is_refused())
    };
    if top.kind == Kind::Folder {
        tree.visit_folder(&top, args.long, print).await?;
    } else {
        print(vec![top]).await?;
    }
    Ok(Exit::Ok)
}

/// Treats a link at the end of the path as `ls` does.
async fn resolve(args: &Args, tree: &Tree<'_>, until: Ts) -> Result<Resolved, Failure> {
    let typed = VolumePath::parse(args.path.as_bytes());
    if args.path.as_bytes().ends_with(b"/") {
        return tree.resolve(&typed, LastLink::Follow, until).await;
    }
    let own = tree.resolve(&typed, LastLink::Keep, until).await?;
    if own.node.kind != Kind::Link || args.long {
        return Ok(own);
    }
    match tree.resolve(&typed, LastLink::Follow, until).await {
        Ok(target) if target.node.kind == Kind::Folder => Ok(target),
        Err(failure) if failure.code != Code::KeyNotInLog => Err(failure),
        _ => Ok(own),
    }
}

impl Line {
    async fn of(
        node: &Node,
        tree: &Tree<'_>,
        speller: &mut Speller<'_>,
        is_long: bool,
    ) -> Result<Self, Failure> {
        let details = |Attributes {
                           mode,
                           uid,
                           gid,
                           length,
                           modified,
                           ..
                       }| Details {
            mode: format!("{mode:04o}"),
            uid,
            gid,
            bytes: length,
            modified: modified.seconds,
        };
        let target = if is_long && node.kind == Kind::Link {
            tree.link_target(node.inode).await?
        } else {
            None
        };
        Ok(Line {
            path: speller.text(&node.path).await?,
            file_type: node.kind.into(),
            attributes: node.attributes.filter(|_| is_long).map(details),
            target: target.as_deref().map(path::escape),
        })
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Details {
            mode,
            uid,
            gid,
            bytes,
            modified,
        }) = &self.attributes
        {
            let local = jiff::Timestamp::from_second(*modified).map(|at| {
                at.to_zoned_datetime(time::shown_zone())
                    .strftime("%F %T%:z")
                    .to_string()
            });
            let file_type = match self.file_type {
                FileType::File => "file",
                FileType::Folder => "folder",
                FileType::Link => "link",
                FileType::Special => "special",
            };
            write!(
                f,
                "{file_type:<7} {mode} {uid:>5} {gid:>5} {:>11}  {}  ",
                output::bytes(*bytes),
                local.unwrap_or_else(|_| modified.to_string())
            )?;
        }
        f.write_str(&path_argument(&self.path, self.file_type))?;
        if let Some(target) = &self.target {
            write!(f, " -> {}", quoted(target))?;
        }
        Ok(())
    }
}
