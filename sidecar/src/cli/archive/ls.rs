//! `archive ls`: the objects of an archive, from one listing. Nothing is read; times come from
//! names, so a span may be wider than the records are.

use pitr_archive::inspect::{self, Name};
use pitr_failure::Exit;
use pitr_notation::time;
use pitr_storage::ObjectInfo;
use schemars::JsonSchema;
use serde::Serialize;

use super::super::args::{OutputArgs, StorageArgs};
use super::super::{Outcome, output, progress};
use super::window::WindowArgs;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr archive ls -s s3://BUCKET/prod
  tikv-pitr archive ls --since -1h -s s3://BUCKET/prod";

/// Arguments of `archive ls`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    #[command(flatten)]
    window: WindowArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The objects of an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Report {
    /// The storage, without credentials.
    storage: String,
    /// Bytes of all listed objects.
    bytes: u64,
    /// The objects, by name. Objects without a time in their name are always included.
    objects: Vec<Object>,
}

/// One object.
#[derive(Debug, Serialize, JsonSchema)]
struct Object {
    /// Its name.
    path: String,
    /// Its name in the table of stored objects; null if it belongs to no archive.
    object_type: Option<&'static str>,
    /// Its size.
    bytes: u64,
    /// The store that wrote it.
    store: Option<u64>,
    /// Lower bound of its record times; null if the name has none.
    earliest: Option<time::Shown>,
    /// Upper bound of its record times; null if the name has none. For a log file, this is the end of an hour.
    latest: Option<time::Shown>,
    #[serde(skip)]
    is_log: bool,
}

impl Object {
    /// When its newest record was written, if the name tells. That of a log file names the hour only, whose end may
    /// still come.
    fn newest_record(&self) -> Option<&time::Shown> {
        self.latest.as_ref().filter(|_| !self.is_log)
    }
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let storage = args.storage.storage.open_existing()?;
    let window = args.window.resolve(&storage).await?;
    let bar = progress::spinner("listing");
    let listed = inspect::list(&storage, window).await?;
    bar.finish_and_clear();
    let objects: Vec<_> = listed.into_iter().map(Object::from).collect();
    let report = Report {
        storage: storage.uri(),
        bytes: objects.iter().map(|object| object.bytes).sum(),
        objects,
    };
    args.output.show(&report, || text(&report))?;
    if !args.output.json {
        let (count, bytes) = (report.objects.len(), output::bytes(report.bytes));
        output::say(&format!("{count} objects, {bytes}"));
    }
    Ok(Exit::Ok)
}

impl From<(ObjectInfo, Name)> for Object {
    fn from((found, name): (ObjectInfo, Name)) -> Self {
        Object {
            object_type: name.object_type,
            path: found.path,
            bytes: found.size,
            store: name.store,
            earliest: name.earliest.map(time::show),
            latest: name.latest.map(time::show),
            is_log: name.is_log(),
        }
    }
}

fn text(report: &Report) -> String {
    let local = |at: Option<&time::Shown>| at.map_or("-".to_owned(), |t| t.local.clone());
    let mut rows = vec!["TYPE\tSIZE\tEARLIEST\tLATEST\tNAME".to_owned()];
    rows.extend(report.objects.iter().map(|object| {
        format!(
            "{}\t{}\t{}\t{}\t{}",
            object.object_type.unwrap_or("other"),
            output::bytes(object.bytes),
            local(object.earliest.as_ref()),
            local(object.newest_record()),
            object.path
        )
    }));
    output::table(&rows)
}
