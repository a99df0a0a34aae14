//! Decides which long-term states must exist before a part of the log is deleted. No I/O.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use pitr_archive::verdict::{Facts, Grade};
use pitr_catalog::states::{Index, Period, State, Unit};
use pitr_failure::Failure;
use pitr_format::Ts;

use crate::states::NewState;

/// The largest difference between two time zones.
const MAX_ZONE_SHIFT_MS: u64 = 26 * 60 * 60 * 1000;

/// A truncation of the log.
pub(crate) struct Cut<'a> {
    /// The archive before it.
    pub facts: &'a Facts,
    /// Where the log begins afterwards.
    pub until: Ts,
    /// The time at which the policy is applied.
    pub now: Ts,
}

/// What the policy requires of a [`Cut`].
#[derive(Debug, Default)]
pub(crate) struct Due {
    /// The states to create, oldest first.
    pub states: Vec<NewState>,
    /// The periods that the policy would retain, but that have no exact time.
    pub missed: Vec<Period>,
}

impl Cut<'_> {
    /// Returns the states that the policy of `index` would retain, and that it lacks.
    pub fn due(
        &self,
        index: &Index,
        is_discarded: impl Fn(&State) -> bool,
    ) -> Result<Due, Failure> {
        let mut due = Due::default();
        if index.policy.is_empty() || self.until <= self.facts.log_start {
            return Ok(due);
        }
        let zone = index.policy.zone()?;
        let exact: Vec<_> = (self.facts.periods().into_iter())
            .filter(|stretch| stretch.grade == Grade::Exact)
            .map(|stretch| (stretch.from, stretch.to))
            .collect();

        // In a new zone, a period may have ended before the log although it was still running at the previous cut.
        let mut from = self.facts.log_start;
        if has_other_zone(index, &zone) {
            from = from.earlier(MAX_ZONE_SHIFT_MS);
        }

        let mut by_time = BTreeMap::<Ts, Vec<Period>>::new();
        for unit in Unit::ALL {
            let first = Period::containing(unit, from, &zone);
            let periods = std::iter::successors(first, |period| period.next(&zone));
            let mut missed = Vec::new();
            for period in periods.take_while(|period| period.start < self.until) {
                let has_ended = period.end <= self.until;
                let stored = (index.states.iter())
                    .filter(|state| state.is_sound() && !is_discarded(state))
                    .filter(|state| state.periods.iter().any(|own| own.name() == period.name()))
                    .map(|state| period.distance(state.at))
                    .min();
                let limit = period.next(&zone).map_or(period.end, |next| next.end);
                match nearest(&period, limit, &exact) {
                    Some((time, _)) if time >= self.until && !has_ended => {}
                    Some((_, at)) if stored.is_none_or(|stored| period.distance(at) < stored) => {
                        by_time.entry(at).or_default().push(period);
                    }
                    None if stored.is_none() && has_ended => missed.push(period),
                    _ => {}
                }
            }
            let expired = missed
                .len()
                .saturating_sub(index.policy.count(unit) as usize);
            due.missed.extend(missed.into_iter().skip(expired));
        }

        due.states = (by_time.into_iter())
            .map(|(at, periods)| NewState {
                at,
                periods,
                name: None,
            })
            .collect();
        let after = with_states(index, &due.states, &is_discarded);
        let reasons = after.reasons(self.now, is_discarded);
        let as_oldest = Unit::ALL.map(Unit::oldest_name);
        due.states.retain(|new| {
            after.states.iter().zip(&reasons).any(|(state, reasons)| {
                let is_reason = |period: &Period| reasons.contains(&period.name());
                let is_oldest = as_oldest.iter().any(|name| reasons.contains(name));
                state.at == new.at && (is_oldest || new.periods.iter().any(is_reason))
            })
        });
        Ok(due)
    }
}

/// Whether a state was created for a period of another time zone.
fn has_other_zone(index: &Index, zone: &TimeZone) -> bool {
    let mut periods = index.states.iter().flat_map(|state| &state.periods);
    periods
        .any(|period| Period::containing(period.unit, period.start, zone).as_ref() != Some(period))
}

/// Returns the index as it would be with these states. Those that do not exist yet have no folder.
pub(super) fn with_states(
    index: &Index,
    states: &[NewState],
    is_discarded: impl Fn(&State) -> bool,
) -> Index {
    let mut index = index.clone();
    for new in states {
        let is_same =
            |state: &State| state.at == new.at && state.is_sound() && !is_discarded(state);
        match index.states.iter().position(is_same) {
            Some(position) => {
                let state = &mut index.states[position];
                state.periods.extend(new.periods.clone());
                state.names.extend(new.name.clone());
            }
            None => {
                let state = State {
                    at: new.at,
                    periods: new.periods.clone(),
                    names: Vec::from_iter(new.name.clone()),
                    ..State::default()
                };
                index.insert(state);
            }
        }
    }
    index
}

/// Returns the exact time before `limit` that is nearest to the last second of a period, and the time that stands for it: a whole
/// second if its stretch has one, because users can type that.
fn nearest(period: &Period, limit: Ts, exact: &[(Ts, Ts)]) -> Option<(Ts, Ts)> {
    let of_stretch = |&(from, to): &(Ts, Ts)| {
        let (from, to) = (from.max(period.start), to.min(limit.prev()));
        if from > to {
            return None;
        }
        let time = period.last_second().clamp(from, to);
        let second = time.physical_ms() / 1000 * 1000;
        let seconds = [second, second + 1000].map(|ms| Ts::compose(ms, 0));
        let whole = seconds.into_iter().find(|at| (from..=to).contains(at));
        Some((time, whole.unwrap_or(time)))
    };
    let candidates = exact.iter().filter_map(of_stretch);
    candidates.min_by_key(|(_, at)| period.distance(*at))
}

#[cfg(test)]
mod tests {
    use pitr_archive::verdict::{Cause, Gap, Origin};

    use super::*;

    fn ts(text: &str) -> Ts {
        let at: jiff::Timestamp = format!("2026-{text}Z").parse().unwrap();
        Ts::compose(at.as_millisecond().try_into().unwrap(), 0)
    }

    fn log() -> Facts {
        Facts::of_log(ts("01-10T00:00:00"), Some(ts("04-20T00:00:00")), true)
    }

    fn monthly(count: u32) -> Index {
        let mut index = Index::default();
        (index.policy.monthly, index.policy.yearly) = (count, 1);
        index
    }

    fn due(facts: &Facts, until: &str, index: &Index) -> Due {
        let cut = Cut {
            facts,
            until: ts(until),
            now: Ts::MAX,
        };
        cut.due(index, |_| false).unwrap()
    }

    fn times(due: &Due) -> Vec<Ts> {
        due.states.iter().map(|new| new.at).collect()
    }

    #[test]
    fn only_the_retained_periods_before_the_cut_are_due_and_only_once() {
        let mut index = monthly(1);
        // No year has ended, so the yearly rule retains the oldest state.
        let found = due(&log(), "04-10T00:00:00", &index);
        assert_eq!(times(&found), [ts("01-31T23:59:59"), ts("03-31T23:59:59")]);
        let created = with_states(&index, &found.states, |_| false);
        assert!(due(&log(), "04-10T00:00:00", &created).states.is_empty());

        (index.policy.monthly, index.policy.yearly) = (2, 0);
        let found = due(&log(), "04-10T00:00:00", &index);
        assert_eq!(times(&found), [ts("02-28T23:59:59"), ts("03-31T23:59:59")]);

        let index = with_states(&index, &found.states, |_| false);
        assert!(due(&log(), "04-10T00:00:00", &index).states.is_empty());
    }

    #[test]
    fn a_change_of_the_time_zone_skips_no_period() {
        let created = due(&log(), "02-28T20:00:00", &monthly(12)).states;
        let mut index = with_states(&monthly(12), &created, |_| false);
        // There, February has already ended.
        index.policy.timezone = "Asia/Tokyo".to_owned();
        let start = ts("02-28T20:00:00");
        let rest = Facts::of_log(start, Some(ts("04-20T00:00:00")), true);

        let found = due(&rest, "03-02T00:00:00", &index);
        assert_eq!(found.states.len(), 1);
        assert_eq!(found.states[0].periods.last().unwrap().label, "2026-02");
        let index = with_states(&index, &found.states, |_| false);
        assert!(due(&rest, "03-02T00:00:00", &index).states.is_empty());
    }

    #[test]
    fn a_cut_at_the_checkpoint_creates_no_state_of_a_running_period() {
        let mut facts = log();
        let end = ts("01-20T00:00:00.5");
        facts.log_end = Some(end);
        let found = due(&facts, "01-20T00:00:00.5", &monthly(2));
        assert!(found.states.is_empty() && found.missed.is_empty());
    }

    #[test]
    fn the_nearest_exact_second_on_either_side_replaces_the_last_one() {
        for (lost_from, snapshot, expected) in [
            ("01-31T20:00:00.5", "02-03T00:00:00", "01-31T20:00:00"),
            ("01-20T00:00:00", "02-01T03:00:00.5", "02-01T03:00:01"),
        ] {
            let (mut facts, snapshot) = (log(), ts(snapshot));
            let lost = (ts(lost_from), snapshot.prev());
            facts.add_gaps([Gap::new(lost, Cause::Missing)]);
            facts.snapshots.push(Origin::snapshot(snapshot, snapshot));
            let found = due(&facts, "02-10T00:00:00", &monthly(2));
            assert_eq!(times(&found), [ts(expected)]);
        }
    }

    #[test]
    fn a_period_without_an_exact_time_is_reported() {
        let mut facts = log();
        facts.starts_empty = false;
        let found = due(&facts, "02-10T00:00:00", &monthly(2));
        let names: Vec<_> = found.missed.iter().map(Period::name).collect();
        assert!(found.states.is_empty());
        assert_eq!(names, ["monthly-2026-01"]);
    }
}
