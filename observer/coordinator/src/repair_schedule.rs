//! Decides when the stores are checked for [missed events](crate::task_loads), and when a fault is repaired. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_format::Ts;

use crate::task_loads::{EVENT_TIMEOUT, Fault};

/// How often the stores are checked while nothing is known to have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A reload makes every store scan from the checkpoint, so the delay doubles after each attempt.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1800);

/// The schedule of one task. Times are those since it was made.
#[derive(Debug, Default)]
pub(crate) struct RepairSchedule {
    next_check: Duration,
    next_attempt: Duration,
    attempts: u32,
    /// The checkpoint at the last attempt.
    attempted_at: Ts,
    /// By store.
    faulty_since: BTreeMap<u64, Duration>,
    /// The faults of the last check that cannot be explained by a late event.
    confirmed: BTreeMap<u64, Fault>,
    /// The last attempt found that a pause is unsafe.
    is_refused: bool,
}

impl RepairSchedule {
    /// Returns whether a check is due, which then counts as started.
    pub fn start_check(&mut self, now: Duration) -> bool {
        let is_due = now >= self.next_check;
        if is_due {
            self.next_check = now + CHECK_INTERVAL;
        }
        is_due
    }

    pub fn check_soon(&mut self) {
        self.next_check = Duration::ZERO;
    }

    /// The pause key has changed, and the stores need time to follow.
    pub fn restart(&mut self) {
        self.faulty_since.clear();
        self.check_soon();
    }

    /// Takes the result of an attempt.
    pub fn set_refused(&mut self, is_refused: bool) {
        self.is_refused = is_refused;
    }

    /// The stores that an operator has to restart, and their faults.
    pub fn unrepairable(&self) -> BTreeMap<u64, Fault> {
        if self.is_refused {
            self.confirmed.clone()
        } else {
            BTreeMap::new()
        }
    }

    /// Takes the result of a check. Returns the store and the fault to repair now, which counts as an attempt.
    pub fn choose(
        &mut self,
        faults: &BTreeMap<u64, Fault>,
        checkpoint: Ts,
        now: Duration,
    ) -> Option<(u64, Fault)> {
        self.faulty_since
            .retain(|store, _| faults.contains_key(store));
        self.confirmed
            .retain(|store, fault| faults.get(store) == Some(&*fault));
        if faults.is_empty() && checkpoint > self.attempted_at {
            (self.attempts, self.next_attempt) = (0, Duration::ZERO);
        }

        let with_due_time = |(store, fault): (&u64, &Fault)| {
            let since = *self.faulty_since.entry(*store).or_insert(now);
            let confirmed = match fault {
                Fault::Incomplete => since,
                Fault::MissedPause | Fault::NotLoaded => since + EVENT_TIMEOUT,
            };
            if now >= confirmed {
                self.confirmed.insert(*store, *fault);
            }
            (confirmed.max(self.next_attempt), *store, *fault)
        };
        let (due, store, fault) = faults
            .iter()
            .map(with_due_time)
            .min_by_key(|(due, ..)| *due)?;
        if now < due {
            self.next_check = self.next_check.min(due);
            return None;
        }

        let delay = FIRST_RETRY_DELAY.saturating_mul(2u32.saturating_pow(self.attempts));
        self.next_attempt = now + delay.min(MAX_RETRY_DELAY);
        self.attempts += 1;
        self.attempted_at = checkpoint;
        self.restart();
        Some((store, fault))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the attempts within two hours. `state` gives the fault and the checkpoint at each second.
    fn attempts(state: impl Fn(u64) -> (Option<Fault>, u64)) -> Vec<u64> {
        let mut schedule = RepairSchedule::default();
        let is_attempt = |second: &u64| {
            let (now, (fault, checkpoint)) = (Duration::from_secs(*second), state(*second));
            let faults = BTreeMap::from_iter(fault.map(|fault| (7, fault)));
            schedule.start_check(now)
                && schedule.choose(&faults, Ts::new(checkpoint), now).is_some()
        };
        (0..7200).filter(is_attempt).collect()
    }

    #[test]
    fn a_lasting_fault_is_repaired_at_doubling_intervals() {
        // The checkpoint advances if the store leads no region.
        let lasting = attempts(|second| (Some(Fault::NotLoaded), second));
        assert_eq!(lasting, [15, 45, 105, 225, 465, 945, 1905, 3705, 5505]);
        assert_eq!(attempts(|_| (Some(Fault::Incomplete), 1))[..2], [0, 30]);
    }

    #[test]
    fn while_a_pause_is_unsafe_each_lasting_fault_is_reported_until_it_ends() {
        let mut schedule = RepairSchedule::default();
        let mut reported_after = |second: u64, faults: &[(u64, Fault)]| {
            let faults: BTreeMap<u64, Fault> = faults.iter().copied().collect();
            let now = Duration::from_secs(second);
            if schedule.choose(&faults, Ts::new(1), now).is_some() {
                assert_eq!(second, 0, "the next attempt is not due");
                assert!(schedule.unrepairable().is_empty());
                schedule.set_refused(true);
            }
            schedule.unrepairable().into_keys().collect::<Vec<u64>>()
        };
        let both = [(7, Fault::Incomplete), (8, Fault::NotLoaded)];
        assert_eq!(reported_after(0, &both), [7]);
        assert_eq!(reported_after(1, &both), [7]);
        assert_eq!(reported_after(16, &both), [7, 8]);
        assert_eq!(reported_after(20, &both[1..]), [8]);
        assert!(reported_after(25, &[]).is_empty());
    }

    #[test]
    fn a_store_that_is_only_late_is_left_alone() {
        let late = attempts(|second| ((second < 15).then_some(Fault::NotLoaded), 1));
        assert!(late.is_empty(), "{late:?}");
    }

    #[test]
    fn the_delay_is_reset_only_once_the_checkpoint_has_advanced() {
        let fault = |second: u64| (!(1000..1200).contains(&second)).then_some(Fault::NotLoaded);
        let next = |attempts: Vec<u64>| attempts.into_iter().find(|second| *second > 1000);
        assert_eq!(next(attempts(|second| (fault(second), 1))), Some(1905));
        assert!(next(attempts(|second| (fault(second), second))).unwrap() <= 1275);
    }
}
