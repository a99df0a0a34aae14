//! `archive cat`: what an object holds, as text or as one JSON document a line. A log file is read
//! through the metas that refer to it; only slices that match their metadata are shown.

use std::fmt;

use pitr_archive::Env;
use pitr_archive::inspect::{self, Contents};
use pitr_failure::Failure;
use pitr_notation::time;
use schemars::JsonSchema;
use serde::Serialize;

use super::super::args::{OutputArgs, StorageArgs};
use super::super::output::Lines;
use super::super::{Outcome, progress};
use super::lines::{BackupMeta, Meta, SliceLine, Start};
use super::printer::Printer;
use super::record::Record;
use crate::cli::key_args::KeyArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr archive cat backupmeta -s s3://BUCKET/prod
  tikv-pitr archive cat v1/global_checkpoint/1.ts -s s3://BUCKET/prod";

/// Arguments of `archive cat`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of the object, as printed by `archive ls`.
    object: String,
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    #[command(flatten)]
    crypter: KeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// One line of the output.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Line {
    /// The head of a meta.
    Meta(Meta),
    /// A slice that the meta refers to.
    Slice(SliceLine),
    /// A record of a log file.
    Record(Record),
    /// A checkpoint.
    Checkpoint {
        /// The log is complete up to here.
        ts: time::Shown,
    },
    /// The truncation point of the log.
    TruncateSafepoint {
        /// Nothing before it can be restored.
        ts: time::Shown,
    },
    /// The cluster and start of the log.
    BackupMeta(BackupMeta),
    /// The state of the key ranges when the task started.
    Start(Start),
    /// A text object.
    Text {
        /// The text.
        text: String,
    },
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let url = args.crypter.attach_to(&args.storage.storage)?;
    let storage = url.open_existing()?;
    let bar = progress::counter("metas read");
    let mut printer = Printer::new(args.output.json, bar.clone(), |out, record| {
        // The metas are all read by now.
        if !bar.is_finished() {
            bar.finish_and_clear();
        }
        out.print(&Line::Record(Record::from(record)))
    });
    let contents = inspect::contents(&storage, &Env::default(), &args.object, &mut printer).await;
    let place = format!("{} in {}", args.object, storage.uri());
    if let Some(contents) = contents.map_err(|error| super::failure(error, place))? {
        print(&args.object, contents, printer.out())?;
    }
    printer.end()?.judge(&storage.uri())
}

fn print(object: &str, contents: Contents, out: &mut Lines) -> Result<(), Failure> {
    let line = match contents {
        Contents::Meta { name, content } => {
            out.print(&Line::Meta(Meta::new(object, name.as_ref(), &content)))?;
            let mut slices = content.slices.iter();
            return slices.try_for_each(|slice| out.print(&Line::Slice(SliceLine::new(slice))));
        }
        Contents::Checkpoint(ts) => Line::Checkpoint { ts: time::show(ts) },
        Contents::TruncateSafepoint(ts) => Line::TruncateSafepoint { ts: time::show(ts) },
        Contents::BackupMeta(meta) => Line::BackupMeta(meta.into()),
        Contents::Start(probe) => Line::Start(probe.into()),
        Contents::Text(text) => Line::Text { text },
    };
    out.print(&line)
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Meta(meta) => meta.fmt(f),
            Line::Slice(slice) => slice.fmt(f),
            Line::Record(record) => record.fmt(f),
            Line::Checkpoint { ts } => write!(f, "checkpoint: {ts}"),
            Line::TruncateSafepoint { ts } => write!(f, "truncated before: {ts}"),
            Line::BackupMeta(meta) => meta.fmt(f),
            Line::Start(start) => start.fmt(f),
            Line::Text { text } => f.write_str(text),
        }
    }
}
