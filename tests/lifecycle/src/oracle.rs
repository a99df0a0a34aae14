//! Derives the worst acceptable answer for keys and a time from what the model has done. It asks the product nothing.
//!
//! Without damage, every snapshot that was ever finished counts, because retention must not make a retained time worse. With damage,
//! only those count that retention had no right to delete.

use std::collections::{BTreeMap, BTreeSet};

use pitr_format::Ts;

use crate::damage_scope::Faults;
use crate::world::DAY_MS;

/// The quality of an answer, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Quality {
    Exact,
    /// It warns that it may be wrong.
    Unproven,
    /// It reports that it is wrong.
    Inexact,
    Refused,
}

/// The keys that a reader selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    /// Neither the imported keys nor those that begin with `r`.
    Part,
}

/// The times after `after`, up to and including `up_to`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interval {
    pub after: Ts,
    pub up_to: Ts,
}

impl Interval {
    pub fn new(after: Ts, up_to: Ts) -> Self {
        Interval { after, up_to }
    }

    pub fn overlaps(self, other: Interval) -> bool {
        self.after.max(other.after) < self.up_to.min(other.up_to)
    }
}

/// A way to change the cluster without logging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bypass {
    RangeDelete,
    Import,
    UncapturedKey,
    /// A transaction that the log lacks, which `verify live` has found when it compared this time.
    LostTransaction(Ts),
}

impl Bypass {
    /// The keys that the model changes in this way.
    pub fn keys(self) -> &'static [&'static str] {
        match self {
            Bypass::RangeDelete => &["a1", "a2"],
            Bypass::Import => &["w1", "w2"],
            Bypass::UncapturedKey => &["r1"],
            Bypass::LostTransaction(_) => &["n1"],
        }
    }
}

/// A state with which a restore can begin.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    pub at: Ts,
    /// The end of the last read from the cluster.
    pub read_until: Ts,
    /// `None` for the start of the log in an empty cluster.
    pub folder: Option<String>,
    pub is_derived: bool,
    /// A truncation was allowed to delete it.
    pub is_expired: bool,
}

impl Base {
    pub fn new(at: Ts, folder: Option<String>) -> Self {
        Base {
            at,
            read_until: at,
            folder,
            is_derived: false,
            is_expired: false,
        }
    }
}

/// The limits of an acceptable answer.
#[derive(Clone, Debug)]
pub(crate) struct Expectation {
    /// The worst warning that has a cause.
    pub worst_warning: Quality,
    /// The keys that may differ from the cluster, if the answer warns of an unlogged change.
    pub unlogged_keys: BTreeSet<&'static str>,
}

/// The history of one archive.
#[derive(Clone, Debug, Default)]
pub(crate) struct Oracle {
    pub bases: Vec<Base>,
    /// Unlogged changes, each with the interval in which the product can locate it.
    pub bypasses: Vec<(Bypass, Interval)>,
    /// Where TiKV's log has no valid seal.
    pub unsealed: Vec<Interval>,
    /// Where a range delete would not have been noticed, in ascending order.
    pub blind: Vec<Interval>,
    /// Where an audit could not compare the log, or has found it wrong twice.
    pub unaudited: Vec<Interval>,
    /// When the audit has last read the cluster.
    pub last_live_audit: Ts,
    /// The last checkpoint that was written.
    pub log_end: Option<Ts>,
    /// Users have given up all earlier times.
    pub retained_from: Ts,
}

impl Oracle {
    /// The expectation for a restore of `time`.
    pub fn expect(&self, keys: Selection, time: Ts, faults: &Faults) -> Expectation {
        let worst = self.worst(keys, time, faults);
        let mut expected = Expectation {
            worst_warning: Quality::Exact,
            unlogged_keys: BTreeSet::new(),
        };
        if keys == Selection::All && faults.older_heads.iter().any(|at| *at <= time) {
            expected.worst_warning = Quality::Inexact;
        }
        // An external snapshot may be of any time.
        let external = Base::new(Ts::ZERO, None);
        for base in self
            .bases
            .iter()
            .chain([&external])
            .filter(|base| base.at <= time)
        {
            let quality = self.quality(base, keys, time, faults);
            if quality <= worst {
                expected.worst_warning = expected.worst_warning.max(self.proof(base, time, faults));
                for (bypass, effect) in self
                    .effects(base, keys, time)
                    .filter(|(bypass, _)| *bypass != Bypass::Import)
                {
                    expected.worst_warning = expected.worst_warning.max(effect);
                    expected.unlogged_keys.extend(bypass.keys());
                }
            }
        }
        expected
    }

    /// The worst acceptable quality of a restore of `time`.
    pub fn worst(&self, keys: Selection, time: Ts, faults: &Faults) -> Quality {
        if time < self.retained_from || faults.affects_everything {
            return Quality::Refused;
        }
        let reaches = |base: &&Base| {
            base.at <= time
                && (Some(time) <= self.log_end || base.at == time && base.folder.is_some())
        };
        self.available(faults)
            .filter(reaches)
            .map(|base| self.quality(base, keys, time, faults))
            .min()
            .unwrap_or(Quality::Refused)
    }

    /// Whether every restore of `time` applies a part of the log during which a detector was blind.
    pub fn needs_blind_log(&self, time: Ts) -> bool {
        let bases = self.bases.iter().map(|base| base.at);
        let newest = bases.filter(|at| *at <= time).max().unwrap_or_default();
        let applied = Interval::new(newest, time);
        self.blind.iter().any(|times| times.overlaps(applied))
    }

    /// The quality of everything that the cluster commits from now on, in an undamaged archive.
    pub fn future(&self) -> Quality {
        self.bases
            .iter()
            .map(|base| self.quality(base, Selection::All, Ts::MAX, &Faults::default()))
            .min()
            .unwrap_or(Quality::Refused)
    }

    /// The time that "latest" means: the checkpoint, or a newer snapshot that has no part of an import.
    pub fn latest(&self, keys: Selection, faults: &Faults) -> Option<Ts> {
        let snapshots = self.available(faults).filter(|base| {
            base.folder.is_some() && self.quality(base, keys, base.at, faults) < Quality::Refused
        });
        snapshots.map(|base| base.at).max().max(self.log_end)
    }

    /// The first time that `--keep-daily` retains.
    pub fn start_of_days(&self, days: usize, log_start: Ts) -> Ts {
        let end = self.log_end.unwrap_or(log_start);
        if days > 1
            && end.physical_ms().saturating_sub(log_start.physical_ms()) / DAY_MS < days as u64
        {
            return Ts::ZERO;
        }
        self.last_of_each_day()
            .into_values()
            .rev()
            .nth(days - 1)
            .unwrap_or_default()
    }

    /// Gives up the times before `from`.
    pub fn expire_before(&mut self, from: Ts) {
        self.retained_from = self.retained_from.max(from);
        let needed = self
            .bases
            .iter()
            .map(|base| base.at)
            .filter(|at| *at <= from)
            .max();
        for base in &mut self.bases {
            base.is_expired |= Some(base.at) < needed;
        }
    }

    /// Gives up all snapshots but the last of each day.
    pub fn expire_within_days(&mut self) {
        let last = self.last_of_each_day();
        for base in self.bases.iter_mut().filter(|base| base.folder.is_some()) {
            base.is_expired |= Some(&base.at) < last.get(&(base.at.physical_ms() / DAY_MS));
        }
    }

    /// The newest snapshot of the cluster up to `time` during which nothing bypassed the log.
    pub fn clean_snapshot(&self, time: Ts) -> Option<&Base> {
        let is_clean = |base: &&Base| {
            base.at <= time
                && base.folder.is_some()
                && !base.is_derived
                && self.effects(base, Selection::All, base.at).next().is_none()
        };
        self.bases
            .iter()
            .filter(is_clean)
            .max_by_key(|base| base.at)
    }

    fn last_of_each_day(&self) -> BTreeMap<u64, Ts> {
        let snapshots = self
            .bases
            .iter()
            .filter(|base| base.folder.is_some() && Some(base.at) <= self.log_end);
        let times: BTreeSet<_> = snapshots.map(|base| base.at).collect();
        times
            .into_iter()
            .map(|at| (at.physical_ms() / DAY_MS, at))
            .collect()
    }

    fn available(&self, faults: &Faults) -> impl Iterator<Item = &Base> {
        self.bases
            .iter()
            .filter(|base| faults.is_empty() || !(base.is_expired || faults.affects(base)))
    }

    fn quality(&self, base: &Base, keys: Selection, time: Ts, faults: &Faults) -> Quality {
        if faults
            .log
            .iter()
            .any(|lost| lost.overlaps(Interval::new(base.at, time)))
        {
            return Quality::Refused;
        }
        self.effects(base, keys, time)
            .map(|(_, effect)| effect)
            .fold(self.proof(base, time, faults), Quality::max)
    }

    fn proof(&self, base: &Base, time: Ts, faults: &Faults) -> Quality {
        let mut unproven = self.unsealed.iter().chain(&faults.seals).chain(&self.blind);
        // A derived snapshot inherits this doubt.
        let after = if base.is_derived {
            base.at.prev()
        } else {
            base.at
        };
        let mut unaudited = self.unaudited.iter();
        if unproven.any(|times| times.overlaps(Interval::new(base.at, time)))
            || unaudited.any(|times| times.overlaps(Interval::new(after, time)))
        {
            Quality::Unproven
        } else {
            Quality::Exact
        }
    }

    /// The unlogged changes that a restore lacks, or that its snapshot shows too early.
    fn effects(
        &self,
        base: &Base,
        keys: Selection,
        time: Ts,
    ) -> impl Iterator<Item = (Bypass, Quality)> {
        self.bypasses.iter().filter_map(move |&(bypass, times)| {
            let is_in_log = times.overlaps(Interval::new(base.at, time));
            let is_in_snapshot = times.overlaps(Interval::new(base.at, base.read_until));
            let effect = match bypass {
                Bypass::Import | Bypass::UncapturedKey if keys == Selection::Part => return None,
                Bypass::Import if is_in_log || is_in_snapshot => Quality::Refused,
                Bypass::UncapturedKey if is_in_log => Quality::Inexact,
                Bypass::RangeDelete if is_in_snapshot || is_in_log && times.up_to <= time => {
                    Quality::Inexact
                }
                Bypass::RangeDelete if is_in_log => Quality::Unproven,
                // A snapshot from before the comparison may have been derived from the faulty log.
                Bypass::LostTransaction(compared)
                    if base.at < times.up_to && times.after < time =>
                {
                    if time < compared {
                        Quality::Unproven
                    } else {
                        Quality::Inexact
                    }
                }
                _ => return None,
            };
            Some((bypass, effect))
        })
    }
}
