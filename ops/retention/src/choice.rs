//! Chooses what a truncation leaves, and proves by the verdict on what would remain that no promised time gets worse.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::civil::Date;
use pitr_archive::verdict::Facts;
use pitr_catalog::holds::Hold;
use pitr_failure::{advice, command};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time;

use super::Keep;
use super::promises::{Promise, Safeguards};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// What an archive has before the truncation.
#[derive(Clone)]
pub(super) struct History {
    pub facts: Facts,
    /// Snapshots within the log that can replace older data, ascending.
    pub usable: Vec<Ts>,
    /// Damaged snapshots, ascending. Their objects may come back from a copy, and then they need the log since.
    pub damaged: Vec<Ts>,
    /// Snapshots that were taken while a restore wrote past the log, ascending. They serve other keys, but cannot replace anything.
    pub distorted: Vec<Ts>,
    /// Earliest first.
    pub holds: Vec<Hold>,
    /// What the caller needs besides.
    pub safeguards: Safeguards,
}

/// What a truncation leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Choice {
    /// Nothing before is needed; `None` if all of it is.
    pub log_begins: Option<Ts>,
    /// Usable snapshots that stay, ascending.
    pub kept: Vec<Ts>,
    /// Why not more can go, or what a restore needs afterwards.
    pub note: Option<String>,
    /// Where the log would begin without pins, if that is later.
    pub pinned_until: Option<Ts>,
}

impl History {
    /// Leaves every time that `keep` retains or that is pinned, if it can be restored now.
    pub fn choose(&self, keep: Keep) -> Choice {
        self.keeping(&Promise::of_log(keep, Vec::new(), &self.holds))
    }

    /// Leaves what any of the promises needs, so another promise never deletes more.
    pub fn keeping(&self, promises: &[Promise]) -> Choice {
        let mut each = promises.iter().map(|it| (it, self.keeping_one(it)));
        let Some((_, (mut all, mut from))) = each.next() else {
            return self.starting_at(None, None);
        };
        for (promise, (choice, promised_from)) in each {
            from = from.min(promised_from);
            let is_pin = matches!(promise, Promise::Pin(_));
            if choice.log_begins < all.log_begins {
                all.pinned_until = all.log_begins.filter(|_| is_pin);
                all.log_begins = choice.log_begins;
                all.note = choice.note;
            } else if is_pin {
                // It promises times, not snapshots, and the proof retains those that they need.
                continue;
            }
            all.kept.extend(choice.kept);
        }
        all.kept.sort();
        all.kept.dedup();
        self.prove(all, from)
    }

    /// Returns what one promise needs, and its first time.
    fn keeping_one(&self, promise: &Promise) -> (Choice, Ts) {
        let (from, note) = match promise {
            Promise::Since(ts) => return (self.since(*ts), *ts),
            Promise::Period(ts) => return (self.starting_at(self.snapshot_for(*ts), None), *ts),
            Promise::Daily(days) => {
                let mut choice = self.daily(*days);
                let from = choice.log_begins.unwrap_or_default();
                choice.log_begins = choice.log_begins.and_then(|at| self.snapshot_for(at));
                return (choice, from);
            }
            Promise::Safeguard(at, why) => {
                let note = Some(retained_because(*at, why));
                return (self.starting_at(self.snapshot_for(*at), note), *at);
            }
            Promise::Pin(Hold { name, at, .. }) => {
                let note = advice![
                    format!("the pin `{name}` protects every point in time from {at} on; "),
                    command!["release", "NAME", Archive],
                    " removes it"
                ];
                (at.ts(), note.into())
            }
            Promise::WithoutState(at, why) => (*at, retained_because(*at, why)),
        };
        // Without an exact origin before it, it may rely on an external snapshot, whose time is not known.
        let has_origin = self
            .facts
            .origins()
            .any(|origin| origin.at <= from && self.facts.is_clean(origin));
        let needed = self.snapshot_for(from).filter(|_| has_origin);
        (self.starting_at(needed, Some(note)), from)
    }

    /// Takes back the removal of each snapshot without which a time from `from` on would get worse.
    fn prove(&self, choice: Choice, from: Ts) -> Choice {
        let begin = choice.log_begins.unwrap_or_default();
        let mut rest = self.facts.without(begin, &[]);
        if !rest.preserves(&self.facts, from) {
            let note =
                "nothing is deleted, because a retained point in time could no longer be restored"
                    .to_owned();
            return self.starting_at(None, Some(note));
        }
        let mut kept = self.starting_at(choice.log_begins, None).kept;
        kept.retain(|at| {
            if choice.kept.contains(at) || *at == begin {
                return true;
            }
            let fewer = rest.without(begin, &[*at]);
            let is_needed = !fewer.preserves(&rest, from);
            if !is_needed {
                rest = fewer;
            }
            is_needed
        });
        let reason =
            "more snapshots are retained, because the log before them has a gap or no proof";
        let extra = (kept.len() > choice.kept.len()).then(|| reason.to_owned());
        Choice {
            kept,
            note: choice.note.or(extra),
            ..choice
        }
    }

    fn since(&self, ts: Ts) -> Choice {
        if let Some(base) = self.snapshot_for(ts) {
            return self.starting_at(Some(base), None);
        }
        let (log_begins, note) = if ts < self.facts.log_start {
            (
                None,
                format!(
                    "nothing is older: the log begins at {}",
                    time::line(self.facts.log_start)
                ),
            )
        } else if self.facts.starts_empty {
            let note = format!(
                "a restore to {} reads the log from its start, because there is no earlier snapshot. Set \
                 `snapshot-interval` to take snapshots on a schedule",
                time::line(ts)
            );
            (None, note)
        } else if let Some(damaged) = self.damaged.iter().rfind(|at| **at <= ts) {
            let note = format!(
                "the snapshot of {} is damaged or does not match the log, and no other snapshot can replace it yet: it \
                 is retained, with the log",
                time::line(*damaged)
            );
            (None, note)
        } else if let Some(distorted) = self.distorted.iter().rfind(|at| **at <= ts) {
            let note = format!(
                "the snapshot of {} was taken while a restore bypassed the log: it is retained, with the log, until \
                 there is a newer one",
                time::line(*distorted)
            );
            (None, note)
        } else {
            let note = format!(
                "there is no snapshot before {}: a restore to a time before the next one needs an external snapshot \
                 (`--snapshot URL`) that is not older than that",
                time::line(ts)
            );
            (Some(ts), note)
        };
        self.starting_at(log_begins, Some(note))
    }

    fn daily(&self, days: usize) -> Choice {
        let newest: BTreeMap<Date, Ts> = self.usable.iter().map(|at| (day(*at), *at)).collect();
        let count = newest.len();
        let kept: Vec<_> = newest
            .into_values()
            .skip(count.saturating_sub(days))
            .collect();
        let first = self
            .facts
            .origins()
            .next()
            .map_or(self.facts.log_start, |origin| origin.at);
        // One day means the newest snapshot alone, however young the log is.
        let is_short = days > 1
            && time::lag(self.facts.log_end.unwrap_or(first), first).as_secs() / DAY.as_secs()
                < days as u64;
        let note = if count < days {
            Some(format!(
                "the archive has snapshots of {}, fewer than {days}: no log files are deleted",
                counted(count, "day")
            ))
        } else {
            is_short.then(|| {
                format!("the history is shorter than {days} days: no log files are deleted")
            })
        };
        Choice {
            log_begins: kept.first().copied().filter(|_| note.is_none()),
            kept,
            note,
            pinned_until: None,
        }
    }

    /// All snapshots from `log_begins` on.
    fn starting_at(&self, log_begins: Option<Ts>, note: Option<String>) -> Choice {
        let kept = self.usable.iter().copied();
        Choice {
            log_begins,
            kept: kept.filter(|at| Some(*at) >= log_begins).collect(),
            note,
            pinned_until: None,
        }
    }

    /// The newest snapshot that is as good as everything before it for all times from `ts` on.
    fn snapshot_for(&self, ts: Ts) -> Option<Ts> {
        // A damaged snapshot may be repaired, and then be better than one that was read during a range delete.
        let may_be_worse = |at: Ts| {
            self.damaged
                .iter()
                .any(|damaged| (self.facts.log_start..at).contains(damaged))
                && self
                    .facts
                    .snapshots
                    .iter()
                    .any(|origin| origin.at == at && !self.facts.is_clean(*origin))
        };
        self.usable.iter().copied().rfind(|at| {
            *at <= ts
                && !may_be_worse(*at)
                && self.facts.without(*at, &[]).preserves(&self.facts, ts)
        })
    }
}

impl Choice {
    /// Whether a snapshot goes that was taken at `ts`. Those that are not whole are of no use, but a newer one may be under way.
    pub fn removes(&self, ts: Ts, usable: &[Ts]) -> bool {
        let is_old = self.log_begins.is_some_and(|begin| ts < begin);
        is_old || usable.contains(&ts) && !self.kept.contains(&ts)
    }
}

fn retained_because(at: Ts, reason: &str) -> String {
    format!(
        "the log of {} is retained, because {reason}",
        time::line(at)
    )
}

/// The day on this machine.
fn day(ts: Ts) -> Date {
    time::timestamp(ts)
        .to_zoned_datetime(time::shown_zone())
        .date()
}

#[cfg(test)]
pub(super) mod tests {
    use pitr_archive::verdict::{Cause, Gap, Origin};
    use pitr_format::catalog::{UnloggedChange, UnloggedKind};

    use super::*;

    /// Noon, so that no zone moves it to another day than its neighbours.
    pub fn at(day: u64, minute: u64) -> Ts {
        const DAY_MS: u64 = 24 * 60 * 60 * 1000;
        Ts::compose((20_000 + day) * DAY_MS + DAY_MS / 2 + minute * 60_000, 0)
    }

    /// A log from `at(0, 0)` to `at(9, 0)`. `is_whole`: there was nothing before it.
    fn history(usable: &[Ts], is_whole: bool) -> History {
        let mut facts = Facts::of_log(at(0, 0), Some(at(9, 0)), is_whole);
        facts
            .snapshots
            .extend(usable.iter().map(|at| Origin::snapshot(*at, *at)));
        History {
            facts,
            usable: usable.to_vec(),
            damaged: Vec::new(),
            distorted: Vec::new(),
            holds: Vec::new(),
            safeguards: Safeguards::default(),
        }
    }

    fn held(history: History, moment: Ts) -> History {
        let hold = Hold {
            name: "audit".to_owned(),
            at: time::show(moment),
            made: time::show(moment),
        };
        History {
            holds: vec![hold],
            ..history
        }
    }

    #[test]
    fn each_kept_moment_keeps_the_snapshot_before_it_and_the_log_since() {
        let usable = [at(1, 0), at(2, 0), at(3, 0)];
        let choice = history(&usable, true).choose(Keep::Since(at(2, 5)));
        assert_eq!(choice.log_begins, Some(at(2, 0)));
        assert_eq!(choice.kept, [at(2, 0), at(3, 0)]);
        assert!(choice.removes(at(1, 0), &usable) && !choice.removes(at(2, 0), &usable));
        // Without one before it, the log is needed from its begin on.
        let choice = history(&usable, true).choose(Keep::Since(at(0, 5)));
        assert_eq!((choice.log_begins, &choice.kept[..]), (None, &usable[..]));
        // And where that has not everything, whoever asks has a copy elsewhere.
        let choice = history(&usable, false).choose(Keep::Since(at(0, 5)));
        assert_eq!(choice.log_begins, Some(at(0, 5)));
        // A job cannot know that.
        let choice = history(&usable, false).choose(Keep::Period(at(0, 5)));
        assert_eq!((choice.log_begins, &choice.kept[..]), (None, &usable[..]));
    }

    #[test]
    fn of_each_day_the_newest_snapshot_stays_and_every_moment_since_the_oldest_of_them() {
        let usable = [at(1, 0), at(1, 9), at(2, 0), at(4, 0), at(4, 3)];
        let choice = history(&usable, false).choose(Keep::Daily(2));
        assert_eq!(choice.log_begins, Some(at(2, 0)));
        assert_eq!(choice.kept, [at(2, 0), at(4, 3)]);
        assert!(!choice.removes(at(5, 0), &usable), "one that is under way");
        let few = history(&usable, true).choose(Keep::Daily(7));
        assert_eq!(few.log_begins, None);
        assert_eq!(few.kept, [at(1, 9), at(2, 0), at(4, 3)]);
    }

    #[test]
    fn a_history_of_fewer_days_than_are_kept_is_not_shortened() {
        let usable = [at(7, 0), at(7, 9), at(8, 0), at(9, 0)];
        for days in [3, 7] {
            let choice = history(&usable, false).choose(Keep::Daily(days));
            assert_eq!((choice.log_begins, &choice.kept[..]), (None, &usable[..]));
        }
    }

    #[test]
    fn a_snapshot_that_ends_a_gap_stays_although_a_newer_one_has_the_same_day() {
        let usable = [at(1, 0), at(2, 0), at(2, 5), at(2, 9)];
        let mut history = history(&usable, false);
        history
            .facts
            .add_gaps([Gap::new((at(2, 1), at(2, 2)), Cause::Missing)]);
        assert_eq!(
            history.choose(Keep::Daily(2)).kept,
            [at(1, 0), at(2, 5), at(2, 9)]
        );
    }

    #[test]
    fn snapshots_on_both_sides_of_a_range_delete_stay_while_a_time_needs_them() {
        let usable = [at(1, 0), at(2, 0), at(2, 5), at(2, 9)];
        let mut history = history(&usable, false);
        history.facts.add_gaps([Gap::of_change(UnloggedChange {
            kind: UnloggedKind::RangeDelete,
            from: at(2, 1),
            to: at(2, 2),
        })]);
        assert_eq!(
            history.choose(Keep::Daily(2)).kept,
            [at(1, 0), at(2, 5), at(2, 9)]
        );
        // The second snapshot was resumed after the delete.
        history.facts.snapshots[1].read_until = at(2, 3);
        assert_eq!(
            history.choose(Keep::Period(at(2, 1))).log_begins,
            Some(at(1, 0))
        );
        assert_eq!(
            history.choose(Keep::Period(at(2, 6))).log_begins,
            Some(at(2, 5))
        );
    }

    #[test]
    fn a_moment_that_is_held_keeps_the_snapshot_before_it_and_all_since() {
        let usable = [at(1, 0), at(2, 0), at(3, 0)];
        let choose = |moment| held(history(&usable, true), moment).choose(Keep::Since(at(3, 5)));
        let choice = choose(at(2, 5));
        assert_eq!(choice.log_begins, Some(at(2, 0)));
        assert_eq!(choice.kept, [at(2, 0), at(3, 0)]);
        assert!(choice.note.unwrap().contains("`audit`"));
        assert_eq!(
            choose(at(3, 9)),
            history(&usable, true).choose(Keep::Since(at(3, 5)))
        );
        assert_eq!(choose(at(0, 0)).log_begins, None);
    }

    #[test]
    fn a_moment_that_is_held_and_needs_a_snapshot_from_elsewhere_keeps_the_whole_log() {
        for until in [at(1, 0), at(5, 0)] {
            let choice = held(history(&[], false), at(2, 0)).choose(Keep::Since(until));
            assert_eq!(choice.log_begins, None);
        }
    }
}
