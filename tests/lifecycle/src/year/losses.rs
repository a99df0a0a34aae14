//! What the faults of a year have cost, and by when the product must know it. It asks the product nothing.

use std::time::Duration;

use pitr_format::Ts;

use super::{HOUR, LONG_STEP, later};
use crate::oracle::Interval;

/// The kind of a [`Loss`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lost {
    /// GC has removed the commits before they were logged.
    History,
    /// The change stream has omitted a commit of this key, at the end of the interval.
    Commit(&'static str),
    /// A range delete has bypassed the log.
    Range,
    LogFile,
    /// A file of the snapshot at the end of the interval.
    SnapshotFile,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    pub what: Lost,
    /// The product may give up the times from its start, until a snapshot follows its end.
    pub times: Interval,
    /// A turn of the jobs at this time must find it; [`Ts::MAX`] while nothing can.
    pub deadline: Ts,
}

#[derive(Default)]
pub(super) struct Losses(pub Vec<Loss>);

impl Losses {
    pub fn add(&mut self, what: Lost, times: Interval, now: Ts) {
        let deadline = match what {
            Lost::History | Lost::Range => Ts::ZERO,
            Lost::Commit(_) => Ts::MAX,
            // A snapshot may follow at once. The loss then concerns only older times, which are checked twice a day.
            Lost::LogFile | Lost::SnapshotFile => later(now, LONG_STEP),
        };
        self.0.push(Loss {
            what,
            times,
            deadline,
        });
    }

    /// The audit must replay the log from the `previous` snapshot instead of one that is lost.
    pub fn replace_origin(&mut self, lost: Ts, previous: Ts) {
        for loss in &mut self.0 {
            if matches!(loss.what, Lost::Commit(_)) && loss.times.after == lost {
                loss.times.after = previous;
            }
        }
    }

    /// Returns whether the snapshot has a hidden commit that the `previous` intact one lacks.
    pub fn reveal_by_snapshot(&mut self, at: Ts, previous: Option<Ts>) -> bool {
        let is_hidden =
            |loss: &Loss| matches!(loss.what, Lost::Commit(_)) && previous < Some(loss.times.up_to);
        let has_hidden = self.0.iter().any(is_hidden);
        for loss in self.0.iter_mut().filter(|loss| loss.deadline == Ts::MAX) {
            loss.deadline = later(at, HOUR);
        }
        has_hidden
    }

    /// Extends the deadlines that have not passed by the time for which no job runs.
    pub fn postpone(&mut self, last_turn: Ts, outage: Duration) {
        for loss in &mut self.0 {
            if last_turn < loss.deadline && loss.deadline != Ts::MAX {
                loss.deadline = later(loss.deadline, outage + HOUR);
            }
        }
    }

    /// The keys of the hidden commits that no snapshot has yet.
    pub fn hidden_keys(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().filter_map(|loss| match loss.what {
            Lost::Commit(key) if loss.deadline == Ts::MAX => Some(key),
            _ => None,
        })
    }

    /// The losses that a restore of `at` may run into, because the jobs did not have to find them by their last turn.
    pub fn undetected(&self, at: Ts, last_turn: Ts) -> impl Iterator<Item = Lost> {
        self.0
            .iter()
            .filter(move |loss| last_turn < loss.deadline && loss.times.after < at)
            .map(|loss| loss.what)
    }

    /// Whether `at` need not be restorable. `snapshots` are the intact ones of the cluster.
    pub fn has_cost(&self, at: Ts, snapshots: &[Ts]) -> bool {
        let newest = snapshots.iter().rfind(|snapshot| **snapshot <= at);
        self.0.iter().any(|loss| {
            // An older snapshot and the log replace a lost one.
            loss.what != Lost::SnapshotFile
                && loss.times.after < at
                && newest < Some(&loss.times.up_to)
        })
    }

    /// Whether it is a commit at a time that can never be restored, because GC had removed earlier ones.
    pub fn is_behind_lost_history(&self, commit: &Loss, snapshots: &[Ts]) -> bool {
        let at = commit.times.up_to;
        let origin = snapshots.iter().rfind(|snapshot| **snapshot < at);
        matches!(commit.what, Lost::Commit(_))
            && self.0.iter().any(|loss| {
                loss.what == Lost::History
                    && loss.times.after < at
                    && origin < Some(&loss.times.up_to)
            })
    }

    /// Whether a commit of this key was ever hidden.
    pub fn has_hidden(&self, key: &[u8]) -> bool {
        let mut kinds = self.0.iter().map(|loss| loss.what);
        kinds.any(|what| matches!(what, Lost::Commit(hidden) if hidden.as_bytes() == key))
    }

    /// Whether another loss may keep the audit from replaying the log up to `until`, from the last of the intact `snapshots` before it.
    pub fn prevent_replay(&self, until: Ts, snapshots: &[Ts]) -> bool {
        let origin = snapshots.iter().rfind(|at| **at < until);
        self.0.iter().any(|loss| {
            !matches!(loss.what, Lost::Commit(_))
                && loss.times.after < until
                && origin < Some(&loss.times.up_to)
        })
    }

    pub fn is_of_snapshot(&self, at: Ts) -> bool {
        self.0
            .iter()
            .any(|loss| loss.what == Lost::SnapshotFile && loss.times.up_to == at)
    }
}
