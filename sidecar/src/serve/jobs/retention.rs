//! Deletes the snapshots and the log that no point in time within `retention` needs. Only in the archive that `storage.url` names.

use std::time::Duration;

use pitr_authority::{AuthorityError, archive_identity};
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_operations::failure::Failure;
use pitr_operations::retention::{Keep, Retention};
use pitr_operations::time;
use pitr_operations::timeline::base;
use pitr_storage::SharedStorage;

use super::JobRunner;
use super::memory::Workspace;
use super::runner::Job;
use crate::admin::metrics::Upkeep;
use crate::config::Config;

const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// Runs per retention period, at least: two for each snapshot that is taken by default.
const RUNS_PER_PERIOD: u32 = 14;

pub(super) struct RetentionJob {
    period: Duration,
    pause: Duration,
    /// Everything before this snapshot is deleted, so there is nothing to plan until the next one is old enough.
    deleted_before: Option<Ts>,
}

impl RetentionJob {
    pub fn new(config: &Config, task: &Task) -> Option<Self> {
        let period = config.retention.filter(|_| config.protects(task))?.get();
        Some(RetentionJob {
            period,
            // Soon, so that a process which is restarted often deletes at all; not at once, so that a mistyped period can be corrected.
            pause: config.log_backup.max_flush_interval.get(),
            deleted_before: None,
        })
    }
}

impl Job for RetentionJob {
    const WORK: Option<Upkeep> = Some(Upkeep::Retention);
    const FAILURE: &'static str = "data outside the retention period was not deleted";

    fn pause(&self) -> Duration {
        self.pause
    }

    async fn run(&mut self, runner: &JobRunner, task: &Task) -> Result<(), Failure> {
        let storage = (runner.open_storage)(&task.info)?;
        // Unlike the claim, this is there from the start of the log.
        let (found, own) = (
            archive_identity::cluster_of(&storage).await?,
            runner.cluster.pd.cluster_id(),
        );
        if found != own {
            let uri = storage.uri();
            return Err(AuthorityError::OtherCluster { uri, found, own }.into());
        }
        let (name, period, deleted_before) = (task.name.clone(), self.period, self.deleted_before);
        self.deleted_before = runner
            .memory
            .run_on_data(async move |workspace| {
                delete_expired(&name, storage, period, deleted_before, &workspace).await
            })
            .await?;
        self.pause = MAX_INTERVAL.min(period / RUNS_PER_PERIOD);
        Ok(())
    }
}

/// Returns the snapshot before which nothing is left, if that is known.
async fn delete_expired(
    task: &str,
    storage: SharedStorage,
    period: Duration,
    deleted_before: Option<Ts>,
    workspace: &Workspace,
) -> Result<Option<Ts>, Failure> {
    let timeline = workspace.timeline(storage).await?;
    let Some(checkpoint) = timeline.info().log_max else {
        return Ok(None);
    };
    let start = start_of_period(checkpoint, time::local_now(), period);
    let snapshots = base::list(timeline.storage()).await?;
    let needed = snapshots.iter().map(|(at, _)| *at).rfind(|at| *at <= start);
    if needed.is_none() || needed == deleted_before {
        return Ok(needed);
    }
    let report = Retention::plan(timeline, Keep::Period(start))
        .await?
        .carry_out(|| ())
        .await?;
    if report.log_files > 0 || !report.snapshots_removed.is_empty() {
        tracing::info!(
            task,
            snapshots = report.snapshots_removed.len(),
            log_bytes = report.log_bytes,
            restorable_from = report.restorable_from.as_ref().map(|from| &from.local),
            "data outside the retention period was deleted"
        );
    }
    if let Some(reason) = &report.note {
        tracing::info!(
            task,
            reason,
            "data outside the retention period is retained"
        );
    }
    // A pin may be released, or a damaged snapshot repaired.
    let oldest = report.snapshots_kept.first().map(|at| at.ts());
    Ok(needed.filter(|_| oldest == needed && report.note.is_none()))
}

/// Counts back from the earlier of two clocks, so that neither a log that stands still nor one wrong clock deletes recent history.
fn start_of_period(checkpoint: Ts, local_now: Ts, period: Duration) -> Ts {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    checkpoint.min(local_now).earlier(period_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_stalled_log_nor_a_clock_that_jumped_ahead_shortens_the_history() {
        let day = |number: u64| Ts::compose(number * 86_400_000, 0);
        let week = Duration::from_secs(7 * 86_400);
        assert_eq!(start_of_period(day(20), day(400), week), day(13));
        assert_eq!(start_of_period(day(400), day(20), week), day(13));
        assert_eq!(start_of_period(day(3), day(3), week), Ts::ZERO);
        assert_eq!(start_of_period(day(3), day(3), Duration::MAX), Ts::ZERO);
    }
}
