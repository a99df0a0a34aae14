//! Takes deleted files out of the trash of JuiceFS, which needs no space and no copy.
//!
//! The trash has a folder for each hour in UTC, and calls an entry `FOLDER-INODE-NAME`. Only root may rename one, and only through a
//! mount of the whole volume. A file that cannot be taken is copied instead.
//!
//! Linux runs the renames between the folders of a mount one at a time, so their number decides how long an undo takes. Most files
//! therefore stay in the trash until the plan moves them to their places.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::{fs, io};

use pitr_notation::time::utc_second;
use pitr_volume::keys::ROOT_INODE;

use super::changes::{Changes, Object};
use super::mounted::{Handle, Mounted};
use super::plan::{Place, Raw, Slot, Stamp, staged_name};
use super::planner::Staged;

/// The second is that of a mount with `--prefix-internal`.
const NAMES: [&str; 2] = [".trash", ".jfs.trash"];
/// JuiceFS truncates the name of an entry to this length.
const MAX_NAME_BYTES: usize = 255;
const HOUR_SECONDS: i64 = 3600;

/// The folders of the hours in which some files were deleted.
struct Trash<'a> {
    mount: &'a Mounted,
    changes: &'a Changes,
    hours: HashMap<i64, Arc<Handle>>,
    /// The positions of the items of each file. They get one inode, or none.
    files: Vec<Vec<usize>>,
}

/// Returns those of `items` that [`take`] would take.
pub(super) fn find(
    mount: &Mounted,
    changes: &Changes,
    items: &[usize],
) -> io::Result<HashSet<usize>> {
    let trash = Trash::open(mount, changes, items);
    trash.select(|items| items.iter().any(|item| trash.entry(*item).is_some()))
}

/// Returns those of `items` that need no copy, and those among them that stay in the trash. The others are moved into `dir`, under
/// their [`staged_name`]s.
pub(super) fn take(
    mount: &Mounted,
    dir: &Handle,
    changes: &Changes,
    items: &[usize],
) -> io::Result<(HashSet<usize>, Staged)> {
    let mut trash = Trash::open(mount, changes, items);
    if trash.hours.is_empty() {
        return Ok(Default::default());
    }
    let places = mount.in_parallel(&trash.files, |items| trash.place(items[0]))?;
    let (mut waiting, mut others) = (Vec::new(), Vec::new());
    for (items, place) in trash.files.drain(..).zip(places) {
        match place {
            Some(place) => waiting.push((items[0], place)),
            None => others.push(items),
        }
    }
    // A mount can refuse the rename even to root, for example in a user namespace. Only a trial shows that in time to copy instead.
    let mut taken = HashSet::new();
    match waiting.pop() {
        Some((item, _)) if trash.take_file(dir, &[item]).unwrap_or(false) => {
            taken.insert(item);
        }
        _ => others.extend(waiting.drain(..).map(|(item, _)| vec![item])),
    }
    trash.files = others;
    taken.extend(trash.select(|items| trash.take_file(dir, items).unwrap_or(false))?);
    taken.extend(waiting.iter().map(|(item, _)| *item));
    let waiting = (waiting.into_iter()).map(|(item, place)| (changes.items[item].key, Ok(place)));
    Ok((taken, waiting.collect()))
}

impl<'a> Trash<'a> {
    fn open(mount: &'a Mounted, changes: &'a Changes, items: &[usize]) -> Self {
        let folder = |parent: &Handle, name: &str| {
            let (folder, _) = mount.child(parent, name.as_bytes()).ok()??;
            Some(folder)
        };
        let top = (mount.user == 0 && mount.root.inode == ROOT_INODE)
            .then(|| NAMES.iter().rev().find_map(|it| folder(&mount.root, it)))
            .flatten();
        let (mut files, mut hours) = (BTreeMap::<usize, Vec<usize>>::new(), HashMap::new());
        for position in items.iter().copied() {
            let item = &changes.items[position];
            for hour in hours_of(changes.object(item)) {
                hours
                    .entry(hour)
                    .or_insert_with(|| folder(top.as_ref()?, &name_of_hour(hour)));
            }
            files.entry(item.object).or_default().push(position);
        }
        Trash {
            mount,
            changes,
            hours: (hours.into_iter())
                .filter_map(|(hour, folder)| Some((hour, folder?)))
                .collect(),
            files: files.into_values().collect(),
        }
    }

    /// Returns the items of the files for which `test` holds.
    fn select(&self, test: impl Fn(&[usize]) -> bool + Sync) -> io::Result<HashSet<usize>> {
        if self.hours.is_empty() {
            return Ok(HashSet::new());
        }
        let results = self.mount.in_parallel(&self.files, |items| test(items))?;
        let selected = self.files.iter().zip(results).filter(|(_, holds)| *holds);
        Ok(selected.flat_map(|(items, _)| items).copied().collect())
    }

    /// The folder and name of an item in the trash. Its change time shows that it is still as the archive has it.
    fn entry(&self, item: usize) -> Option<(&Handle, Vec<u8>)> {
        let item = &self.changes.items[item];
        let object = self.changes.object(item);
        let name = name_of_entry(&item.to.as_ref()?.slot, object.inode);
        let expected = (object.before.as_ref()?.stamp, object.deleted_intact?);
        let mut folders = hours_of(object).filter_map(|hour| self.hours.get(&hour));
        let folder = folders.find(|folder| {
            let seen = self.mount.stat(folder, &name).ok().flatten();
            seen.is_some_and(|seen| (seen.stamp, seen.changed) == expected)
        })?;
        Some((folder, name))
    }

    /// The entry of a file with one name. One with more cannot wait, because the first rename advances the change time of all of them.
    fn place(&self, item: usize) -> Option<(Stamp, Place)> {
        let key = self.changes.items[item].key;
        let object = self.changes.object(&self.changes.items[item]);
        let before = object.before.as_ref().filter(|it| it.names.len() == 1)?;
        let (folder, name) = self.entry(item)?;
        let entry = Raw(folder.path.join(&name).as_bytes().to_vec());
        let place = Place::trashed(key, entry, object.deleted_intact?);
        Some((before.stamp, place))
    }

    /// A name that is not in the trash becomes a link to one that was. An interrupted run may have taken some of them.
    fn take_file(&self, dir: &Handle, items: &[usize]) -> io::Result<bool> {
        let inode = self.changes.object(&self.changes.items[items[0]]).inode;
        let (mut source, mut missing) = (None, Vec::new());
        for item in items {
            let name = staged_name(self.changes.items[*item].key);
            match self.mount.stat(dir, name.as_bytes())? {
                Some(seen) if seen.stamp.inode == inode => source = Some(name),
                Some(_) => return Ok(false),
                // The first rename advances the change time, so all entries are verified before it.
                None => missing.push((name, self.entry(*item))),
            }
        }
        missing.sort_by_key(|(_, entry)| entry.is_none());
        for (name, entry) in missing {
            self.mount.proceed()?;
            match (entry, &source) {
                (Some((folder, old)), _) if folder.rename(&old, dir, name.as_bytes())? => {
                    source = Some(name);
                }
                (None, Some(source)) => fs::hard_link(dir.local_of(source), dir.local_of(name))?,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// JuiceFS chooses the folder just before it sets the change time.
fn hours_of(object: &Object) -> impl Iterator<Item = i64> {
    let hour = (object.deleted_intact).map(|(seconds, _)| seconds.div_euclid(HOUR_SECONDS));
    hour.into_iter().flat_map(|hour| [hour, hour - 1])
}

fn name_of_hour(hour: i64) -> String {
    let time = utc_second(hour.saturating_mul(HOUR_SECONDS));
    time.trim_end_matches(":00:00Z").replace('T', "-")
}

fn name_of_entry(slot: &Slot, inode: u64) -> Vec<u8> {
    let mut name = [format!("{}-{inode}-", slot.folder).as_bytes(), &slot.name.0].concat();
    name.truncate(MAX_NAME_BYTES);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_juicefs() {
        assert_eq!(name_of_hour(1_799_020_800 / HOUR_SECONDS), "2027-01-04-00");
        assert_eq!(name_of_entry(&Slot::new(7, b"a.txt"), 12), b"7-12-a.txt");
        assert_eq!(name_of_entry(&Slot::new(7, &[b'x'; 255]), 12).len(), 255);
    }
}
