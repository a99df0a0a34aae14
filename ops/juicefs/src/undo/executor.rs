//! Executes a plan, or the rest of an interrupted one.
//!
//! It deletes nothing and replaces nothing, and checks each file again just before it changes it.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::fs::chown;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::fs::XattrFlags;
use rustix::io::Errno;

use super::mounted::{Handle, Mounted};
use super::plan::{Contents, Extended, Place, Plan, Reset, Stamp, Step, Task, Time, Work};
use super::taken::Taken;

const SET_ID_BITS: u32 = 0o6000;
/// Extended attributes of users need these permissions.
const READ_WRITE: u32 = 0o600;
/// The limit of Linux.
const MAX_VALUE_BYTES: usize = 64 << 10;
const NOT_IN_TRASH: &str =
    "it was changed or removed in the trash; run the command again to copy it from the archive";

/// What became of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// Later work is in the way.
    Kept,
    Failed(String),
}

struct Executor<'a> {
    mount: &'a Mounted,
    may_be_done: bool,
    edited: &'a HashSet<u64>,
    taken: Taken,
    /// Inodes that may be put into a folder that is moved aside, because they came from there.
    returning: HashSet<u64>,
}

/// Returns an outcome for each of [`Plan::tasks`]. After an error, the plan has to be executed again. `may_be_done`: something that is
/// missing in the folder of the undo has left it earlier. `edited`: files that are not moved into that folder, even if they have the
/// expected stamp.
pub(super) fn execute(
    mount: &Mounted,
    plan: &Plan,
    may_be_done: bool,
    edited: &HashSet<u64>,
) -> io::Result<Vec<Outcome>> {
    mount.add_places(&plan.places);
    mount.forget_all();
    let mut executor = Executor {
        mount,
        may_be_done,
        edited,
        taken: Taken::read(mount)?,
        returning: HashSet::new(),
    };
    for task in plan.tasks() {
        if let Work::Move(steps) = &task.work {
            for contents in steps.iter().filter_map(|step| step.contents.as_ref()) {
                executor.returning.extend(&contents.except);
            }
        }
    }
    let mut outcomes = Vec::new();
    for stage in &plan.stages {
        if stage.is_parallel {
            for outcome in mount.in_parallel(&stage.tasks, |task| executor.run(task))? {
                outcomes.push(outcome?);
            }
        } else {
            for task in &stage.tasks {
                outcomes.push(executor.run(task)?);
            }
        }
    }
    // Only the owner of a folder may set its time, and nothing depends on it.
    mount.in_parallel(&Vec::from_iter(&plan.times), |(inode, [_, time])| {
        if let Ok(Some(folder)) = mount.folder(**inode) {
            let _ = mount.proceed().and_then(|()| folder.set_modified(*time));
        }
    })?;
    Ok(outcomes)
}

/// Returns the change times of the files that a plan would move into the folder of the undo.
pub(super) fn change_times(mount: &Mounted, plan: &Plan) -> io::Result<HashMap<u64, Time>> {
    mount.add_places(&plan.places);
    mount.forget_all();
    let steps: Vec<&Step> = (plan.tasks())
        .flat_map(|task| match &task.work {
            Work::Move(steps) => steps.as_slice(),
            Work::Reset(_) => &[],
        })
        .filter(|step| !step.stamp.is_folder && !step.from.is_own() && step.to.is_own())
        .collect();
    // The step itself reports a file that cannot be read.
    let read = |step: &&Step| {
        let (folder, name) = mount.parent_of(&step.from, false).ok()??;
        let seen = mount.stat(&folder, name).ok()??;
        (seen.stamp.inode == step.stamp.inode).then_some((seen.stamp.inode, seen.changed))
    };
    let times = mount.in_parallel(&steps, read)?;
    Ok(times.into_iter().flatten().collect())
}

impl Executor<'_> {
    fn run(&self, task: &Task) -> io::Result<Outcome> {
        let outcome = match &task.work {
            Work::Move(steps) => self.move_all(steps)?,
            Work::Reset(reset) => outcome_of(self.reset(reset)),
        };
        self.mount.check_running()?;
        let names = task.changes.len() as u64;
        self.mount.progress.fetch_add(names, Ordering::Relaxed);
        Ok(outcome)
    }

    /// Fails only if the steps are left half done.
    fn move_all(&self, steps: &[Step]) -> io::Result<Outcome> {
        let has_arrived = |step: &Step| {
            // The lookup delays the renames into its folder, and a first run has taken nothing from the trash yet.
            (self.may_be_done || !matches!(step.from, Place::Trash(_)))
                && matches!(self.find(step, &step.to), Ok(Some(_)))
        };
        let first = steps.iter().rposition(has_arrived).map_or(0, |it| it + 1);
        for (position, step) in steps.iter().enumerate().skip(first) {
            let outcome =
                outcome_of(self.move_forward(step, self.may_be_done && position == first));
            if outcome != Outcome::Done {
                self.mount.check_running()?;
                return Ok(self.roll_back(&steps[..position])?.unwrap_or(outcome));
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns a failure if something stays in the folder of the undo that was only meant to pass through it.
    fn roll_back(&self, steps: &[Step]) -> io::Result<Option<Outcome>> {
        let mut failure = None;
        for step in steps.iter().rev() {
            if let Some((source, name, _)) = self.find(step, &step.to)?
                && let Some((target, old)) = self.mount.parent_of(&step.from, false)?
                && !self.rename(step, &source, name, &target, old)?
                && step.to.is_staged()
            {
                failure = Some(Outcome::Failed(format!(
                    "another file has taken the name of {}, which is in {} now",
                    target.path.join(old),
                    source.path.join(name)
                )));
            }
        }
        Ok(failure)
    }

    /// Returns the folder, the name and the attributes of the inode of a step, if it is at this place.
    fn find<'p>(&self, step: &Step, place: &'p Place) -> io::Result<Option<Found<'p>>> {
        if let Place::Trash(trashed) = place
            && let Some((folder, name)) = self.mount.parent_of_path(&trashed.entry)?
            && let Some(seen) = self.mount.stat(&folder, name)?
            && (seen.stamp, seen.changed) == (step.stamp, trashed.changed)
        {
            return Ok(Some((folder, name, seen.stamp)));
        }
        let Some((folder, name)) = self.mount.parent_of(place, false)? else {
            return Ok(None);
        };
        let found = self.mount.stat(&folder, name)?.map(|seen| seen.stamp);
        Ok(found
            .filter(|stamp| stamp.inode == step.stamp.inode)
            .map(|stamp| (folder, name, stamp)))
    }

    fn move_forward(&self, step: &Step, may_be_done: bool) -> io::Result<Outcome> {
        let Some((source, name, stamp)) = self.find(step, &step.from)? else {
            return Ok(match step.from {
                Place::Volume(_) => Outcome::Kept,
                Place::Trash(_) if !self.taken.contains(step.stamp.inode) => {
                    Outcome::Failed(NOT_IN_TRASH.to_owned())
                }
                _ if may_be_done => Outcome::Done,
                _ => Outcome::Failed("it was removed from the undo folder".to_owned()),
            });
        };
        let is_compared = !step.from.is_own() && !stamp.is_folder;
        let is_edited = step.to.is_own() && self.edited.contains(&stamp.inode);
        if is_compared && (stamp != step.stamp || is_edited) {
            return Ok(Outcome::Kept);
        }
        if let Some(contents) = step.contents.as_ref().filter(|_| step.to.is_own())
            && !self.has_only(stamp.inode, contents)?
        {
            return Ok(Outcome::Kept);
        }
        let Some((target, new)) = self.mount.parent_of(&step.to, true)? else {
            return Ok(Outcome::Kept);
        };
        // Its folder has not got its place.
        let would_vanish =
            target.is_own && !step.to.is_own() && !self.returning.contains(&stamp.inode);
        if would_vanish || !self.rename(step, &source, name, &target, new)? {
            return Ok(Outcome::Kept);
        }
        if matches!(step.from, Place::Trash(_)) {
            self.taken.add(stamp.inode);
        }
        // Another client may have written or replaced it just before the rename.
        if is_compared
            && matches!(self.mount.stat(&target, new), Ok(Some(seen)) if seen.stamp != stamp)
            && self.rename(step, &target, new, &source, name)?
        {
            return Ok(Outcome::Kept);
        }
        Ok(Outcome::Done)
    }

    /// Returns false if the new name exists.
    fn rename(
        &self,
        step: &Step,
        source: &Handle,
        name: &[u8],
        target: &Handle,
        new: &[u8],
    ) -> io::Result<bool> {
        if step.stamp.is_folder {
            // A folder must be writable to get another parent.
            self.mount.folder(step.stamp.inode)?;
        }
        self.mount.proceed()?;
        let is_renamed = source.rename(name, target, new)?;
        if step.stamp.is_folder {
            self.mount.forget_paths();
        }
        Ok(is_renamed)
    }

    fn has_only(&self, inode: u64, contents: &Contents) -> io::Result<bool> {
        let Some(folder) = self.mount.folder(inode)? else {
            return Ok(false);
        };
        let mut digest = 0u64;
        self.mount.walk(folder, usize::MAX, |_, _, seen| {
            let counts = !contents.except.contains(&seen.stamp.inode);
            if counts {
                digest = digest.wrapping_add(seen.stamp.digest());
            }
            counts
        })?;
        Ok(digest == contents.digest)
    }

    fn reset(&self, reset: &Reset) -> io::Result<Outcome> {
        let Some(file) = self.open(reset)? else {
            return Ok(Outcome::Kept);
        };
        let (now, from, to) = (self.mount.stat_of(&file)?.stamp, &reset.from, &reset.to);
        // An interrupted run may have set some of them. A new owner clears the set-ID bits.
        let is_expected = [from.mode, to.mode, from.mode | READ_WRITE]
            .iter()
            .any(|mode| (mode ^ now.mode) & 0o777 == 0)
            && [from.uid, to.uid].contains(&now.uid)
            && [from.gid, to.gid].contains(&now.gid)
            && now.length == from.length
            && (now.is_folder || [from.modified, to.modified].contains(&now.modified))
            && !reset.extended.iter().any(|it| has_other_value(&file, it));
        if !is_expected {
            return Ok(Outcome::Kept);
        }
        set_attributes(self.mount, &file, to, &reset.extended).map(|()| Outcome::Done)
    }

    fn open(&self, reset: &Reset) -> io::Result<Option<Arc<Handle>>> {
        if reset.from.is_folder {
            return self.mount.folder(reset.from.inode);
        }
        for slot in &reset.slots {
            if let Some(folder) = self.mount.folder(slot.folder)?
                && let Some((file, _)) = self.mount.child(&folder, &slot.name.0)?
                && file.inode == reset.from.inode
            {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }
}

type Found<'p> = (Arc<Handle>, &'p [u8], Stamp);

fn outcome_of(result: io::Result<Outcome>) -> Outcome {
    result.unwrap_or_else(|error| Outcome::Failed(error.to_string()))
}

fn is_acl(attribute: &Extended) -> bool {
    attribute.name.0.starts_with(b"system.posix_acl_")
}

/// An ACL is not compared, because it includes the mode.
fn has_other_value(file: &Handle, attribute: &Extended) -> bool {
    if is_acl(attribute) {
        return false;
    }
    let mut value = vec![0; MAX_VALUE_BYTES];
    rustix::fs::getxattr(file.local(), &attribute.name.0[..], &mut value[..]).is_ok_and(|length| {
        let mut expected = attribute.from.iter().chain(&attribute.to);
        expected.all(|it| it.0 != value[..length])
    })
}

/// Sets as much as it can, and returns the first error. The time of a folder is left to [`Plan::times`].
pub(super) fn set_attributes(
    mount: &Mounted,
    file: &Handle,
    to: &Stamp,
    extended: &[Extended],
) -> io::Result<()> {
    let (now, path, mut result) = (mount.stat_of(file)?.stamp, file.local(), Ok(()));
    if (now.uid, now.gid) != (to.uid, to.gid) {
        mount.proceed()?;
        result = chown(&path, Some(to.uid), Some(to.gid));
    }
    // A program must not run with the rights of another owner.
    let mode = to.mode & if result.is_ok() { !0 } else { !SET_ID_BITS };
    if now.mode & READ_WRITE != READ_WRITE && !now.is_folder && !extended.iter().all(is_acl) {
        mount.proceed()?;
        file.chmod(now.mode | READ_WRITE)?;
    }
    for attribute in extended {
        mount.proceed()?;
        let name = &attribute.name.0[..];
        let set = match &attribute.to {
            Some(value) => rustix::fs::setxattr(&path, name, &value.0, XattrFlags::empty()),
            None => match rustix::fs::removexattr(&path, name) {
                Err(Errno::NODATA) => Ok(()),
                removed => removed,
            },
        };
        result = result.and(set.map_err(io::Error::from));
    }
    if now.is_folder {
        return result.and(mount.set_folder_mode(file, mode));
    }
    if mount.stat_of(file)?.stamp.mode != mode {
        mount.proceed()?;
        result = result.and(file.chmod(mode));
    }
    if now.modified != to.modified {
        mount.proceed()?;
        result = result.and(file.set_modified(to.modified));
    }
    result
}
