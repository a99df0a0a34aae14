//! Reads the files and folders of a burst from the archive: before it, at its end, and at the end of the log.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::PastData;
use pitr_volume::keys::{self, Attributes, FileTime, Kind, ROOT_INODE, TRASH_INODE};
use pitr_volume::path::VolumePath;
use pitr_volume::slices;
use pitr_volume::stand_in::Chunk;

use super::changes::{Changes, Folder, Name, Object, Version};
use super::journal::Target;
use super::plan::{Slot, Stamp, Time};
use super::rollback::Scope;
use super::{MAX_NAMES, UNDO_FOLDER, too_many_names};
use crate::diff::Differences;
use crate::model::RECOVERY_FOLDER;
use crate::model::names::Names;
use crate::model::tree::{ExtendedAttributes, Node, Tree};

const INODES_PER_READ: usize = 4096;
/// The physical part of a TSO may be behind the time by so much.
const TSO_PRECISION_MS: u64 = 100;

/// The points in time.
const BEFORE: usize = 0;
const AFTER: usize = 1;
const LATEST: usize = 2;
/// The one whose state the live files should have: `LATEST`, or that to which an undo has returned them.
const CURRENT: usize = 3;

pub(super) fn time_of(time: FileTime) -> Time {
    (time.seconds, time.nanoseconds)
}

/// Names in the working folders of recoveries and undos do not count.
pub(super) fn is_working_path(path: &VolumePath) -> bool {
    let working = [UNDO_FOLDER.as_bytes(), RECOVERY_FOLDER.as_bytes()];
    path.names().iter().any(|name| working.contains(name))
}

/// Returns the attributes and the change time of those inodes that existed.
pub(super) async fn attributes(
    data: &PastData,
    volume: &str,
    inodes: &[u64],
    at: Ts,
) -> Result<HashMap<u64, (Attributes, Time)>, Failure> {
    let wanted = (inodes.iter()).map(|inode| (keys::attributes_key(volume, *inode), at));
    let found = data.get_many(wanted.collect()).await?;
    let parsed = inodes.iter().zip(found).filter_map(|(inode, found)| {
        let value = found?.value?;
        let changed = time_of(keys::change_time(&value)?);
        Some((*inode, (Attributes::parse(&value)?, changed)))
    });
    Ok(parsed.collect())
}

/// Returns the files that a burst has deleted after they were written in its time, each with a time at which it had its last contents.
pub(super) async fn late_writes(
    data: &PastData,
    volume: &str,
    target: &Target,
    changes: &Changes,
) -> Result<Vec<(VolumePath, Ts)>, Failure> {
    let deleted: Vec<_> = (changes.objects.iter())
        .filter(|it| it.kind == Kind::File && it.after.is_none())
        .filter_map(|it| it.before.as_ref())
        .collect();
    let mut found = Vec::new();
    for page in deleted.chunks(INODES_PER_READ) {
        let entry = |Slot { folder, name }: &Slot| keys::entry_key(volume, *folder, &name.0);
        let entries = page
            .iter()
            .map(|it| (entry(&it.names[0].slot), target.period()[1]));
        let times: Vec<_> = (data.get_many(entries.collect()).await?.into_iter())
            .map(|deletion| deletion.map_or(target.period()[0], |it| it.committed.prev()))
            .collect();
        let key = |it: &&Version| keys::attributes_key(volume, it.stamp.inode);
        let wanted = page.iter().map(key).zip(times.iter().copied());
        let versions = data.get_many(wanted.collect()).await?;
        for ((before, at), last) in page.iter().zip(times).zip(versions) {
            let last = last.and_then(|it| Attributes::parse(&it.value?));
            let stamp = (before.stamp.length, before.stamp.modified);
            if last.is_some_and(|it| (it.length, time_of(it.modified)) != stamp) {
                found.push((before.names[0].path.clone(), at));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Some inodes at one point in time.
struct Page {
    attributes: HashMap<u64, (Attributes, Time)>,
    extended: HashMap<u64, ExtendedAttributes>,
    chunks: HashMap<u64, Vec<Chunk>>,
}

impl Page {
    /// A compaction replaces the slices of a file, but does not advance its change time.
    fn has_other_contents(&self, later: &Page, inode: u64) -> bool {
        let both = self
            .attributes
            .get(&inode)
            .zip(later.attributes.get(&inode));
        let Some(((old, old_time), (new, new_time))) = both else {
            return false;
        };
        let extents = |page: &Page| -> Vec<_> {
            (page.chunks.get(&inode).into_iter().flatten())
                .map(|(index, value)| (*index, slices::visible(value, *index, old.length)))
                .filter(|(_, extents)| extents.as_ref().is_none_or(|it| !it.is_empty()))
                .collect()
        };
        old.kind == Kind::File
            && (old.length != new.length
                || (old_time != new_time && extents(self) != extents(later)))
    }

    fn version(&self, inode: u64, names: Vec<Name>) -> Option<Version> {
        let (attributes, _) = self.attributes.get(&inode).filter(|_| !names.is_empty())?;
        let is_file = attributes.kind == Kind::File;
        Some(Version {
            stamp: Stamp {
                inode,
                is_folder: attributes.kind == Kind::Folder,
                mode: attributes.mode.into(),
                uid: attributes.uid,
                gid: attributes.gid,
                length: if is_file { attributes.length } else { 0 },
                modified: time_of(attributes.modified),
            },
            extended: self.extended.get(&inode).cloned().unwrap_or_default(),
            names,
        })
    }
}

struct Reader<'a> {
    data: &'a PastData,
    volume: &'a str,
    target: &'a Target,
    paths: &'a [VolumePath],
    times: [Ts; 4],
    names: [Names<'a>; 4],
    /// Of a rollback.
    scope: Option<Scope<'a>>,
}

/// `paths`: the stored paths that are undone. `until`: later changes of files are ignored, including those of the burst. Also returns how
/// many files of the burst existed neither before it nor at its end.
pub(super) async fn read(
    log: &Differences,
    volume: &str,
    target: &Target,
    paths: &[VolumePath],
    until: Ts,
) -> Result<(Changes, usize), Failure> {
    let [before, last] = target.period();
    let latest = log.moments()[1];
    let times = [before, last.min(until), latest, latest.min(until)];
    let mut reader = Reader {
        data: log.data(),
        volume,
        target,
        paths,
        times,
        names: times.map(|at| Names::new(Tree::new(log.data(), volume, at))),
        scope: (target.is_rollback).then(|| Scope::new(log, volume, paths, [before, last])),
    };
    let objects = reader.objects().await?;
    let found = objects.iter().filter(|it| target.includes(&it.inode));
    let transient = target.inodes.len() - found.count();
    let folders = reader.folders(&objects).await?;
    let ms = last.physical_ms() + TSO_PRECISION_MS;
    let ended = ((ms / 1000).cast_signed(), (ms % 1000) as u32 * 1_000_000);
    Ok((Changes::new(objects, folders, ended), transient))
}

impl<'a> Reader<'a> {
    fn tree(&self, side: usize) -> Tree<'a> {
        Tree::new(self.data, self.volume, self.times[side])
    }

    fn is_inside(&self, name: &Name) -> bool {
        let names = name.path.names();
        (self.paths.iter()).any(|path| names.starts_with(&path.names()))
    }

    /// Those of the burst, the deleted folders that they were in, and everything else that was deleted with a folder.
    async fn objects(&mut self) -> Result<Vec<Object>, Failure> {
        let mut waiting = self.target.inodes.clone();
        let mut seen: HashSet<_> = waiting.iter().copied().collect();
        let (mut objects, mut names) = (Vec::new(), 0);
        while !waiting.is_empty() {
            let level = mem::take(&mut waiting);
            for inodes in level.chunks(INODES_PER_READ) {
                for object in self.read_objects(inodes).await? {
                    let related = self.related(&object).await?;
                    waiting.extend(related.into_iter().filter(|inode| seen.insert(*inode)));
                    let [before, after] = object.names();
                    names += before.len().max(after.len());
                    objects.push(object);
                }
                if names.max(seen.len()) > MAX_NAMES {
                    return Err(too_many_names());
                }
            }
        }
        Ok(objects)
    }

    /// Returns the inodes without which an object cannot be restored completely.
    async fn related(&mut self, object: &Object) -> Result<Vec<u64>, Failure> {
        let ([before, after], mut related) = (object.names(), Vec::new());
        for name in before {
            let folder = name.slot.folder;
            if self.names[AFTER].of_folder(folder).await?.is_none() {
                related.push(folder);
            }
            if object.kind == Kind::Folder && after.is_empty() && self.is_inside(name) {
                let node = Node {
                    path: name.path.clone(),
                    kind: Kind::Folder,
                    inode: object.inode,
                    folder,
                    attributes: None,
                };
                let add = async |nodes: Vec<Node>| {
                    related.extend(nodes.iter().map(|node| node.inode));
                    Ok::<_, Failure>(related.len() <= MAX_NAMES)
                };
                self.tree(BEFORE).visit_folder(&node, false, add).await?;
            }
        }
        Ok(related)
    }

    async fn read_objects(&mut self, inodes: &[u64]) -> Result<Vec<Object>, Failure> {
        let before = self.read_page(inodes, BEFORE).await?;
        let after = self.read_page(inodes, AFTER).await?;
        let latest = self.read_page(inodes, CURRENT).await?;
        self.names[BEFORE].prefetch(inodes).await?;
        self.names[AFTER].prefetch(inodes).await?;
        let mut objects = Vec::new();
        for inode in inodes.iter().copied() {
            let known = (before.attributes.get(&inode)).or(after.attributes.get(&inode));
            let Some((attributes, _)) = known else {
                continue;
            };
            let mut old = self.undone_names(inode, attributes.kind, BEFORE).await?;
            let new = self.undone_names(inode, attributes.kind, AFTER).await?;
            let is_own = self.target.includes(&inode);
            if !is_own && new.len() >= old.len() {
                continue;
            }
            // A deleted hard link outside the path is not meant.
            if new.len() < old.len() && old.iter().any(|name| self.is_inside(name)) {
                let left: HashSet<_> = new.iter().map(|name| &name.slot).collect();
                old.retain(|name| self.is_inside(name) || left.contains(&name.slot));
            }
            let versions = (before.version(inode, old), after.version(inode, new));
            if versions == (None, None) {
                continue;
            }
            let (is_rewritten, is_written) = match &versions {
                (Some(old), Some(new)) => {
                    let differs = before.has_other_contents(&after, inode);
                    let stamps = [old, new].map(|it| (it.stamp.length, it.stamp.modified));
                    (differs, differs && stamps[0] != stamps[1])
                }
                _ => (false, false),
            };
            let is_overwritten = is_rewritten && is_own && self.target.has_overwritten;
            let changed = |page: &Page| page.attributes.get(&inode).map(|(_, time)| *time);
            let exists = (latest.attributes.get(&inode))
                .is_some_and(|(it, _)| it.links > 0 && it.parent < TRASH_INODE);
            let is_intact = versions.1.is_none()
                && !before.has_other_contents(&latest, inode)
                && before.extended.get(&inode) == latest.extended.get(&inode);
            objects.push(Object {
                inode,
                kind: attributes.kind,
                before: versions.0,
                after: versions.1,
                is_overwritten,
                has_other_changes: (is_written && !is_overwritten)
                    || after.has_other_contents(&latest, inode)
                    || after.extended.get(&inode) != latest.extended.get(&inode),
                changed: changed(&latest).filter(|_| exists),
                outdated: changed(&before).filter(|time| changed(&after) != Some(*time)),
                deleted_intact: changed(&latest).filter(|_| is_intact),
            });
        }
        Ok(objects)
    }

    async fn read_page(&self, inodes: &[u64], side: usize) -> Result<Page, Failure> {
        let attributes = attributes(self.data, self.volume, inodes, self.times[side]).await?;
        let mut found: Vec<_> = (attributes.iter())
            .map(|(inode, (attributes, _))| (*inode, *attributes))
            .collect();
        // The order of their keys.
        found.sort_unstable_by_key(|(inode, _)| inode.to_le_bytes());
        let numbers: Vec<_> = found.iter().map(|(inode, _)| *inode).collect();
        let tree = self.tree(side);
        let extended = tree.extended_attributes(&found).await?;
        Ok(Page {
            attributes,
            chunks: tree.chunks(&numbers).await?,
            extended: numbers.into_iter().zip(extended).collect(),
        })
    }

    /// A rollback takes no file from elsewhere, and puts none there. A folder is moved back, because what is in it may be unchanged.
    async fn undone_names(
        &mut self,
        inode: u64,
        kind: Kind,
        side: usize,
    ) -> Result<Vec<Name>, Failure> {
        let names = self.names_of(inode, side).await?;
        let Some(scope) = self.scope.as_mut().filter(|_| kind != Kind::Folder) else {
            return Ok(names);
        };
        let mut inside = Vec::new();
        for name in names {
            if scope.contains(&name.slot).await? {
                inside.push(name);
            }
        }
        Ok(inside)
    }

    async fn names_of(&mut self, inode: u64, side: usize) -> Result<Vec<Name>, Failure> {
        let names = self.names[side].of(inode).await?.into_iter();
        Ok(names
            .filter(|name| !is_working_path(&name.path))
            .map(|name| Name {
                slot: Slot::new(name.folder, &name.name),
                path: name.path,
            })
            .collect())
    }

    async fn folders(&mut self, objects: &[Object]) -> Result<BTreeMap<u64, Folder>, Failure> {
        let mut waiting = HashSet::new();
        for object in objects {
            waiting.extend((object.kind == Kind::Folder).then_some(object.inode));
            let names = object.names().into_iter().flatten();
            waiting.extend(names.map(|name| name.slot.folder));
        }
        let (mut waiting, mut folders) = (Vec::from_iter(waiting), BTreeMap::new());
        while let Some(inode) = waiting.pop() {
            if folders.contains_key(&inode) {
                continue;
            }
            let mut folder = Folder::default();
            for side in [BEFORE, AFTER, LATEST] {
                let name = self.names_of(inode, side).await?.pop();
                if let Some(name) = name.as_ref().filter(|_| inode != ROOT_INODE) {
                    waiting.push(name.slot.folder);
                    folder.slots.push(name.slot.clone());
                }
                if let Some(modified) = folder.modified.get_mut(side) {
                    let attributes = self.names[side].attributes(inode).await?;
                    *modified = attributes.map(|it| time_of(it.modified));
                }
                match side {
                    AFTER => folder.after = name,
                    LATEST => folder.is_current = name.is_some(),
                    _ => {}
                }
            }
            folder.slots.dedup();
            folders.insert(inode, folder);
        }
        Ok(folders)
    }
}
