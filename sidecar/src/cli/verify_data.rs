//! `verify data`: every byte of an archive, or of a single snapshot, against what its metadata says. Needs the storage
//! alone. Damage ends with code 20; objects that nothing refers to are listed and are no fault.

use indicatif::ProgressBar;
use pitr_archive::Damage;
use pitr_checks::data::{self, DataCheck, Stage};
use pitr_checks::snapshots::SnapshotCheck;
use pitr_failure::Exit;
use pitr_restore_worker::Env;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, StorageArgs};
use super::completeness_report::{self, CompletenessReport};
use super::key_args::{KeyArgs, SnapshotKeyArgs};
use super::{Outcome, output, progress};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr verify data -s s3://BUCKET/prod

This reads every object. The exit code is 20 if any is damaged.";

/// Arguments of `verify data`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    snapshot_keys: SnapshotKeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of checking an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report<'a> {
    /// The storage, without credentials.
    storage: String,
    /// Metas read.
    metas: u64,
    /// Log files that the metas refer to.
    objects: u64,
    /// Slices read.
    slices: u64,
    /// Records in them.
    records: u64,
    /// Bytes read from log files.
    bytes: u64,
    /// Snapshots in the archive. Their damage is also listed in `problems`.
    snapshots: &'a [SnapshotCheck],
    /// Long-term states in the archive. A damaged file is listed once in `problems`, and affects every state that shares it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    long_term: Vec<SnapshotCheck>,
    /// Damage; the exit code is 20 if there is any.
    problems: Vec<Problem>,
    /// Log files that no meta refers to. This is not an error.
    unreferenced: &'a [String],
    /// Warnings about the archive.
    warnings: &'a [String],
    /// Whether the archive contains every change; null if it has no checkpoint.
    completeness: Option<CompletenessReport>,
}

/// One damaged object.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Problem {
    /// Its name.
    object: String,
    /// Description of the damage.
    what: String,
}

impl From<&Damage> for Problem {
    fn from(damage: &Damage) -> Self {
        Problem {
            object: damage.object.clone(),
            what: damage.what.clone(),
        }
    }
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let url = args.keys.attach_to(&args.storage.storage)?;
    let storage = url.open_existing()?;
    let snapshot_key = args.snapshot_keys.read()?;
    let bar = progress::bytes();
    let temp_dir = std::env::temp_dir();
    let checking = data::check_with_key(
        storage,
        snapshot_key.as_ref(),
        Env::default(),
        &temp_dir,
        |stage| draw(&bar, stage),
    );
    let checked = checking.await?;
    bar.finish_and_clear();
    let report = report(&checked);
    args.output
        .show(&report, || text(&checked, args.output.verbose))?;
    args.output.warn(report.warnings);
    checked.judge().map(|()| Exit::Ok)
}

fn draw(bar: &ProgressBar, stage: Stage) {
    let (message, done, total) = match stage {
        Stage::Log(done, total) => ("log", done, total),
        Stage::Snapshots(done, total) => ("snapshots", done, total),
        Stage::Metadata => ("metadata", 0, 0),
    };
    if bar.message() != message {
        bar.reset();
        bar.set_message(message);
    }
    bar.set_length(total);
    bar.set_position(done);
}

fn report(checked: &DataCheck) -> Report<'_> {
    let found = &checked.found;
    Report {
        storage: checked.storage.clone(),
        metas: found.metas,
        objects: found.objects,
        slices: found.slices,
        records: found.records,
        bytes: found.bytes,
        snapshots: &checked.snapshots,
        long_term: checked.long_term.clone(),
        problems: found.problems.iter().map(Problem::from).collect(),
        unreferenced: &found.unreferenced,
        warnings: &found.warnings,
        completeness: checked.assessment.as_ref().map(CompletenessReport::of),
    }
}

fn text(checked: &DataCheck, verbose: bool) -> String {
    let report = report(checked);
    let mut lines = vec![
        format!("storage: {}", report.storage),
        format!(
            "log: {} records in {} files, {}",
            report.records,
            report.objects,
            output::bytes(report.bytes)
        ),
    ];
    if verbose {
        lines.push(format!("metas: {}", report.metas));
        lines.push(format!("slices: {}", report.slices));
    }
    lines.extend(report.snapshots.iter().map(|snapshot| {
        let SnapshotCheck {
            at, files, values, ..
        } = snapshot;
        format!("snapshot: {at}, {values} values in {files} files")
    }));
    lines.extend(report.long_term.iter().map(|state| {
        let SnapshotCheck {
            at, files, values, ..
        } = state;
        if state.is_whole {
            format!("long-term state: {at}, {values} values in {files} files")
        } else {
            format!("long-term state: {at}, damaged")
        }
    }));
    let problems = report.problems.iter();
    lines.extend(problems.map(|problem| format!("damaged: {}: {}", problem.object, problem.what)));
    if checked.judge().is_ok() {
        lines.push("no damage was found".to_owned());
    }
    let unreferenced = report.unreferenced.iter();
    lines.extend(unreferenced.map(|object| format!("unreferenced: {object}")));
    lines.extend(checked.assessment.as_ref().map(completeness_report::text));
    lines.join("\n")
}
