//! `archive stat`: totals of an archive from its metas and one listing. No log file is read.

use std::collections::BTreeMap;

use pitr_archive::Env;
use pitr_archive::inspect::{self, Amount, Objects, Totals};
use pitr_archive::open::ArchiveInfo;
use pitr_catalog::Timeline;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::ArchiveFacts;
use schemars::JsonSchema;
use serde::Serialize;

use super::super::args::{OutputArgs, StorageArgs};
use super::super::{Outcome, output, progress};
use super::Damages;
use crate::cli::verify_data::Problem;

/// Groups of one kind that the text form shows.
const SHOWN_GROUPS: usize = 10;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr archive stat -s s3://BUCKET/prod
  tikv-pitr archive stat --json -s s3://BUCKET/prod";

/// Arguments of `archive stat`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pub(super) storage: StorageArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Totals of an archive.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Report {
    /// The storage, without credentials.
    storage: String,
    /// The cluster that it was taken from; null without `backupmeta`.
    cluster_id: Option<u64>,
    /// The first and last restorable points in time; null without `backupmeta`, or with neither checkpoint nor snapshot.
    recoverable: Option<Span>,
    /// From the oldest to the newest record; null without records.
    records_span: Option<Span>,
    /// Metas, and their bytes.
    metas: Objects,
    /// Log files, and their bytes.
    logs: Objects,
    /// Log files that no meta refers to. This is not an error.
    unreferenced: Objects,
    /// All slices together.
    total: Amount,
    /// By store, the largest first.
    stores: Vec<Group>,
    /// By region, the largest first.
    regions: Vec<Group>,
    /// By table of TiDB (0: none), the largest first.
    tables: Vec<Group>,
    /// In `default`.
    default_cf: Amount,
    /// In `write`.
    write_cf: Amount,
    /// Damage that is detectable without reading the log files; the exit code is 20 if there is any.
    problems: Vec<Problem>,
    /// Warnings about the archive.
    warnings: Vec<String>,
}

/// A span of time.
#[derive(Debug, Serialize, JsonSchema)]
struct Span {
    /// Its start.
    min: time::Shown,
    /// Its end.
    max: time::Shown,
}

/// The slices of one store, region or table.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
struct Group {
    /// Its id.
    id: i64,
    /// Its totals.
    #[serde(flatten)]
    amount: Amount,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let storage = args.storage.storage.open_existing()?;
    let timeline = Timeline::open(storage.clone(), Env::default()).await?;
    let bar = progress::counter("metas read");
    let totals = inspect::totals(&storage, &Env::default(), || bar.inc(1)).await?;
    drop(bar);
    if timeline.info().backup_meta.is_none() && totals.metas.count + totals.logs.count == 0 {
        return Err(
            Failure::new(Code::NoBackupMeta, "the storage contains no log")
                .at(storage.uri())
                .action(advice![
                    "check the URL; ",
                    command!["log list", Cluster],
                    " shows the storage of each task"
                ]),
        );
    }
    let facts = ArchiveFacts::read(&timeline).await?;
    let report = report(timeline.info(), &facts, &totals);
    args.output.show(&report, || text(&report))?;
    args.output.warn(&report.warnings);
    let mut damages = Damages::default();
    for damage in totals.problems {
        damages.meet(damage);
    }
    damages.judge(&storage.uri())
}

fn report(info: &ArchiveInfo, facts: &ArchiveFacts, totals: &Totals) -> Report {
    let span = |min: Ts, max: Ts| Span {
        min: time::show(min),
        max: time::show(max),
    };
    let meta = info.backup_meta.as_ref();
    let recoverable = facts.recoverable.as_ref().map(|window| Span {
        min: window.from.clone(),
        max: facts
            .window()
            .latest()
            .map_or(window.to.clone(), time::show),
    });
    Report {
        storage: info.uri.clone(),
        cluster_id: meta.map(|meta| meta.cluster_id),
        recoverable,
        records_span: totals.span.map(|records| span(records.from, records.to)),
        metas: totals.metas,
        logs: totals.logs,
        unreferenced: totals.unreferenced,
        total: totals.total,
        stores: groups(&totals.stores),
        regions: groups(&totals.regions),
        tables: groups(&totals.tables),
        default_cf: totals.default_cf,
        write_cf: totals.write_cf,
        problems: totals.problems.iter().map(Problem::from).collect(),
        warnings: info.warnings(),
    }
}

fn groups(amounts: &BTreeMap<i64, Amount>) -> Vec<Group> {
    let groups = amounts.iter().map(|(&id, &amount)| Group { id, amount });
    let mut groups: Vec<_> = groups.collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.amount.stored_bytes));
    groups
}

fn text(report: &Report) -> String {
    let cluster = report
        .cluster_id
        .map_or("unknown".to_owned(), |id| id.to_string());
    let span = |span: &Option<Span>| match span {
        Some(span) => format!("{}\n          to {}", span.min, span.max),
        None => "none".to_owned(),
    };
    let mut lines = vec![
        format!("storage: {}", report.storage),
        format!("cluster: {cluster}"),
        format!("recoverable: {}", span(&report.recoverable)),
        format!("records: {}", span(&report.records_span)),
        format!("metas: {}", objects(report.metas)),
        format!(
            "log files: {} ({} unreferenced)",
            objects(report.logs),
            objects(report.unreferenced)
        ),
        format!("total: {}", amount(report.total)),
        format!("cf write: {}", amount(report.write_cf)),
        format!("cf default: {}", amount(report.default_cf)),
    ];
    let kinds = [
        ("store", &report.stores),
        ("region", &report.regions),
        ("table", &report.tables),
    ];
    for (kind, groups) in kinds {
        let shown = groups.iter().take(SHOWN_GROUPS);
        lines.extend(shown.map(|group| format!("{kind} {}: {}", group.id, amount(group.amount))));
        if groups.len() > SHOWN_GROUPS {
            let more = groups.len() - SHOWN_GROUPS;
            lines.push(format!("{kind}: {more} more, see --json"));
        }
    }
    lines.join("\n")
}

fn objects(objects: Objects) -> String {
    format!("{}, {}", objects.count, output::bytes(objects.bytes))
}

fn amount(amount: Amount) -> String {
    let (stored, plain) = (
        output::bytes(amount.stored_bytes),
        output::bytes(amount.plain_bytes),
    );
    let (slices, records) = (amount.slices, amount.records);
    format!("{records} records in {slices} slices, {stored} ({plain} plain)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_group_comes_first() {
        let amount = |stored_bytes| Amount {
            stored_bytes,
            ..Amount::default()
        };
        let groups = groups(&BTreeMap::from([(1, amount(10)), (2, amount(20))]));
        let ids: Vec<_> = groups.iter().map(|group| group.id).collect();
        assert_eq!(ids, [2, 1]);
    }
}
