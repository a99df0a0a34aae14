//! Takes a new snapshot of each task into its archive whenever the newest is too old, so that restores stay fast, and where the
//! newest state cannot be restored with those that there are: one is damaged, the log has a gap, or it was truncated past all of
//! them. Only in the process that coordinates the task.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use jiff::Timestamp;
use pitr_cluster::tasks::Task;
use pitr_coordinator::leadership::Beside;
use pitr_format::Ts;
use pitr_operations::cluster::Cluster;
use pitr_operations::failure::Failure;
use pitr_operations::log::lost_history;
use pitr_operations::snapshot::backup::{Progress, Request};
use pitr_operations::snapshot::due;
use pitr_operations::storage::uri_of_task;
use pitr_operations::time;
use pitr_operations::time::Schedule;
use pitr_operations::timeline::Timeline;
use pitr_operations::timeline::base;
use pitr_operations::timeline::ingest_notes;
use pitr_operations::timeline::past_log;
use pitr_operations::timeline::recovery_window::ArchiveFacts;
use pitr_storage::Location;
use tokio::time::{Instant, sleep};

use super::import_gaps::ImportGaps;
use crate::config::StorageConfig;
use crate::serve::reporting::Reports;
use crate::storage;

/// How often the age of the newest snapshot is checked, at least.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How often to check whether a restore bypassed the log, which takes one listing.
const BYPASS_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// When snapshots are taken. With neither, only in place of one that became useless.
#[derive(Clone, Debug)]
pub(super) struct SnapshotTimes {
    /// Age at which the newest one is followed by another; zero: none.
    pub interval: Duration,
    /// Times at which there has to be a new one.
    pub schedule: Option<Schedule>,
}

impl SnapshotTimes {
    /// How old the newest one may be now; `None` if that does not matter.
    fn max_age(&self, now: Timestamp) -> Option<Duration> {
        let interval = Some(self.interval).filter(|interval| !interval.is_zero());
        let schedule = self.schedule.as_ref();
        let since_last = schedule.and_then(|schedule| {
            let last = schedule.last(now)?;
            now.duration_since(last).try_into().ok()
        });
        interval.into_iter().chain(since_last).min()
    }

    /// Whether a time of the schedule came between two moments.
    fn has_come(&self, after: Timestamp, until: Timestamp) -> bool {
        let schedule = self.schedule.as_ref();
        schedule.and_then(|schedule| schedule.last(until)) > Some(after)
    }
}

/// `beside`, and new snapshots. Also notes of what other tools write past the log.
pub(super) fn with_snapshots(
    cluster: &Cluster,
    config: &StorageConfig,
    times: SnapshotTimes,
    reports: &Reports,
    beside: Beside,
) -> Beside {
    let (cluster, config, reports) = (cluster.clone(), config.clone(), reports.clone());
    Arc::new(move |coordinated| {
        let gaps = ImportGaps {
            cluster: cluster.clone(),
            open_storage: storage::opener(&config),
            task: coordinated.task.clone(),
            registered: coordinated.registered,
        };
        let keeping = keep(
            cluster.clone(),
            config.clone(),
            coordinated.task.clone(),
            times.clone(),
            reports.clone(),
        );
        let beside = beside(coordinated);
        Box::pin(async move {
            // `beside` allows the checkpoint to rise.
            let since = gaps.last_raise().await;
            tokio::join!(keeping, gaps.run(since), beside);
        })
    })
}

async fn keep(
    cluster: Cluster,
    config: StorageConfig,
    task: Task,
    times: SnapshotTimes,
    reports: Reports,
) {
    let _reported = Reported {
        reports: &reports,
        task: &task.name,
    };
    let mut failures = 0;
    reports.show_snapshots(&task.name, failures, None);
    let period = if times.interval.is_zero() {
        AGE_CHECK_INTERVAL
    } else {
        AGE_CHECK_INTERVAL.min(times.interval / 4)
    };
    let uri = uri_of_task(&task.info);
    // Not at once, so that a log that has just begun has its archive.
    let mut due = Instant::now() + period;
    let mut checked = Timestamp::now();
    loop {
        sleep(BYPASS_CHECK_INTERVAL.min(period)).await;
        let now = Timestamp::now();
        let is_due = due <= Instant::now() || times.has_come(checked, now);
        if due <= Instant::now() {
            due += period;
        }
        checked = now;
        let request = Request {
            storage: task.info.storage.clone().unwrap_or_default(),
            clouds: storage::environment_of(&config),
            ranges: task.ranges.clone(),
            at: None,
            archive: None,
            rate_limit: Arc::new(AtomicU64::new(0)),
            written_by: format!("tikv-pitr {}", env!("CARGO_PKG_VERSION")),
        };
        let regular = times.max_age(now).filter(|_| is_due);
        let wanted = wanted(&cluster, &request, &uri, is_due).await;
        let Some(age) = wanted.into_iter().chain(regular).min() else {
            continue;
        };
        match due::protect(&cluster, request, Some(age), &Progress::default()).await {
            Ok(None) => {
                failures = 0;
                reports.show_snapshots(&task.name, failures, None);
            }
            Ok(Some(taken)) => {
                failures = 0;
                reports.show_snapshots(&task.name, failures, None);
                let (at, bytes) = (taken.at.to_string(), taken.stored_bytes);
                tracing::info!(task = task.name, at, bytes, "a snapshot was taken");
            }
            Err(failure) => {
                let reason = failure.one_line();
                failures += 1;
                reports.show_snapshots(&task.name, failures, Some(&failure));
                tracing::warn!(
                    task = task.name,
                    reason,
                    "no snapshot was taken; it is tried again"
                );
            }
        }
    }
}

/// Takes the report back when another process coordinates the task.
struct Reported<'a> {
    reports: &'a Reports,
    task: &'a str,
}

impl Drop for Reported<'_> {
    fn drop(&mut self) {
        self.reports.forget_snapshots(self.task);
    }
}

/// How old the newest snapshot may be, whatever the schedule says: a restore may have gone past the log, the log may have a
/// gap, or the existing snapshots (examined only if `is_due`) may be useless. `None` if no additional snapshot is needed.
async fn wanted(cluster: &Cluster, request: &Request, uri: &str, is_due: bool) -> Option<Duration> {
    let found = async {
        let archive = request
            .clouds
            .open_archive(&Location::from_backend(&request.storage)?)?;
        if let Some(after) = ingest_notes::snapshot_wanted(cluster, &archive).await? {
            return Ok(Some(time::lag(cluster.now().await?, after)));
        }
        if let Some(due) = lost_history::snapshot_due(cluster, &archive, uri).await? {
            let age = time::lag(cluster.now().await?, Ts::new(due.after));
            let least = due
                .is_repeated
                .then_some(lost_history::REPEATED_SNAPSHOT_INTERVAL);
            return Ok(Some(age.max(least.unwrap_or_default())));
        }
        if !is_due {
            return Ok(None);
        }
        past_log::end_cut_off(cluster, &archive).await?;
        let timeline = Timeline::open(archive, Default::default()).await?;
        let facts = ArchiveFacts::read(&timeline).await?;
        // An archive that never had a snapshot has its full copy elsewhere.
        if facts.examined.is_empty() && base::list(timeline.storage()).await?.is_empty() {
            return Ok(None);
        }
        // Another one of the same keys would be useless too.
        let is_wanted = facts.window().needs_snapshot() && !facts.newest_is_unsuited;
        Ok::<_, Failure>(is_wanted.then_some(Duration::MAX))
    };
    match found.await {
        Ok(age) => age,
        Err(failure) => {
            // Asked every 30 s, reported only with the full check.
            if is_due {
                let reason = failure.one_line();
                tracing::warn!(
                    uri,
                    reason,
                    "it is not known whether the archive needs a snapshot"
                );
            }
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn times(interval: u64, schedule: &str) -> SnapshotTimes {
        SnapshotTimes {
            interval: Duration::from_secs(interval),
            schedule: schedule.parse().ok(),
        }
    }

    #[test]
    fn a_snapshot_has_to_be_younger_than_the_last_time_of_the_schedule() {
        let noon = at("2026-03-10T12:00:00Z");
        let hours = |hours: u64| Some(Duration::from_secs(hours * 3600));
        assert_eq!(times(0, "").max_age(noon), None);
        assert_eq!(times(7200, "").max_age(noon), hours(2));
        assert_eq!(times(0, "0 3 * * *").max_age(noon), hours(9));
        assert_eq!(times(7200, "0 3 * * *").max_age(noon), hours(2));
        // However many were missed, one makes up for them.
        assert_eq!(times(0, "0 3 1 * *").max_age(noon), hours(9 * 24 + 9));
    }

    #[test]
    fn a_time_of_the_schedule_is_noticed_once() {
        let nightly = times(0, "0 3 * * *");
        let minutes =
            ["02:59:40", "03:00:10", "03:00:40"].map(|time| at(&format!("2026-03-10T{time}Z")));
        assert!(nightly.has_come(minutes[0], minutes[1]));
        assert!(!nightly.has_come(minutes[1], minutes[2]));
        assert!(!times(60, "").has_come(minutes[0], minutes[1]));
    }
}
