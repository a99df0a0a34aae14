//! What the mount shows of the files of a burst. It may be newer than the archive.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::{self, ErrorKind};

use pitr_volume::path::VolumePath;

use super::UNDO_FOLDER;
use super::changes::Changes;
use super::links::Links;
use super::mounted::{Mounted, Seen};
use super::plan::{Place, Problem, Slot, Stamp, Time};
use super::planner::History;

/// The names in renamed folders among which later files are looked for. Those are safe anyway, and only listed.
const MAX_WALKED_NAMES: usize = 10_000;

/// A folder that was found.
#[derive(Clone, Debug)]
pub(super) struct Located {
    /// `None` for the mount point.
    pub slot: Option<Slot>,
    pub path: VolumePath,
    pub seen: Seen,
}

/// See the module. What does not exist has no entry.
#[derive(Default)]
pub(super) struct Live {
    pub folders: HashMap<u64, Result<Located, Problem>>,
    pub entries: HashMap<Slot, Result<Seen, Problem>>,
    /// Everything in the folders that the burst added.
    pub listings: HashMap<u64, Result<Vec<Slot>, Problem>>,
    /// What stands for an inode that is gone: a new folder with its name, or the copy that another undo has restored.
    pub successors: HashMap<u64, u64>,
    /// Files that were changed after the burst, each with a folder above it that the burst renamed.
    pub later: Vec<(u64, VolumePath)>,
}

impl Live {
    pub fn observe(mount: &Mounted, changes: &Changes, history: &History) -> io::Result<Self> {
        mount.forget_all();
        let mut live = Live::default();
        // The undo of a later burst may have restored the folders that this one left.
        for (inode, folder) in &changes.folders {
            let copy = history.returned.get(inode).map(|it| it.inode);
            if let Some(copy) = copy.filter(|copy| copy != inode && folder.after.is_some()) {
                live.successors.insert(*inode, copy);
            }
        }
        for (inode, folder) in &changes.folders {
            for slot in &folder.slots {
                mount.add_place(*inode, Place::Volume(slot.clone()));
                mount.add_place(live.successor(*inode), Place::Volume(live.slot(slot)));
            }
        }
        let inodes: Vec<_> = mount.places().into_keys().collect();
        let found = mount.in_parallel(&inodes, |inode| locate(mount, *inode))?;
        for (inode, found) in inodes.into_iter().zip(found) {
            live.folders.extend(found.map(|found| (inode, found)));
        }
        live.successors
            .retain(|_, copy| live.folders.contains_key(copy));
        live.find_successors(mount, changes);
        live.list_added_folders(mount, changes)?;
        live.read_entries(mount, changes)?;
        live.find_copies(changes, &history.touched);
        live.find_later_files(mount, changes);
        mount.check_running()?;
        Ok(live)
    }

    pub fn located(&self, folder: u64) -> Option<&Located> {
        self.folders.get(&folder)?.as_ref().ok()
    }

    /// The inode that stands for one of the archive.
    pub fn successor(&self, inode: u64) -> u64 {
        self.successors.get(&inode).copied().unwrap_or(inode)
    }

    /// The name that stands for one of the archive.
    pub fn slot(&self, slot: &Slot) -> Slot {
        Slot::new(self.successor(slot.folder), &slot.name.0)
    }

    pub fn path(&self, slot: &Slot) -> VolumePath {
        let folder = self.located(slot.folder).map(|it| it.path.clone());
        folder.unwrap_or_default().join(&slot.name.0)
    }

    /// Returns the attributes of a name if it stands for this inode.
    pub fn having(&self, slot: &Slot, inode: u64) -> Option<Seen> {
        let seen = self.entries.get(slot)?.as_ref().ok()?;
        (seen.stamp.inode == inode).then_some(*seen)
    }

    /// Whether the mount has something exactly as it was before the burst changed it.
    pub fn shows_past(&self, changes: &Changes) -> bool {
        changes.objects.iter().any(|object| {
            let [before, _] = object.names();
            (before.iter())
                .filter_map(|name| self.having(&name.slot, object.inode))
                .any(|seen| object.outdated == Some(seen.changed))
        })
    }

    /// Programs create a missing folder again. The lost files then belong into the new one.
    fn find_successors(&mut self, mount: &Mounted, changes: &Changes) {
        let taken: HashSet<_> = changes
            .folder_items()
            .filter_map(|(item, inode)| item.is_rename().then_some(inode))
            .chain(self.successors.values().copied())
            .collect();
        let in_burst = (changes.folder_items())
            .filter(|(item, _)| item.from.is_none())
            .filter_map(|(item, inode)| Some((item.to.as_ref()?, inode, false)));
        let moved: HashSet<_> = changes.folder_items().map(|(_, inode)| inode).collect();
        let later = (changes.folders.iter())
            .filter(|(inode, folder)| !folder.is_current && !moved.contains(*inode))
            .filter_map(|(inode, folder)| Some((folder.after.as_ref()?, *inode, true)));
        let mut deleted: Vec<_> = in_burst.chain(later).collect();
        deleted.sort_by(|a, b| a.0.path.cmp(&b.0.path));
        for (to, inode, is_later) in deleted {
            if self.located(self.successor(inode)).is_none()
                && let parent = self.successor(to.slot.folder)
                && self.located(parent).is_some()
                && let Ok(Some(parent)) = mount.folder(parent)
                && let Ok(Some(folder)) = mount.subfolder(&parent, &to.slot.name.0)
                && !taken.contains(&folder.inode)
                && !(is_later && changes.folders.contains_key(&folder.inode))
                && let Some(found) = locate(mount, folder.inode)
            {
                self.successors.insert(inode, folder.inode);
                self.folders.insert(folder.inode, found);
            }
        }
    }

    fn list_added_folders(&mut self, mount: &Mounted, changes: &Changes) -> io::Result<()> {
        let added: Vec<_> = changes
            .folder_items()
            .map(|(item, inode)| (item, self.successor(inode)))
            .filter(|(item, inode)| item.to.is_none() && self.located(*inode).is_some())
            .map(|(_, inode)| inode)
            .collect();
        let list = |inode: &u64| -> io::Result<Vec<Slot>> {
            let names = mount.folder(*inode)?.ok_or(ErrorKind::NotFound)?.names()?;
            Ok(names.iter().map(|it| Slot::new(*inode, &it.0)).collect())
        };
        for (inode, listing) in added.iter().zip(mount.in_parallel(&added, list)?) {
            let listing = listing.map_err(|error| problem_of(mount, &error));
            self.listings.insert(*inode, listing);
        }
        Ok(())
    }

    fn read_entries(&mut self, mount: &Mounted, changes: &Changes) -> io::Result<()> {
        let names =
            (changes.objects.iter()).flat_map(|object| object.names().into_iter().flatten());
        let slots: BTreeSet<_> = names
            .map(|name| self.slot(&name.slot))
            .filter(|slot| !slot.name.0.is_empty() && self.located(slot.folder).is_some())
            .collect();
        let slots = Vec::from_iter(slots);
        let links = Links::read(mount)?;
        let read = |slot: &Slot| -> io::Result<Option<Seen>> {
            let folder = mount.folder(slot.folder)?.ok_or(ErrorKind::NotFound)?;
            let found = mount.stat(&folder, &slot.name.0)?;
            Ok(found.map(|seen| Seen {
                changed: links.changed(&seen),
                ..seen
            }))
        };
        let found = mount.in_parallel(&slots, read)?;
        for (slot, seen) in slots.into_iter().zip(found) {
            let seen = seen.map_err(|error| problem_of(mount, &error)).transpose();
            self.entries.extend(seen.map(|seen| (slot, seen)));
        }
        Ok(())
    }

    /// The undo of a later burst may have restored what this one left.
    fn find_copies(&mut self, changes: &Changes, touched: &HashMap<u64, Time>) {
        let versions = changes.objects.iter().filter_map(|it| it.after.as_ref());
        let known: HashSet<_> = changes.objects.iter().map(|object| object.inode).collect();
        for after in versions.filter(|after| !after.stamp.is_folder) {
            let copy = after.names.iter().find_map(|name| {
                let seen = self.entries.get(&self.slot(&name.slot))?.as_ref().ok()?;
                let inode = seen.stamp.inode;
                let is_same = seen.stamp
                    == Stamp {
                        inode,
                        ..after.stamp
                    };
                (is_same && touched.contains_key(&inode) && !known.contains(&inode))
                    .then_some(inode)
            });
            self.successors
                .extend(copy.map(|copy| (after.stamp.inode, copy)));
        }
    }

    fn find_later_files(&mut self, mount: &Mounted, changes: &Changes) {
        let known: HashSet<_> = changes.objects.iter().map(|object| object.inode).collect();
        let mut walked = 0;
        for (item, inode) in changes.folder_items() {
            if item.is_rename()
                && walked < MAX_WALKED_NAMES
                && let Ok(Some(top)) = mount.folder(inode)
            {
                // The rename does not depend on the result.
                let _ = mount.walk(top, MAX_WALKED_NAMES - walked, |folder, name, seen| {
                    walked += 1;
                    if !seen.stamp.is_folder
                        && seen.changed > changes.ended
                        && !known.contains(&seen.stamp.inode)
                    {
                        self.later.push((inode, folder.path.join(name)));
                    }
                    name != UNDO_FOLDER.as_bytes()
                });
            }
        }
    }
}

fn locate(mount: &Mounted, inode: u64) -> Option<Result<Located, Problem>> {
    let find = || -> io::Result<Option<Located>> {
        let Some(folder) = mount.folder(inode)?.filter(|folder| !folder.is_own) else {
            return Ok(None);
        };
        Ok(Some(Located {
            slot: folder.slot.clone(),
            path: folder.path.clone(),
            seen: mount.stat_of(&folder)?,
        }))
    };
    find()
        .map_err(|error| problem_of(mount, &error))
        .transpose()
}

fn problem_of(mount: &Mounted, error: &io::Error) -> Problem {
    if error.kind() == ErrorKind::PermissionDenied && !mount.may_change {
        Problem::Unreadable
    } else {
        Problem::Failed(error.to_string())
    }
}
