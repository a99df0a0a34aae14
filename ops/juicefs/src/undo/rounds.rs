//! Plans, applies, resumes and reverts the rounds of an undo. Everything here blocks, and nothing needs the archive.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;

use pitr_format::Ts;

use super::Mode;
use super::changes::Changes;
use super::executor::{Outcome, change_times, execute};
use super::journal::{DONE, PLAN, REVERT, REVERTED, Round, Summary, Target, Undo};
use super::live::Live;
use super::mounted::Mounted;
use super::plan::{Change, Plan, Problem, Task, Time};
use super::planner::{History, Need, Planner, Returned, Staged};
use super::schedule::schedule;
use super::space::{self, Growth};

/// The end of a round that was interrupted: it may have changed its files at any time.
const UNFINISHED: Time = (i64::MAX, 0);

/// What became of each line of a plan.
pub(super) type Results = Vec<(Change, Outcome)>;

/// A plan for the volume as it is now.
pub(super) struct Draft {
    /// It can be applied only if there are no `needs`.
    pub plan: Plan,
    pub needs: Vec<Need>,
    pub problems: Vec<(Change, Problem)>,
    pub growth: HashMap<u64, Growth>,
    /// The mount has files as they were before the burst, so it is a view or a restored copy.
    pub shows_past: bool,
}

/// `current`: the number of the undo that continues. The mount learns where that has put folders.
pub(super) fn history(
    mount: &Mounted,
    undos: &[Undo],
    current: Option<u64>,
    target: &Target,
) -> io::Result<History> {
    let mut history = History::default();
    for undo in undos.iter().filter(|it| it.target().shares_inodes(target)) {
        let [before, last] = undo.target().period();
        let is_later = before >= target.period()[0] && last > target.period()[0];
        let is_in_effect = current != Some(undo.number) && !undo.is_reverting();
        for round in &undo.rounds {
            let (summary, plan) = (round.done.as_ref(), undo.plan(round.number)?);
            let ended = undo.end_of(mount, round)?.unwrap_or(UNFINISHED);
            if current == Some(undo.number) {
                mount.add_places(&plan.places);
            }
            if let Some(summary) = summary.filter(|_| is_later && is_in_effect) {
                add_returned(&mut history, &plan, summary, before);
            }
            for task in plan.tasks() {
                if summary.is_some_and(|it| it.kept.contains(&task.key())) {
                    continue;
                }
                let inodes = task.inodes().into_iter();
                for inode in inodes.filter(|it| !plan.changed_later.contains(it)) {
                    let until = history.touched.entry(inode).or_insert(ended);
                    *until = ended.max(*until);
                }
                let is_done = summary.is_some_and(|it| !it.failed.contains(&task.key()));
                if is_done && current == Some(undo.number) {
                    history.settled.extend(&task.keys);
                }
            }
        }
    }
    Ok(history)
}

/// Adds what a round has returned completely to its state at `at`.
fn add_returned(history: &mut History, plan: &Plan, summary: &Summary, at: Ts) {
    let not_done: HashSet<_> = (plan.tasks())
        .filter(|it| summary.kept.contains(&it.key()) || summary.failed.contains(&it.key()))
        .flat_map(|task| task.objects.iter().map(|[archived, _]| *archived))
        .collect();
    for [archived, inode] in plan.tasks().flat_map(|task| task.objects.iter().copied()) {
        // An overwritten file is in two moves: it goes aside, and its copy takes its place.
        let is_earliest = (history.returned.get(&archived))
            .is_none_or(|it| at < it.at || (at == it.at && inode != archived));
        if is_earliest && !not_done.contains(&archived) && !plan.unfinished.contains(&archived) {
            history.returned.insert(archived, Returned { at, inode });
        }
    }
}

/// The paths that the undos of changes after `since` have changed, unless they were reverted.
pub(super) fn undone_paths(undos: &[Undo], since: Ts) -> io::Result<HashSet<String>> {
    let is_relevant = |it: &&Undo| it.target().period()[1] > since && !it.is_reverting();
    let mut paths = HashSet::new();
    for undo in undos.iter().filter(is_relevant) {
        for round in &undo.rounds {
            let plan = undo.plan(round.number)?;
            let changes = plan.tasks().flat_map(|task| task.changes.clone());
            paths.extend(changes.flat_map(|change| change.from.into_iter().chain([change.path])));
        }
    }
    Ok(paths)
}

/// Whether another round would get no further. Files that it has kept may have been changed by another undo since.
pub(super) fn is_finished(
    mount: &Mounted,
    undos: &[Undo],
    undo: &Undo,
    mode: Mode,
) -> io::Result<bool> {
    let Some(last) = undo.rounds.last().filter(|_| undo.is_complete()) else {
        return Ok(false);
    };
    if mode == Mode::Burst && undo.plan(last.number)?.keeps_added {
        return Ok(false);
    }
    let ended = undo.end_of(mount, last)?;
    let is_related =
        |it: &&Undo| it.number != undo.number && it.target().shares_inodes(undo.target());
    for other in undos.iter().filter(is_related) {
        for round in &other.rounds {
            if other.end_of(mount, round)? > ended {
                let has_kept = last.done.as_ref().is_some_and(|it| !it.kept.is_empty());
                return Ok(!has_kept && undo.plan(last.number)?.unfinished.is_empty());
            }
        }
    }
    Ok(true)
}

pub(super) fn draft(
    mount: &Mounted,
    changes: &Changes,
    history: &History,
    staged: &Staged,
    round: usize,
) -> io::Result<Draft> {
    let live = Live::observe(mount, changes, history)?;
    let planner = Planner::decide(changes, &live, history, staged);
    Ok(Draft {
        plan: schedule(&planner, round, mount.places()),
        needs: planner.needs(),
        problems: planner.problems(),
        growth: space::growth(&planner),
        shows_past: live.shows_past(changes),
    })
}

/// Adds a round to an undo, and executes it.
pub(super) fn apply(mount: &Mounted, undo: &mut Undo, draft: &Draft) -> io::Result<Results> {
    let round = undo.rounds.len() + 1;
    undo.record(mount, round, PLAN, &draft.plan)?;
    let (results, mut summary) = run(mount, &draft.plan, false, &HashSet::new())?;
    summary.is_complete &= (draft.problems.iter()).all(|it| matches!(it.1, Problem::Kept(_)));
    undo.record(mount, round, DONE, &summary)?;
    Ok(results)
}

/// Executes the rest of the last round. Only another round can tell whether the undo is complete then.
pub(super) fn resume(mount: &Mounted, undo: &mut Undo) -> io::Result<Results> {
    let round = undo.rounds.len();
    let (results, mut summary) = run(mount, &undo.plan(round)?, true, &HashSet::new())?;
    summary.is_complete = false;
    undo.record(mount, round, DONE, &summary)?;
    Ok(results)
}

/// The rounds that a revert has to take back, in that order. One whose revert has kept files is tried again if another undo has run
/// since, because that may have been in the way.
pub(super) fn to_revert(mount: &Mounted, undos: &[Undo], undo: &Undo) -> io::Result<Vec<Round>> {
    let mut latest = None;
    for other in undos.iter().filter(|it| it.number != undo.number) {
        for round in &other.rounds {
            latest = latest.max(other.end_of(mount, round)?);
        }
    }
    let mut rounds = Vec::new();
    for round in undo.rounds.iter().rev() {
        let has_kept = round
            .reverted
            .as_ref()
            .is_some_and(|it| !it.kept.is_empty());
        if !round.is_reverted() || (has_kept && latest >= undo.end_of(mount, round)?) {
            rounds.push(round.clone());
        }
    }
    Ok(rounds)
}

pub(super) fn inverse(undo: &Undo, round: &Round) -> io::Result<Plan> {
    if let Some(summary) = round.reverted.as_ref().filter(|it| it.is_complete) {
        // What was reverted must not be changed again.
        let plan = undo.plan(round.number)?;
        let keys = plan.tasks().map(Task::key);
        let omitted: BTreeSet<u64> = keys.filter(|key| !summary.kept.contains(key)).collect();
        return Ok(plan.inverse(&omitted));
    }
    let none = BTreeSet::new();
    let omitted = round.done.as_ref().map_or(&none, |summary| &summary.kept);
    Ok(undo.plan(round.number)?.inverse(omitted))
}

/// Returns the files that `plan` would displace although something other than an undo has changed them since `round`. Only the change
/// time shows an edit that keeps the length and the modification time, or one of extended attributes.
fn edited_since(
    mount: &Mounted,
    undos: &[Undo],
    undo: &Undo,
    round: &Round,
    plan: &Plan,
) -> io::Result<HashSet<u64>> {
    let applied_at = |undo: &Undo, round: &Round| {
        let applied = Round {
            is_reverting: false,
            ..round.clone()
        };
        undo.end_of(mount, &applied)
    };
    let Some(since) = applied_at(undo, round)? else {
        return Ok(HashSet::new());
    };
    let mut changed = change_times(mount, plan)?;
    changed.retain(|_, time| *time > since);
    // An interrupted revert can have changed a file that is still in its place only by another step, such as that of a hard link.
    let interrupted =
        (round.is_reverting && round.reverted.is_none()).then_some((undo.number, round.number));
    let mut steps = HashMap::<u64, usize>::new();
    for inode in plan.tasks().flat_map(Task::inodes) {
        *steps.entry(inode).or_default() += 1;
    }
    let others = undos.iter().filter(|it| it.number != undo.number);
    for other in others.chain([undo]) {
        for round in &other.rounds {
            let ended = other.end_of(mount, round)?.unwrap_or(UNFINISHED);
            if changed.is_empty() || ended < since {
                continue;
            }
            let applied = applied_at(other, round)?.unwrap_or(UNFINISHED);
            let is_resumed = interrupted == Some((other.number, round.number));
            for task in other.plan(round.number)?.tasks() {
                let reverted = round.reverted.as_ref();
                let is_kept = reverted.is_some_and(|it| it.kept.contains(&task.key()));
                let until = if is_kept { applied } else { ended };
                for inode in task.inodes() {
                    let is_untouched = is_resumed && steps.get(&inode) == Some(&1);
                    if !is_untouched && changed.get(&inode).is_some_and(|time| *time <= until) {
                        changed.remove(&inode);
                    }
                }
            }
        }
    }
    Ok(changed.into_keys().collect())
}

/// Takes back one of [`to_revert`]. `plan`: its [`inverse`]. `undos`: all of this user.
pub(super) fn revert(
    mount: &Mounted,
    undos: &[Undo],
    undo: &mut Undo,
    round: &Round,
    plan: &Plan,
) -> io::Result<Results> {
    let edited = edited_since(mount, undos, undo, round, plan)?;
    if round.reverted.is_some() {
        undo.reopen_revert(round.number)?;
    }
    if !round.is_reverting {
        undo.record(mount, round.number, REVERT, &())?;
    }
    let may_be_done = round.is_reverting || round.done.is_none();
    let (results, summary) = run(mount, plan, may_be_done, &edited)?;
    undo.record(mount, round.number, REVERTED, &summary)?;
    Ok(results)
}

fn run(
    mount: &Mounted,
    plan: &Plan,
    may_be_done: bool,
    edited: &HashSet<u64>,
) -> io::Result<(Results, Summary)> {
    let outcomes = execute(mount, plan, may_be_done, edited)?;
    mount.restore_modes()?;
    let (mut results, mut summary) = (Vec::new(), Summary::default());
    for (task, outcome) in plan.tasks().zip(outcomes) {
        match outcome {
            Outcome::Done => {}
            Outcome::Kept => summary.kept.extend([task.key()]),
            Outcome::Failed(_) => summary.failed.extend([task.key()]),
        }
        results.extend(task.changes.iter().map(|it| (it.clone(), outcome.clone())));
    }
    summary.is_complete = summary.failed.is_empty();
    Ok((results, summary))
}
