//! Computes the checkpoint of one task from what the stores report, and decides what its coordinator
//! does about a lag.
//!
//! This is a state machine without I/O. [`crate::task_coordinator`] drives it with PD and the stores, the
//! simulation with doubles. Example: of a task over two regions, region 1 is reported durable up to
//! ts 30 and region 2 up to ts 50. The next checkpoint is 30; after PD has taken it, region 1 alone
//! decides how far the next one can go.

use std::time::Duration;

use pitr_cluster::pd::is_history_lost;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::TaskRanges;

use crate::pacing::Pace;
use crate::policy::{Grace, LagStage, Need, Policy, Standstill, earlier, lag};
use crate::resume::Resume;
use crate::spans::SpanMap;

/// A region that has not advanced in this many rounds of requested flushes is examined.
const OVERDUE_ROUNDS: u32 = 4;

/// What the checkpoint of the task should become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextCheckpoint {
    /// It stays.
    Unchanged,
    /// Raise it to this ts.
    Raise(Ts),
    /// The stores reported this ts, and PD's clock had not reached it when it was last read. Read it again; if it
    /// still has not, a store reports nonsense.
    AheadOfClock(Ts),
}

/// What the coordinator has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the leaders of the regions in these ranges for their checkpoints.
    PollRegions(Vec<EncodedRange>),
    /// Tell the operator that the task lags, and how badly.
    ReportLag(LagStage, Duration),
    /// Ask every store to flush now.
    RequestFlushes,
    /// Pause the task, so that it does not hold GC for ever.
    Pause(Duration),
    /// Resume the task if nobody asked for its pause.
    TryResume,
    /// Resolve the locks in these ranges that are older than this ts.
    ResolveLocks(Vec<EncodedRange>, Ts),
}

/// The checkpoint of one task.
#[derive(Clone, Debug)]
pub struct TaskCheckpoint {
    policy: Policy,
    /// The pace that all stores follow at present.
    pace: Option<Pace>,
    start_ts: Ts,
    end_ts: Ts,
    spans: SpanMap,
    /// The checkpoint that PD holds.
    stored: Option<Ts>,
    /// Set if reports [need a confirmation](SpanMap::confirmed): the last time that this coordinator has approved. Another advancer
    /// may have raised `stored` beyond it.
    approved: Option<Ts>,
    /// PD's time when it was last read.
    now: Ts,
    lag_stage: LagStage,
    grace: Grace,
    standstill: Standstill,
    /// PD's time from which the reports are known. A range may lack one until its store has flushed after this time.
    reports_since: Ts,
    resume: Resume,
    resumed_at: Ts,
    /// When a pause because of lag was ended last, if the checkpoint has not moved since.
    lag_resumed_at: Option<Duration>,
    flushes_requested_at: Option<Duration>,
    history_lost: bool,
}

impl TaskCheckpoint {
    /// Starts from the checkpoint that PD holds, if it holds one. `end_ts` is [`Ts::MAX`] for a task
    /// without an end.
    pub fn new(
        policy: Policy,
        ranges: TaskRanges,
        (start_ts, end_ts): (Ts, Ts),
        stored: Option<Ts>,
        now: Ts,
    ) -> Self {
        let checkpoint = stored.unwrap_or(start_ts);
        let mut grace = Grace::default();
        if policy.lag_stage(lag(now, checkpoint)) == LagStage::Pause {
            grace.begin(Duration::ZERO);
        }
        TaskCheckpoint {
            policy,
            pace: None,
            start_ts,
            end_ts,
            spans: SpanMap::new(ranges, stored),
            stored,
            approved: None,
            now,
            lag_stage: LagStage::Fine,
            grace,
            standstill: Standstill::new(checkpoint, Duration::ZERO),
            reports_since: now,
            resume: Resume::default(),
            resumed_at: checkpoint,
            lag_resumed_at: None,
            flushes_requested_at: None,
            history_lost: false,
        }
    }

    /// TiKV writes the log, so only [confirmed](SpanMap::confirmed) reports count.
    pub fn require_confirmation(&mut self) {
        self.approved = Some(self.current());
    }

    /// A store reported that every change in `range` up to `ts` is durable.
    pub fn report(&mut self, range: &EncodedRange, ts: Ts) {
        self.spans.told(range, ts);
    }

    /// Some of the reports above the checkpoint may be wrong, so the stores have to report again.
    pub fn forget_reports(&mut self) {
        self.spans.reset(self.stored);
        self.reports_since = self.now;
    }

    /// PD's clock was read. `elapsed` is the time since this value was made.
    ///
    /// The clock is read many times a minute. If it has advanced by hours since it was read last, the cluster or this
    /// process was suspended, or PD was away. No store could publish anything then, so the task gets time to catch up.
    pub fn set_time(&mut self, now: Ts, elapsed: Duration) {
        if lag(now, self.now) >= self.policy.lag_limit / 4 {
            self.grace.begin(elapsed);
        }
        self.now = now.max(self.now);
    }

    /// Returns what the checkpoint in PD should become.
    pub fn next(&self) -> NextCheckpoint {
        if self.is_finished() {
            return NextCheckpoint::Unchanged;
        }
        let reported = self.spans.global().min(self.end_ts);
        let candidate = match self.approved {
            Some(_) => self.spans.confirmed().min(self.end_ts),
            None => reported,
        };
        if candidate <= self.approved() {
            NextCheckpoint::Unchanged
        } else if reported > self.now {
            NextCheckpoint::AheadOfClock(reported)
        } else {
            NextCheckpoint::Raise(candidate)
        }
    }

    fn approved(&self) -> Ts {
        self.approved.unwrap_or(self.current())
    }

    /// This coordinator has raised the checkpoint to at least `checkpoint`.
    pub fn set_approved(&mut self, checkpoint: Ts) {
        self.approved = self.approved.map(|approved| approved.max(checkpoint));
    }

    /// PD holds this checkpoint now.
    pub fn set_stored(&mut self, checkpoint: Ts) {
        self.history_lost &= checkpoint <= self.current();
        self.stored = Some(checkpoint);
        self.spans.raise_floor(checkpoint);
    }

    /// Whether the rise to `next` may wait for the next tick. In a large cluster, each of the staggered flushes raises the checkpoint,
    /// and each rise costs every sidecar requests and a write. A recent time, as after a requested flush of all stores, does not wait.
    pub(crate) fn may_defer(&self, next: Ts, stores: usize) -> bool {
        const MAX_STORES_WITHOUT_LIMIT: usize = 10;
        stores > MAX_STORES_WITHOUT_LIMIT && self.lag_of(next) > self.policy.tick()
    }

    /// How far `ts` was behind PD's clock when that was last read.
    pub(crate) fn lag_of(&self, ts: Ts) -> Duration {
        lag(self.now, ts)
    }

    /// The checkpoint that PD holds, else the start of the task.
    pub fn current(&self) -> Ts {
        self.stored.unwrap_or(self.start_ts)
    }

    /// Returns whether the task has reached its end. Then it needs nothing more, and cannot lag.
    pub fn is_finished(&self) -> bool {
        self.approved() >= self.end_ts
    }

    /// The checkpoint that PD holds.
    pub fn stored(&self) -> Option<Ts> {
        self.stored
    }

    /// Up to where all ranges are durable.
    pub(crate) fn reported(&self) -> Ts {
        self.spans.global()
    }

    /// The time after which every store should have flushed by now.
    pub(crate) fn poll_threshold(&self, all_report: bool) -> Ts {
        let unpaced = self.policy.poll_threshold(all_report);
        earlier(
            self.now,
            self.pace
                .map_or(unpaced, |pace| unpaced.min(pace.interval * OVERDUE_ROUNDS)),
        )
    }

    pub(crate) fn set_pace(&mut self, pace: Option<Pace>) {
        self.pace = pace;
    }

    /// The first range that limits the next checkpoint, and up to where it is durable.
    pub fn lowest(&self) -> Option<(EncodedRange, Ts)> {
        self.spans.lowest()
    }

    /// Returns whether everything after the checkpoint could still be read while GC stood at
    /// `safe_point`. Once it could not, the answer stays no until the checkpoint is moved past the gap.
    pub fn check_history(&mut self, safe_point: Ts) -> bool {
        self.history_lost |= is_history_lost(self.current(), safe_point);
        !self.history_lost
    }

    /// Whether GC may have passed the checkpoint, given that each rise calls [`Self::check_history`].
    pub(crate) fn needs_history_check(&self) -> bool {
        self.history_lost || self.current() < self.poll_threshold(true)
    }

    /// What GC must keep for the task. `elapsed` is the time since this value was made.
    pub fn gc_need(&self, elapsed: Duration, is_paused: bool) -> Need {
        let is_over_limit = self.policy.lag_stage(lag(self.now, self.current())) == LagStage::Pause;
        let catches_up = !is_paused && self.grace.lasts(&self.policy, elapsed);
        if self.current() >= self.end_ts || self.history_lost || (is_over_limit && !catches_up) {
            Need::LetGo
        } else {
            Need::From(self.current())
        }
    }

    /// Returns what is to be done at this time. `all_report` says whether every store reports its
    /// flushes by itself.
    pub fn tick(&mut self, elapsed: Duration, is_paused: bool, all_report: bool) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.is_finished() {
            return actions;
        }
        let lagging = self.spans.below(self.poll_threshold(all_report));
        if !lagging.is_empty() {
            actions.push(Action::PollRegions(lagging));
        }
        let checkpoint = self.current();
        if is_paused {
            self.grace.begin(elapsed);
            self.standstill = Standstill::new(checkpoint, elapsed);
            self.reports_since = self.now;
            if self.resume.due(elapsed) {
                actions.push(Action::TryResume);
            }
            return actions;
        }
        let has_moved = checkpoint > self.resumed_at;
        self.resume.runs(has_moved);
        if has_moved {
            self.lag_resumed_at = None;
        }
        self.react_to_lag(elapsed, &mut actions);
        actions.extend(self.lock_search(elapsed));
        actions
    }

    /// A search wakes its regions, so it covers only those that a flush should have advanced by now.
    fn lock_search(&mut self, elapsed: Duration) -> Option<Action> {
        // The checkpoint may wait far below the reports, until they pass a scan for pipelined transactions.
        let lowest = self.reported().max(self.current());
        let flushed = self.poll_threshold(true);
        let is_overdue = lowest.max(self.reports_since) < flushed;
        let limit = self
            .pace
            .filter(|pace| pace.shortens_standstill)
            .map_or(Duration::MAX, |pace| pace.interval * OVERDUE_ROUNDS);
        let patience = self
            .policy
            .standstill
            .filter(|_| is_overdue)
            .map(|standstill| standstill.min(limit));
        let target = self
            .standstill
            .look(lowest, elapsed, patience.unwrap_or(Duration::MAX))?;

        // A lock may be much newer than `lowest`, because reports of a time before this coordinator do not count.
        let max_version = target.max(flushed).min(self.now);
        let ranges = self.spans.below(target.min(flushed));
        Some(Action::ResolveLocks(ranges, max_version))
    }

    fn react_to_lag(&mut self, elapsed: Duration, actions: &mut Vec<Action>) {
        let behind = lag(self.now, self.current());
        let stage = self.policy.lag_stage(behind);
        let is_worse = stage > self.lag_stage;
        self.lag_stage = stage;
        if is_worse && stage < LagStage::Pause {
            actions.push(Action::ReportLag(stage, behind));
        }
        match stage {
            LagStage::Fine | LagStage::Warn => {}
            LagStage::Pause if !self.grace.lasts(&self.policy, elapsed) => {
                actions.push(Action::Pause(behind));
            }
            LagStage::Urge | LagStage::Pause => {
                let is_due = self
                    .flushes_requested_at
                    .is_none_or(|at| elapsed.saturating_sub(at) >= self.policy.flush_interval);
                if is_due {
                    self.flushes_requested_at = Some(elapsed);
                    actions.push(Action::RequestFlushes);
                }
            }
        }
    }

    /// The task was resumed, or could not be; the next attempt comes later.
    pub fn resume_attempted(&mut self) {
        self.resume.tried();
        self.resumed_at = self.current();
    }

    /// A pause because of lag was ended.
    pub fn resumed_after_lag(&mut self, elapsed: Duration) {
        self.lag_resumed_at = Some(elapsed);
    }

    /// Returns whether a pause because of lag may be ended. If the checkpoint did not move after the last time, the task
    /// waits for longer than the lag limit, so that GC is not held for ever.
    pub fn may_resume_after_lag(&self, elapsed: Duration) -> bool {
        let limit = self.policy.lag_limit;
        let wait = limit.saturating_add(limit / 4);
        self.lag_resumed_at
            .is_none_or(|at| elapsed.saturating_sub(at) >= wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn policy() -> Policy {
        Policy {
            flush_interval: Duration::from_secs(180),
            lag_limit: 48 * HOUR,
            standstill: Some(Duration::from_secs(180)),
        }
    }

    fn at(hours: u64) -> Ts {
        Ts::compose(1_000_000 + hours * 3_600_000, 0)
    }

    fn halves() -> [EncodedRange; 2] {
        let bound = vec![5];
        [
            EncodedRange::new(vec![], bound.clone()),
            EncodedRange::new(bound, vec![]),
        ]
    }

    fn task(stored: Option<Ts>, now: Ts) -> TaskCheckpoint {
        let ranges = TaskRanges::new([EncodedRange::ALL]);
        TaskCheckpoint::new(policy(), ranges, (at(0), Ts::MAX), stored, now)
    }

    /// What is to be done about the lag, `hours` after the start by PD's clock.
    fn about_lag(task: &mut TaskCheckpoint, hours: u32, elapsed: Duration) -> Vec<Action> {
        task.set_time(at(hours.into()), elapsed);
        let mut actions = task.tick(elapsed, false, true);
        actions
            .retain(|action| !matches!(action, Action::PollRegions(_) | Action::ResolveLocks(..)));
        actions
    }

    fn second(seconds: u64) -> Ts {
        Ts::compose(at(1).physical_ms() + seconds * 1000, 0)
    }

    /// Runs a coordinator from second 200 to 800, which finds the checkpoint at second 0. Both halves are flushed at second 409, the
    /// latest first flush that counts, and then every 180 s. Returns when it searches which ranges, and up to which time.
    fn lock_searches(
        mut on_flush: impl FnMut(&mut TaskCheckpoint, Ts),
    ) -> Vec<(u64, Vec<EncodedRange>, Ts)> {
        let mut task = task(Some(second(0)), second(200));
        let mut searches = Vec::new();
        for now in 200..800 {
            let elapsed = Duration::from_secs(now - 200);
            task.set_time(second(now), elapsed);
            if [409, 589, 769].contains(&now) {
                on_flush(&mut task, second(now));
            }
            for action in task.tick(elapsed, false, true) {
                if let Action::ResolveLocks(ranges, max_version) = action {
                    searches.push((now, ranges, max_version));
                }
            }
        }
        searches
    }

    #[test]
    fn a_healthy_cluster_is_not_searched_for_locks() {
        let searches = lock_searches(|task, now| {
            halves().iter().for_each(|half| task.report(half, now));
            task.set_stored(now);
        });
        assert_eq!(searches, []);
    }

    #[test]
    fn forgotten_reports_cause_no_search_for_locks() {
        assert_eq!(lock_searches(|task, _| task.forget_reports()), []);
    }

    #[test]
    fn only_the_stuck_range_is_searched_and_also_for_locks_long_after_the_checkpoint() {
        let [stuck, healthy] = halves();
        let searches = lock_searches(|task, now| task.report(&healthy, now));
        let expected = [441, 621].map(|now| (now, vec![stuck.clone()], second(now - 240)));
        assert_eq!(searches, expected);
    }

    #[test]
    fn a_stuck_range_is_searched_while_the_checkpoint_waits_far_below_it() {
        let [stuck, healthy] = halves();
        let searches = lock_searches(|task, now| {
            task.report(&stuck, second(400));
            task.report(&healthy, now);
        });
        assert_eq!(searches, [(641, vec![stuck], second(460))]);
    }

    #[test]
    fn only_a_large_cluster_defers_a_rise_and_never_one_to_a_recent_time() {
        let task = task(None, at(1));
        let staggered = earlier(at(1), policy().flush_interval);
        assert!(task.may_defer(staggered, 11));
        assert!(!task.may_defer(staggered, 10));
        assert!(!task.may_defer(earlier(at(1), policy().tick()), 100));
    }

    #[test]
    fn the_slowest_range_decides_and_the_checkpoint_never_passes_pds_clock() {
        let mut task = task(None, at(1));
        let [low, high] = halves();
        task.report(&high, at(1));
        assert_eq!(task.next(), NextCheckpoint::Unchanged);
        task.report(&low, Ts::new(at(0).get() + 7));
        assert_eq!(task.next(), NextCheckpoint::Raise(Ts::new(at(0).get() + 7)));
        task.report(&EncodedRange::ALL, at(2));
        assert_eq!(task.next(), NextCheckpoint::AheadOfClock(at(2)));
        task.set_time(at(2), HOUR);
        assert_eq!(task.next(), NextCheckpoint::Raise(at(2)));
        task.set_stored(at(2));
        assert_eq!(task.next(), NextCheckpoint::Unchanged);
    }

    #[test]
    fn a_task_that_has_reached_its_end_needs_nothing_and_never_lags() {
        let ranges = TaskRanges::new([EncodedRange::ALL]);
        let bounds = (at(0), at(3));
        let mut task = TaskCheckpoint::new(policy(), ranges, bounds, Some(at(3)), at(400));
        assert_eq!(task.tick(HOUR, false, true), []);
        assert_eq!(task.gc_need(HOUR, false), Need::LetGo);
        task.report(&EncodedRange::ALL, at(399));
        assert_eq!(task.next(), NextCheckpoint::Unchanged);
    }

    #[test]
    fn after_gc_has_passed_the_checkpoint_history_counts_as_lost_until_it_is_moved() {
        let mut task = task(Some(at(1)), at(2));
        assert!(task.check_history(at(1)));
        assert!(!task.check_history(at(2)));
        task.set_stored(at(1));
        assert!(!task.check_history(Ts::ZERO));
        assert_eq!(task.gc_need(Duration::ZERO, false), Need::LetGo);

        task.set_stored(at(2));
        assert!(task.check_history(at(2)));
        assert_eq!(task.gc_need(Duration::ZERO, false), Need::From(at(2)));
    }

    #[test]
    fn between_rises_history_is_checked_only_if_it_was_lost_or_the_checkpoint_is_overdue() {
        assert!(task(Some(second(0)), second(241)).needs_history_check());

        let mut task = task(Some(second(0)), second(240));
        assert!(!task.needs_history_check());
        assert!(!task.check_history(second(10)));
        assert!(task.needs_history_check());
    }

    #[test]
    fn a_growing_lag_is_reported_then_flushes_are_requested_then_the_task_is_paused() {
        let mut task = task(Some(at(0)), at(0));
        let mut actions_at = |hours: u32| about_lag(&mut task, hours, HOUR * hours);
        assert_eq!(actions_at(11), []);
        let warn = Action::ReportLag(LagStage::Warn, 12 * HOUR);
        assert_eq!(actions_at(12), [warn]);
        assert_eq!(actions_at(13), []);
        let urge = Action::ReportLag(LagStage::Urge, 24 * HOUR);
        assert_eq!(actions_at(24), [urge, Action::RequestFlushes]);
        assert_eq!(actions_at(35), [Action::RequestFlushes]);
        assert_eq!(actions_at(46), [Action::RequestFlushes]);
        assert_eq!(actions_at(48), [Action::Pause(48 * HOUR)]);
    }

    #[test]
    fn a_paused_task_is_resumed_at_its_checkpoint_and_not_searched_for_locks() {
        let mut task = task(Some(at(0)), at(0));
        let mut attempts = Vec::new();
        for minute in 0..4 {
            attempts.extend(task.tick(Duration::from_secs(60 * minute), true, true));
        }
        assert_eq!(attempts[0], Action::TryResume);
        assert!(attempts.iter().all(|a| *a == Action::TryResume));
    }

    #[test]
    fn a_cluster_that_was_suspended_for_days_gets_time_to_catch_up_before_its_task_is_paused() {
        // Whether the clock of this process kept running meanwhile depends on who suspended it.
        for asleep in [Duration::ZERO, 72 * HOUR] {
            let mut task = task(Some(at(0)), at(0));
            assert_eq!(about_lag(&mut task, 0, Duration::ZERO), []);
            let woke = asleep + Duration::from_secs(12);
            let actions = about_lag(&mut task, 72, woke);
            assert_eq!(actions, [Action::RequestFlushes]);
            assert_eq!(task.gc_need(woke, false), Need::From(at(0)));
            // A log that does not catch up is paused all the same.
            let actions = about_lag(&mut task, 83, woke + 11 * HOUR);
            assert_eq!(actions, [Action::RequestFlushes]);
            let actions = about_lag(&mut task, 85, woke + 13 * HOUR);
            assert_eq!(actions, [Action::Pause(85 * HOUR)]);
        }
    }

    #[test]
    fn a_pause_because_of_lag_is_ended_once_and_later_only_after_gc_was_free_for_long() {
        let mut task = task(Some(at(0)), at(50));
        assert!(task.may_resume_after_lag(HOUR));
        task.resume_attempted();
        task.resumed_after_lag(HOUR);
        assert!(!task.may_resume_after_lag(14 * HOUR));
        assert!(task.may_resume_after_lag(61 * HOUR));
        // It brought something.
        task.set_stored(at(49));
        task.tick(2 * HOUR, false, true);
        assert!(task.may_resume_after_lag(3 * HOUR));
    }
}
