//! Takes a new snapshot of each task into its archive whenever the newest is too old, so that restores stay fast, and where the
//! newest state cannot be restored exactly with those that there are: one is damaged, the log has a gap or an unproven interval, or it
//! was truncated past all of them. Only in one process.

use std::time::Duration;

use jiff::Timestamp;
use pitr_catalog::Timeline;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::evidence::Listing;
use pitr_format::catalog::upkeep::Cadence;
use pitr_format::catalog::{Catalog, DamagedObject, UnloggedKind};
use pitr_format::finding::Finding;
use pitr_notation::time::{self, Schedule};
use pitr_snapshots::{due, request};

use crate::host::{change_catalog, read_catalog};
use crate::index_builds::{self, Review};
use crate::{CHECK_INTERVAL, Host, Job, Routine, backoff};

/// The archive that `serve` protects by itself gets its first snapshot this soon.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(1);
/// How often to check whether a restore bypassed the log, which takes one listing.
const BYPASS_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How often the need is checked within the shortest interval. Each check lists the log since the newest snapshot.
const NEED_CHECKS_PER_INTERVAL: u32 = 24;
/// A log that lags by this much has stopped.
const STALLED_LAG: Duration = Duration::from_secs(15 * 60);
/// How long after a truncation a routine snapshot waits for such a log.
const CATCH_UP_TIME: Duration = Duration::from_secs(30 * 60);

/// When snapshots are taken. With neither, only in place of one that became useless.
#[derive(Clone, Debug)]
struct SnapshotTimes {
    /// Age at which the newest one is followed by another; zero: none.
    interval: Duration,
    /// Times at which there has to be a new one.
    schedule: Option<Schedule>,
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

    /// The seconds between the last two times of the schedule.
    fn scheduled_interval(&self) -> Option<u64> {
        let schedule = self.schedule.as_ref()?;
        let last = schedule.last(Timestamp::now())?;
        let before = schedule.last(last - Duration::from_secs(1))?;
        Some(last.duration_since(before).unsigned_abs().as_secs())
    }

    /// Whether a time of the schedule came between two moments.
    fn has_come(&self, after: Timestamp, until: Timestamp) -> bool {
        let schedule = self.schedule.as_ref();
        schedule.and_then(|schedule| schedule.last(until)) > Some(after)
    }
}

/// Takes snapshots of the cluster.
pub struct Snapshots {
    times: SnapshotTimes,
    routine: Option<Routine>,
    /// Time between two checks of the age of the newest snapshot.
    age_check_interval: Duration,
    /// The last of them by the clock of PD, or the first run.
    age_checked: Option<Ts>,
    /// When a check last found no need for an early snapshot.
    need_checked: Ts,
    /// A protected archive is not yet known to have a snapshot, so every run checks.
    is_urgent: bool,
    /// The last run by the clock of this machine, which the schedule follows.
    last_run: Timestamp,
    failures: u64,
    is_protected: bool,
    /// What was recorded when the verdict was last asked.
    known_losses: RecordedLosses,
    /// The start of the log, and when this process has seen it change.
    truncation: Option<(Ts, Ts)>,
}

/// The losses and doubts that readers and checks have recorded. Reading them takes far fewer requests than the verdict.
#[derive(Debug, Default, PartialEq, Eq)]
struct RecordedLosses {
    damage: Vec<DamagedObject>,
    missing: Vec<(Ts, Ts)>,
    /// The end of the newest interval that has no seal.
    unsealed_until: Option<Ts>,
    findings: Vec<Finding>,
    /// The end of the newest range delete. One that a reader has found comes without a request in PD.
    range_delete: Option<Ts>,
    /// The point in time of a failed test restore of the latest state.
    failed_restore: Option<Ts>,
}

impl RecordedLosses {
    fn of(catalog: &Catalog) -> Self {
        let evidence = &catalog.evidence;
        let range_deletes = catalog
            .unlogged
            .iter()
            .filter(|it| it.kind == UnloggedKind::RangeDelete);
        RecordedLosses {
            damage: catalog.damage.clone(),
            missing: evidence.listing.iter().flat_map(Listing::missing).collect(),
            findings: catalog.findings().to_vec(),
            range_delete: range_deletes.map(|change| change.to).max(),
            unsealed_until: catalog.seals.uncounted.iter().map(|times| times.to).max(),
            failed_restore: evidence.failed_restore().map(|run| run.moment),
        }
    }
}

impl Snapshots {
    /// A zero `interval` disables periodic snapshots. `is_protected`: the archive is the one in `storage.url`, which always gets a first snapshot.
    pub fn new(interval: Duration, schedule: Option<Schedule>, is_protected: bool) -> Self {
        Snapshots {
            times: SnapshotTimes { interval, schedule },
            age_check_interval: if interval.is_zero() {
                CHECK_INTERVAL
            } else {
                CHECK_INTERVAL.min(interval / 4)
            },
            routine: None,
            age_checked: None,
            need_checked: Ts::ZERO,
            is_urgent: is_protected,
            last_run: Timestamp::now(),
            failures: 0,
            is_protected,
            known_losses: RecordedLosses::default(),
            truncation: None,
        }
    }

    /// Lets snapshots follow the need where `routine` asks for that. `interval` is then the least time between two.
    #[must_use]
    pub fn with_routine(self, routine: Routine) -> Self {
        Snapshots {
            routine: Some(routine),
            ..self
        }
    }

    /// Returns the interval that applies now. It cannot fail, so that it never prevents the snapshot after a loss.
    async fn current_interval(&mut self, host: &impl Host, catalog: &Catalog, now: Ts) -> Duration {
        let min = self.times.interval;
        let Some(cadence) = self.routine.map(|routine| routine.cadence()) else {
            return min;
        };
        self.record_cadence(host, catalog, cadence).await;
        let Some(max) = cadence.max_snapshot_seconds.map(Duration::from_secs) else {
            return min;
        };
        if time::lag(now, self.need_checked) < min / NEED_CHECKS_PER_INTERVAL {
            return max;
        }

        let checking = async {
            let timeline = Timeline::open_probing(host.open_archive()?, Default::default()).await?;
            due::age_by_need(&timeline, now, [min, max]).await
        };
        match checking.await {
            Ok(interval) if interval < max => return interval,
            Ok(_) => self.need_checked = now,
            Err(failure) => tracing::warn!(
                task = host.task_name(),
                reason = failure.one_line(),
                "it is not known whether the archive needs an early snapshot"
            ),
        }
        max
    }

    /// Records the intervals for `status`, `check` and `estimate`.
    async fn record_cadence(&self, host: &impl Host, catalog: &Catalog, mut cadence: Cadence) {
        if self.times.interval.is_zero() {
            cadence.snapshot_seconds = self.times.scheduled_interval().unwrap_or_default();
        }
        cadence.flush_seconds = host.requested_flush_seconds().unwrap_or_default();
        let change = move |catalog: &mut Catalog| catalog.upkeep.cadence = Some(cadence);
        if catalog.start.is_some()
            && catalog.upkeep.cadence != Some(cadence)
            && let Err(failure) = change_catalog(host, change).await
        {
            // The jobs that depend on writes report the cause.
            tracing::debug!(
                reason = failure.one_line(),
                "the intervals are not recorded"
            );
        }
    }

    /// Returns how old the newest snapshot may be, if this run has to check that.
    async fn max_age(
        &mut self,
        host: &impl Host,
        pd_now: Ts,
        now: Timestamp,
    ) -> Result<Option<Duration>, Failure> {
        let is_due = self.is_age_check_due(pd_now, now);
        let catalog = match read_catalog(host).await {
            // The check of the age reports it.
            Err(_) if !is_due || (self.times.max_age(now).is_none() && !self.is_protected) => {
                return Ok(None);
            }
            read => read?,
        };
        let is_by_need = self.routine.is_some_and(|routine| routine.by_need);
        let review = index_builds::review(host, &catalog, is_by_need).await?;
        if review == Review::Waiting {
            return Ok(None);
        }

        let losses = RecordedLosses::of(&catalog);
        let has_new_losses = losses != self.known_losses;
        if has_new_losses {
            self.known_losses = losses;
            self.need_checked = Ts::ZERO;
        }
        let mut regular = None;
        if (is_due || (has_new_losses && is_by_need))
            && !self.leaves_room_to_log(host, &catalog, pd_now).await?
        {
            let times = SnapshotTimes {
                interval: self.current_interval(host, &catalog, pd_now).await,
                ..self.times.clone()
            };
            // A protected archive gets a first snapshot whatever the schedule is.
            regular = times
                .max_age(now)
                .or(self.is_protected.then_some(Duration::MAX));
        }
        let requested = requested_age(host, has_new_losses || is_due, review).await;
        Ok(requested.into_iter().chain(regular).min())
    }

    /// Whether a routine snapshot has to wait. If the log stands and was just truncated, the storage was probably full, and the snapshot
    /// would take the space that was freed for the log.
    async fn leaves_room_to_log(
        &mut self,
        host: &impl Host,
        catalog: &Catalog,
        now: Ts,
    ) -> Result<bool, Failure> {
        let (known, noticed) = self
            .truncation
            .get_or_insert((catalog.truncated_to, Ts::ZERO));
        if *known != catalog.truncated_to {
            (*known, *noticed) = (catalog.truncated_to, now);
        }
        if time::lag(now, *noticed) >= CATCH_UP_TIME {
            return Ok(false);
        }
        let checkpoint = host.checkpoint().await?;
        Ok(checkpoint.is_some_and(|at| {
            at < *noticed && (self.failures > 0 || time::lag(now, at) >= STALLED_LAG)
        }))
    }

    /// Whether this run checks the age of the newest snapshot.
    fn is_age_check_due(&mut self, pd_now: Ts, now: Timestamp) -> bool {
        let checked = *self.age_checked.get_or_insert(pd_now);
        let is_due = self.is_urgent
            || time::lag(pd_now, checked) >= self.age_check_interval
            || self.times.has_come(self.last_run, now);
        self.last_run = now;
        if is_due {
            self.age_checked = Some(pd_now);
        }
        is_due
    }
}

impl<H: Host> Job<H> for Snapshots {
    const FAILURE: &'static str = "no snapshot was taken";
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        if self.is_urgent {
            FIRST_CHECK_DELAY
        } else {
            BYPASS_CHECK_INTERVAL.min(self.age_check_interval)
        }
    }

    fn pause_after_failures(&self, failures: u32) -> Duration {
        if self.is_urgent {
            backoff(FIRST_CHECK_DELAY, failures).min(CHECK_INTERVAL)
        } else {
            Job::<H>::pause(self)
        }
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let pd_now = host.now().await?;
        let taken = match self.max_age(host, pd_now, Timestamp::now()).await {
            Ok(None) => return Ok(()),
            Ok(Some(age)) => host.ensure_snapshot(age).await,
            Err(failure) => Err(failure),
        };
        self.failures = if taken.is_ok() { 0 } else { self.failures + 1 };
        host.report_snapshots(self.failures, taken.as_ref().err());
        self.is_urgent &= taken.is_err();
        if let Some(taken) = taken? {
            let (at, bytes) = (taken.at.to_string(), taken.stored_bytes);
            tracing::info!(task = host.task_name(), at, bytes, "a snapshot was taken");
        }
        Ok(())
    }
}

/// How old the newest snapshot may be, whatever the schedule is. Requests in PD are cheap to check; the verdict is asked only if
/// `is_due`. `None` if no additional snapshot is needed.
async fn requested_age(host: &impl Host, is_due: bool, review: Review) -> Option<Duration> {
    let found = async {
        let archive = host.open_archive()?;
        if let Some(after) = host.last_uncovered_import(&archive).await? {
            return Ok(Some(time::lag(host.now().await?, after)));
        }
        if let Some(due) = host.requested_snapshot(&archive).await?
            && !review.defers(&due, host.now().await?)
        {
            let age = time::lag(host.now().await?, Ts::new(due.after));
            let least = due
                .is_repeated
                .then_some(request::REPEATED_SNAPSHOT_INTERVAL);
            return Ok(Some(age.max(least.unwrap_or_default())));
        }
        if !is_due {
            return Ok(None);
        }
        host.end_aborted_restores(&archive).await?;
        let timeline = Timeline::open_probing(archive, Default::default()).await?;
        Ok::<_, Failure>(
            due::needs_replacement(&timeline)
                .await?
                .then_some(Duration::MAX),
        )
    };
    match found.await {
        Ok(age) => age,
        Err(failure) => {
            // Asked every 30 s, reported only with the full check.
            if is_due {
                let reason = failure.one_line();
                tracing::warn!(
                    task = host.task_name(),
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
