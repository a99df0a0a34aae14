//! Which long-term states an archive must have. It asks the product nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pitr_format::Ts;

use super::week::Week;
use crate::calendar::Month;

/// Why a state exists.
#[derive(Clone, Debug, Default)]
pub(super) struct Labels {
    pub weeks: BTreeSet<Week>,
    pub months: BTreeSet<Month>,
    pub years: BTreeSet<u16>,
    /// With the expiry of each.
    pub names: BTreeMap<String, Option<Ts>>,
}

/// The policy and the states of an archive or of its copy.
#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
    pub states: BTreeMap<Ts, Labels>,
}

impl Expected {
    /// Applies the flags of `serve`, which never lower a count.
    pub fn raise(&mut self, weekly: u32, monthly: u32, yearly: u32) {
        self.weekly = self.weekly.max(weekly);
        self.monthly = self.monthly.max(monthly);
        self.yearly = self.yearly.max(yearly);
    }

    /// Adds the state of a week whose log is deleted.
    pub fn add_week(&mut self, week: Week, inexact: &[(Ts, Ts)]) {
        let last = week.end().earlier(1000);
        if let Some(at) = nearest_exact(last, week.start()..week.next().end(), inexact) {
            self.states.entry(at).or_default().weeks.insert(week);
        }
    }

    /// Adds the states of a month whose log is deleted, and of the year that ends with it.
    pub fn add_month(&mut self, month: Month, inexact: &[(Ts, Ts)]) {
        let nearest = |start: Ts, end: Ts| nearest_exact(month.last_second(), start..end, inexact);
        if let Some(at) = nearest(month.start(), month.next().end()) {
            self.states.entry(at).or_default().months.insert(month);
        }
        let january = |year: u16| Month::new(year, 1).start();
        if month.number == 12
            && let Some(at) = nearest(january(month.year), january(month.year + 2))
        {
            self.states.entry(at).or_default().years.insert(month.year);
        }
    }

    /// A pass of the second copy, which removes nothing.
    pub fn copy_from(&mut self, source: &Expected) {
        self.raise(source.weekly, source.monthly, source.yearly);
        for (at, labels) in &source.states {
            let own = self.states.entry(*at).or_default();
            own.weeks.extend(&labels.weeks);
            own.months.extend(&labels.months);
            own.years.extend(&labels.years);
            own.names.extend(labels.names.clone());
        }
    }

    /// Removes the names that have expired by `now`, and the states that nothing retains.
    pub fn expire(&mut self, now: Ts) {
        for labels in self.states.values_mut() {
            let names = &mut labels.names;
            names.retain(|_, expires| expires.is_none_or(|expires| now < expires));
        }
        let retained: BTreeSet<_> = self.names().into_iter().map(|(_, at)| at).collect();
        self.states.retain(|at, _| retained.contains(at));
    }

    /// The names of the retained periods and those that users have given, each with its time.
    pub fn names(&self) -> Vec<(String, Ts)> {
        let (mut months, mut years, mut names) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let mut weeks = BTreeMap::new();
        for (&at, labels) in &self.states {
            weeks.extend(labels.weeks.iter().map(|week| (*week, at)));
            months.extend(labels.months.iter().map(|month| (*month, at)));
            years.extend(labels.years.iter().map(|year| (*year, at)));
        }
        let rules = [
            ("weekly", weeks.len(), self.weekly),
            ("monthly", months.len(), self.monthly),
            ("yearly", years.len(), self.yearly),
        ];

        for (week, at) in weeks.into_iter().rev().take(self.weekly as usize) {
            names.push((week.name(), at));
        }
        for (month, at) in months.into_iter().rev().take(self.monthly as usize) {
            names.push((format!("monthly-{}-{:02}", month.year, month.number), at));
        }
        for (year, at) in years.into_iter().rev().take(self.yearly as usize) {
            names.push((format!("yearly-{year}"), at));
        }

        // restic: if there are not enough snapshots for a rule, the oldest one is kept additionally.
        let oldest = self.states.iter().find(|(_, labels)| {
            (self.weekly > 0 && !labels.weeks.is_empty())
                || (self.monthly > 0 && !labels.months.is_empty())
                || (self.yearly > 0 && !labels.years.is_empty())
        });
        if let Some((&oldest, _)) = oldest
            && names.iter().all(|(_, at)| *at != oldest)
        {
            for (rule, found, count) in rules {
                if found < count as usize {
                    names.push((format!("{rule}-oldest"), oldest));
                }
            }
        }

        for (&at, labels) in &self.states {
            names.extend(labels.names.keys().map(|name| (name.clone(), at)));
        }
        names
    }
}

/// The exact time in `range` that is nearest to `last`. The times strictly between the two of a pair in `inexact` are not exact.
fn nearest_exact(last: Ts, range: Range<Ts>, inexact: &[(Ts, Ts)]) -> Option<Ts> {
    let surrounding = inexact.iter().find(|(from, to)| *from < last && last < *to);
    let candidates = surrounding.map_or([last, last], |&(from, to)| [from, to]);
    let within = candidates.into_iter().filter(|at| range.contains(at));
    within.min_by_key(|at| (at.get().abs_diff(last.get()), *at))
}
