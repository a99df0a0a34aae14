//! Plans, runs and records test restores and comparisons of the latest state.

use std::time::Duration;

use pitr_archive::verdict::{Facts, Grade, Origin};
use pitr_catalog::{Timeline, When};
use pitr_checks::key_check::CheckedKeys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::catalog::evidence::Evidence;
use pitr_reader::tidb::index_builds;
use pitr_reader::{LogSource, Purpose};
use pitr_recovery_window::last_runs::{self, Kind, LastRun};
use pitr_recovery_window::restore_time::ReadAmounts;
use pitr_snapshots::key_parts::{self, KeyPart};

use super::Context;
use crate::host::{on_timeline, read_catalog};
use crate::parts::{self, Part};
use crate::{Host, Load};

const DAY_MS: u64 = 24 * 3600 * 1000;

/// All keys in parts, and what a restore of them reads.
pub(super) struct Division {
    pub parts: Vec<KeyPart>,
    pub read: ReadAmounts,
}

/// Returns `None` while the latest state has a known defect, which would explain any result.
fn usable_origin(timeline: &Timeline, facts: &Facts) -> Option<Origin> {
    let present = facts.judge_present();
    let is_usable = present.grade < Grade::Inexact
        || index_builds::are_only_defect(facts, timeline.archive().catalog());
    present
        .origin()
        .filter(|_| is_usable && facts.log_end.is_some())
}

/// Divides the keys by their sizes at the start of the day of `end`, so that a restarted job finds its finished parts. Returns `None`
/// without a [usable origin](usable_origin).
pub(super) async fn divide(host: &impl Host, end: Ts) -> Result<Option<Division>, Failure> {
    let at = Ts::compose(end.physical_ms() / DAY_MS * DAY_MS, 0);
    let min_bytes = host.min_part_bytes();
    on_timeline(host, Load::Data, async move |timeline| {
        let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
        let Some(origin) = usable_origin(&timeline, &facts).filter(|_| Some(at) <= facts.log_end)
        else {
            return Ok(None);
        };

        let state = LogSource::at(timeline.clone(), When::at(at.max(origin.at)))
            .open()
            .await?;
        let read = ReadAmounts::of(&state);
        // Only a plan of all keys shows this. The recorded result causes the snapshot that ends it.
        if let Some(lost) = state.trust(Purpose::Keys).lost_meta() {
            let run = LastRun::new(
                Kind::Restore,
                state.restored,
                read,
                Duration::ZERO,
                Err(&lost),
            );
            last_runs::record(&timeline, &run, |_| ()).await?;
            return Err(lost);
        }
        Ok(Some(Division {
            parts: key_parts::of_state(&state, min_bytes),
            read,
        }))
    })
    .await
}

/// Returns the result of each part; `None` if the log has none of its keys.
pub(super) async fn run(
    host: &impl Host,
    job: &'static str,
    work: Vec<Part>,
) -> Result<Vec<Option<CheckedKeys>>, Failure> {
    let (results, _) = parts::complete::<Option<CheckedKeys>>(host, job, work).await?;
    if let Some(reason) = join(&results).and_then(|checked| checked.difference) {
        tracing::error!(
            task = host.task_name(),
            reason,
            "the log lacks changes of the cluster"
        );
    }
    Ok(results)
}

pub(super) fn join(results: &[Option<CheckedKeys>]) -> Option<CheckedKeys> {
    results.iter().flatten().cloned().reduce(CheckedKeys::join)
}

/// Stores a run with what else it has `proven`, and shows it in the reports of this process.
pub(super) async fn record(
    host: &impl Host,
    run: LastRun,
    proven: impl Fn(&mut Evidence) + Send + 'static,
) -> Result<(), Failure> {
    host.require_owner().await?;
    on_timeline(host, Load::Metadata, async move |timeline| {
        last_runs::record(&timeline, &run, proven).await
    })
    .await?;
    show_runs(host).await
}

pub(super) async fn show_runs(host: &impl Host) -> Result<(), Failure> {
    host.report_verifications(last_runs::of(&read_catalog(host).await?));
    Ok(())
}

/// Returns whether a snapshot has followed a failed test restore of the latest state, and the log has reached it by `end`.
pub(super) fn is_retest_due(catalog: &Catalog, end: Ts) -> bool {
    catalog.evidence.failed_restore().is_some_and(|run| {
        let mut finished = catalog
            .snapshots
            .iter()
            .filter(|it| it.list_digest.is_some());
        finished.any(|entry| run.moment < entry.at && entry.at <= end)
    })
}

/// Records that a test restore of the latest state has failed, if the failure shows a defect or keeps recurring, whatever its cause.
/// The cluster is then not protected, and gets a snapshot.
pub(super) async fn record_failure(
    context: &Context<'_, impl Host>,
    failure: &Failure,
    share_percent: Option<u32>,
) -> Result<(), Failure> {
    let is_persistent =
        context.is_last_attempt() || context.catalog.evidence.failed_restore().is_some();
    let failure = failure.clone();
    on_timeline(context.host, Load::Metadata, async move |timeline| {
        let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
        let Some(end) = facts.log_end else {
            return Ok(());
        };
        let read = ReadAmounts::default();
        let run = if is_persistent && usable_origin(&timeline, &facts).is_some() {
            Some(LastRun::new(
                Kind::Restore,
                end,
                read,
                Duration::ZERO,
                Err(&failure),
            ))
        } else {
            LastRun::of(Kind::Restore, end, read, Duration::ZERO, Err(&failure))
        };
        match run {
            Some(run) => {
                last_runs::record(
                    &timeline,
                    &LastRun {
                        share_percent,
                        ..run
                    },
                    |_| (),
                )
                .await
            }
            None => Ok(()),
        }
    })
    .await?;
    show_runs(context.host).await
}
