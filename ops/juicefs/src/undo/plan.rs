//! The steps of an undo, in the form that the journal stores.
//!
//! A step names its folders by their inodes, so it stays valid when they are renamed. Whether it was executed can be seen in the volume.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use pitr_volume::path;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::contents::check::State;
use crate::model::tree::ExtendedAttributes;

/// Where files and folders wait for their place, in the folder of an undo.
pub(super) const STAGED: &str = "staged";
/// Where what was displaced is, in the same folder.
pub(super) const ASIDE: &str = "aside";

/// Seconds since 1970, and nanoseconds.
pub(super) type Time = (i64, u32);

/// Where each folder may be. Later entries are more likely.
pub(super) type Places = BTreeMap<u64, Vec<Place>>;

/// Any bytes. They are stored in the text form of paths.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) struct Raw(pub Vec<u8>);

impl From<String> for Raw {
    fn from(text: String) -> Self {
        Raw(path::unescape(text.as_bytes()))
    }
}

impl From<Raw> for String {
    fn from(raw: Raw) -> Self {
        path::escape(&raw.0)
    }
}

/// A name in a folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Slot {
    pub folder: u64,
    pub name: Raw,
}

impl Slot {
    pub fn new(folder: u64, name: &[u8]) -> Self {
        Slot {
            folder,
            name: Raw(name.to_vec()),
        }
    }
}

/// Where a file or folder can be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Place {
    /// Among the files of the users.
    Volume(Slot),
    /// A relative path in the folder of the undo.
    Own(Raw),
    /// In the trash of JuiceFS, until the file leaves it. Nothing can be renamed into the trash, so it is staged afterwards.
    Trash(Box<Trashed>),
}

/// See [`Place::Trash`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trashed {
    /// The path of the entry, relative to the mount point.
    pub entry: Raw,
    /// Its change time, which shows that it is still as the archive has it.
    pub changed: Time,
    /// A relative path in the folder of the undo.
    pub staged: Raw,
}

impl Place {
    /// The place of the item with this key while it is prepared, or while it makes room for another one.
    pub fn staged(key: u64) -> Self {
        Place::Own(staged_path(key))
    }

    /// The place of the item with this key if it stays in the trash until the plan is executed.
    pub fn trashed(key: u64, entry: Raw, changed: Time) -> Self {
        Place::Trash(Box::new(Trashed {
            entry,
            changed,
            staged: staged_path(key),
        }))
    }

    /// Whether it is out of the users' sight.
    pub fn is_own(&self) -> bool {
        !matches!(self, Place::Volume(_))
    }

    pub fn is_staged(&self) -> bool {
        match self {
            Place::Volume(_) => false,
            Place::Own(path) => !path.0.starts_with(ASIDE.as_bytes()),
            Place::Trash(_) => true,
        }
    }
}

fn staged_path(key: u64) -> Raw {
    Raw(format!("{STAGED}/{}", staged_name(key)).into_bytes())
}

/// The last name of [`Place::staged`].
pub(super) fn staged_name(key: u64) -> String {
    format!("{key:016x}")
}

/// The attributes by which a file is recognized. A rename changes none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub inode: u64,
    pub is_folder: bool,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// 0 unless it is a regular file.
    pub length: u64,
    pub modified: Time,
}

impl Stamp {
    pub fn access(&self) -> [u32; 3] {
        [self.mode, self.uid, self.gid]
    }

    /// Its share of [`Contents::digest`].
    pub fn digest(&self) -> u64 {
        let (seconds, nanoseconds) = if self.is_folder {
            (0, 0)
        } else {
            self.modified
        };
        let numbers = [
            self.inode,
            self.length,
            seconds.cast_unsigned(),
            nanoseconds.into(),
            self.mode.into(),
        ];
        xxh3_64(numbers.map(u64::to_le_bytes).as_flattened())
    }
}

/// What a folder must contain to be moved out of the users' sight.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    /// The sum over everything below it.
    pub digest: u64,
    /// Inodes that do not count, because other steps take them out.
    pub except: BTreeSet<u64>,
}

/// A rename that replaces nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Step {
    pub stamp: Stamp,
    pub from: Place,
    pub to: Place,
    pub contents: Option<Contents>,
}

/// An extended attribute or ACL that changes. `None`: it is absent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Extended {
    pub name: Raw,
    pub from: Option<Raw>,
    pub to: Option<Raw>,
}

impl Extended {
    pub fn between(from: &ExtendedAttributes, to: &ExtendedAttributes) -> Vec<Self> {
        let value = |list: &ExtendedAttributes, name: &[u8]| {
            let found = list.iter().find(|(own, _)| own == name);
            found.map(|(_, value)| Raw(value.clone()))
        };
        let names: BTreeSet<_> = from.iter().chain(to).map(|(name, _)| name).collect();
        names
            .into_iter()
            .map(|name| Extended {
                name: Raw(name.clone()),
                from: value(from, name),
                to: value(to, name),
            })
            .filter(|it| it.from != it.to)
            .collect()
    }
}

/// New attributes for a file or folder.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Reset {
    /// Where it may be, unless it is a folder.
    pub slots: Vec<Slot>,
    /// Its inode identifies the live file.
    pub from: Stamp,
    /// Its inode may be that of the archive, which differs if another undo has restored the file.
    pub to: Stamp,
    pub extended: Vec<Extended>,
}

/// What a [`Task`] does.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Work {
    /// In this order, and all or none.
    Move(Vec<Step>),
    Reset(Box<Reset>),
}

/// Changes that succeed or fail together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Task {
    /// Those of its items. The first identifies the task.
    pub keys: Vec<u64>,
    /// The inodes of its objects: in the archive, and in the live volume.
    #[serde(default)]
    pub objects: Vec<[u64; 2]>,
    pub changes: Vec<Change>,
    pub work: Work,
}

impl Task {
    pub fn key(&self) -> u64 {
        self.keys.first().copied().unwrap_or_default()
    }

    /// Those whose change time it advances.
    pub fn inodes(&self) -> Vec<u64> {
        match &self.work {
            Work::Move(steps) => steps.iter().map(|step| step.stamp.inode).collect(),
            Work::Reset(reset) => vec![reset.from.inode],
        }
    }

    fn invert(&mut self) {
        self.changes.iter_mut().for_each(Change::invert);
        match &mut self.work {
            Work::Move(steps) => {
                steps.reverse();
                for Step { from, to, .. } in steps {
                    mem::swap(from, to);
                }
            }
            Work::Reset(reset) => {
                let Reset {
                    from, to, extended, ..
                } = &mut **reset;
                to.inode = from.inode;
                mem::swap(from, to);
                for Extended { from, to, .. } in extended {
                    mem::swap(from, to);
                }
            }
        }
    }
}

/// Tasks that begin when those of the previous stage have ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stage {
    pub is_parallel: bool,
    pub tasks: Vec<Task>,
}

/// See the module.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Plan {
    pub stages: Vec<Stage>,
    /// The modification times of folders before and after it. They are set last, because each rename changes them.
    pub times: BTreeMap<u64, [Time; 2]>,
    pub places: Places,
    /// The inodes in the archive that it does not undo completely.
    #[serde(default)]
    pub unfinished: BTreeSet<u64>,
    /// The live inodes that get a lost name although they were changed after the burst. It does not explain their change times.
    #[serde(default)]
    pub changed_later: BTreeSet<u64>,
    /// It was made with [`Mode::KeepAdded`](super::Mode::KeepAdded).
    #[serde(default)]
    pub keeps_added: bool,
}

impl Plan {
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.stages.iter().flat_map(|stage| &stage.tasks)
    }

    /// Returns the plan that takes this one back, except for some tasks.
    pub fn inverse(mut self, omitted: &BTreeSet<u64>) -> Self {
        self.stages.reverse();
        for stage in &mut self.stages {
            stage.tasks.retain(|task| !omitted.contains(&task.key()));
            stage.tasks.reverse();
            stage.tasks.iter_mut().for_each(Task::invert);
        }
        for times in self.times.values_mut() {
            times.reverse();
        }
        self
    }
}

/// What is done with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// It is created again.
    Restore,
    /// What has it now is moved aside, and it is created again.
    Replace,
    /// A file or folder gets it back.
    Rename,
    /// It gets its mode, owner, ACLs and extended attributes back.
    Reset,
    /// It is moved into the folder of the undo.
    MoveAside,
}

/// A line of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// What is done.
    pub action: Action,
    /// The text form of the path.
    pub path: String,
    /// For a rename, the path before it.
    pub from: Option<String>,
    /// The length of a file.
    pub bytes: u64,
}

impl Change {
    fn invert(&mut self) {
        self.action = match self.action {
            Action::Restore => Action::MoveAside,
            Action::MoveAside => Action::Restore,
            other => other,
        };
        if let Some(from) = &mut self.from {
            mem::swap(from, &mut self.path);
        }
    }
}

/// Why a [`Change`] is not made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Later work is in the way. The text says which.
    Kept(&'static str),
    /// It was added around the time of the burst, and may be valid work.
    Added,
    /// The contents are not in the bucket.
    Contents(State),
    /// Reading or writing failed.
    Failed(String),
    /// Only in a plan that is not applied: the folder is unreadable, so it is not known whether there is later work.
    Unreadable,
}
