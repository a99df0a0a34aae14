//! Seven years of `serve --retention 7d --keep-monthly 12 --keep-yearly 7`, with faults. The model's own calendar decides which
//! long-term states must exist after each run of retention. Each must be restored exactly, and nothing else may remain.
//!
//! The product reads the clock of the machine, so the years lie in the past, and only the clock of the cluster jumps.

mod checks;
mod events;
mod expected;
mod plan;
mod week;

use std::sync::Arc;
use std::time::Duration;

use pitr_catalog::catalog;
use pitr_catalog::states::PolicyChange;
use pitr_format::Ts;
use pitr_jobs::{RetentionJob, Step as CheckStep};

use self::checks::{Checks, succeed};
use self::expected::Expected;
pub use self::plan::{Event, Flags, MONTHS, SevenYears};
use self::week::Week;
use crate::calendar::{HOUR_MS, Month, ZONE};
use crate::jobs::check_job;
use crate::steps::Sealing;
use crate::storage::ModelStorage;
use crate::world::{DAY_MS, HANG, in_time};
use crate::{Bug, Invariant, Violation, World};

const FIRST_MONTH: Month = Month::new(2016, 11);
const FIRST_WEEK: Week = Week {
    month: FIRST_MONTH,
    sunday: 6,
};
const RETENTION_MS: u64 = 7 * DAY_MS;
/// Stands for the clock of the machine: any time after the years and their expiry dates, and before [`WRONG_CLOCK`], has the same effect.
const LOCAL_CLOCK: Month = Month::new(2025, 1);
/// Where the clock of the cluster jumps at the end.
const WRONG_CLOCK: Month = Month::new(2200, 1);

/// What a run has done.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The months whose state is before their last second.
    pub earlier_states: u32,
    /// The months whose state is after it.
    pub later_states: u32,
    /// The runs of retention that were killed.
    pub kills: u32,
    /// The runs of retention that an error of the storage has ended.
    pub failures: u32,
    /// The lost files that were repaired from the copy.
    pub repairs: u32,
    /// How often the whole index was lost.
    pub lost_indexes: u32,
    /// The files that several states share at the end.
    pub shared_files: usize,
    /// The names of the states at the end, with their times.
    pub names: Vec<(String, Ts)>,
}

impl SevenYears {
    /// Runs the years up to the first violation.
    pub fn run(&self, bug: Option<Bug>) -> Result<Report, Violation> {
        let start_ms = FIRST_MONTH.start().physical_ms() + 12 * HOUR_MS;
        let mut run = Run {
            plan: self,
            world: World::starting_at(start_ms, self.setup, bug),
            flags: Flags::Full,
            job: retention_job(Flags::Full, self.weekly),
            next_round_ms: start_ms,
            waiting: Vec::new(),
            snapshots: Vec::new(),
            inexact: Vec::new(),
            next_due: FIRST_MONTH,
            next_due_week: FIRST_WEEK,
            expected: Expected::default(),
            expected_in_copy: Expected::default(),
            report: Report::default(),
        };

        let (runtime, mut month) = (run.world.runtime.clone(), FIRST_MONTH);
        for number in 0..MONTHS {
            let what = format!("month {number}, {month:?}");
            runtime.block_on(in_time(what, HANG, Box::pin(run.month(number, month))))?;
            month = month.next();
        }
        runtime.block_on(in_time("the end".to_owned(), HANG, Box::pin(run.finish())))?;
        Ok(run.report)
    }
}

struct Run<'a> {
    plan: &'a SevenYears,
    world: World,
    flags: Flags,
    job: RetentionJob,
    next_round_ms: u64,
    /// The events for the next round.
    waiting: Vec<Event>,
    snapshots: Vec<Ts>,
    /// The last exact time before each range delete, and the snapshot after it or [`Ts::MAX`].
    inexact: Vec<(Ts, Ts)>,
    /// The first month whose end is still in the log.
    next_due: Month,
    next_due_week: Week,
    expected: Expected,
    expected_in_copy: Expected,
    report: Report,
}

impl Run<'_> {
    async fn month(&mut self, number: u16, month: Month) -> Result<(), Violation> {
        let (end_ms, last_second) = (month.end().physical_ms(), month.last_second());
        // Rounds are near noon, so none falls on the end of a month.
        self.advance(end_ms - 12 * DAY_MS - 12 * HOUR_MS).await?;
        // The second region changes rarely, so that states share its files.
        let regions = if number.is_multiple_of(5) { 2 } else { 1 };
        for region in 0..regions {
            let (key, kind) = (4 * region + number % 4, number % 3);
            self.world.write((32 * kind + key) as u8);
        }

        let plan = self.plan;
        for &(_, event) in plan.events.iter().filter(|(of, _)| *of == number) {
            Box::pin(self.begin(event, end_ms)).await?;
        }

        self.advance(last_second.physical_ms()).await?;
        if self.world.now_ms == last_second.physical_ms() {
            // After a clock was set back, PD counts on within one millisecond. Only the first commit belongs to the state.
            let value = self.world.planted(number.to_string().as_bytes());
            let (value, later) = (Some(value.as_slice()), last_second.next().next());
            self.world.commit_at(b"m1", value, last_second);
            self.world.commit_at(b"m2", value, later);
        }
        if month.number == 6 {
            Box::pin(self.check_everything()).await?;
        }
        Ok(())
    }

    /// Runs the rounds up to a time. Does nothing if the clock has jumped over it.
    async fn advance(&mut self, to_ms: u64) -> Result<(), Violation> {
        while self.next_round_ms.max(self.world.now_ms) < to_ms {
            self.world.now_ms = self.world.now_ms.max(self.next_round_ms);
            self.next_round_ms = self.world.now_ms + u64::from(self.plan.snapshot_days) * DAY_MS;
            Box::pin(self.round()).await?;
        }
        self.world.now_ms = self.world.now_ms.max(to_ms);
        Ok(())
    }

    /// A snapshot, a flush, a pass of the copy, and retention.
    async fn round(&mut self) -> Result<(), Violation> {
        Box::pin(self.world.snapshot(false)).await;
        Box::pin(self.world.flush(Sealing::AtOnce)).await;
        let snapshot = self.world.model.oracle.bases.last().unwrap().at;
        assert!(self.snapshots.last() < Some(&snapshot), "no snapshot");
        self.snapshots.push(snapshot);
        for (_, until) in &mut self.inexact {
            *until = snapshot.min(*until);
        }

        let events = std::mem::take(&mut self.waiting);
        if self.plan.has_copy {
            Box::pin(self.copy()).await?;
            if events.contains(&Event::LostFile) {
                Box::pin(self.lose_and_repair_file()).await?;
            }
        }

        let before = self.expected.clone();
        self.predict_retention();
        let mut is_calm = true;
        for &event in &events {
            if Box::pin(self.disturb_retention(event)).await? {
                is_calm = false;
                // Whether or not its state exists yet, no time that must remain may be lost in between.
                for &at in self.expected.states.keys() {
                    self.source().require_exact(at).await?;
                }
            }
        }
        succeed(self.world.host().run_again(&mut self.job).await)?;
        succeed(self.world.host().run(check_job(&[CheckStep::States])).await)?;
        Box::pin(self.check_retention(&before, is_calm)).await?;
        if self.plan.has_copy {
            Box::pin(self.truncate_copy()).await?;
        }
        // After a fault, a state may lack its record until the next truncation, and only the index knows it.
        if is_calm && events.contains(&Event::LostIndex) {
            Box::pin(self.lose_index()).await?;
        }

        for event in events {
            Box::pin(self.run_command(event)).await?;
        }
        self.world.check_ciphertext()
    }

    /// The earlier of the two clocks, by which retention counts.
    fn now(&self) -> Ts {
        self.world.checkpoint.min(LOCAL_CLOCK.start())
    }

    /// Where the log begins after retention; zero if it is not cut yet.
    fn log_start(&self) -> Ts {
        let start = self.now().earlier(RETENTION_MS);
        let needed = self.snapshots.iter().rfind(|at| **at <= start);
        needed.copied().unwrap_or_default()
    }

    fn predict_retention(&mut self) {
        let flags = policy_change(self.flags, self.plan.weekly);
        let (monthly, yearly) = (flags.monthly.unwrap_or(0), flags.yearly.unwrap_or(0));
        let weekly = flags.weekly.unwrap_or(0);
        self.expected.raise(weekly, monthly, yearly);

        while self.next_due_week.end() <= self.log_start() {
            self.expected.add_week(self.next_due_week, &self.inexact);
            self.next_due_week = self.next_due_week.next();
        }
        while self.next_due.end() <= self.log_start() {
            let month = self.next_due;
            self.expected.add_month(month, &self.inexact);
            let mut states = self.expected.states.iter();
            if let Some((&at, _)) = states.find(|(_, labels)| labels.months.contains(&month)) {
                self.report.earlier_states += u32::from(at < month.last_second());
                self.report.later_states += u32::from(at > month.last_second());
            }
            self.next_due = month.next();
        }
        self.expected.expire(self.now());
    }

    async fn check_retention(&self, before: &Expected, is_calm: bool) -> Result<(), Violation> {
        let (source, log_start) = (self.source(), self.log_start());
        source.require_states(&self.expected).await?;
        for &at in self.expected.states.keys() {
            if !is_calm || !before.states.contains_key(&at) {
                source.require_exact(at).await?;
            }
        }

        let archive = succeed(catalog::open(&self.world.shared()).await)?;
        let found = archive.info.log_min();
        if found != log_start.max(self.world.start) {
            return Invariant::RetentionConverges
                .violated(format!("the log begins at {found} instead of {log_start}"));
        }
        // What an interrupted run has left may wait for the next truncation.
        if is_calm {
            source.require_nothing_else(log_start).await?;
        }
        Ok(())
    }

    async fn copy(&mut self) -> Result<(), Violation> {
        let copier = self.world.copier();
        succeed(Box::pin(copier.run()).await.and_then(|pass| pass.judge()))?;
        self.expected_in_copy.copy_from(&self.expected);
        Ok(())
    }

    /// It follows the source, because a copy without the key retains the log of each state that has yet to arrive.
    async fn truncate_copy(&mut self) -> Result<(), Violation> {
        Box::pin(self.copy()).await?;
        let period = Duration::from_millis(RETENTION_MS);
        succeed(Box::pin(self.world.copier().apply_retention(period)).await)?;
        self.expected_in_copy.expire(self.now());
        let copy = self.checks(&self.world.second_copy);
        copy.require_states(&self.expected_in_copy).await?;
        copy.require_nothing_else(self.log_start()).await
    }

    async fn check_everything(&self) -> Result<(), Violation> {
        self.source().require_restores(&self.expected).await?;
        if self.plan.has_copy {
            let copy = self.checks(&self.world.second_copy);
            copy.require_restores(&self.expected_in_copy).await?;
        }
        Ok(())
    }

    /// A clock that is centuries ahead must expire nothing but the last week. The second round brings the last states to the copy.
    async fn finish(&mut self) -> Result<(), Violation> {
        // The events of a late outage are still waiting, and this snapshot is after the end of the last month.
        self.world.now_ms = self.next_round_ms.max(self.world.now_ms + DAY_MS);
        Box::pin(self.round()).await?;
        self.world.now_ms = WRONG_CLOCK.start().physical_ms();
        Box::pin(self.round()).await?;
        Box::pin(self.round()).await?;

        Box::pin(self.check_everything()).await?;
        self.source().require_two_generations().await?;
        if self.plan.has_copy {
            let copy = self.checks(&self.world.second_copy);
            copy.require_two_generations().await?;
        }

        let files = self.source().files().await?;
        self.report.shared_files = files.values().filter(|users| users.len() > 1).count();
        self.report.names = self.expected.names();
        Ok(())
    }

    fn source(&self) -> Checks<'_> {
        self.checks(&self.world.storage)
    }

    fn checks(&self, storage: &Arc<ModelStorage>) -> Checks<'_> {
        Checks {
            world: &self.world,
            storage: storage.clone(),
        }
    }

    fn restart(&mut self, flags: Flags) {
        (self.flags, self.job) = (flags, retention_job(flags, self.plan.weekly));
    }
}

fn policy_change(flags: Flags, weekly: u32) -> PolicyChange {
    let (monthly, yearly, timezone) = match flags {
        Flags::Full => (Some(12), Some(7), Some(ZONE.to_owned())),
        Flags::Shorter => (Some(2), Some(1), None),
        Flags::Omitted => (None, None, None),
    };
    PolicyChange {
        weekly: (flags == Flags::Full).then_some(weekly),
        monthly,
        yearly,
        timezone,
        ..PolicyChange::default()
    }
}

fn retention_job(flags: Flags, weekly: u32) -> RetentionJob {
    let job = RetentionJob::new(Duration::from_millis(RETENTION_MS), Duration::ZERO);
    job.with_policy(policy_change(flags, weekly))
}
