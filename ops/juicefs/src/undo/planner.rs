//! Decides which changes of a burst can be taken back without harm to later work. It does no I/O.
//!
//! An item is undone only if the live file is what the burst left, its old name is free or becomes free, and everything else that it
//! depends on is undone too.

use std::collections::{BTreeSet, HashMap, HashSet};

use pitr_format::Ts;
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;

use super::changes::{Changes, Item, Object, key_of};
use super::live::Live;
use super::mounted::Seen;
use super::plan::{Action, Change, Extended, Place, Problem, Reset, Slot, Stamp, Task, Time, Work};

pub(super) const CHANGED: &str = "it was changed after the burst";
pub(super) const MOVED: &str = "it was moved or deleted after the burst";
pub(super) const OCCUPIED: &str = "another file has this name now";
pub(super) const LATER: &str = "it is not a part of the burst";
const LATER_INSIDE: &str = "it was changed after the burst, and moves with its folder";
const RECREATED: &str = "the folder was created again, and gets the lost files";
const LOOKS_RECOVERED: &str =
    "a file with the same length and time has this name now; its contents were not compared";
const FOLDER_GONE: &str = "its folder was deleted after the burst";
const FOLDER_KEPT: &str = "its folder cannot be restored";
const HAS_KEPT: &str = "the folder contains files that are kept";
const NOT_REPLACED: &str = "what had this name before cannot be put back";
pub(super) const ONLY_COPY: &str = "it may be the only copy of a file that cannot be restored";
const INSIDE_ITSELF: &str = "its former folder is inside it now";
const UNREACHABLE: &str =
    "its folder is outside the mount, or was moved or deleted after the end of the archive";

/// What is ready to be restored and where it waits, or why it is not ready, by the key of its item.
pub(super) type Staged = HashMap<u64, Result<(Stamp, Place), Problem>>;

/// What earlier runs have done.
#[derive(Default)]
pub(super) struct History {
    /// The keys of the items that are undone.
    pub settled: HashSet<u64>,
    /// The inodes that undos have placed or changed, each with the latest change time that this can explain.
    pub touched: HashMap<u64, Time>,
    /// The inodes of the archive that the undos of later bursts have returned to an earlier state.
    pub returned: HashMap<u64, Returned>,
}

/// See [`History::returned`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Returned {
    /// The point in time of that state: during this burst, or after it.
    pub at: Ts,
    /// The live inode. It is another one if it was restored.
    pub inode: u64,
}

impl History {
    /// The points in time of [`History::returned`].
    pub fn returned_to(&self) -> BTreeSet<Ts> {
        self.returned.values().map(|it| it.at).collect()
    }

    pub fn is_returned_to(&self, inode: u64, at: Ts) -> bool {
        self.returned.get(&inode).is_some_and(|it| it.at == at)
    }

    /// The live inode that an undo has restored for one of the archive as it was at `at`, and the latest change time that this explains.
    pub fn copy_at(&self, inode: u64, at: Ts) -> Option<(u64, Time)> {
        let copy = (self.returned.get(&inode)).filter(|it| it.at == at && it.inode != inode)?;
        Some((copy.inode, *self.touched.get(&copy.inode)?))
    }

    /// Whether nothing but undos has changed a live file since one of them placed or verified it.
    fn explains(&self, seen: &Seen) -> bool {
        let until = self.touched.get(&seen.stamp.inode);
        until.is_some_and(|until| seen.changed <= *until)
    }
}

/// A name that has to be prepared before the plan can be executed.
#[derive(Clone, Debug)]
pub(super) struct Need {
    /// A position in [`Changes::items`].
    pub item: usize,
    /// Another name of the same file, which has survived.
    pub link: Option<Slot>,
}

/// An item in terms of the live volume.
pub(super) struct Move<'a> {
    pub item: &'a Item,
    pub object: &'a Object,
    pub from: Option<Slot>,
    pub to: Option<Slot>,
    /// What is moved. For something that is not staged yet, it is what the archive has.
    pub stamp: Stamp,
    link: Option<Slot>,
    /// `Ok(false)`: there is nothing to do.
    state: Result<bool, Problem>,
}

impl Move<'_> {
    pub fn is_active(&self) -> bool {
        self.state == Ok(true)
    }

    pub fn is_aside(&self) -> bool {
        self.item.to.is_none()
    }

    pub fn is_restore(&self) -> bool {
        self.item.from.is_none()
    }

    /// The new folder of a folder that moves into another one.
    pub fn new_parent(&self) -> Option<u64> {
        let (from, to) = (self.from.as_ref()?, self.to.as_ref()?);
        (self.stamp.is_folder && from.folder != to.folder).then_some(to.folder)
    }

    fn is_skipped(&self) -> bool {
        self.state == Ok(false)
    }
}

/// See the module. A move is known by its position, which is that of its item.
pub(super) struct Planner<'a> {
    pub changes: &'a Changes,
    pub live: &'a Live,
    history: &'a History,
    staged: &'a Staged,
    pub moves: Vec<Move<'a>>,
    /// The move that takes each name away, and the one that needs it.
    pub leaving: HashMap<Slot, usize>,
    pub arriving: HashMap<Slot, usize>,
    /// The move of each folder, by its live inode.
    pub folders: HashMap<u64, usize>,
    /// The live inodes of deleted folders.
    restored: HashMap<u64, Result<u64, Problem>>,
    /// The moves that fail with each move. Without a reason of their own, they have its problem.
    dependents: HashMap<usize, Vec<(usize, Option<&'static str>)>>,
    pub resets: Vec<Task>,
    problems: Vec<(Change, Problem)>,
    /// The inodes in the archive whose attributes cannot be reset.
    not_reset: Vec<u64>,
}

impl<'a> Planner<'a> {
    pub fn decide(
        changes: &'a Changes,
        live: &'a Live,
        history: &'a History,
        staged: &'a Staged,
    ) -> Self {
        let mut planner = Planner {
            changes,
            live,
            history,
            staged,
            moves: Vec::new(),
            leaving: HashMap::new(),
            arriving: HashMap::new(),
            folders: HashMap::new(),
            restored: HashMap::new(),
            dependents: HashMap::new(),
            resets: Vec::new(),
            problems: Vec::new(),
            not_reset: Vec::new(),
        };
        let successors: HashSet<_> = live.successors.values().copied().collect();
        for item in &changes.items {
            planner.add_move(item, &successors);
        }
        for position in 0..planner.moves.len() {
            planner.check_destination(position);
        }
        for position in 0..planner.moves.len() {
            planner.check_contents(position);
        }
        planner.keep_only_copies();
        planner.spread((0..planner.moves.len()).collect());
        while let Some(position) = planner.find_loop() {
            planner.block(position, Problem::Kept(INSIDE_ITSELF));
            planner.spread(vec![position]);
        }
        planner.add_resets();
        planner.merge_folders();
        planner.list_later_work();
        planner
    }

    /// What is not staged yet.
    pub fn needs(&self) -> Vec<Need> {
        (self.moves.iter().enumerate())
            .filter(|(_, it)| it.is_restore() && !self.staged.contains_key(&it.item.key))
            .filter(|(_, it)| matches!(it.state, Ok(true) | Err(Problem::Unreadable)))
            .map(|(item, it)| Need {
                item,
                link: it.link.clone(),
            })
            .collect()
    }

    /// Where the item with this key waits while it has no name in the volume.
    pub fn staged_place(&self, key: u64) -> Place {
        match self.staged.get(&key) {
            Some(Ok((_, place))) => place.clone(),
            _ => Place::staged(key),
        }
    }

    /// What is not undone, once for each path.
    pub fn problems(&self) -> Vec<(Change, Problem)> {
        let of_moves = (self.moves.iter().enumerate()).filter_map(|(position, it)| {
            let problem = it.state.clone().err()?;
            (!self.is_replaced(position)).then(|| (self.change(position), problem))
        });
        let mut seen = HashSet::new();
        of_moves
            .chain(self.problems.iter().cloned())
            .filter(|(change, problem)| {
                !matches!(problem, Problem::Kept(_)) || seen.insert(change.path.clone())
            })
            .collect()
    }

    /// See [`Plan::unfinished`](super::plan::Plan::unfinished).
    pub fn unfinished(&self) -> BTreeSet<u64> {
        let blocked = self.moves.iter().filter(|it| it.state.is_err());
        (blocked.map(|it| it.object.inode))
            .chain(self.not_reset.iter().copied())
            .collect()
    }

    /// See [`Plan::changed_later`](super::plan::Plan::changed_later).
    pub fn changed_later(&self) -> BTreeSet<u64> {
        let linked = self.moves.iter().filter_map(|it| {
            let inode = self.live.successor(it.object.inode);
            let seen = self.live.having(it.link.as_ref()?, inode)?;
            (!self.is_unchanged(it.object, &seen)).then_some(inode)
        });
        linked.collect()
    }

    /// Whether a move only makes room for a restored name. The line of that stands for both.
    pub fn is_replaced(&self, position: usize) -> bool {
        let own = &self.moves[position];
        let next = own.from.as_ref().and_then(|slot| self.arriving.get(slot));
        own.is_aside() && next.is_some_and(|next| self.moves[*next].is_restore())
    }

    pub fn change(&self, position: usize) -> Change {
        let own = &self.moves[position];
        let mut change = own.item.change(own.stamp.length);
        let previous = own.to.as_ref().and_then(|slot| self.leaving.get(slot));
        if previous.is_some_and(|it| self.is_replaced(*it) && !self.moves[*it].is_skipped()) {
            change.action = Action::Replace;
        }
        change
    }

    /// A folder and those above it, after the undo. In a loop, each appears once.
    pub fn ancestors(&self, folder: u64) -> Vec<u64> {
        let (mut chain, mut seen, mut next) = (Vec::new(), HashSet::new(), Some(folder));
        while let Some(folder) = next.filter(|folder| seen.insert(*folder)) {
            chain.push(folder);
            let moved = self.active_folder(folder).and_then(|it| it.to.as_ref());
            let slot = moved.or_else(|| self.live.located(folder)?.slot.as_ref());
            next = slot.map(|slot| slot.folder);
        }
        chain
    }

    pub fn active_folder(&self, inode: u64) -> Option<&Move<'a>> {
        let own = &self.moves[*self.folders.get(&inode)?];
        own.is_active().then_some(own)
    }

    /// The live inode of a folder of the archive.
    fn folder(&self, archived: u64) -> Result<u64, Problem> {
        let inode = self.live.successor(archived);
        let known = self.changes.folders.get(&inode);
        match (self.live.folders.get(&inode), self.restored.get(&inode)) {
            (Some(Ok(_)), _) => Ok(inode),
            (_, Some(restored)) => restored.clone(),
            (Some(Err(problem)), None) => Err(problem.clone()),
            _ if known.is_some_and(|it| it.is_current) => Err(Problem::Failed(UNREACHABLE.into())),
            _ => Err(Problem::Kept(FOLDER_GONE)),
        }
    }

    /// The attributes of an object under a name that the burst left.
    fn find(&self, object: &Object, slot: &Slot) -> Result<Seen, Problem> {
        self.folder(slot.folder)?;
        match self.live.entries.get(slot).cloned().transpose()? {
            Some(seen) if seen.stamp.inode == self.live.successor(object.inode) => Ok(seen),
            Some(_) => Err(Problem::Kept(OCCUPIED)),
            None => Err(Problem::Kept(MOVED)),
        }
    }

    fn is_unchanged(&self, object: &Object, seen: &Seen) -> bool {
        // The history of the original says nothing about its copy, unless it ends at the point in time that was copied.
        let inode = seen.stamp.inode;
        let is_comparable = !object.has_other_changes
            || (inode != object.inode && !self.history.returned.contains_key(&object.inode));
        let Some(after) = object.after.as_ref().filter(|_| is_comparable) else {
            return false;
        };
        if object.kind == Kind::Folder {
            return seen.stamp.access() == after.stamp.access();
        }
        let is_same = seen.stamp
            == Stamp {
                inode,
                ..after.stamp
            };
        is_same && (self.history.explains(seen) || object.changed == Some(seen.changed))
    }

    fn add_move(&mut self, item: &'a Item, successors: &HashSet<u64>) {
        let (object, position) = (self.changes.object(item), self.moves.len());
        let version = match &item.from {
            Some(_) => &object.after,
            None => &object.before,
        };
        let mut new = Move {
            item,
            object,
            from: item.from.as_ref().map(|name| self.live.slot(&name.slot)),
            to: None,
            stamp: version.as_ref().map(|it| it.stamp).unwrap_or_default(),
            link: None,
            state: Ok(false),
        };
        let is_settled = self.history.settled.contains(&item.key);
        if !(is_settled || new.is_aside() && successors.contains(&object.inode)) {
            new.state = self.examine(&mut new);
        }
        if new.stamp.is_folder && !new.is_skipped() {
            self.folders.insert(new.stamp.inode, position);
            if new.is_restore() {
                let inode = new.state.clone().map(|_| new.stamp.inode);
                self.restored.insert(object.inode, inode);
            }
        }
        if let Some(slot) = new.from.clone().filter(|_| !is_settled) {
            self.leaving.insert(slot, position);
        }
        self.moves.push(new);
    }

    /// Looks at one item alone, and returns whether there is something to do.
    fn examine(&self, new: &mut Move<'_>) -> Result<bool, Problem> {
        let (object, live) = (new.object, self.live);
        let to = new.item.to.as_ref().map(|name| {
            let folder = self.folder(name.slot.folder);
            folder.map(|folder| Slot::new(folder, &name.slot.name.0))
        });
        new.to = to.clone().and_then(Result::ok);
        let is_back = |slot: &Slot| live.having(slot, live.successor(object.inode)).is_some();
        if !object.is_overwritten && new.to.as_ref().is_some_and(is_back) {
            return Ok(false);
        }
        if let Some(from) = &new.from {
            if to.is_none() && object.changed.is_none() && !live.entries.contains_key(from) {
                return Ok(false);
            }
            let seen = self.find(object, from)?;
            if !self.is_unchanged(object, &seen) {
                return Err(Problem::Kept(CHANGED));
            }
            new.stamp = seen.stamp;
        } else {
            if new.stamp.is_folder && live.located(live.successor(object.inode)).is_some() {
                return Ok(false);
            }
            let [_, left] = object.names();
            let mut slots = left.iter().map(|name| live.slot(&name.slot));
            new.link = slots
                .find(|slot| !object.is_overwritten && is_back(slot))
                .or_else(|| self.restored_name(object));
            if let Some(staged) = self.staged.get(&new.item.key) {
                new.stamp = staged.as_ref().map_err(Clone::clone)?.0;
            }
        }
        to.transpose().map(|_| true)
    }

    /// A name under which an earlier round has restored a file, if that is unchanged.
    fn restored_name(&self, object: &Object) -> Option<Slot> {
        let may_exist = object.kind != Kind::Folder && !self.history.settled.is_empty();
        let before = object.before.as_ref().filter(|_| may_exist)?;
        let is_settled = |key| self.history.settled.contains(&key);
        (before.names.iter())
            .filter(|name| is_settled(key_of(object.inode, [None, Some(*name)])))
            .map(|name| self.live.slot(&name.slot))
            .find(|slot| {
                let Some(Ok(seen)) = self.live.entries.get(slot) else {
                    return false;
                };
                let inode = seen.stamp.inode;
                self.history.explains(seen)
                    && seen.stamp
                        == (Stamp {
                            inode,
                            ..before.stamp
                        })
            })
    }

    fn block(&mut self, position: usize, problem: Problem) {
        if self.moves[position].is_active() {
            self.moves[position].state = Err(problem);
        }
    }

    fn depend(&mut self, position: usize, on: usize, reason: Option<&'static str>) {
        let dependents = self.dependents.entry(on).or_default();
        dependents.push((position, reason));
    }

    fn check_destination(&mut self, position: usize) {
        let (own, live) = (&self.moves[position], self.live);
        let Some(slot) = own.to.clone().filter(|_| !own.is_skipped()) else {
            return;
        };
        let (is_restore, stamp) = (own.is_restore(), own.stamp);
        if *self.arriving.entry(slot.clone()).or_insert(position) != position {
            self.block(position, Problem::Kept(OCCUPIED));
            return;
        }
        if let Some(folder) = self.folders.get(&slot.folder).copied()
            && self.moves[folder].is_restore()
        {
            self.depend(position, folder, Some(FOLDER_KEPT));
        }
        let previous = self.leaving.get(&slot).copied();
        let is_replacement = is_restore && previous.is_some_and(|it| self.moves[it].is_aside());
        match live.entries.get(&slot) {
            None if is_replacement => self.block(position, Problem::Kept(MOVED)),
            None => {}
            Some(Err(problem)) => self.block(position, problem.clone()),
            Some(Ok(seen)) => {
                let inode = seen.stamp.inode;
                let occupant = previous.filter(|it| {
                    let other = &self.moves[*it];
                    live.successor(other.object.inode) == inode && !other.is_skipped()
                });
                if let Some(occupant) = occupant {
                    self.depend(position, occupant, (!is_replacement).then_some(OCCUPIED));
                    if self.moves[occupant].is_aside() {
                        self.depend(occupant, position, Some(NOT_REPLACED));
                    }
                } else if is_restore && seen.stamp == (Stamp { inode, ..stamp }) {
                    // It was probably recovered in another way. But some tools give all files one modification time.
                    if !stamp.is_folder && !self.history.explains(seen) {
                        self.keep(Action::Restore, &live.path(&slot), LOOKS_RECOVERED);
                    }
                    self.moves[position].state = Ok(false);
                } else {
                    self.block(position, Problem::Kept(OCCUPIED));
                }
            }
        }
    }

    /// A folder is moved aside only if everything in it goes with it or elsewhere.
    fn check_contents(&mut self, position: usize) {
        let (own, live) = (&self.moves[position], self.live);
        if !(own.is_active() && own.is_aside() && own.stamp.is_folder) {
            return;
        }
        let slots = match live.listings.get(&own.stamp.inode) {
            Some(Ok(slots)) => slots,
            Some(Err(problem)) => return self.block(position, problem.clone()),
            None => return self.block(position, Problem::Kept(MOVED)),
        };
        for slot in slots {
            match self.leaving.get(slot).copied() {
                Some(inner) if !self.moves[inner].is_skipped() => {
                    self.depend(position, inner, Some(HAS_KEPT));
                }
                _ => {
                    self.block(position, Problem::Kept(HAS_KEPT));
                    self.keep(Action::MoveAside, &live.path(slot), LATER);
                }
            }
        }
    }

    /// If `a.txt` is lost, `a.txt.gz` or `a.locked` stays where its owner finds it.
    fn keep_only_copies(&mut self) {
        let (mut inodes, mut names) = (HashSet::new(), HashSet::new());
        for lost in self.moves.iter().filter(|it| it.is_restore()) {
            if matches!(lost.state, Err(Problem::Contents(_) | Problem::Failed(_))) {
                inodes.insert(lost.object.inode);
                if let Some(slot) = &lost.to {
                    names.extend([slot.clone(), without_extension(slot)]);
                }
            }
        }
        for position in 0..self.moves.len() {
            let own = &self.moves[position];
            let is_derived = |slot: &Slot| {
                own.object.before.is_none()
                    && !self.arriving.contains_key(slot)
                    && names.contains(&without_extension(slot))
            };
            if own.is_aside()
                && (inodes.contains(&own.object.inode) || own.from.as_ref().is_some_and(is_derived))
            {
                self.block(position, Problem::Kept(ONLY_COPY));
            }
        }
    }

    /// Blocks what depends on those of these moves that are blocked.
    fn spread(&mut self, mut waiting: Vec<usize>) {
        while let Some(position) = waiting.pop() {
            let Err(problem) = self.moves[position].state.clone() else {
                continue;
            };
            for (dependent, reason) in self.dependents.remove(&position).unwrap_or_default() {
                let own = reason.filter(|_| problem != Problem::Unreadable);
                self.block(dependent, own.map_or(problem.clone(), Problem::Kept));
                waiting.push(dependent);
            }
        }
    }

    fn find_loop(&self) -> Option<usize> {
        self.moves.iter().position(|it| {
            let is_inside = |parent| self.ancestors(parent).contains(&it.stamp.inode);
            it.is_active() && it.new_parent().is_some_and(is_inside)
        })
    }

    fn add_resets(&mut self) {
        let (changes, live) = (self.changes, self.live);
        for object in changes.objects.iter().filter(|it| !it.is_overwritten) {
            let (Some(before), Some(after)) = (&object.before, &object.after) else {
                continue;
            };
            let (key, to) = (key_of(object.inode, [None, None]), before.stamp);
            let extended = Extended::between(&after.extended, &before.extended);
            let is_needed = |now: &Stamp| {
                let has_wrong_time = now.modified == after.stamp.modified
                    && now.modified != to.modified
                    && !to.is_folder;
                now.access() != to.access() || has_wrong_time || !extended.is_empty()
            };
            if !is_needed(&after.stamp) || self.history.settled.contains(&key) {
                continue;
            }
            let names = after.names.iter().chain(&before.names);
            let mut slots: Vec<_> = names.map(|name| self.expected(&name.slot)).collect();
            slots.dedup();
            let inode = live.successor(object.inode);
            let found = match live.located(inode) {
                Some(folder) => Ok(folder.seen),
                None => match slots.iter().find_map(|it| live.having(it, inode)) {
                    Some(seen) => Ok(seen),
                    None => self.find(object, &slots[0]),
                },
            };
            let change = line(Action::Reset, &before.names[0].path);
            let problem = match found {
                Err(problem) => problem,
                Ok(seen) if !is_needed(&seen.stamp) => continue,
                Ok(seen) if self.is_unchanged(object, &seen) => {
                    let reset = Reset {
                        slots,
                        from: seen.stamp,
                        to,
                        extended,
                    };
                    self.add_reset(key, vec![[object.inode, inode]], change, reset);
                    continue;
                }
                Ok(_) => Problem::Kept(CHANGED),
            };
            self.not_reset.push(object.inode);
            self.problems.push((change, problem));
        }
    }

    /// The name that stands for one of the archive, once the folders are restored.
    fn expected(&self, slot: &Slot) -> Slot {
        let folder = self.folder(slot.folder).unwrap_or(slot.folder);
        Slot::new(folder, &slot.name.0)
    }

    fn add_reset(&mut self, key: u64, objects: Vec<[u64; 2]>, change: Change, reset: Reset) {
        self.resets.push(Task {
            keys: vec![key],
            objects,
            changes: vec![change],
            work: Work::Reset(Box::new(reset)),
        });
    }

    /// The successor of a deleted folder gets its attributes if the burst has created it.
    fn merge_folders(&mut self) {
        let (changes, live) = (self.changes, self.live);
        let added: HashMap<_, _> = changes
            .folder_items()
            .filter(|(item, _)| item.to.is_none())
            .map(|(item, inode)| (inode, changes.object(item)))
            .collect();
        for (item, inode) in changes.folder_items() {
            let successor = live.successors.get(&inode).and_then(|it| live.located(*it));
            let (Some(folder), Some(before)) = (successor, &changes.object(item).before) else {
                continue;
            };
            if item.from.is_some() || self.history.settled.contains(&item.key) {
                continue;
            }
            let from = folder.seen.stamp;
            let Some(after) = (added.get(&from.inode))
                .filter(|it| self.is_unchanged(it, &folder.seen))
                .and_then(|it| it.after.as_ref())
            else {
                self.keep(Action::Restore, &folder.path, RECREATED);
                continue;
            };
            let reset = Reset {
                slots: Vec::new(),
                from,
                to: Stamp {
                    inode: from.inode,
                    ..before.stamp
                },
                extended: Extended::between(&after.extended, &before.extended),
            };
            if reset.from.access() != reset.to.access() || !reset.extended.is_empty() {
                self.add_reset(
                    item.key,
                    Vec::new(),
                    line(Action::Reset, &folder.path),
                    reset,
                );
            }
        }
    }

    /// Lists later work that is in nobody's way, but explains why the result differs from the state before the burst.
    fn list_later_work(&mut self) {
        let (changes, live) = (self.changes, self.live);
        for (folder, path) in &live.later {
            if self.active_folder(*folder).is_some() {
                self.keep(Action::MoveAside, path, LATER_INSIDE);
            }
        }
        let moved: HashSet<_> = changes.folder_items().map(|(_, inode)| inode).collect();
        for (inode, folder) in &changes.folders {
            if let (Some(after), Some(now)) = (&folder.after, live.located(*inode))
                && now.slot.as_ref().is_some_and(|slot| *slot != after.slot)
                && !moved.contains(inode)
            {
                let change = Change {
                    from: Some(now.path.to_string()),
                    ..line(Action::Rename, &after.path)
                };
                let reason =
                    "the folder was renamed after the burst, and is repaired under its new name";
                self.problems.push((change, Problem::Kept(reason)));
            }
        }
    }

    fn keep(&mut self, action: Action, path: &VolumePath, reason: &'static str) {
        self.problems
            .push((line(action, path), Problem::Kept(reason)));
    }
}

fn line(action: Action, path: &VolumePath) -> Change {
    Change {
        action,
        path: path.to_string(),
        from: None,
        bytes: 0,
    }
}

fn without_extension(slot: &Slot) -> Slot {
    let name = &slot.name.0;
    let dot = name.iter().rposition(|byte| *byte == b'.');
    let end = dot.filter(|dot| *dot > 0).unwrap_or(name.len());
    Slot::new(slot.folder, &name[..end])
}
