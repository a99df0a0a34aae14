//! Plans and runs test restores and comparisons by key range, for the rotation and for an audit without snapshots.

use std::time::Duration;

use pitr_archive::verdict::Grade;
use pitr_catalog::When;
use pitr_checks::key_check::CheckedKeys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_reader::tidb::index_builds;
use pitr_reader::{LogSource, Purpose};
use pitr_recovery_window::last_runs::{self, Kind, LastRun};
use pitr_recovery_window::restore_time::ReadAmounts;
use pitr_snapshots::key_parts::{self, KeyPart};

use crate::host::on_timeline;
use crate::parts::{self, Part};
use crate::{Host, Load};

/// All keys in parts, and what a restore of them reads.
pub(crate) struct Division {
    pub parts: Vec<KeyPart>,
    pub read: ReadAmounts,
}

/// Divides the keys by their sizes at a fixed time, so that a restarted job finds its finished parts. Returns `None` while the
/// latest state has a known defect, which would explain any result.
pub(crate) async fn divide(host: &impl Host, at: Ts) -> Result<Option<Division>, Failure> {
    let min_bytes = host.min_part_bytes();
    on_timeline(host, Load::Data, async move |timeline| {
        let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
        let present = facts.judge_present();
        let is_usable = present.grade < Grade::Inexact
            || index_builds::are_only_defect(&facts, timeline.archive().catalog());
        let Some(origin) = present
            .origin()
            .filter(|_| is_usable && Some(at) <= facts.log_end)
        else {
            return Ok(None);
        };

        let state = LogSource::at(timeline, When::at(at.max(origin.at)))
            .open()
            .await?;
        let read = ReadAmounts::of(&state);
        // Only a plan of all keys shows this. The recorded result causes the snapshot that ends it.
        if let Some(lost) = state.trust(Purpose::Keys).lost_meta()
            && let Some(run) = LastRun::of(
                Kind::Restore,
                state.restored,
                read,
                Duration::ZERO,
                Err(&lost),
            )
        {
            last_runs::keep(&state.storage, &run).await;
            return Err(lost);
        }
        Ok(Some(Division {
            parts: key_parts::of_state(&state, min_bytes),
            read,
        }))
    })
    .await
}

/// Returns the joint result of the parts; `None` if the log has none of their keys.
pub(crate) async fn run(
    host: &impl Host,
    job: &'static str,
    work: Vec<Part>,
) -> Result<Option<CheckedKeys>, Failure> {
    let (results, _) = parts::complete::<Option<CheckedKeys>>(host, job, work).await?;
    let checked = results.into_iter().flatten().reduce(CheckedKeys::join);
    if let Some(reason) = checked
        .as_ref()
        .and_then(|checked| checked.difference.as_deref())
    {
        tracing::error!(
            task = host.task_name(),
            reason,
            "the log lacks changes of the cluster"
        );
    }
    Ok(checked)
}

/// Stores the result of a verification, and shows it in the reports of this process.
pub(crate) async fn record(host: &impl Host, run: Option<LastRun>) -> Result<(), Failure> {
    if let Some(run) = run {
        let storage = host.open_archive()?;
        last_runs::keep(&storage, &run).await;
        host.report_verifications(last_runs::read(&storage).await?);
    }
    Ok(())
}
