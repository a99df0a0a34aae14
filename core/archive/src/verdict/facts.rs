//! The questions that commands and jobs ask about an archive.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use pitr_format::catalog::UnloggedKind;
use pitr_format::object_name::BACKUP_META;
use pitr_format::{EncodedRange, Ts, r_keys};

use super::gap::{Cause, Gap, Grade, Origin};
use super::purpose::Purpose;
use crate::damage::Damage;

/// Everything that decides what an archive can restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Facts {
    /// The start of the log, or its truncation point.
    pub log_start: Ts,
    /// The checkpoint.
    pub log_end: Option<Ts>,
    /// A later time that the log has reached, if its checkpoint is missing.
    pub lost_end: Option<Ts>,
    /// The time of the newest snapshot that is missing or damaged, and its defect.
    pub lost_snapshot: Option<(Ts, Damage)>,
    /// Whether a restore can begin at the start of the log, without a snapshot.
    pub starts_empty: bool,
    /// The intact snapshots, in ascending order.
    pub snapshots: Vec<Origin>,
    /// Other crates can only add to them, so that no reader can make a gap disappear.
    pub(crate) gaps: Vec<Gap>,
    /// Whether the notes of restores and other tools were read, and there are none.
    pub(crate) has_no_notes: bool,
    /// Those of the gaps whose changes were never logged. No proof ends them, because TiKV's own log looks complete without them.
    pub(crate) lost_history: Vec<Gap>,
    /// The keys to which all answers refer; all keys if empty.
    pub keys: Vec<EncodedRange>,
    /// Intervals in which all DDL jobs of TiDB were found to be entirely in the log.
    pub logged_ddl: Vec<(Ts, Ts)>,
    /// Whether the reader has evidence of keys that begin with `r`. Most clusters have none, so their omission is otherwise only unproven.
    pub has_r_keys: bool,
    /// Whether the user wants the keys of deleted ranges back.
    pub accepts_range_deletes: bool,
    /// If these are the facts of a long-term state: what it has inherited.
    pub(crate) inherited: Vec<(Grade, Gap)>,
    pub(super) purpose: Purpose,
}

/// The answer for one point in time. For another answer, add facts or choose another [purpose](Facts::for_purpose), and ask again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The worst of the findings.
    pub grade: Grade,
    origin: Option<Origin>,
    findings: Vec<(Grade, Gap)>,
}

impl Verdict {
    fn new(origin: Option<Origin>, mut findings: Vec<(Grade, Gap)>) -> Self {
        findings.sort_by_key(|(grade, gap)| (Reverse(*grade), gap.after));
        let grade = findings.first().map_or(Grade::Exact, |(grade, _)| *grade);
        Verdict {
            grade,
            origin,
            findings,
        }
    }

    /// Returns with what the restore begins; `None` if it needs a snapshot and there is none.
    pub fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// Returns the gaps that affect the restore with their grades: the worst first, and the earliest among equals.
    pub fn findings(&self) -> &[(Grade, Gap)] {
        &self.findings
    }

    /// Returns the gaps that affect the restore, the decisive one first.
    pub fn gaps(&self) -> impl Iterator<Item = &Gap> {
        self.findings.iter().map(|(_, gap)| gap)
    }

    /// Returns the gap that makes a restore to `until` impossible. Without a snapshot, it also needs to know where the log starts.
    pub fn refusal(&self, log_start: Option<Ts>, until: Ts) -> Option<Gap> {
        if self.grade == Grade::Refused {
            return self.gaps().next().cloned();
        }
        if log_start.is_some() || self.origin.is_some_and(|origin| origin.is_snapshot) {
            return None;
        }
        let damage = Damage::new(BACKUP_META, "the object is missing");
        Some(Gap::new((Ts::ZERO, until), Cause::Damaged(damage)))
    }

    /// Returns the gaps that make the restore inexact. Most clusters have no keys that begin with `r`, so
    /// [their omission](Cause::is_uncaptured) counts only if the reader has evidence of one.
    pub fn inexact_gaps(&self, had_r_keys: bool) -> impl Iterator<Item = &Gap> {
        self.findings.iter().filter_map(move |(grade, gap)| {
            let has_lost_r_keys = had_r_keys && gap.cause.is_uncaptured();
            (*grade == Grade::Inexact || has_lost_r_keys).then_some(gap)
        })
    }
}

/// Consecutive points in time with the same answer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// The first one.
    pub from: Ts,
    /// The last one.
    pub to: Ts,
    /// The answer.
    pub grade: Grade,
    /// The decisive gap at the start of the period, unless it is exact.
    pub gap: Option<Gap>,
}

impl Facts {
    /// The facts of a log without snapshots and gaps.
    pub fn of_log(log_start: Ts, log_end: Option<Ts>, starts_empty: bool) -> Self {
        Facts {
            log_start,
            log_end,
            starts_empty,
            ..Facts::default()
        }
    }

    /// Returns the gaps, in any order.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Adds gaps that a reader has found itself.
    pub fn add_gaps(&mut self, gaps: impl IntoIterator<Item = Gap>) {
        self.gaps.extend(gaps);
    }

    /// Restricts all answers to some keys.
    pub fn for_keys(self, keys: Vec<EncodedRange>) -> Self {
        Facts { keys, ..self }
    }

    /// Restricts all answers to the gaps that concern a purpose.
    pub fn for_purpose(self, purpose: Purpose) -> Self {
        Facts { purpose, ..self }
    }

    /// Drops what earlier checks have recorded about the metadata, as far as a new proof reaches.
    pub fn supersede_proofs(&mut self, until: Ts) {
        self.gaps.retain_mut(|gap| {
            if matches!(gap.cause, Cause::Missing | Cause::Unsealed)
                && !self.lost_history.contains(gap)
            {
                gap.after = gap.after.max(until);
                return gap.after < gap.up_to;
            }
            true
        });
    }

    /// Drops the recorded damage of records, for a reader that checks every byte itself. The objects may have been repaired.
    pub fn supersede_damage(&mut self) {
        self.gaps.retain(|gap| gap.cause != Cause::Corrupt);
    }

    /// Returns whether a range contains any of the [keys](Facts::keys).
    pub fn concerns(&self, range: &EncodedRange) -> bool {
        self.keys.is_empty() || self.keys.iter().any(|keys| keys.intersect(range).is_some())
    }

    /// Judges a restore to `time`. It begins with the origin that gives the best result, and with the newest among equals.
    pub fn judge(&self, time: Ts) -> Verdict {
        let mut verdict = self.assuming_log_until(time);
        let is_snapshot = verdict
            .origin
            .is_some_and(|origin| origin.is_snapshot && origin.at == time);
        if time < self.log_start || (Some(time) > self.log_end && !is_snapshot) {
            let outside = Gap::new((time.prev(), time), Cause::OutsideLog);
            verdict.findings.insert(0, (Grade::Refused, outside));
            verdict.grade = Grade::Refused;
        }
        verdict
    }

    /// Judges a restore from a given origin, without checking the bounds of the log.
    pub fn judge_from(&self, origin: Origin, time: Ts) -> Verdict {
        let mut findings: Vec<_> = self
            .effects(origin, time)
            .map(|(grade, gap)| (grade, gap.clone()))
            .collect();
        if origin.may_lack_r_keys && self.concerns(&r_keys::range()) {
            let times = (origin.at, time.max(origin.at.next()));
            let mut gap = Gap::new(times, Cause::UncapturedInSnapshot);
            gap.keys = r_keys::range();
            let grade = self.weigh(Grade::Unproven, &gap, &origin, time);
            findings.extend((grade > Grade::Exact).then_some((grade, gap)));
        }
        Verdict::new(Some(origin), findings)
    }

    /// Judges a restore of what the cluster commits from now on, once the log has it.
    pub fn judge_present(&self) -> Verdict {
        self.assuming_log_until(Ts::MAX)
    }

    /// Returns the time that "latest" means: the checkpoint, or a newer snapshot. It may be refused, because an earlier time would lose
    /// data unnoticed. For the same reason, this fails if the checkpoint or that snapshot is lost.
    #[allow(clippy::result_large_err, reason = "called once per command")]
    pub fn latest(&self) -> Result<Option<Ts>, Gap> {
        let latest = self.latest_until(Ts::MAX);
        match self.lost_end.filter(|end| Some(*end) > latest) {
            Some(end) => Err(Gap::new(
                (latest.unwrap_or(self.log_start), end),
                Cause::NoCheckpoint,
            )),
            None => match (&self.lost_snapshot, latest) {
                (Some((at, damage)), Some(latest))
                    if *at > latest && self.origins().next().is_some() =>
                {
                    Err(Gap::new((latest, *at), Cause::Damaged(damage.clone())))
                }
                _ => Ok(latest),
            },
        }
    }

    /// Returns the last time up to `limit` that the checkpoint or a snapshot reaches.
    pub fn latest_until(&self, limit: Ts) -> Option<Ts> {
        let snapshot = self.origins_until(limit).rfind(|origin| origin.is_snapshot);
        self.log_end
            .min(Some(limit))
            .max(snapshot.map(|origin| origin.at))
    }

    /// Returns the origins with which a restore can begin, in ascending order.
    pub fn origins(&self) -> impl DoubleEndedIterator<Item = Origin> {
        self.origins_until(Ts::MAX)
    }

    /// Returns the answers for all times that are not refused, in ascending order.
    pub fn periods(&self) -> Vec<Period> {
        let origins = self
            .all_origins(Ts::MAX)
            .flat_map(|origin| [origin.at, origin.at.next()]);
        let gaps = self.gaps.iter().flat_map(Gap::boundaries);
        let boundaries: BTreeSet<_> = origins
            .chain(gaps)
            .chain(self.logged_ddl.iter().map(|(_, up_to)| up_to.next()))
            .chain(self.log_end.map(Ts::next))
            .collect();
        let mut periods: Vec<Period> = Vec::new();
        for (&from, next) in boundaries.iter().zip(boundaries.iter().skip(1)) {
            let (verdict, to) = (self.judge(from), next.prev());
            match periods.last_mut() {
                _ if verdict.grade == Grade::Refused => {}
                Some(last) if last.grade == verdict.grade && last.to.next() == from => last.to = to,
                _ => periods.push(Period {
                    from,
                    to,
                    grade: verdict.grade,
                    gap: verdict.gaps().next().cloned(),
                }),
            }
        }
        periods
    }

    /// Returns the grade of the [present](Facts::present) if it is not exact, and a new snapshot of the cluster would improve it.
    pub fn needs_snapshot(&self) -> Option<Grade> {
        let present = self.judge_present();
        let would_help = present.gaps().all(|gap| {
            gap.up_to != Ts::MAX || gap.cause == Cause::NoSnapshot || gap.cause.is_lack_of_proof()
        });
        let is_needed = match present.grade {
            Grade::Exact => false,
            Grade::Unproven => present.gaps().all(|gap| self.end_of_doubt(gap).is_some()),
            Grade::Inexact | Grade::Refused => would_help,
        };
        is_needed.then_some(present.grade)
    }

    /// Returns since when the oldest doubt about the [present](Facts::present) has been waiting for a snapshot or a seal. `None` if there
    /// is no doubt, or if one persists until its cause is removed.
    pub fn doubt_awaits_proof_since(&self) -> Option<Ts> {
        let present = self.judge_present();
        let waits_since = |gap: &Gap| {
            let awaits_seal = gap.cause == Cause::Unsealed;
            self.end_of_doubt(gap).or(awaits_seal.then_some(gap.after))
        };
        present.gaps().map(waits_since).min().flatten()
    }

    /// Returns `None` while the doubt grows with the log, so that it would also affect the times after a new snapshot.
    fn end_of_doubt(&self, gap: &Gap) -> Option<Ts> {
        match gap.cause {
            Cause::UncapturedInSnapshot => Some(gap.after),
            Cause::Unsealed if Some(gap.up_to) >= self.log_end => None,
            _ => (gap.up_to != Ts::MAX).then_some(gap.up_to),
        }
    }

    /// Returns the first snapshot from `time` on that no gap surrounds.
    pub fn snapshot_after(&self, time: Ts) -> Option<Ts> {
        let mut later = self.snapshots.iter().filter(|origin| origin.at >= time);
        later
            .find(|origin| self.grade(**origin, origin.at.next()) < Grade::Inexact)
            .map(|origin| origin.at)
    }

    /// Returns whether no gap affects a snapshot itself. Then no older origin gives a better result.
    pub fn is_clean(&self, origin: Origin) -> bool {
        self.grade(origin, origin.at) == Grade::Exact
    }

    /// Returns whether a truncation may rely on a snapshot. It must have no part of an import, and no defect whose record would be
    /// deleted with the log before it.
    pub fn can_replace_log(&self, origin: Origin) -> bool {
        self.effects(origin, origin.at)
            .all(|(_, gap)| gap.cause != Cause::Imported && gap.up_to > origin.at)
    }

    /// Returns what would remain without the log before `log_start`, and without some later snapshots.
    pub fn without(&self, log_start: Ts, snapshots: &[Ts]) -> Facts {
        let mut rest = self.clone();
        rest.starts_empty &= log_start <= self.log_start;
        rest.log_start = self.log_start.max(log_start);
        rest.snapshots
            .retain(|origin| origin.at >= log_start && !snapshots.contains(&origin.at));
        rest
    }

    /// Returns whether these facts, a result of [`Facts::without`], have no worse answer than `before` for any key at any time from
    /// `from` on. Each gap is compared by itself, so this also holds after a repair of some of them.
    pub fn preserves(&self, before: &Facts, from: Ts) -> bool {
        before.all_origins(Ts::MAX).all(|old| {
            let first = old.at.max(from);
            let is_no_worse = |new: &Origin| {
                self.gaps.iter().all(|gap| {
                    let mut times = gap.boundaries().into_iter().chain([first, first.next()]);
                    let effect =
                        |origin, time| self.weigh(gap.effect(origin, time), gap, origin, time);
                    times.all(|time| time < first || effect(new, time) <= effect(&old, time))
                })
            };
            let is_in_log = Some(old.at) <= self.log_end;
            self.all_origins(first)
                .rev()
                .any(|new| new == old || (is_in_log && is_no_worse(&new)))
        })
    }

    fn assuming_log_until(&self, time: Ts) -> Verdict {
        let mut best: Option<(Grade, Origin)> = None;
        for origin in self.origins_until(time).rev() {
            let grade = self.grade(origin, time);
            if best.is_none_or(|(best, _)| grade < best) {
                best = Some((grade, origin));
            }
            // An older origin needs the log up to this one.
            if self.is_clean(origin) || Some(origin.at) > self.log_end {
                break;
            }
        }
        match best {
            Some((_, origin)) => self.judge_from(origin, time),
            None => Verdict::new(
                None,
                vec![(
                    Grade::Refused,
                    Gap::new((self.log_start, time), Cause::NoSnapshot),
                )],
            ),
        }
    }

    fn all_origins(&self, until: Ts) -> impl DoubleEndedIterator<Item = Origin> {
        let empty =
            (self.starts_empty && self.log_start <= until).then_some(Origin::state(self.log_start));
        let count = self.snapshots.partition_point(|origin| origin.at <= until);
        empty
            .into_iter()
            .chain(self.snapshots[..count].iter().copied())
    }

    fn origins_until(&self, until: Ts) -> impl DoubleEndedIterator<Item = Origin> {
        self.all_origins(until)
            .filter(|origin| self.grade(*origin, origin.at) < Grade::Refused)
    }

    fn grade(&self, origin: Origin, time: Ts) -> Grade {
        self.effects(origin, time)
            .fold(Grade::Exact, |worst, (grade, _)| worst.max(grade))
    }

    fn effects(&self, origin: Origin, time: Ts) -> impl Iterator<Item = (Grade, &Gap)> {
        let all = self
            .gaps
            .iter()
            .map(move |gap| (gap.effect(&origin, time), gap));
        all.chain(self.inherited.iter().map(|(grade, gap)| (*grade, gap)))
            .map(move |(grade, gap)| (self.weigh(grade, gap, &origin, time), gap))
            .filter(|(grade, gap)| *grade > Grade::Exact && self.concerns(&gap.keys))
    }

    /// Applies the evidence and the purpose to the [effect](Gap::effect) of a gap.
    fn weigh(&self, grade: Grade, gap: &Gap, origin: &Origin, time: Ts) -> Grade {
        let was_examined = |(after, up_to): &(Ts, Ts)| {
            *after <= gap.after.max(origin.at) && gap.up_to.min(time) <= *up_to
        };
        let grade = match gap.cause.change().map(|change| change.kind) {
            _ if grade == Grade::Exact => grade,
            Some(UnloggedKind::SchemaChange) if self.logged_ddl.iter().any(was_examined) => {
                Grade::Exact
            }
            Some(UnloggedKind::RangeDelete) if self.accepts_range_deletes => Grade::Unproven,
            _ if self.has_r_keys && gap.cause.is_uncaptured() => Grade::Inexact,
            _ => grade,
        };
        self.purpose.effect(grade, gap, origin, time)
    }
}
