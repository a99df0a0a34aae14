//! Decides when the progress that stock TiKV stores report may become the checkpoint. No I/O.
//!
//! When a flush fails, TiKV retries it with the same files, and then reports the progress of the time of the retry (tikv/tikv issue
//! 19897). What was written in between is only in its temporary files until the next flush. A store that restarts reads again from the
//! checkpoint, so if that has been raised by such a report, these changes are lost.
//!
//! So progress counts only after the counters of its store were read: if they show a recent error, one more flush has to succeed first;
//! if the store has restarted or does not answer, its progress is forgotten. A pause drops the temporary files too.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_format::Ts;
use pitr_format::seal::Counters;

/// How long a store has to report progress without showing its metrics until it is believed all the same. Just below TiKV's default
/// flush interval, so that unreachable metrics delay the checkpoint by one flush.
const METRICS_WAIT: Duration = Duration::from_secs(150);
/// A store that shows neither metrics nor progress for so long is assumed to have ended.
const METRICS_OUTAGE: Duration = Duration::from_secs(60);
/// A store that has reported nothing for so long is down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// What the metrics of a store show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// What a seal compares.
    pub counters: Counters,
    /// Flushes that succeeded, idle ones too.
    pub flushes: u64,
}

impl Reading {
    /// Whether both are readings of the same process.
    pub(crate) fn follows(&self, earlier: &Reading) -> bool {
        earlier.counters.started == self.counters.started && earlier.flushes <= self.flushes
    }
}

/// See [`FlushGuard::judge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The checkpoint may be raised to this.
    Raise(Ts),
    /// This store has to flush once more.
    Wait(u64),
    /// What was reported since the last raise does not count, because of this store.
    Forget(u64),
    /// It does not count, because it could not be sealed. A store may restart before the next seal reads its counters.
    Unsealed,
    /// It is not sealed either, because it may lack keys of a [pipelined transaction](crate::pipelined).
    Pipelined,
    /// It does not count, because this store has to [load the task again](crate::task_loads), or has just done so.
    Reloading(u64),
    /// It is not later than a pause of this store, which [may report progress that it has discarded](crate::task_loads).
    BeforePause(u64),
}

#[derive(Debug, Default)]
struct Store {
    last: Option<Reading>,
    /// The number of successful flushes at which it has flushed all that it reports.
    safe_at: u64,
    unreadable_since: Option<Duration>,
    /// The first report after which its metrics could not be read.
    unverified_since: Option<Duration>,
    reported_at: Option<Duration>,
    /// It has reported progress that is not known to be true yet.
    is_unconfirmed: bool,
    /// It reports progress, and its metrics cannot be read.
    is_unchecked: bool,
    /// It went away before it had flushed all that it reported.
    has_left_early: bool,
    /// The same if the process that does not answer turns out to have ended.
    may_have_left_early: bool,
}

impl Store {
    fn is_behind(&self) -> bool {
        self.unreadable_since.is_none() && self.last.is_some_and(|last| last.flushes < self.safe_at)
    }

    /// Returns whether its earlier reports are void.
    fn update(&mut self, reading: Option<Reading>, now: Duration) -> bool {
        let was_behind = self.is_behind();
        let Some(reading) = reading else {
            let since = *self.unreadable_since.get_or_insert(now);
            // The time for which a store was down does not count: its first reading after a restart is likely to be slow.
            let reported_at = self
                .reported_at
                .filter(|at| *at > since && now < *at + REPORT_TIMEOUT);
            self.unverified_since = reported_at.map(|at| self.unverified_since.unwrap_or(at));
            self.is_unchecked = reported_at
                .zip(self.unverified_since)
                .is_some_and(|(last, first)| last >= first + METRICS_WAIT);
            let is_running = reported_at.is_some_and(|at| at > since + METRICS_OUTAGE);
            self.may_have_left_early |= was_behind;
            // One failed request does not mean that it is down.
            self.has_left_early |=
                self.may_have_left_early && !is_running && now > since + METRICS_OUTAGE;
            self.may_have_left_early &= !self.has_left_early;
            return !self.is_unchecked;
        };
        self.unverified_since = None;
        let same = self.last.filter(|last| reading.follows(last));
        let may_have_restarted =
            same.is_none() && (self.last.is_some() || self.unreadable_since.is_some());
        let was_behind = std::mem::take(&mut self.may_have_left_early) || was_behind;
        if same.is_none() {
            self.has_left_early |= was_behind;
            self.safe_at = 0;
        }
        if reading.counters.errors != same.unwrap_or_default().counters.errors {
            // The next one may be the retry.
            self.safe_at = reading.flushes + 2;
        }
        (self.last, self.unreadable_since, self.is_unchecked) = (Some(reading), None, false);
        may_have_restarted
    }
}

/// See the module. Times are those since it was made.
#[derive(Debug, Default)]
pub(crate) struct FlushGuard {
    stores: BTreeMap<u64, Store>,
    /// A candidate that counts once each of these stores has more successful flushes.
    waiting: Option<(Ts, BTreeMap<u64, u64>)>,
}

impl FlushGuard {
    /// A store has reported progress.
    pub fn add_report(&mut self, store: u64, now: Duration) {
        let store = self.stores.entry(store).or_default();
        (store.reported_at, store.is_unconfirmed) = (Some(now), true);
    }

    /// Judges a `candidate` by the metrics of all stores, which were read after the reports that it is made of.
    pub fn judge(
        &mut self,
        candidate: Ts,
        readings: &BTreeMap<u64, Option<Reading>>,
        now: Duration,
    ) -> Verdict {
        let is_gone =
            |(id, store): &(&u64, &Store)| store.is_unconfirmed && !readings.contains_key(id);
        let mut void = self.stores.iter().find(is_gone).map(|(id, _)| *id);
        self.stores.retain(|id, _| readings.contains_key(id));
        for (id, reading) in readings {
            let store = self.stores.entry(*id).or_default();
            if store.update(*reading, now) && store.is_unconfirmed {
                void = Some(*id);
            }
        }
        let flushes = |id: &u64| Some(self.stores.get(id)?.last?.flushes);
        let behind: BTreeMap<_, _> = (self.stores.iter())
            .filter(|(_, store)| store.is_unconfirmed && store.is_behind())
            .filter_map(|(id, _)| Some((*id, flushes(id)?)))
            .collect();
        let Some(first_behind) = behind.keys().next().copied().filter(|_| void.is_none()) else {
            self.waiting = None;
            self.stores
                .values_mut()
                .for_each(|store| store.is_unconfirmed = false);
            return void.map_or(Verdict::Raise(candidate), Verdict::Forget);
        };
        let Some((earlier, counts)) = &self.waiting else {
            self.waiting = Some((candidate, behind));
            return Verdict::Wait(first_behind);
        };
        if let Some((id, _)) = counts
            .iter()
            .find(|(id, count)| flushes(id) <= Some(**count))
        {
            return Verdict::Wait(*id);
        }
        let verdict = Verdict::Raise(*earlier);
        self.waiting = Some((candidate, behind));
        verdict
    }

    /// The task was paused or resumed: the stores read again from the checkpoint. The caller forgets the reports.
    pub fn restart_task(&mut self) {
        self.waiting = None;
        for store in self.stores.values_mut().filter(|store| store.is_behind()) {
            store.has_left_early = true;
            store.safe_at = store.last.unwrap_or_default().flushes + 2;
        }
    }

    /// The caller forgets the reports, of which the waiting candidate is made too.
    pub fn forget_candidate(&mut self) {
        self.waiting = None;
    }

    /// A store has discarded changes for which it reports progress.
    pub fn add_loss(&mut self, store: u64) {
        self.stores.entry(store).or_default().has_left_early = true;
    }

    pub fn last_reading_of(&self, store: u64) -> Option<Reading> {
        self.stores.get(&store)?.last
    }

    /// Whether the progress of a store counts although its metrics cannot be read.
    pub fn is_unchecked(&self, store: u64) -> bool {
        self.stores
            .get(&store)
            .is_some_and(|store| store.is_unchecked)
    }

    /// Whether a store went away before it had flushed all that it reported, since this was asked last.
    pub fn take_left_early(&mut self, store: u64) -> bool {
        let store = self.stores.get_mut(&store);
        store.is_some_and(|store| std::mem::take(&mut store.has_left_early))
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Forget, Raise, Wait};
    use super::*;

    /// The start of the process, successful flushes and errors; `None` if the metrics cannot be read.
    type Shown = Option<(u64, u64, u64)>;

    /// A store reports every 40 seconds, and then shows its metrics. The candidates are 1, 2, 3…
    fn verdicts(first: Shown, later: &[Shown]) -> Vec<Verdict> {
        let readings = |shown: Shown| {
            let reading = shown.map(|(started, flushes, errors)| Reading {
                counters: Counters {
                    started,
                    errors,
                    ..Counters::default()
                },
                flushes,
            });
            BTreeMap::from([(7, reading), (8, None)])
        };
        let mut guard = FlushGuard::default();
        guard.judge(Ts::ZERO, &readings(first), Duration::ZERO);
        let round = |(number, shown): (u64, &Shown)| {
            let now = Duration::from_secs(40 * number);
            guard.add_report(7, now);
            guard.judge(Ts::new(number), &readings(*shown), now)
        };
        (1..).zip(later).map(round).collect()
    }

    fn raise(number: u64) -> Verdict {
        Raise(Ts::new(number))
    }

    #[test]
    fn the_progress_of_a_retry_counts_after_the_next_flush() {
        let later = [(1, 1, 0), (1, 2, 1), (1, 2, 1), (1, 3, 1), (1, 4, 1)].map(Some);
        let expected = [raise(1), Wait(7), Wait(7), raise(2), raise(5)];
        assert_eq!(verdicts(Some((1, 0, 0)), &later), expected);
    }

    #[test]
    fn a_store_whose_every_flush_is_a_retry_is_one_flush_late() {
        let later = [(1, 1, 1), (1, 2, 2), (1, 3, 3)].map(Some);
        assert_eq!(
            verdicts(Some((1, 0, 0)), &later),
            [Wait(7), raise(1), raise(2)]
        );
    }

    #[test]
    fn the_progress_of_a_process_that_has_ended_is_forgotten() {
        let later = [Some((1, 1, 1)), Some((2, 5, 0)), Some((2, 6, 0))];
        assert_eq!(
            verdicts(Some((1, 0, 0)), &later),
            [Wait(7), Forget(7), raise(3)]
        );
    }

    #[test]
    fn a_pause_after_a_retry_loses_its_progress_and_a_failed_request_does_not() {
        let readings = |flushes| {
            let counters = Counters {
                errors: 1,
                ..Counters::default()
            };
            BTreeMap::from([(7, Some(Reading { counters, flushes }))])
        };
        let (mut guard, now) = (FlushGuard::default(), Duration::ZERO);
        guard.judge(Ts::ZERO, &readings(1), now);
        guard.judge(Ts::ZERO, &BTreeMap::from([(7, None)]), now);
        guard.add_report(7, now);
        assert_eq!(guard.judge(Ts::new(1), &readings(1), now), Wait(7));
        assert!(!guard.take_left_early(7));
        guard.restart_task();
        assert_eq!(guard.judge(Ts::new(2), &readings(2), now), Wait(7));
        assert!(guard.take_left_early(7));
    }

    #[test]
    fn a_running_store_without_metrics_does_not_stop_the_checkpoint() {
        for (first, waits) in [(None, 4), (Some((1, 0, 0)), 5)] {
            let mut expected = vec![Forget(7); waits];
            expected.push(raise(waits as u64 + 1));
            assert_eq!(verdicts(first, &vec![None; waits + 1]), expected);
        }
    }

    #[test]
    fn one_failed_reading_after_a_long_downtime_does_not_cost_the_proof() {
        let (mut guard, at) = (FlushGuard::default(), Duration::from_secs);
        let unreadable = BTreeMap::from([(7, None)]);
        guard.judge(Ts::ZERO, &[(7, Some(Reading::default()))].into(), at(0));
        guard.add_report(7, at(5));
        guard.judge(Ts::new(1), &unreadable, at(10));
        guard.add_report(7, at(400));
        assert_eq!(guard.judge(Ts::new(2), &unreadable, at(401)), Forget(7));
        assert!(!guard.is_unchecked(7));
    }
}
