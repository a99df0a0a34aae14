//! Turns the changed keys of a volume into changes of its files.
//!
//! Applied together, they turn the first tree into the second. What is deleted or moved away has its first path, and everything else
//! its second. What is in a moved folder moves with it.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::comparison::{Comparison, PairScan};
use pitr_queries::scan::Entry;
use pitr_volume::keys::{self, Attributes, Key, Kind, Part, TRASH_INODE};
use pitr_volume::path::VolumePath;

use super::{Change, Difference, FileDifference, newest, trees, values};
use crate::model::names::{Name, Names};

/// Compares one volume at two points in time.
pub(super) struct FileChanges<'a> {
    comparison: Comparison<'a>,
    volume: String,
    names: [Names<'a>; 2],
    /// The inode whose keys are being read.
    inode: Option<ChangedInode>,
    /// Of the inodes in one page of keys.
    renames: HashMap<u64, Rc<Renames>>,
    /// Folders that have entered or left the tree with names in them: from the trash, or as a clone. Their keys may be unchanged.
    pending: Vec<u64>,
    pending_scan: Option<PairScan<'a>>,
}

/// What changed in the keys of an inode, which are adjacent.
struct ChangedInode {
    inode: u64,
    committed: Ts,
    parts: BTreeSet<Part>,
}

/// How the names of an inode have changed.
#[derive(Default)]
struct Renames {
    /// Those that it has lost. Each has become the one at the same position in `added`, if there is one.
    removed: Vec<Name>,
    added: Vec<Name>,
    /// Its second paths, without those of new hard links.
    continued: Vec<VolumePath>,
}

/// What an entry stood for at one of the times.
struct Occupant {
    kind: Kind,
    inode: u64,
    path: VolumePath,
}

impl<'a> FileChanges<'a> {
    pub fn new(comparison: Comparison<'a>, volume: &str) -> Self {
        FileChanges {
            comparison,
            volume: volume.to_owned(),
            names: trees(comparison, volume).map(Names::new),
            inode: None,
            renames: HashMap::new(),
            pending: Vec::new(),
            pending_scan: None,
        }
    }

    /// Looks at the next keys, and returns those that belong to no file.
    pub async fn add<'e>(
        &mut self,
        entries: &'e [Entry<2>],
        to: &mut Vec<Difference>,
    ) -> Result<Vec<&'e Entry<2>>, Failure> {
        self.prefetch(entries).await?;
        let mut others = Vec::new();
        for entry in entries {
            match Key::of_volume(&entry.key).map_or(Key::Other, |(_, key)| key) {
                Key::Entry { folder, name } => self.add_name(folder, name, entry, to).await?,
                Key::Attributes { inode } => self.add_part(inode, None, entry, to).await?,
                Key::Content { inode, part } => self.add_part(inode, Some(part), entry, to).await?,
                Key::Parent { .. } | Key::Usage { .. } => {}
                Key::Other => others.push(entry),
            }
        }
        Ok(others)
    }

    /// Reads some names of the pending folders. Returns false if there are none left.
    pub async fn read_pending(&mut self, to: &mut Vec<Difference>) -> Result<bool, Failure> {
        let mut scan = match self.pending_scan.take() {
            Some(scan) => scan,
            None if self.pending.is_empty() => return Ok(false),
            None => {
                let ranges: Vec<_> = self
                    .pending
                    .drain(..)
                    .map(|folder| keys::entry_range(&self.volume, folder))
                    .collect();
                self.comparison.scan(&ranges)
            }
        };
        if let Some(mut entries) = scan.next().await? {
            entries.retain(|entry| values(&entry.found)[0] == values(&entry.found)[1]);
            self.add(&entries, to).await?;
            self.pending_scan = Some(scan);
        }
        Ok(true)
    }

    async fn prefetch(&mut self, entries: &[Entry<2>]) -> Result<(), Failure> {
        let mut inodes = BTreeSet::new();
        for entry in entries {
            match Key::of_volume(&entry.key) {
                Some((_, Key::Entry { folder, .. })) if folder < TRASH_INODE => {
                    let occupants = values(&entry.found)
                        .into_iter()
                        .flatten()
                        .filter_map(keys::entry);
                    inodes.extend(occupants.map(|(_, inode)| inode).chain([folder]));
                }
                Some((_, Key::Attributes { inode } | Key::Content { inode, .. })) => {
                    inodes.extend([inode])
                }
                _ => {}
            }
        }
        let inodes: Vec<_> = inodes.into_iter().collect();
        for names in &mut self.names {
            names.prefetch(&inodes).await?;
        }
        self.renames.clear();
        Ok(())
    }

    /// A name has appeared, is gone, or stands for another inode.
    async fn add_name(
        &mut self,
        folder: u64,
        name: &[u8],
        entry: &Entry<2>,
        to: &mut Vec<Difference>,
    ) -> Result<(), Failure> {
        let mut occupants = [None, None];
        for (time, value) in values(&entry.found).into_iter().enumerate() {
            if let Some((kind, inode)) =
                value.and_then(keys::entry).filter(|_| folder < TRASH_INODE)
                && let Some(above) = self.names[time].of_folder(folder).await?
            {
                let path = above.join(name);
                occupants[time] = Some(Occupant { kind, inode, path });
            }
        }
        let [old, mut new] = occupants;
        let committed = newest(&entry.found);
        if let Some(old) = old {
            let attributes = self.attributes(old.inode).await?;
            let renames = self.renames(old.inode).await?;
            let position = renames
                .removed
                .iter()
                .position(|removed| removed.is(folder, name));
            let moved_to = position
                .and_then(|at| renames.added.get(at))
                .map(|added| added.path.clone());
            if let Some(new) = new.take_if(|new| {
                moved_to.is_none() && new.kind == old.kind && new.kind != Kind::Folder
            }) {
                let after = self.names[1].attributes(new.inode).await?;
                let mut replaced =
                    self.difference(Change::Changed, new, committed, [attributes[0], after]);
                replaced.parts.insert(Part::Chunk);
                to.push(Difference::File(replaced));
                return Ok(());
            }
            let committed = if new.is_some() {
                self.first_change(&entry.key, committed).await?
            } else {
                committed
            };
            let change = if moved_to.is_some() {
                Change::Moved
            } else {
                Change::Deleted
            };
            if change == Change::Deleted && old.kind == Kind::Folder && attributes[1].is_some() {
                self.pending.push(old.inode);
            }
            to.push(Difference::File(FileDifference {
                moved_to,
                is_in_trash: attributes[1].is_some_and(|after| after.parent >= TRASH_INODE),
                ..self.difference(change, old, committed, attributes)
            }));
        }
        if let Some(new) = new {
            let renames = self.renames(new.inode).await?;
            if renames
                .added
                .iter()
                .take(renames.removed.len())
                .any(|added| added.is(folder, name))
            {
                return Ok(());
            }
            let [before, after] = self.attributes(new.inode).await?;
            if new.kind == Kind::Folder && before.is_some() {
                self.pending.push(new.inode);
            }
            to.push(Difference::File(self.difference(
                Change::Added,
                new,
                committed,
                [None, after],
            )));
        }
        Ok(())
    }

    /// Returns the first commit to a key in the interval, given the last one. Without a log, only that one is known.
    async fn first_change(&self, key: &[u8], mut committed: Ts) -> Result<Ts, Failure> {
        if !self.comparison.has_log() {
            return Ok(committed);
        }
        while let Some(Some(earlier)) = self.comparison.data[0]
            .get_many(vec![(key.to_vec(), committed.prev())])
            .await?
            .pop()
            && earlier.committed > self.comparison.times[0]
        {
            committed = earlier.committed;
        }
        Ok(committed)
    }

    async fn add_part(
        &mut self,
        inode: u64,
        part: Option<Part>,
        entry: &Entry<2>,
        to: &mut Vec<Difference>,
    ) -> Result<(), Failure> {
        if self
            .inode
            .as_ref()
            .is_some_and(|changed| changed.inode != inode)
        {
            self.end_inode(to).await?;
        }
        let changed = self.inode.get_or_insert(ChangedInode {
            inode,
            committed: Ts::ZERO,
            parts: BTreeSet::new(),
        });
        changed.committed = changed.committed.max(newest(&entry.found));
        changed.parts.extend(part);
        Ok(())
    }

    /// Reports the inode whose keys were read last, under each of its paths. One that is new or gone is reported with its names.
    pub async fn end_inode(&mut self, to: &mut Vec<Difference>) -> Result<(), Failure> {
        let Some(ChangedInode {
            inode,
            committed,
            parts,
        }) = self.inode.take()
        else {
            return Ok(());
        };
        let attributes @ [Some(earlier), Some(later)] = self.attributes(inode).await? else {
            return Ok(());
        };
        // Times change with every access, and the size of a folder with what is in it.
        let compared = |it: Attributes| {
            (
                it.mode,
                it.uid,
                it.gid,
                it.acls,
                (it.kind != Kind::Folder).then_some(it.length),
            )
        };
        if parts.is_empty() && compared(earlier) == compared(later) {
            return Ok(());
        }
        for path in self.renames(inode).await?.continued.iter().cloned() {
            let kind = later.kind;
            to.push(Difference::File(FileDifference {
                parts: parts.clone(),
                ..self.difference(
                    Change::Changed,
                    Occupant { kind, inode, path },
                    committed,
                    attributes,
                )
            }));
        }
        Ok(())
    }

    async fn renames(&mut self, inode: u64) -> Result<Rc<Renames>, Failure> {
        if let Some(known) = self.renames.get(&inode) {
            return Ok(known.clone());
        }
        let mut renames = Renames::default();
        if let [Some(_), Some(_)] = self.attributes(inode).await? {
            let [before, after] = &mut self.names;
            let (old, new) = (before.of(inode).await?, after.of(inode).await?);
            let entries = |names: &[Name]| {
                names
                    .iter()
                    .map(|it| (it.folder, it.name.clone()))
                    .collect::<BTreeSet<_>>()
            };
            let (old_entries, new_entries) = (entries(&old), entries(&new));
            renames.removed = old
                .into_iter()
                .filter(|it| !new_entries.contains(&(it.folder, it.name.clone())))
                .collect();
            let (same, added): (Vec<_>, Vec<_>) = new
                .into_iter()
                .partition(|it| old_entries.contains(&(it.folder, it.name.clone())));
            let continued = same.iter().chain(added.iter().take(renames.removed.len()));
            renames.continued = continued.map(|name| name.path.clone()).collect();
            renames.added = added;
        }
        Ok(self
            .renames
            .entry(inode)
            .or_insert(Rc::new(renames))
            .clone())
    }

    async fn attributes(&self, inode: u64) -> Result<[Option<Attributes>; 2], Failure> {
        let [before, after] = &self.names;
        Ok([
            before.attributes(inode).await?,
            after.attributes(inode).await?,
        ])
    }

    fn difference(
        &self,
        change: Change,
        occupant: Occupant,
        committed: Ts,
        attributes: [Option<Attributes>; 2],
    ) -> FileDifference {
        FileDifference {
            change,
            volume: self.volume.clone(),
            path: occupant.path,
            kind: occupant.kind,
            committed,
            attributes,
            parts: BTreeSet::new(),
            moved_to: None,
            is_in_trash: false,
        }
    }
}
