//! `volumes ls`: the names in a folder at a point in time.

use std::fmt;

use pitr_failure::{Exit, Failure};
use pitr_foundation::time;
use pitr_juicefs::model::tree::{Node, Tree};
use pitr_operations::past::{Access, PastData};
use pitr_restore_worker::restore::Versions;
use pitr_volume::keys::Attributes;
use pitr_volume::path::VolumePath;
use schemars::JsonSchema;
use serde::Serialize;

use super::diff::FileType;
use super::output::Lines;
use super::past_args::volume_path;
use super::volume_args::{ArchivedVolume, path_argument};
use super::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr volumes ls /notes -l --at -1h -s s3://BUCKET/prod";

/// Arguments of `volumes ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Path of the folder or file, from the root of the volume.
    #[arg(value_parser = volume_path(), default_value = "/")]
    path: VolumePath,
    /// Point in time: a date and time, `20:48`, `-10m`, Unix time, a TSO. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Also show the mode, owner, size and modification time.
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
    let (volume, source) = args.volume.source(args.at.as_deref()).await?;
    let data = PastData::open(
        source,
        Versions::Newest,
        args.volume.past.options().with_access(Access::Lookups),
    )
    .await?;
    output::warn_of(data.plan().warnings());
    let (at, mut out) = (data.plan().restored, Lines::new(args.volume.output.json));
    let tree = Tree::new(&data, &volume, at);
    data.while_read(async {
        tree.setting_for(at).await?;
        let top = tree.require(&args.path).await?;
        output::say(&format!("{volume}:{} at {}", args.path, time::line(at)));
        let mut printed = Ok::<_, Failure>(());
        let print = |nodes: Vec<Node>| {
            printed = nodes
                .iter()
                .try_for_each(|node| out.print(&Line::of(node, args.long)));
            printed.is_ok() && !output::is_refused()
        };
        tree.visit_folder(top, args.long, print).await?;
        printed.map(|()| Exit::Ok)
    })
    .await
}

impl Line {
    fn of(node: &Node, is_long: bool) -> Self {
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
        Line {
            path: node.path.to_string(),
            file_type: node.kind.into(),
            attributes: node.attributes.filter(|_| is_long).map(details),
        }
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
                at.to_zoned(time::shown_zone())
                    .strftime("%F %T%:z")
                    .to_string()
            });
            write!(
                f,
                "{mode} {uid:>5} {gid:>5} {:>10}  {}  ",
                output::bytes(*bytes),
                local.unwrap_or_else(|_| modified.to_string())
            )?;
        }
        f.write_str(&path_argument(&self.path, self.file_type))
    }
}
