//! The jobs of one process of `serve`, each at the times that it asks for.

use std::time::Duration;

use pitr_archive::sorted::pace::Limits;
use pitr_authority::claim::object;
use pitr_catalog::{archive, catalog, repair};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::claim::Claim;
use pitr_jobs::{
    Check, DerivedSnapshots, Flushes, Index, Job, KeyRingJob, LogSorting, RetentionJob, Routine,
    Snapshots, Step, Summaries,
};
use pitr_tikv::Source;

use super::damaged_files::names_any;
use super::{DAY, Run, Year, later};
use crate::answers::require_cause;
use crate::commands::expire_locks;
use crate::copy::claim_of;
use crate::jobs::ModelHost;
use crate::storage::Kill;
use crate::{Bug, Invariant, Violation};

const FLUSH_INTERVAL: Duration = Duration::from_secs(180);
/// The default of a day would triple the time of a year.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3 * 24 * 3600);

pub(super) struct Serve {
    snapshots: Scheduled<Snapshots>,
    derived_snapshots: Scheduled<DerivedSnapshots>,
    summaries: Scheduled<Summaries>,
    check: Scheduled<Check>,
    index: Scheduled<Index>,
    key_ring: Scheduled<KeyRingJob>,
    sorting: Scheduled<LogSorting>,
    retention: Scheduled<RetentionJob>,
}

impl Serve {
    pub fn start(year: &Year, period: Duration, now: Ts, bug: Option<Bug>) -> Self {
        let source = if year.setup.is_written_by_tikv {
            Source::Builtin
        } else {
            Source::Cdc
        };
        let sorting = LogSorting::new(Flushes::of_coordinator(source), Limits::default(), 1);
        let routine = routine_of(year, period);
        let snapshots = Snapshots::new(routine.snapshot_interval, None, true).with_routine(routine);
        let check = Check::new(routine, Duration::ZERO)
            .unwrap()
            .with_steps(|step| match bug {
                Some(Bug::NoAudit) => !matches!(step, Step::Audit | Step::Comparison),
                Some(Bug::NoReadBack) => !matches!(step, Step::Keys | Step::NewLog | Step::Files),
                _ => true,
            });
        let retention = RetentionJob::new(period, FLUSH_INTERVAL).with_routine(routine);

        Serve {
            snapshots: Scheduled::new(snapshots, now),
            derived_snapshots: Scheduled::new(DerivedSnapshots::new(1, 1, FLUSH_INTERVAL), now)
                .at_most_every(DAY),
            summaries: Scheduled::new(Summaries::default(), now),
            // A comparison with the cluster needs a playground, whose sockets do not work with the simulated clock. So only snapshots
            // confirm the log here. The sequences compare, in `Step::LiveAuditJob` and `Step::RotationJob`.
            check: Scheduled::new(check, now),
            index: Scheduled::new(Index::default(), now),
            key_ring: Scheduled::new(KeyRingJob::new(source), now),
            sorting: Scheduled::new(sorting, now).at_most_every(DAY),
            retention: Scheduled::new(retention, now),
        }
    }
}

/// `serve --retention` with a `snapshot-interval` of `auto` or `1d`.
fn routine_of(year: &Year, period: Duration) -> Routine {
    let (by_need, snapshot_interval) = if year.snapshots_by_need {
        (true, period / 7)
    } else {
        (false, DAY)
    };
    Routine {
        by_need,
        snapshot_interval,
        retention: Some(period),
        verify_interval: VERIFY_INTERVAL,
        is_verify_default: true,
        audits: true,
    }
}

/// A job, and when it runs next.
struct Scheduled<J> {
    job: J,
    due: Ts,
    min_pause: Duration,
    failures: u32,
}

impl<J: Job<ModelHost>> Scheduled<J> {
    fn new(job: J, now: Ts) -> Self {
        Scheduled {
            due: later(now, job.pause()),
            job,
            min_pause: Duration::ZERO,
            failures: 0,
        }
    }

    fn at_most_every(self, min_pause: Duration) -> Self {
        Scheduled { min_pause, ..self }
    }

    async fn run_if_due(&mut self, host: &ModelHost) -> Result<(), Failure> {
        if host.now < self.due {
            return Ok(());
        }

        let ended = host.run_again(&mut self.job).await;
        let pause = if ended.is_ok() {
            self.failures = 0;
            self.job.pause()
        } else {
            self.failures += 1;
            self.job.pause_after_failures(self.failures)
        };
        self.due = later(host.now, pause.max(self.min_pause));
        ended
    }
}

impl Run<'_> {
    /// The part of a renewal that needs no PD, and the repairs that follow it.
    pub(super) async fn renew_claim(&self) -> Result<(), Failure> {
        let storage = self.world.shared();
        let standing = object::read(&storage).await?;
        let claim = Claim {
            renewal: self.report.rounds,
            checkpoint: self.world.model.oracle.log_end.unwrap_or_default(),
            ..claim_of(self.world.start, self.year.setup.is_written_by_tikv)
        };
        assert!(object::change(&storage, standing.as_ref(), &claim).await?);

        let info = archive::info(storage.as_ref()).await?;
        archive::write_lost_head(&storage, &info, "8.5.7".to_owned()).await?;
        object::record(&storage, &claim).await?;
        repair::rewrite_objects(&catalog::open(&storage).await?).await?;
        Ok(())
    }

    pub(super) async fn run_jobs(&mut self) -> Result<(), Violation> {
        Box::pin(self.take_due_snapshot()).await?;

        // After a fault, it takes two snapshots and an audit to confirm the log. Each may be a step late.
        let is_fault_recent = self.since(self.last_fault) < self.year.snapshot_interval() + 3 * DAY;
        let (host, serve) = (self.world.host(), &mut self.serve);
        // It measures the time since its last maintenance by the clock of the machine.
        serve.index.job = Index::default();
        let mut results = vec![
            serve.summaries.run_if_due(&host).await,
            serve.index.run_if_due(&host).await,
            serve.sorting.run_if_due(&host).await,
        ];
        if host.now >= self.checks_stopped_until {
            let checked = serve.check.run_if_due(&host).await;
            self.last_check = host.now;
            if let Err(failure) = &checked {
                self.has_seen_failure |= names_any(failure, &self.damaged_files);
            }
            let is_excused =
                |failure: &Failure| is_fault_recent && self.world.may_be_unconfirmed(failure);
            if !checked.as_ref().is_err_and(is_excused) {
                results.push(checked);
            }
        }
        if self.year.derives_snapshots {
            results.push(serve.derived_snapshots.run_if_due(&host).await);
        }
        if self.year.setup.is_encrypted {
            results.push(serve.key_ring.run_if_due(&host).await);
        }
        for ended in results {
            self.check_job(ended)?;
        }

        Box::pin(self.retain_and_follow()).await
    }

    /// A job may fail only in the wake of a fault.
    pub(super) fn check_job(&self, ended: Result<(), Failure>) -> Result<(), Violation> {
        match ended {
            Ok(()) => Ok(()),
            Err(failure) if self.is_settled() => {
                Invariant::JobsConverge.violated(format!("a job fails: {failure}"))
            }
            Err(failure) => require_cause(&failure),
        }
    }

    async fn take_due_snapshot(&mut self) -> Result<(), Violation> {
        let mut host = self.world.host();
        host.requested_after = self.snapshot_due_after;
        let ended = self.serve.snapshots.run_if_due(&host).await;
        self.check_job(ended)?;

        let is_requested = host.is_snapshot_requested.into_inner();
        let newest = self.intact_snapshots().pop();
        let is_due = newest.is_none_or(|at| self.since(at) >= self.year.snapshot_interval());
        if self.is_settled() && is_requested != is_due {
            return Invariant::SnapshotsFollowNeed.violated(format!(
                "requested: {is_requested}, the newest is of {newest:?}"
            ));
        }
        if !is_requested {
            return Ok(());
        }

        self.world.snapshot(false).await;
        let taken = self.intact_snapshots().pop();
        if let Some(at) = taken.filter(|_| taken != newest) {
            self.report.snapshots += 1;
            self.snapshot_due_after = None;
            let differs = self.losses.reveal_by_snapshot(at, newest);
            if differs || self.failed_audits >= 2 {
                self.last_fault = at;
            }
            if differs {
                self.failed_audits += 1;
            } else if !self.losses.prevent_replay(at, &self.intact_snapshots()) {
                self.failed_audits = 0;
            }
        }
        Ok(())
    }

    /// Reading a large snapshot takes hours, so the standby has its turn while retention does that.
    async fn retain_and_follow(&mut self) -> Result<(), Violation> {
        let (host, storage) = (self.world.host(), self.world.storage.clone());
        let has_follower = self.year.has_standby && self.now() >= self.standby_down_until;
        let kill = self.retention_kill.map(Kill::AfterChanges);
        storage.contents().kill = kill.or(has_follower.then_some(Kill::AtSnapshotFile));

        let mut retaining = Box::pin(self.serve.retention.run_if_due(&host));
        let mut ended = tokio::select! {
            biased;
            () = storage.killed() => None,
            ended = &mut retaining => Some(ended),
        };
        storage.contents().kill = None;

        let newest_pin = || storage.contents().pins().pop();
        let pin = newest_pin();
        if has_follower {
            Box::pin(self.world.run_follower(Some(Duration::ZERO), None)).await?;
            // A year has no rollbacks.
            self.world.standby.histories.clear();
        }

        if ended.is_none() && kill.is_none() {
            let has_moved = newest_pin() != pin;
            self.report.pins_moved_in_rehearsals += u64::from(has_moved);
            storage.revive();
            ended = if has_moved && self.world.bug == Some(Bug::MovedPinStopsRetention) {
                Some(Ok(()))
            } else {
                Some(retaining.as_mut().await)
            };
        }
        drop(retaining);

        if let Some(ended) = ended {
            self.check_job(ended)?;
        } else {
            self.retention_kill = None;
            self.last_fault = self.now();
            expire_locks(&storage);
            self.restart_serve();
        }
        if has_follower {
            self.check_standby().await?;
        }
        Ok(())
    }
}
