//! Prepares what an undo restores in its own folder, so that the user's files are changed only by renames.

use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use pitr_volume::keys::Kind;

use super::changes::Changes;
use super::executor::set_attributes;
use super::links::Links;
use super::mounted::{Handle, Mounted};
use super::plan::{Extended, Place, Problem, STAGED, Stamp, staged_name};
use super::planner::{Need, Staged};

/// Returns the folder that gets each item under its [`staged_name`].
pub(super) fn folder(mount: &Mounted) -> io::Result<Arc<Handle>> {
    let found = mount.own_folder(&[STAGED.as_bytes()], true)?;
    Ok(found.ok_or(ErrorKind::NotADirectory)?)
}

/// Whether it has to be copied from the archive.
pub(super) fn is_copy(changes: &Changes, need: &Need) -> bool {
    need.link.is_none() && changes.object(&changes.items[need.item]).kind != Kind::Folder
}

/// Returns the items that an interrupted run has not copied. All names of an inode are copied together, so that they become links.
pub(super) fn missing_copies(
    mount: &Mounted,
    changes: &Changes,
    needs: &[Need],
) -> io::Result<Vec<usize>> {
    let present: HashMap<_, _> = match mount.own_folder(&[STAGED.as_bytes()], false)? {
        Some(dir) => dir.names()?.into_iter().collect(),
        None => HashMap::new(),
    };
    let mut by_object = HashMap::<usize, Vec<usize>>::new();
    for need in needs.iter().filter(|need| is_copy(changes, need)) {
        let items = by_object
            .entry(changes.items[need.item].object)
            .or_default();
        items.push(need.item);
    }
    let is_present =
        |it: &usize| present.contains_key(staged_name(changes.items[*it].key).as_bytes());
    let mut missing: Vec<_> = by_object
        .into_values()
        .filter(|items| !items.iter().all(is_present))
        .flatten()
        .collect();
    missing.sort_unstable_by_key(|item| changes.items[*item].object);
    Ok(missing)
}

/// Creates the folders and links among `needs`, and adds all of them to `staged`, which has the copies that failed and the files that
/// stay in the trash. Returns how many folders lack an attribute.
pub(super) fn complete(
    mount: &Mounted,
    changes: &Changes,
    needs: &[Need],
    staged: &mut Staged,
) -> io::Result<u64> {
    let dir = folder(mount)?;
    let key_of = |need: &Need| changes.items[need.item].key;
    let open: Vec<_> = (needs.iter())
        .filter(|need| !staged.contains_key(&key_of(need)))
        .collect();
    let sources: Vec<_> = open.iter().filter_map(|need| need.link.as_ref()).collect();
    let results = Links::around(mount, &sources, || {
        mount.in_parallel(&open, |need| stage(mount, &dir, changes, need))
    })?;
    let mut without_attributes = 0;
    for (need, result) in open.into_iter().zip(results) {
        without_attributes += u64::from(matches!(result, Ok((_, false))));
        let stamp = result
            .map(|(stamp, _)| (stamp, Place::staged(key_of(need))))
            .map_err(|error| Problem::Failed(error.to_string()));
        staged.insert(key_of(need), stamp);
    }
    Ok(without_attributes)
}

/// Also returns whether it has all of its attributes.
fn stage(
    mount: &Mounted,
    dir: &Handle,
    changes: &Changes,
    need: &Need,
) -> io::Result<(Stamp, bool)> {
    let item = &changes.items[need.item];
    let (object, name, mut has_attributes) = (changes.object(item), staged_name(item.key), true);
    if let Some(slot) = &need.link {
        let source = mount.folder(slot.folder)?.ok_or(ErrorKind::NotFound)?;
        mount.proceed()?;
        match fs::hard_link(source.local_of(&slot.name.0), dir.local_of(&name)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
    } else if let (Kind::Folder, Some(before)) = (object.kind, &object.before) {
        mount.proceed()?;
        dir.create_folder(name.as_bytes())?;
        let (new, _) = (mount.child(dir, name.as_bytes())?).ok_or(ErrorKind::NotFound)?;
        mount.add_place(new.inode, Place::staged(item.key));
        let extended = Extended::between(&Vec::new(), &before.extended);
        has_attributes = set_attributes(mount, &new, &before.stamp, &extended).is_ok();
    }
    let seen = mount.stat(dir, name.as_bytes())?;
    Ok((seen.ok_or(ErrorKind::NotFound)?.stamp, has_attributes))
}
