//! `log metadata`: the window that an archive covers. Needs the storage alone.

use pitr_buckets::storage::quoted;
use pitr_catalog::Timeline;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::{ArchiveFacts, Stretch};
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, StorageArgs};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr log metadata -s s3://BUCKET/prod";

/// Arguments of `log metadata`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The window that an archive covers.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The storage, without credentials.
    storage: String,
    /// The cluster that it was taken from.
    cluster_id: u64,
    /// Start of the log.
    start: time::Shown,
    /// Earliest restorable point in time.
    min: time::Shown,
    /// Latest restorable point in time: the end of the log, or a newer snapshot. Equal to `min` if there is neither.
    max: time::Shown,
    /// The periods that can be restored from this archive alone.
    restorable: Vec<Stretch>,
    /// The newest snapshot with which a restore can begin; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    newest_snapshot: Option<time::Shown>,
    /// Whether the archive proves that the ranges were empty at the start.
    proven_empty: bool,
    /// Warnings about the archive.
    warnings: Vec<String>,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let storage = args.storage.storage.open_existing()?;
    let timeline = Timeline::open(storage.clone(), Default::default()).await?;
    let info = timeline.info();
    let Some(meta) = &info.backup_meta else {
        return Err(
            Failure::new(Code::NoBackupMeta, "the storage has no `backupmeta`")
                .at(storage.uri())
                .action(format!(
                    "to check the existing objects, run `tikv-pitr verify data -s {}`",
                    quoted(&storage.uri())
                )),
        );
    };
    let facts = ArchiveFacts::read(&timeline).await?;
    let window = facts.window();
    // A log that began with data in the cluster can be restored from its first snapshot on.
    let first = window.stretches().first().map(|(first, _)| *first);
    let min = first.unwrap_or(info.log_min());
    let max = facts
        .inventory
        .facts
        .latest_until(Ts::MAX)
        .unwrap_or(min)
        .max(min);
    let report = Report {
        storage: storage.uri(),
        cluster_id: meta.cluster_id,
        start: time::show(meta.start_ts),
        min: time::show(min),
        max: time::show(max),
        restorable: window.restorable(),
        newest_snapshot: window.newest_snapshot().map(time::show),
        proven_empty: info.proven_empty(),
        warnings: info.warnings(),
    };
    let sentence = window.sentence(None);
    args.output.show(&report, || text(&report, &sentence))?;
    args.output.warn(&report.warnings);
    Ok(Exit::Ok)
}

fn text(report: &Report, sentence: &str) -> String {
    let base = match &report.newest_snapshot {
        Some(newest) => format!("in the archive, taken at {}", newest.local),
        None if report.proven_empty => {
            "not needed: the ranges were empty at the start".to_owned()
        }
        None => "missing: the cluster had data when the log started. Run `tikv-pitr snapshot create -u PD:2379`"
            .to_owned(),
    };
    format!(
        "storage: {}\ncluster: {}\nstart: {}\nmin-ts: {}\nmax-ts: {}\nsnapshot: {base}\n{sentence}",
        report.storage, report.cluster_id, report.start, report.min, report.max
    )
}
