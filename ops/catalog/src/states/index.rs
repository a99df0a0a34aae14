//! The content of the index of long-term states, and the rules for changing it. No I/O.
//!
//! A folder is first `unfinished`, then a state, and then `retired`. Only files in retired folders are ever deleted, so a lost index
//! deletes nothing. All changes can be repeated on their own result.

use std::collections::{BTreeMap, BTreeSet};

use pitr_archive::states::{Name, Period, State, Unit};
use pitr_format::Ts;
use serde::{Deserialize, Serialize};

use crate::states::policy::KeepPolicy;

/// The size of [`Index::expired`] at most: about 60 years of weekly and monthly states.
const MAX_EXPIRED: usize = 4096;

/// The policy and the states of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// Zero if the archive has no index.
    pub generation: u64,
    /// Applies until a command changes it.
    pub policy: KeepPolicy,
    /// Oldest first.
    pub states: Vec<State>,
    /// The folders that are being written, with the TSO of the local clock when each began.
    pub unfinished: BTreeMap<String, u64>,
    /// The folders that are no longer states, with the size of their remaining files. States may still use those.
    pub retired: BTreeMap<String, u64>,
    /// The folders that were retired since the last complete sweep. Only then can a file have become unused.
    #[serde(default)]
    pub unswept: BTreeSet<String>,
    /// The folders of the states that retention has deleted, so that a repair does not take them for lost ones.
    #[serde(default)]
    pub expired: BTreeSet<String>,
}

impl Index {
    /// Whether the stored index is missing, and this one was derived from the folders of the states.
    pub fn is_lost(&self) -> bool {
        self.generation == 0 && *self != Index::default()
    }

    /// Returns the state in a folder.
    pub fn state(&self, folder: &str) -> Option<&State> {
        self.states.iter().find(|state| state.folder == folder)
    }

    /// Returns the state in a folder, for a change.
    pub fn state_mut(&mut self, folder: &str) -> Option<&mut State> {
        self.states.iter_mut().find(|state| state.folder == folder)
    }

    /// The size of the files of all states, each counted once.
    pub fn stored_bytes(&self) -> u64 {
        let own: u64 = self.states.iter().map(|state| state.new_bytes).sum();
        own + self.retired.values().sum::<u64>()
    }

    /// Turns an unfinished folder into a state. `base` is the folder of the state whose files it shares. Returns false if either was
    /// retired meanwhile, because files may have been deleted then.
    #[must_use]
    pub fn commit(&mut self, state: &State, base: Option<&str>) -> bool {
        if self.state(&state.folder).is_some() {
            return true;
        }
        let has_base = base.is_none_or(|base| self.state(base).is_some());
        if !has_base || self.unfinished.remove(&state.folder).is_none() {
            return false;
        }
        self.insert(state.clone());
        true
    }

    /// Adds the entry of a state whose files exist.
    pub fn insert(&mut self, state: State) {
        self.unfinished.remove(&state.folder);
        self.retired.remove(&state.folder);
        self.expired.remove(&state.folder);
        let position = self.states.partition_point(|other| other.at <= state.at);
        self.states.insert(position, state);
    }

    /// Gives up a state or an unfinished folder, so that its files are deleted once no state uses them.
    pub fn retire(&mut self, folder: &str) {
        let bytes = self.state(folder).map_or(0, |state| state.new_bytes);
        self.states.retain(|state| state.folder != folder);
        self.unfinished.remove(folder);
        self.retired.entry(folder.to_owned()).or_insert(bytes);
        self.unswept.insert(folder.to_owned());
    }

    /// Enters a folder that is no state, but may hold files of states, unless the index knows it.
    pub fn retire_shared(&mut self, folder: &str, bytes: u64) {
        let is_known = self.state(folder).is_some()
            || self.unfinished.contains_key(folder)
            || self.retired.contains_key(folder);
        if !is_known {
            self.retired.insert(folder.to_owned(), bytes);
            self.unswept.insert(folder.to_owned());
        }
    }

    /// Adds to [`Index::expired`], and forgets the oldest entries beyond its limit.
    pub fn note_expired(&mut self, folders: impl IntoIterator<Item = String>) {
        self.expired.extend(folders);
        while self.expired.len() > MAX_EXPIRED {
            self.expired.pop_first();
        }
    }

    /// Returns what retains each of [`Index::states`] at the time `now`: names of periods, and names of users. A state without any has
    /// expired. One that is not sound, or for which `is_discarded` holds, never takes the place of another.
    ///
    /// As in restic, a rule that has fewer periods than its count also retains the oldest state of the policy, as [`Unit::oldest_name`].
    pub fn reasons(&self, now: Ts, is_discarded: impl Fn(&State) -> bool) -> Vec<Vec<String>> {
        let mut reasons = vec![Vec::new(); self.states.len()];
        let (mut representatives, mut unfilled) = (BTreeSet::new(), Vec::new());
        for unit in Unit::ALL {
            let mut remaining = self.policy.count(unit);
            if remaining == 0 {
                continue;
            }
            let mut by_label = BTreeMap::<&str, Vec<(usize, &Period)>>::new();
            for (position, state) in self.states.iter().enumerate() {
                for period in state.periods.iter().filter(|period| period.unit == unit) {
                    let candidates = by_label.entry(&period.label).or_default();
                    candidates.push((position, period));
                }
            }

            for mut candidates in by_label.into_values().rev() {
                let is_retained = remaining > 0;
                candidates.sort_by_key(|(position, period)| {
                    let state = &self.states[*position];
                    (period.distance(state.at), !state.is_sound())
                });
                for (position, period) in candidates {
                    let state = &self.states[position];
                    if is_retained {
                        reasons[position].push(period.name());
                    }
                    if is_discarded(state) {
                        continue;
                    }
                    representatives.insert(position);
                    if state.is_sound() {
                        // A state in the future comes from a wrong clock, and must not displace real history.
                        remaining -= u32::from(is_retained && state.at <= now);
                        break;
                    }
                }
            }
            if remaining > 0 {
                unfilled.push(unit.oldest_name());
            }
        }

        let oldest_sound = (representatives.iter())
            .map(|position| &self.states[*position])
            .find(|state| state.is_sound())
            .map_or(Ts::MAX, |state| state.at);
        for position in representatives {
            if self.states[position].at <= oldest_sound && reasons[position].is_empty() {
                reasons[position].clone_from(&unfilled);
            }
        }

        let is_valid = |name: &&Name| name.expires.is_none_or(|expires| now.get() < expires);
        for (state, reasons) in self.states.iter().zip(&mut reasons) {
            let names = state.names.iter().filter(is_valid);
            reasons.extend(names.map(|name| name.name.clone()));
        }
        reasons
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    /// The states of the first four months of 1970, and a policy of two.
    fn four_months() -> Index {
        let first = Period::containing(Unit::Month, Ts::ZERO, &TimeZone::UTC);
        let months = std::iter::successors(first, |month| month.next(&TimeZone::UTC));
        let state = |month: Period| State {
            at: month.last_second(),
            folder: month.label.clone(),
            periods: vec![month],
            ..State::default()
        };
        Index {
            policy: KeepPolicy {
                monthly: 2,
                ..KeepPolicy::default()
            },
            states: months.take(4).map(state).collect(),
            ..Index::default()
        }
    }

    fn retained(index: &Index, now: Ts) -> Vec<bool> {
        let reasons = index.reasons(now, |_| false);
        reasons.iter().map(|found| !found.is_empty()).collect()
    }

    #[test]
    fn neither_a_doubtful_state_nor_one_in_the_future_displaces_another() {
        let mut index = four_months();
        assert_eq!(retained(&index, Ts::MAX), [false, false, true, true]);
        let march = index.states[2].at;
        assert_eq!(retained(&index, march), [false, true, true, true]);

        index.states[3].inherited = vec![pitr_archive::verdict::Inherited::of_doubt(
            "the log differs",
        )];
        assert_eq!(retained(&index, Ts::MAX), [false, true, true, true]);
    }

    #[test]
    fn a_rule_with_too_few_periods_also_retains_the_oldest_state() {
        let mut index = four_months();
        index.policy.yearly = 1;
        assert_eq!(retained(&index, Ts::MAX), [true, false, true, true]);
        assert_eq!(index.reasons(Ts::MAX, |_| false)[0], ["yearly-oldest"]);

        // A state that only a name has retained is not one of the policy.
        index.states[0].periods.clear();
        assert_eq!(retained(&index, Ts::MAX), [false, true, true, true]);

        let year = Period::containing(Unit::Year, Ts::ZERO, &TimeZone::UTC);
        index.states[3].periods.extend(year);
        assert_eq!(retained(&index, Ts::MAX), [false, false, true, true]);
    }

    #[test]
    fn an_oldest_state_that_is_not_sound_does_not_displace_the_next_one() {
        let mut index = four_months();
        (index.policy.monthly, index.policy.yearly) = (1, 1);
        assert_eq!(retained(&index, Ts::MAX), [true, false, false, true]);
        index.states[0].inherited = vec![pitr_archive::verdict::Inherited::of_doubt(
            "the log differs",
        )];
        assert_eq!(retained(&index, Ts::MAX), [true, true, false, true]);
    }

    #[test]
    fn a_name_retains_its_state_until_it_expires() {
        let mut index = four_months();
        index.states[0].names.push(Name {
            name: "audit".to_owned(),
            expires: Some(u64::MAX),
        });
        assert!(retained(&index, Ts::MAX.prev())[0]);
        assert!(!retained(&index, Ts::MAX)[0]);
    }

    #[test]
    fn a_state_whose_base_was_retired_is_not_committed() {
        let mut index = four_months();
        let state = State {
            folder: "new".to_owned(),
            ..State::default()
        };
        assert!(!index.commit(&state, None));

        index.unfinished.insert(state.folder.clone(), 0);
        index.retire("1970-04");
        assert!(!index.commit(&state, Some("1970-04")));
        assert!(index.commit(&state, Some("1970-03")));
        assert!(index.commit(&state, Some("1970-03")));
        assert_eq!(index.states.len(), 4);
    }
}
