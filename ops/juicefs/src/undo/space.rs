//! Compares what a plan adds with the free space of the volume and with the quotas of its folders, users and groups.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;

use pitr_failure::{Code, Failure};
use pitr_notation::size;
use pitr_volume::quota::{Owner, Quota, Usage};

use super::MAX_NAMES;
use super::changes::Changes;
use super::mounted::{Handle, Mounted};
use super::planner::Planner;
use crate::bursts::places;

/// The folders and records of an undo, and what its plan has for each name.
const JOURNAL: Usage = Usage {
    bytes: 64 << 10,
    inodes: 16,
};
const JOURNAL_BYTES_PER_NAME: u64 = 1024;

/// What a plan adds to a live folder, with everything below it.
#[derive(Clone, Default)]
pub(super) struct Growth {
    usage: Usage,
    /// The folders that are renamed into it. Their contents are measured only if it has a quota.
    folders: Vec<u64>,
}

impl Growth {
    pub fn is_positive(&self) -> bool {
        self.usage.bytes > 0 || self.usage.inodes > 0 || !self.folders.is_empty()
    }

    fn measure(&self, mount: &Mounted) -> io::Result<Usage> {
        let mut usage = self.usage;
        for inode in &self.folders {
            // Without the permission, the rename is likely to fail anyway.
            let _ = mount.folder(*inode)?.map(|top| {
                mount.walk(top, MAX_NAMES, |_, _, seen| {
                    usage.add(Usage::of_file(seen.stamp.length), 1);
                    true
                })
            });
        }
        Ok(usage)
    }
}

/// Folders are moved aside last, so they and their contents make no room.
pub(super) fn growth(planner: &Planner<'_>) -> HashMap<u64, Growth> {
    let (mut direct, mut growth) = (HashMap::<u64, Usage>::new(), HashMap::<u64, Growth>::new());
    let is_aside = |folder: u64| {
        planner
            .active_folder(folder)
            .is_some_and(|it| it.is_aside())
    };
    for own in planner.moves.iter().filter(|it| it.is_active()) {
        let from = own.from.as_ref().map(|slot| slot.folder);
        if own.is_aside() && (own.stamp.is_folder || from.is_some_and(is_aside)) {
            continue;
        }
        for (folder, sign) in [(from, -1), (own.to.as_ref().map(|slot| slot.folder), 1)] {
            if let Some(folder) = folder {
                let usage = direct.entry(folder).or_default();
                usage.add(Usage::of_file(own.stamp.length), sign);
            }
        }
        if let Some((old, new)) = from.zip(own.new_parent()) {
            let left = planner.ancestors(old);
            for entered in planner
                .ancestors(new)
                .into_iter()
                .filter(|it| !left.contains(it))
            {
                growth
                    .entry(entered)
                    .or_default()
                    .folders
                    .push(own.stamp.inode);
            }
        }
    }
    for (folder, usage) in direct {
        for above in planner.ancestors(folder) {
            growth.entry(above).or_default().usage.add(usage, 1);
        }
    }
    growth
}

/// What an undo of so many names needs besides copies. `folders`: those that it creates again.
pub(super) fn overhead(names: usize, folders: usize) -> Usage {
    let mut usage = JOURNAL;
    usage.add(Usage::of_file(names as u64 * JOURNAL_BYTES_PER_NAME), 1);
    usage.add(
        Usage::of_file(0),
        i64::try_from(folders).unwrap_or(i64::MAX),
    );
    usage
}

/// What the copies and the journal of an undo need.
pub(super) struct Needs {
    pub total: Usage,
    /// Without root, whose usage JuiceFS does not count.
    pub by_owner: BTreeMap<Owner, Usage>,
}

/// The needs of the copies of these items, and of the `overhead`. The names of one file share a copy.
pub(super) fn needs(
    mount: &Mounted,
    changes: &Changes,
    items: impl Iterator<Item = usize>,
    overhead: Usage,
) -> Needs {
    let own_group = rustix::process::getegid().as_raw();
    let mut needs = Needs {
        total: Usage::default(),
        by_owner: BTreeMap::new(),
    };
    let mut add = |usage: Usage, uid: u32, gid: u32| {
        needs.total.add(usage, 1);
        // A copy is written with the group of the process, and then gets its own.
        let groups = [gid]
            .into_iter()
            .chain((own_group != gid).then_some(own_group));
        for owner in groups.map(Owner::Group).chain([Owner::User(uid)]) {
            if !matches!(owner, Owner::User(0) | Owner::Group(0)) {
                needs.by_owner.entry(owner).or_default().add(usage, 1);
            }
        }
    };

    add(overhead, mount.user, own_group);
    let objects: HashSet<_> = items.map(|item| changes.items[item].object).collect();
    for before in objects.iter().flat_map(|it| &changes.objects[*it].before) {
        let stamp = &before.stamp;
        // Only root can give a copy to another user.
        let uid = if mount.user == 0 {
            stamp.uid
        } else {
            mount.user
        };
        add(Usage::of_file(stamp.length), uid, stamp.gid);
    }
    needs
}

/// Returns why copies do not fit into the quota of their owner. `statvfs` does not show these quotas, and they include the trash.
pub(super) fn shortage_of_owner(owner: Owner, needed: Usage, quota: Quota) -> Option<Failure> {
    let excess = excess(needed, quota.free(quota.used))?;
    let (place, option) = match owner {
        Owner::User(id) => (format!("the quota of user {id}"), format!("--uid {id}")),
        Owner::Group(id) => (format!("the quota of group {id}"), format!("--gid {id}")),
    };
    let failure = Failure::new(Code::VolumeFull, format!("the undo needs {excess}"));
    Some(failure.at(place).action(format!(
        "raise it with `juicefs quota set META-URL {option}`, or free up space, also in the trash. Run the command again once the log has that change"
    )))
}

/// Returns why a plan does not fit. `home`: the folder that gets the `copies` and the journal. `quotas`: each with its folder, and the growth of that.
pub(super) fn shortage(
    mount: &Mounted,
    home: &Handle,
    copies: Usage,
    quotas: &[(u64, Quota, Growth)],
) -> io::Result<Option<Failure>> {
    let [_, free] = used_and_free(home)?;
    if let Some(excess) = excess(copies, free) {
        let trash = match mount.user {
            0 => "",
            _ => ". Root needs no space for files that are still in the trash",
        };
        let failure = Failure::new(Code::VolumeFull, format!("the undo needs {excess}"));
        return Ok(Some(failure.at(home.path.to_string()).action(format!(
            "free up space or raise the limit (`juicefs config --capacity --inodes`, or `juicefs quota set`), and run the command again{trash}"
        ))));
    }
    for (inode, quota, growth) in quotas {
        // What is staged or moved aside stays within the quota of a folder above `home`, and its free space includes that quota.
        let is_outside = |it: &Handle| !places::contains(it.path.as_bytes(), home.path.as_bytes());
        let Some(folder) = mount.folder(*inode)?.filter(|it| is_outside(it)) else {
            continue;
        };
        // A client stores its usage only every few seconds, and until it has loaded a new quota, it reports the usage of the volume.
        let [used, _] = used_and_free(&folder)?;
        if let Some(excess) = excess(growth.measure(mount)?, quota.free(quota.used.least(used))) {
            let what = format!("under its quota, the restored files need {excess}");
            let failure = Failure::new(Code::VolumeFull, what).at(folder.path.to_string());
            return Ok(Some(failure.action(
                "free up space in that folder or raise its quota with `juicefs quota set`, wait a few seconds for the mount to notice, and run the command again",
            )));
        }
    }
    Ok(None)
}

/// In a folder with a quota, JuiceFS reports the figures of that.
fn used_and_free(folder: &Handle) -> io::Result<[Usage; 2]> {
    let stat = rustix::fs::statvfs(folder.local())?;
    let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let usage = |blocks: u64, inodes: u64| Usage {
        bytes: signed(blocks.saturating_mul(stat.f_frsize)),
        inodes: signed(inodes),
    };
    let used = usage(
        stat.f_blocks.saturating_sub(stat.f_bavail),
        stat.f_files.saturating_sub(stat.f_ffree),
    );
    Ok([used, usage(stat.f_bavail, stat.f_ffree)])
}

fn excess(needed: Usage, free: Usage) -> Option<String> {
    if needed.bytes > free.bytes {
        let [needed, free] = [needed, free].map(|it| size::bytes(it.bytes.unsigned_abs()));
        return Some(format!("{needed}, but {free} is free"));
    }
    (needed.inodes > free.inodes)
        .then(|| format!("{} inodes, but {} are free", needed.inodes, free.inodes))
}
