//! Finds the burst that a command means, and the earlier undo of it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::slice;

use pitr_buckets::storage::quoted;
use pitr_catalog::When;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_reader::{LogSource, Warning};

use super::journal::{Target, Undo};
use super::{Request, rollback};
use crate::bursts::{self, Burst, Choice, Start};
use crate::diff::Differences;
use crate::search::Archived;

/// What is read before and after the times of a pasted command. Which changes belong to a burst depends on those around it.
const CONTEXT_MS: u64 = 3600 * 1000;

/// The volume and the times of a command.
pub(super) struct Search<'a> {
    pub request: &'a Request,
    /// The keys of the volume, up to the end of the archive.
    pub source: LogSource,
    pub volume: String,
    pub end: Ts,
    /// `--since` and `--until`, if one of them is given.
    pub interval: Option<[Ts; 2]>,
    /// See [`Target::paths`].
    pub paths: Vec<String>,
}

/// What the archive has of a period.
#[derive(Clone, Copy)]
struct Searched {
    start: Start,
    end: Ts,
    /// It has skipped a restorable period before a gap.
    is_after_gap: bool,
}

/// Resolves `--since` and `--until`.
pub(super) fn interval(request: &Request, end: Ts) -> Result<Option<[Ts; 2]>, Failure> {
    let resolve = |point: &Option<Point>| {
        let now = request.source.when.now;
        point
            .as_ref()
            .map(|it| it.resolve(now, Some(end)))
            .transpose()
    };
    match (resolve(&request.since)?, resolve(&request.until)?) {
        (None, None) => Ok(None),
        (Some(since), Some(until)) if since >= until => Err(Failure::new(
            Code::BadTime,
            "`--since` is not before `--until`",
        )
        .action("specify a time before the accident, and one after it")),
        (since, until) => Ok(Some([since.unwrap_or(Ts::ZERO), until.unwrap_or(Ts::MAX)])),
    }
}

impl Search<'_> {
    fn asked(&self) -> Option<[u64; 2]> {
        self.interval.map(|times| times.map(Ts::get))
    }

    /// Whether the times of the command are exactly those of a burst.
    fn is_exact(&self, target: &Target) -> bool {
        self.asked() == Some(target.period)
    }

    /// Returns the undos of this path and interval, newest first.
    pub fn candidates<'u>(&self, undos: &'u [Undo]) -> Vec<&'u Undo> {
        let mut found: Vec<_> = (undos.iter().rev())
            .filter(|undo| undo.target().has_any(&self.paths))
            .filter(|undo| self.request.reverts || !undo.target().is_rollback)
            .filter(|undo| self.asked().is_none_or(|it| undo.target().overlaps(it)))
            .collect();
        if found.iter().any(|undo| self.is_exact(undo.target())) {
            found.retain(|undo| self.is_exact(undo.target()));
        }
        found
    }

    /// With its exact times, an undo is also found by another path.
    pub fn to_revert<'u>(&self, undos: &'u [Undo]) -> Option<&'u Undo> {
        let mut found = self.candidates(undos);
        found.extend((undos.iter().rev()).filter(|undo| self.is_exact(undo.target())));
        let begun = found.iter().find(|undo| !undo.rounds.is_empty());
        begun.or(found.first()).copied()
    }

    /// Returns an undo that needs no search: it was interrupted, or it has the same times.
    pub fn obvious<'u>(&self, undos: &'u [Undo]) -> Option<&'u Undo> {
        let candidates = self.candidates(undos);
        let is_repeated = |undo: &&Undo| {
            let target = undo.target();
            let has_same_times = self.asked().is_some() && self.asked() == target.asked;
            self.is_exact(target) || (has_same_times && !target.may_continue)
        };
        let interrupted = candidates.iter().copied().find(|it| it.is_interrupted());
        interrupted.or(candidates.into_iter().find(is_repeated))
    }

    /// Returns the undo that a burst belongs to: it is the same burst, or consists of the undo's own changes.
    pub fn earlier<'u>(&self, undos: &'u [Undo], burst: &Burst) -> Option<&'u Undo> {
        let new = self.target(burst);
        let is_guessed = !self.is_exact(&new);
        let is_same = |undo: &&Undo| {
            let old = undo.target();
            let has_grown = old.may_continue && new.period[1] > old.period[1];
            let is_similar = is_guessed && old.has_any(&self.paths) && !has_grown;
            // A reverted undo of a larger folder or a longer time says nothing about what is wanted now.
            let is_over = undo.is_reverting() && !undo.is_interrupted();
            let is_asked = (self.asked())
                .is_none_or(|[since, until]| since <= old.period[0] && old.period[1] <= until);
            // The undo of a later part, or of a burst within this one, leaves the first losses.
            let includes_beginning = old.period()[0] < burst.losses[0];
            old.overlaps(new.period)
                && !old.is_rollback
                && includes_beginning
                && (!is_over || (is_asked && old.has_any(&self.paths)))
                && (new.inodes.iter().all(|it| old.includes(it))
                    || (is_similar && new.inodes.iter().any(|it| old.includes(it))))
        };
        undos.iter().rev().find(is_same).or_else(|| {
            let latest = self
                .candidates(undos)
                .into_iter()
                .find(|it| !it.rounds.is_empty());
            let is_own = undos.iter().any(|it| it.was_running_at(burst.losses[0]));
            latest.filter(|_| is_guessed && (is_own || burst.is_routine))
        })
    }

    pub fn target(&self, burst: &Burst) -> Target {
        let counts = &burst.counts;
        Target {
            paths: self.paths.clone(),
            period: [burst.before().get(), burst.last.get()],
            asked: self.asked().filter(|times| times[1] <= self.end.get()),
            description: burst.to_string(),
            may_continue: burst.may_continue,
            has_overwritten: counts.overwritten.files + counts.truncated.files > 0,
            is_rollback: false,
            added_since: burst.earlier_copy.map(|at| at.prev().get()),
            gap_end: None,
            inodes: burst.inodes().to_vec(),
        }
    }

    /// Returns what [`Mode::Exact`](super::Mode::Exact) undoes, and the undo that continues: one that was interrupted, or has the same period.
    pub async fn rollback(&self, undos: &[Undo]) -> Result<(Target, Option<Undo>), Failure> {
        let [since, until] = self.interval.unwrap_or([Ts::ZERO, Ts::MAX]);
        let period = [since, until.min(self.end)];
        let is_continued = |undo: &&Undo| {
            let old = undo.target();
            let is_resumed = undo.is_interrupted() && self.request.until.is_none();
            old.is_rollback
                && old.has_any(&self.paths)
                && (old.period() == period || (is_resumed && old.period()[0] == since))
        };
        if let Some(undo) = undos.iter().rev().find(is_continued) {
            return Ok((undo.target().clone(), Some(undo.clone())));
        }
        if since >= period[1] {
            let what = format!(
                "the archive ends at {}, which is not after `--since`",
                time::line(self.end)
            );
            return Err(Failure::new(Code::BadTime, what)
                .effect("nothing was changed")
                .action("specify an earlier time, or wait for the next flush of the log"));
        }
        let mut target = Target {
            paths: self.paths.clone(),
            period: period.map(Ts::get),
            description: format!("every change in {}", self.request.path),
            has_overwritten: true,
            is_rollback: true,
            ..Target::default()
        };
        let (log, _) = self.open_log(&target).await?;
        let reading = Box::pin(async {
            let typed = slice::from_ref(&self.request.path);
            let (paths, _) = bursts::stored_paths(&log, &self.volume, typed).await?;
            rollback::changed_inodes(&log, &self.volume, &paths, period).await
        });
        target.inodes = log.data().while_read(reading).await?;
        Ok((target, None))
    }

    /// The arguments that select a burst.
    pub fn arguments(&self, period: [Ts; 2]) -> String {
        let [before, last] = period.map(time::argument);
        let (path, volume) = (quoted(&self.request.path.to_string()), quoted(&self.volume));
        format!("{path} --since {before} --until {last} --volume {volume}")
    }

    pub async fn choose(&self) -> Result<Choice, Failure> {
        let Request { path, options, .. } = self.request;
        let Some([since, until]) = self.interval else {
            return bursts::choose(&self.source, &self.volume, slice::from_ref(path), options)
                .await;
        };
        let period = [since, until.min(self.end)];
        if let (Some(Point::Tso(_)), Some(Point::Tso(_))) =
            (&self.request.since, &self.request.until)
        {
            let later = Ts::compose(period[1].physical_ms() + CONTEXT_MS, 0);
            let context = [since.earlier(CONTEXT_MS), later.min(self.end)];
            // The context may have a gap, or too many changes.
            if let Ok((found, searched)) = self.find(context).await
                && let Some(mut choice) = exactly(found, period, searched)
            {
                choice.gap_end = searched.is_after_gap.then_some(searched.start.at);
                return Ok(choice);
            }
        }
        if since >= period[1] {
            return Err(self.nothing_found());
        }
        let (mut found, searched) = self.find(period).await?;
        // Exact times ask for this part of a burst, whatever surrounds it.
        for burst in found
            .iter_mut()
            .filter(|it| [it.before(), it.last] == period)
        {
            (burst.may_begin_before, burst.was_in_progress) = (false, false);
            burst.may_continue = false;
        }
        let gap_end = searched.is_after_gap.then_some(searched.start.at);
        let chosen = exactly(found.clone(), period, searched)
            .or_else(|| Choice::among(found, searched.start, searched.end));
        let Some(mut choice) = chosen else {
            bursts::require_no_gap(gap_end, &self.source.policy)?;
            return Err(self.nothing_found());
        };
        choice.gap_end = gap_end;
        if searched.is_after_gap || (searched.start.at > since && !since.is_zero()) {
            choice.warnings.push(format!(
                "only the time since {} was searched, because the archive lacks the changes before it",
                time::line(searched.start.at)
            ));
        }
        Ok(choice)
    }

    /// Returns the bursts after that of `target` that have harmed any of these inodes and are not undone, newest first.
    pub async fn later(
        &self,
        undos: &[Undo],
        target: &Target,
        inodes: &BTreeSet<u64>,
    ) -> Result<Vec<Burst>, Failure> {
        let last = target.period()[1];
        if inodes.is_empty() || target.is_rollback || last >= self.end {
            return Ok(Vec::new());
        }
        let (mut found, _) = self.find([last, self.end]).await?;
        found.retain(|burst| {
            let is_undone = (self.earlier(undos, burst)).is_some_and(Undo::is_complete);
            !burst.is_routine && !is_undone && burst.inodes().iter().any(|it| inodes.contains(it))
        });
        found.sort_by_key(|burst| Reverse(burst.first));
        Ok(found)
    }

    /// Returns the bursts of a period, and the part of it that the archive has.
    async fn find(&self, [since, until]: [Ts; 2]) -> Result<(Vec<Burst>, Searched), Failure> {
        let source = LogSource {
            when: When::at(until),
            ..self.source.clone()
        };
        let archived = Archived::read(&source).await?;
        let from = since.max(archived.first());
        let log = archived.open_since(from, &self.request.options).await?;
        let searching = async {
            let typed = slice::from_ref(&self.request.path);
            let (paths, _) = bursts::stored_paths(&log, &self.volume, typed).await?;
            bursts::find(&log, &self.volume, &paths).await
        };
        let period = log.moments();
        let searched = Searched {
            start: archived.start_of(&log, from),
            end: period[1],
            is_after_gap: period[0] > from,
        };
        Ok((log.data().while_read(searching).await?, searched))
    }

    /// Opens the log from before a burst to the end of the archive, or else to the end of the burst. Also returns warnings for the user.
    pub async fn open_log(&self, target: &Target) -> Result<(Differences, Vec<String>), Failure> {
        let [before, last] = target.period();
        let open = async |until| {
            let source = LogSource {
                when: When::at(until),
                ..self.source.clone()
            };
            Differences::open(source, &Point::Tso(before), self.request.options.clone()).await
        };
        let mut warnings = Vec::new();
        let log = match open(self.end.max(last)).await {
            Ok(log) => log,
            Err(later) => {
                warnings.push(format!(
                    "the archive cannot be read to its end, so later work is found only through the mount: {}",
                    later.what
                ));
                open(last).await?
            }
        };
        warnings.extend(log.warnings().iter().map(Warning::to_string));
        Ok((log, warnings))
    }

    fn nothing_found(&self) -> Failure {
        let (path, end) = (&self.request.path, time::line(self.end));
        let (typed, volume) = (quoted(&path.to_string()), quoted(&self.volume));
        let what = format!(
            "nothing was deleted, overwritten or renamed in {path} in that interval; the archive ends at {end}"
        );
        Failure::new(Code::KeyNotInLog, what)
            .effect("nothing was changed")
            .action(advice![
                command![
                    "volumes history",
                    "{typed} --bursts --volume {volume}",
                    Archive
                ],
                " lists the bursts"
            ])
    }
}

/// Chooses the burst that has exactly this period. The others in that time, and those that may be a part of it, are its alternatives.
fn exactly(mut found: Vec<Burst>, period: [Ts; 2], searched: Searched) -> Option<Choice> {
    let position = (found.iter()).position(|it| [it.before(), it.last] == period)?;
    let burst = found.remove(position);
    let overlaps = |other: &Burst| other.first <= period[1] && period[0] < other.last;
    found.retain(|other| overlaps(other) || (!other.is_routine && burst.may_include(other)));
    found.insert(0, burst);
    Some(Choice {
        reason: "it matches `--since` and `--until`".to_owned(),
        ..Choice::among(found, searched.start, searched.end)?
    })
}
