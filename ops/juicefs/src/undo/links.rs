//! The change times of files whose lost hard links are staged. A new link advances that time, which is the only sign of an edit that
//! keeps the length and the modification time and is not in the archive yet.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::journal;
use super::mounted::{Mounted, Seen};
use super::plan::{Slot, Time};

/// The record, in the folder of an undo.
const LINKS: &str = "links.json";

#[derive(Serialize, Deserialize)]
struct Times {
    before: Time,
    /// `None` while the links are made.
    after: Option<Time>,
}

/// See the module. The keys are live inodes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Links(BTreeMap<u64, Times>);

impl Links {
    pub fn read(mount: &Mounted) -> io::Result<Self> {
        match mount.own_folder(&[], false)? {
            Some(dir) => Ok(journal::read(&dir, LINKS)?.unwrap_or_default()),
            None => Ok(Links::default()),
        }
    }

    /// The change time that a file would have without the staged links.
    pub fn changed(&self, seen: &Seen) -> Time {
        match self.0.get(&seen.stamp.inode) {
            Some(times) if times.after.is_none_or(|it| it == seen.changed) => times.before,
            _ => seen.changed,
        }
    }

    /// Runs `link`, which adds names to the files that are at `sources`, and records their times around it.
    pub fn around<T>(
        mount: &Mounted,
        sources: &[&Slot],
        link: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        if sources.is_empty() {
            return link();
        }
        let dir = (mount.own_folder(&[], false)?).ok_or(io::ErrorKind::NotFound)?;
        // A file that cannot be read cannot be linked either, and that is reported.
        let stat = |slot: &&Slot| {
            let folder = mount.folder(slot.folder).ok()??;
            mount.stat(&folder, &slot.name.0).ok()?
        };
        let mut links = Links::read(mount)?;
        for seen in mount.in_parallel(sources, stat)?.into_iter().flatten() {
            let times = Times {
                before: links.changed(&seen),
                after: None,
            };
            links.0.insert(seen.stamp.inode, times);
        }
        journal::write(mount, &dir, LINKS, &links)?;
        let result = link()?;
        for seen in mount.in_parallel(sources, stat)?.into_iter().flatten() {
            if let Some(times) = links.0.get_mut(&seen.stamp.inode) {
                times.after = Some(seen.changed);
            }
        }
        // The others were moved meanwhile, so no later time is explained.
        links.0.retain(|_, times| times.after.is_some());
        journal::write(mount, &dir, LINKS, &links)?;
        Ok(result)
    }
}
