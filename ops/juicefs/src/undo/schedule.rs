//! Orders the moves that the planner has accepted, so that each rename finds its new name free. It does no I/O.
//!
//! The stages are: folders that get a name, files, folders that are only moved aside, and attributes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use pitr_volume::path::VolumePath;

use super::plan::{ASIDE, Contents, Place, Places, Plan, Raw, Slot, Stage, Step, Task, Time, Work};
use super::planner::{Move, Planner};
use crate::model::forest::folders_above;

/// Moves of which each needs the name that the previous one frees.
struct Chain {
    moves: Vec<usize>,
    /// The first needs that of the last.
    is_cycle: bool,
}

struct Scheduler<'a> {
    planner: &'a Planner<'a>,
    /// What goes with each folder that is moved aside, and what has to leave it.
    inner: HashMap<usize, Vec<usize>>,
    /// The new places of the other moves aside.
    asides: HashMap<usize, Place>,
}

/// `round`: the number of the plan in its undo. `places`: where the folders are now.
pub(super) fn schedule(planner: &Planner<'_>, round: usize, places: Places) -> Plan {
    let mut scheduler = Scheduler {
        planner,
        inner: HashMap::new(),
        asides: HashMap::new(),
    };
    let separate = scheduler.group_by_folder();
    scheduler.choose_asides(&separate, round);

    let (mut folders, mut files, mut leftovers) = (Vec::new(), Vec::new(), Vec::new());
    for chain in scheduler.chains(&separate) {
        let has_folder = (chain.moves.iter()).any(|it| planner.moves[*it].stamp.is_folder);
        match chain.moves[..] {
            _ if !has_folder => files.push(scheduler.task(&chain, false)),
            [only] if planner.moves[only].is_aside() => {
                leftovers.push(scheduler.task(&chain, true))
            }
            _ => folders.push(chain),
        }
    }
    let stages = [
        (false, scheduler.folder_tasks(folders)),
        (true, files),
        (false, leftovers),
        (true, planner.resets.clone()),
    ];
    let mut plan = Plan {
        stages: Vec::from(stages.map(|(is_parallel, tasks)| Stage { is_parallel, tasks })),
        times: scheduler.times(),
        places,
        unfinished: planner.unfinished(),
        changed_later: planner.changed_later(),
        keeps_added: false,
    };
    for task in plan.stages.iter().flat_map(|stage| &stage.tasks) {
        if let Work::Move(steps) = &task.work {
            for step in steps.iter().filter(|step| step.stamp.is_folder) {
                let known = plan.places.entry(step.stamp.inode).or_default();
                known.extend([step.from.clone(), step.to.clone()]);
            }
        }
    }
    plan
}

impl<'a> Scheduler<'a> {
    fn at(&self, position: usize) -> &'a Move<'a> {
        &self.planner.moves[position]
    }

    /// Fills `inner`, and returns the moves that need steps of their own.
    fn group_by_folder(&mut self) -> Vec<usize> {
        let (planner, mut separate) = (self.planner, Vec::new());
        let enclosing = |position: usize| {
            let folder = planner.moves[position].from.as_ref()?.folder;
            planner.active_folder(folder).filter(|it| it.is_aside())?;
            planner.folders.get(&folder).copied()
        };
        for (position, own) in planner.moves.iter().enumerate() {
            if !own.is_active() {
                continue;
            }
            let top = std::iter::successors(enclosing(position), |it| enclosing(*it)).last();
            if let Some(top) = top {
                self.inner.entry(top).or_default().push(position);
            }
            if top.is_none() || !own.is_aside() {
                separate.push(position);
            }
        }
        separate
    }

    fn live_path(&self, position: usize) -> VolumePath {
        let from = self.at(position).from.as_ref();
        from.map(|slot| self.planner.live.path(slot))
            .unwrap_or_default()
    }

    /// Each keeps its path, below a folder that differs only where one path would be inside another one.
    fn choose_asides(&mut self, separate: &[usize], round: usize) {
        let paths: Vec<_> = (separate.iter())
            .filter(|position| self.at(**position).is_aside())
            .map(|position| (*position, self.live_path(*position)))
            .collect();
        let all: HashSet<_> = paths.iter().map(|(_, path)| path.as_bytes()).collect();
        for (position, path) in &paths {
            let level = folders_above(path.as_bytes())
                .filter(|above| all.contains(above))
                .count();
            let top = match (round, level) {
                (1, 0) => ASIDE.to_owned(),
                _ => format!("{ASIDE}-{round}.{level}"),
            };
            let place = Place::Own(Raw([top.as_bytes(), path.as_bytes()].concat()));
            self.asides.insert(*position, place);
        }
    }

    fn chains(&self, separate: &[usize]) -> Vec<Chain> {
        let planner = self.planner;
        let active = |it: Option<&usize>| it.copied().filter(|it| self.at(*it).is_active());
        let previous = |it: usize| active(planner.leaving.get(self.at(it).to.as_ref()?));
        let next = |it: usize| active(planner.arriving.get(self.at(it).from.as_ref()?));
        let (mut seen, mut chains) = (HashSet::new(), Vec::new());
        // What no chain from a free name reaches is in a cycle.
        for is_cycle in [false, true] {
            for first in separate.iter().copied() {
                if previous(first).is_some() == is_cycle && !seen.contains(&first) {
                    let moves = std::iter::successors(Some(first), |it| next(*it))
                        .take_while(|it| seen.insert(*it))
                        .collect();
                    chains.push(Chain { moves, is_cycle });
                }
            }
        }
        chains
    }

    /// `is_last`: everything that has to leave the folder has done so.
    fn step(&self, position: usize, is_last: bool) -> Step {
        let own = self.at(position);
        let place = |slot: &Option<Slot>| slot.clone().map(Place::Volume);
        let staged = || self.planner.staged_place(own.item.key);
        let aside = || self.asides.get(&position).cloned();
        let is_hidden = own.stamp.is_folder && !own.item.is_rename();
        Step {
            stamp: own.stamp,
            from: place(&own.from).unwrap_or_else(staged),
            to: place(&own.to).or_else(aside).unwrap_or_else(staged),
            contents: is_hidden.then(|| self.contents(position, is_last)),
        }
    }

    fn inner(&self, position: usize) -> &[usize] {
        self.inner.get(&position).map_or(&[], Vec::as_slice)
    }

    fn contents(&self, position: usize, is_last: bool) -> Contents {
        let inner = || self.inner(position).iter().map(|it| self.at(*it));
        let leaving = inner().filter(|it| !it.is_aside() && !is_last);
        let mut contents = Contents {
            digest: 0,
            except: leaving.map(|it| it.stamp.inode).collect(),
        };
        for stamp in inner().filter(|it| it.is_aside()).map(|it| it.stamp) {
            if !contents.except.contains(&stamp.inode) {
                contents.digest = contents.digest.wrapping_add(stamp.digest());
            }
        }
        contents
    }

    /// The two halves of a rename by way of the folder of the undo.
    fn detour(&self, position: usize) -> (Step, Step) {
        let (step, staged) = (
            self.step(position, false),
            Place::staged(self.at(position).item.key),
        );
        let out = Step {
            to: staged.clone(),
            ..step.clone()
        };
        let back = Step {
            from: staged,
            ..step
        };
        (out, back)
    }

    fn task(&self, chain: &Chain, is_last: bool) -> Task {
        let mut steps: Vec<_> = (chain.moves.iter())
            .map(|it| self.step(*it, is_last))
            .collect();
        if chain.is_cycle {
            let (out, back) = self.detour(chain.moves[0]);
            steps[0] = out;
            steps.push(back);
        }
        self.task_of(&chain.moves, steps)
    }

    fn task_of(&self, moves: &[usize], steps: Vec<Step>) -> Task {
        let mut all = Vec::new();
        for position in moves {
            all.push(*position);
            let inner = self.inner(*position).iter().copied();
            all.extend(inner.filter(|it| self.at(*it).is_aside()));
        }
        Task {
            keys: all.iter().map(|it| self.at(*it).item.key).collect(),
            objects: (all.iter().map(|it| self.at(*it)))
                .map(|it| [it.object.inode, it.stamp.inode])
                .collect(),
            changes: (all.iter())
                .filter(|it| !self.planner.is_replaced(**it))
                .map(|it| self.planner.change(*it))
                .collect(),
            work: Work::Move(steps),
        }
    }

    fn folder_tasks(&self, mut chains: Vec<Chain>) -> Vec<Task> {
        if chains.iter().any(|chain| self.is_entangled(chain)) {
            let moves: Vec<_> = chains.into_iter().flat_map(|chain| chain.moves).collect();
            return vec![self.task_of(&moves, self.rebuild(&moves))];
        }
        // Restored folders come first, in the order of their paths.
        chains.sort_by_key(|chain| {
            let last = chain.moves[chain.moves.len() - 1];
            let own = self.at(last);
            (!(own.is_restore() && own.stamp.is_folder), last)
        });
        chains.iter().map(|it| self.task(it, false)).collect()
    }

    /// Whether a chain depends on the order of others, apart from the restore of a folder into a restored one.
    fn is_entangled(&self, chain: &Chain) -> bool {
        if chain.is_cycle {
            return true;
        }
        let planner = self.planner;
        chain.moves.iter().any(|position| {
            let own = self.at(*position);
            let is_moved = |folder: &u64| {
                let moved = planner.active_folder(*folder);
                moved.is_some_and(|it| it.new_parent().is_some())
            };
            let is_nested = (own.new_parent())
                .is_some_and(|parent| planner.ancestors(parent).iter().any(is_moved));
            let needs_restored = chain.moves.len() > 1
                && (own.to.as_ref())
                    .and_then(|slot| planner.active_folder(slot.folder))
                    .is_some_and(|folder| folder.is_restore());
            let hides_folder = (self.inner(*position).iter().map(|it| self.at(*it)))
                .any(|it| it.stamp.is_folder && !it.is_aside());
            is_nested || needs_restored || hides_folder
        })
    }

    /// Takes everything out from the bottom up, and puts it back from the top down. That works for any rearrangement.
    fn rebuild(&self, moves: &[usize]) -> Vec<Step> {
        let (mut out, mut back) = (Vec::new(), Vec::new());
        for position in moves.iter().copied() {
            let own = self.at(position);
            let (first, second) = if own.item.is_rename() {
                self.detour(position)
            } else {
                (self.step(position, false), self.step(position, false))
            };
            if own.from.is_some() {
                out.push((Reverse(self.live_path(position).names().len()), first));
            }
            if let Some(to) = &own.to {
                back.push((self.planner.ancestors(to.folder).len(), second));
            }
        }
        out.sort_by_key(|(depth, _)| *depth);
        back.sort_by_key(|(depth, _)| *depth);
        let steps = out.into_iter().map(|(_, step)| step);
        steps.chain(back.into_iter().map(|it| it.1)).collect()
    }

    /// A folder gets the time that it had before the burst, unless later work has changed it.
    fn times(&self) -> BTreeMap<u64, [Time; 2]> {
        let (changes, live) = (self.planner.changes, self.planner.live);
        let originals: HashMap<_, _> = live.successors.iter().map(|(a, b)| (*b, *a)).collect();
        let modified = |folder: u64, side: usize| changes.folders.get(&folder)?.modified[side];
        let mut times = BTreeMap::new();
        for own in self.planner.moves.iter().filter(|it| it.is_active()) {
            if own.is_restore()
                && own.stamp.is_folder
                && let Some(before) = &own.object.before
            {
                times.insert(own.stamp.inode, [before.stamp.modified; 2]);
            }
            for folder in own.from.iter().chain(&own.to).map(|slot| slot.folder) {
                if let Some(located) = live.located(folder) {
                    let now = located.seen.stamp.modified;
                    let before = modified(originals.get(&folder).copied().unwrap_or(folder), 0)
                        .filter(|_| modified(folder, 1) == Some(now));
                    times.insert(folder, [now, before.unwrap_or(now)]);
                }
            }
        }
        times
    }
}
