//! `verify data`: every byte of an archive, or of a single snapshot, against what its metadata says. Needs the storage
//! alone. Damage ends with code 20; objects that nothing refers to are listed and are no fault.

use pitr_operations::failure::Exit;
use pitr_operations::timeline::completeness::CompletenessReport;
use pitr_operations::verification::data::{self, DataCheck};
use pitr_operations::verification::snapshots::SnapshotCheck;
use pitr_restore_worker::Env;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{KeyArgs, OutputArgs, StorageArgs};
use super::{Outcome, output, progress};
use crate::storage;

/// Arguments of `verify data`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// What was found in an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report<'a> {
    /// The storage, without credentials.
    storage: String,
    /// Metas read.
    metas: u64,
    /// Log objects that they name.
    objects: u64,
    /// Slices read.
    slices: u64,
    /// Records in them.
    records: u64,
    /// Bytes read of log objects.
    bytes: u64,
    /// Snapshots in the archive. Damage in them is among the problems too.
    snapshots: &'a [SnapshotCheck],
    /// Damage; the exit code is 20 if there is any.
    problems: Vec<Problem<'a>>,
    /// Log objects that no meta names; no fault.
    unreferenced: &'a [String],
    /// What a reader should know about the archive.
    warnings: &'a [String],
    /// Whether every change is there; null if the archive has no checkpoint, which says up to when.
    completeness: Option<&'a CompletenessReport>,
}

/// One damaged object.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Problem<'a> {
    /// Its name.
    object: &'a str,
    /// What is wrong with it.
    what: &'a str,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let storage = storage::open_existing(&args.storage.storage)?;
    let storage = args.keys.read()?.open(storage);
    let bar = progress::spinner("reading and checking every object");
    let temp_dir = std::env::temp_dir();
    let checking = data::check(storage, Env::default(), &temp_dir, |stage| {
        bar.set_message(stage)
    });
    let checked = checking.await?;
    bar.finish_and_clear();
    let report = report(&checked);
    args.output.show(&report, || text(&report))?;
    if !args.output.json {
        for warning in report.warnings {
            output::say(&format!("warning: {warning}"));
        }
    }
    checked.judge().map(|()| Exit::Ok)
}

fn report(checked: &DataCheck) -> Report<'_> {
    let found = &checked.found;
    let problems = found.problems.iter();
    Report {
        storage: checked.storage.clone(),
        metas: found.metas,
        objects: found.objects,
        slices: found.slices,
        records: found.records,
        bytes: found.bytes,
        snapshots: &checked.snapshots,
        problems: problems
            .map(|damage| Problem {
                object: &damage.object,
                what: &damage.what,
            })
            .collect(),
        unreferenced: &found.unreferenced,
        warnings: &found.warnings,
        completeness: checked.completeness.as_ref(),
    }
}

fn text(report: &Report) -> String {
    let mut lines = vec![
        format!("storage: {}", report.storage),
        format!("metas: {}", report.metas),
        format!("log objects: {}", report.objects),
        format!("slices: {}", report.slices),
        format!("records: {}", report.records),
        format!("read: {}", output::bytes(report.bytes)),
    ];
    lines.extend(report.snapshots.iter().map(|snapshot| {
        let SnapshotCheck {
            at, files, values, ..
        } = snapshot;
        format!("snapshot: {at}, {values} values in {files} files")
    }));
    let problems = report.problems.iter();
    lines.extend(problems.map(|problem| format!("damaged: {}: {}", problem.object, problem.what)));
    let unreferenced = report.unreferenced.iter();
    lines.extend(unreferenced.map(|object| format!("unreferenced: {object}")));
    lines.extend(report.completeness.map(CompletenessReport::text));
    lines.join("\n")
}
