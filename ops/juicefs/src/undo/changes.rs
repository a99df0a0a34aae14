//! What a burst did to its files and folders, and the items in which that is taken back.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;
use xxhash_rust::xxh3::Xxh3;

use super::plan::{Action, Change, Slot, Stamp, Time};
use crate::model::tree::ExtendedAttributes;

/// One name of an inode at a point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub slot: Slot,
    pub path: VolumePath,
}

/// An inode at a point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub stamp: Stamp,
    pub extended: ExtendedAttributes,
    /// At least one.
    pub names: Vec<Name>,
}

/// A file or folder of the burst.
#[derive(Clone, Debug)]
pub(super) struct Object {
    pub inode: u64,
    pub kind: Kind,
    /// Before the burst, and at its end.
    pub before: Option<Version>,
    pub after: Option<Version>,
    /// The burst changed its contents in place.
    pub is_overwritten: bool,
    /// The archive shows that other work changed its contents or extended attributes.
    pub has_other_changes: bool,
    /// Its change time at the end of the archive; `None` if it is deleted there.
    pub changed: Option<Time>,
    /// Its change time before the burst, if the live volume cannot have that any more.
    pub outdated: Option<Time>,
    /// Its change time at the end of the archive, if the burst deleted it and it still has its earlier contents there.
    pub deleted_intact: Option<Time>,
}

impl Object {
    /// Its names before the burst, and at its end.
    pub fn names(&self) -> [&[Name]; 2] {
        [&self.before, &self.after].map(|version| match version {
            Some(version) => &version.names[..],
            None => &[][..],
        })
    }

    /// A file that was overwritten gets a new inode, so none of its names is kept or renamed.
    fn items(&self, object: usize) -> Vec<Item> {
        let only_in = |names: &[Name], others: &[Name]| -> Vec<Name> {
            let others: HashSet<_> = others.iter().map(|name| &name.slot).collect();
            let is_changed = |name: &&Name| self.is_overwritten || !others.contains(&name.slot);
            names.iter().filter(is_changed).cloned().collect()
        };
        let item = |from: Option<Name>, to: Option<Name>| Item {
            key: key_of(self.inode, [from.as_ref(), to.as_ref()]),
            object,
            from,
            to,
        };
        let [before, after] = self.names();
        let (mut items, mut gone) = (Vec::new(), Vec::new());
        let mut new: BTreeMap<_, _> = (only_in(after, before).into_iter())
            .map(|name| (name.path.clone(), name))
            .collect();
        // The same path in a folder that was created again may be the right name already.
        for name in only_in(before, after) {
            if !self.is_overwritten && new.contains_key(&name.path) {
                items.push(item(new.remove(&name.path), Some(name)));
            } else {
                gone.push(name);
            }
        }
        let mut new = Vec::from_iter(new.into_values());
        for name in gone {
            let from = new.pop_if(|_| !self.is_overwritten);
            items.push(item(from, Some(name)));
        }
        items.extend(new.into_iter().map(|name| item(Some(name), None)));
        items
    }
}

/// Identifies an item in the journal. Without names, it stands for the attributes of the inode.
pub(super) fn key_of(inode: u64, names: [Option<&Name>; 2]) -> u64 {
    let mut digest = Xxh3::new();
    digest.update(&inode.to_le_bytes());
    for name in names {
        if let Some(Name { slot, .. }) = name {
            digest.update(&slot.folder.to_le_bytes());
            digest.update(&slot.name.0);
        }
        digest.update(b"/");
    }
    digest.digest()
}

/// A name that has to come back, to go, or to become another one.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub key: u64,
    /// A position in [`Changes::objects`].
    pub object: usize,
    /// The name that the burst left; `None` if a name is restored.
    pub from: Option<Name>,
    /// The name before the burst; `None` if a name is moved aside.
    pub to: Option<Name>,
}

impl Item {
    pub fn path(&self) -> Option<&VolumePath> {
        let name = self.to.as_ref().or(self.from.as_ref());
        name.map(|name| &name.path)
    }

    pub fn is_rename(&self) -> bool {
        self.from.is_some() && self.to.is_some()
    }

    pub fn change(&self, bytes: u64) -> Change {
        let (action, from) = match (&self.from, &self.to) {
            (None, _) => (Action::Restore, None),
            (_, None) => (Action::MoveAside, None),
            (Some(from), Some(_)) => (Action::Rename, Some(from.path.to_string())),
        };
        Change {
            action,
            path: self.path().map(ToString::to_string).unwrap_or_default(),
            from,
            bytes,
        }
    }
}

/// A folder of the burst, or one above any of its files.
#[derive(Clone, Debug, Default)]
pub(super) struct Folder {
    /// Where it was, in the order of time.
    pub slots: Vec<Slot>,
    /// Its name at the end of the burst.
    pub after: Option<Name>,
    /// It exists at the end of the archive.
    pub is_current: bool,
    /// Its modification time before the burst, and at its end.
    pub modified: [Option<Time>; 2],
}

/// See the module.
pub(super) struct Changes {
    pub objects: Vec<Object>,
    /// Sorted by path, so a folder is restored before what was in it.
    pub items: Vec<Item>,
    pub folders: BTreeMap<u64, Folder>,
    /// The end of the burst.
    pub ended: Time,
}

impl Changes {
    pub fn new(objects: Vec<Object>, folders: BTreeMap<u64, Folder>, ended: Time) -> Self {
        let mut items: Vec<_> = (objects.iter().enumerate())
            .flat_map(|(position, object)| object.items(position))
            .collect();
        items.sort_by(|a, b| a.path().cmp(&b.path()));
        Changes {
            objects,
            items,
            folders,
            ended,
        }
    }

    /// Takes the inodes that another undo has returned to an earlier point in time from `earlier`, which describes the burst as if the
    /// archive ended then. What happened to them afterwards is undone already, whether it was a part of this burst or not.
    pub fn rewind(self, earlier: Changes, is_returned: impl Fn(u64) -> bool) -> Self {
        let (mut objects, mut folders) = (self.objects, self.folders);
        objects.retain(|it| !is_returned(it.inode));
        objects.extend(
            earlier
                .objects
                .into_iter()
                .filter(|it| is_returned(it.inode)),
        );
        for (inode, folder) in earlier.folders {
            let known = folders.entry(inode).or_insert_with(|| folder.clone());
            if is_returned(inode) {
                known.slots.extend(folder.slots);
                (known.after, known.modified) = (folder.after, folder.modified);
            }
        }
        Changes::new(objects, folders, self.ended)
    }

    /// Omits the added files whose names nothing else needs.
    pub fn keep_added(&mut self) {
        let needed = self.items.iter().filter_map(|item| item.to.clone());
        let (slots, paths): (HashSet<_>, HashSet<_>) = needed.map(|it| (it.slot, it.path)).unzip();
        let is_needed = |name: &Name| slots.contains(&name.slot) || paths.contains(&name.path);
        self.items.retain(|item| {
            self.objects[item.object].before.is_some() || item.from.as_ref().is_some_and(is_needed)
        });
    }

    /// Omits the files that are unchanged copies of lost ones, under the same paths. `copies`: see
    /// [`History::copy_at`](super::planner::History::copy_at).
    pub fn without_copies(self, copies: &HashMap<u64, (u64, Time)>) -> Self {
        let by_inode: HashMap<_, _> = self.objects.iter().map(|it| (it.inode, it)).collect();
        let paths =
            |names: &[Name]| -> BTreeSet<_> { names.iter().map(|it| it.path.clone()).collect() };
        let unchanged_copy = |lost: &Object| {
            let (inode, until) = *copies.get(&lost.inode)?;
            let copy = by_inode.get(&inode).filter(|it| it.kind != Kind::Folder)?;
            let (old, new) = (lost.before.as_ref()?, copy.after.as_ref()?);
            let is_same = new.stamp == Stamp { inode, ..old.stamp }
                && new.extended == old.extended
                && paths(&new.names) == paths(&old.names);
            (is_same && copy.changed? <= until).then_some(inode)
        };
        let unchanged: HashSet<_> = self.objects.iter().filter_map(unchanged_copy).collect();
        let mut objects = self.objects;
        objects.retain(|object| !unchanged.contains(&object.inode));
        Changes::new(objects, self.folders, self.ended)
    }

    pub fn object(&self, item: &Item) -> &Object {
        &self.objects[item.object]
    }

    /// The items of folders, each with its inode.
    pub fn folder_items(&self) -> impl Iterator<Item = (&Item, u64)> {
        self.items.iter().filter_map(|item| {
            let object = self.object(item);
            (object.kind == Kind::Folder).then_some((item, object.inode))
        })
    }
}
