//! The folders in which undos keep their records and the files that they displace.
//!
//! [`UNDO_FOLDER`] is in the highest folder of the path that the user can write. It has a file `lock`, and a numbered, private folder
//! for each undo:
//!
//! | name | contents |
//! |---|---|
//! | `undo.json` | the [`Identity`] |
//! | `N.plan` | the [`Plan`] of a round, written before its first step. A later round does what an earlier one could not |
//! | `N.done` | its [`Summary`] |
//! | `N.revert`, `N.reverted` | the same for taking it back. The first is only a mark, because the steps follow from the plan |
//! | `modes` | the real modes of folders that are opened for the run |
//! | `links.json` | the [change times](super::links) of files whose lost hard links are staged |
//! | `taken` | the [inodes](super::taken) that a plan has taken from the trash |
//! | `staged/` | restored files and folders before they get their names, and after a revert |
//! | `aside/`, `aside-N.M/` | what was displaced, under its path in the volume |

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, BufReader, BufWriter, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::sync::Arc;

use pitr_format::Ts;
use pitr_volume::acl;
use pitr_volume::path::VolumePath;
use rustix::fs::{Access, Mode, OFlags};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::UNDO_FOLDER;
use super::mounted::{Handle, Mounted};
use super::plan::{Plan, Time};
use crate::contents::records::recovery_reader;

/// The form that is written.
const VERSION: u32 = 1;
const IDENTITY: &str = "undo.json";
const LOCK: &str = "lock";
pub(super) const PLAN: &str = "plan";
pub(super) const DONE: &str = "done";
pub(super) const REVERT: &str = "revert";
pub(super) const REVERTED: &str = "reverted";
/// By how much the clock of PD may be behind that of this machine.
const CLOCK_SKEW_MS: i64 = 1000;

/// The burst of an undo. It is stored, so that a repeated command does not depend on what the archive has got meanwhile.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Target {
    /// The text forms of the path, as it was typed and as it is stored.
    pub paths: Vec<String>,
    /// The TSOs before the burst and at its end.
    pub period: [u64; 2],
    /// The same of `--since` and `--until`, if the archive had reached both.
    pub asked: Option<[u64; 2]>,
    pub description: String,
    /// The archive ended during the burst.
    pub may_continue: bool,
    /// Otherwise, contents that changed in its time are other work.
    pub has_overwritten: bool,
    /// It is no burst, but every change of the period.
    #[serde(default)]
    pub is_rollback: bool,
    /// The TSO from which added files are listed, if some may be earlier copies of the lost ones.
    #[serde(default)]
    pub added_since: Option<u64>,
    /// The TSO of [`Choice::gap_end`](crate::bursts::Choice::gap_end).
    #[serde(default)]
    pub gap_end: Option<u64>,
    /// Sorted.
    pub inodes: Vec<u64>,
}

impl Target {
    pub fn period(&self) -> [Ts; 2] {
        self.period.map(Ts::new)
    }

    pub fn overlaps(&self, [since, until]: [u64; 2]) -> bool {
        since < self.period[1] && self.period[0] < until
    }

    pub fn includes(&self, inode: &u64) -> bool {
        self.inodes.binary_search(inode).is_ok()
    }

    pub fn shares_inodes(&self, other: &Target) -> bool {
        self.inodes.iter().any(|it| other.includes(it))
    }

    pub fn has_any(&self, paths: &[String]) -> bool {
        paths.iter().any(|path| self.paths.contains(path))
    }
}

/// What an undo is for.
#[derive(Serialize, Deserialize)]
pub(super) struct Identity {
    version: u32,
    pub target: Target,
    /// The name under which the objects are recorded that it undeletes.
    pub reader: String,
}

/// How a plan has ended. The sets have keys of tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub kept: BTreeSet<u64>,
    pub failed: BTreeSet<u64>,
    /// A repetition would get no further.
    pub is_complete: bool,
}

/// The records of one plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    /// From 1.
    pub number: usize,
    pub done: Option<Summary>,
    pub is_reverting: bool,
    pub reverted: Option<Summary>,
}

impl Round {
    pub fn is_reverted(&self) -> bool {
        self.reverted.as_ref().is_some_and(|it| it.is_complete)
    }
}

/// The folder of one undo, and its records when they were last read.
#[derive(Clone)]
pub(super) struct Undo {
    pub number: u64,
    /// The [`UNDO_FOLDER`] that it is in.
    pub home: Arc<Handle>,
    pub dir: Arc<Handle>,
    pub identity: Arc<Identity>,
    pub rounds: Vec<Round>,
}

impl Undo {
    /// Returns the undos of this user in the folders of a path, oldest first.
    pub fn list(mount: &Mounted, path: &VolumePath) -> io::Result<Vec<Self>> {
        let mut undos = Vec::new();
        for folder in folders_along(mount, path)? {
            let Some(home) = unless_denied(mount.subfolder(&folder, UNDO_FOLDER.as_bytes()))?
            else {
                continue;
            };
            for (name, _) in unless_denied(home.names())? {
                undos.extend(unless_denied(Self::open(mount, &home, &name))?);
            }
        }
        undos.sort_by_key(|undo| undo.number);
        Ok(undos)
    }

    fn open(mount: &Mounted, home: &Arc<Handle>, name: &[u8]) -> io::Result<Option<Self>> {
        let Ok(number) = String::from_utf8_lossy(name).parse() else {
            return Ok(None);
        };
        let Some(dir) = mount.subfolder(home, name)? else {
            return Ok(None);
        };
        // Steps that somebody else has written must not be executed with the rights of this user.
        let stamp = mount.stat_of(&dir)?.stamp;
        if stamp.uid != mount.user || stamp.mode & 0o022 != 0 {
            return Ok(None);
        }
        let Some(identity) = read::<Identity>(&dir, IDENTITY)? else {
            return Ok(None);
        };
        if identity.version != VERSION {
            return Err(io::Error::other(format!(
                "{} was written by another version of tikv-pitr",
                dir.path
            )));
        }
        let mut undo = Undo {
            number,
            home: home.clone(),
            dir,
            identity: Arc::new(identity),
            rounds: Vec::new(),
        };
        undo.reload()?;
        Ok(Some(undo))
    }

    /// `number`: it gets this one, or the next that is free. Returns `None` if the new folder belongs to another user.
    pub fn create(
        mount: &Mounted,
        home: Arc<Handle>,
        mut number: u64,
        target: Target,
    ) -> io::Result<Option<Self>> {
        while !home.create_folder(number.to_string().as_bytes())? {
            number += 1;
        }
        let found = mount.subfolder(&home, number.to_string().as_bytes())?;
        let dir = found.ok_or(ErrorKind::NotFound)?;
        if mount.stat_of(&dir)?.stamp.uid != mount.user || !dir.names()?.is_empty() {
            return Ok(None);
        }
        // Restored files must not inherit an ACL. Most volumes have none.
        let _ = rustix::fs::removexattr(dir.local(), acl::ATTRIBUTE_NAMES[1]);
        let identity = Identity {
            version: VERSION,
            target,
            reader: recovery_reader(),
        };
        write(mount, &dir, IDENTITY, &identity)?;
        Ok(Some(Undo {
            number,
            home,
            dir,
            identity: Arc::new(identity),
            rounds: Vec::new(),
        }))
    }

    pub fn target(&self) -> &Target {
        &self.identity.target
    }

    pub fn reload(&mut self) -> io::Result<()> {
        let names: HashSet<_> = self.dir.names()?.into_iter().map(|it| it.0).collect();
        let has = |number: usize, kind: &str| names.contains(name_of(number, kind).as_bytes());
        self.rounds.clear();
        for number in (1..).take_while(|number| has(*number, PLAN)) {
            let summary = |kind: &str| {
                if has(number, kind) {
                    read::<Summary>(&self.dir, &name_of(number, kind))
                } else {
                    Ok(None)
                }
            };
            let round = Round {
                number,
                done: summary(DONE)?,
                is_reverting: has(number, REVERT),
                reverted: summary(REVERTED)?,
            };
            self.rounds.push(round);
        }
        Ok(())
    }

    pub fn plan(&self, round: usize) -> io::Result<Plan> {
        Ok(read(&self.dir, &name_of(round, PLAN))?.ok_or(ErrorKind::NotFound)?)
    }

    /// Adds a record to a round.
    pub fn record(
        &mut self,
        mount: &Mounted,
        round: usize,
        kind: &str,
        value: &impl Serialize,
    ) -> io::Result<()> {
        write(mount, &self.dir, &name_of(round, kind), value)?;
        self.reload()
    }

    /// Removes the summary of a revert that is tried again.
    pub fn reopen_revert(&self, round: usize) -> io::Result<()> {
        fs::remove_file(self.dir.local_of(name_of(round, REVERTED)))
    }

    /// A revert has begun, so it gets no further round.
    pub fn is_reverting(&self) -> bool {
        self.rounds.iter().any(|round| round.is_reverting)
    }

    /// Some steps of a plan, or of its revert, may be half done.
    pub fn is_interrupted(&self) -> bool {
        if self.is_reverting() {
            return self.rounds.iter().any(|round| round.reverted.is_none());
        }
        self.rounds.last().is_some_and(|round| round.done.is_none())
    }

    pub fn is_complete(&self) -> bool {
        let summary = self.rounds.last().and_then(|round| round.done.as_ref());
        !self.is_reverting() && summary.is_some_and(|it| it.is_complete)
    }

    /// When a round, or its revert, wrote its last record, on the clock of the change times of files. `None`: it was interrupted.
    pub fn end_of(&self, mount: &Mounted, round: &Round) -> io::Result<Option<Time>> {
        let kind = if round.is_reverting { REVERTED } else { DONE };
        let record = mount.stat(&self.dir, name_of(round.number, kind).as_bytes())?;
        Ok(record.map(|seen| seen.changed))
    }

    /// Whether it was executing a plan then, by the times of its records.
    pub fn was_running_at(&self, at: Ts) -> bool {
        let written = |round: usize, kind: &str| {
            let file = fs::metadata(self.dir.local_of(name_of(round, kind))).ok()?;
            Some(file.mtime() * 1000 + file.mtime_nsec() / 1_000_000)
        };
        let at = at.physical_ms().cast_signed();
        self.rounds.iter().any(|round| {
            [(PLAN, DONE), (REVERT, REVERTED)]
                .iter()
                .any(|(begin, end)| {
                    let period = written(round.number, begin).zip(written(round.number, end));
                    period.is_some_and(|(begin, end)| (begin - CLOCK_SKEW_MS..=end).contains(&at))
                })
        })
    }
}

fn name_of(round: usize, kind: &str) -> String {
    format!("{round}.{kind}")
}

fn unless_denied<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(T::default()),
        other => other,
    }
}

/// The mounted folder and those of a path below it, as far as they exist.
fn folders_along(mount: &Mounted, path: &VolumePath) -> io::Result<Vec<Arc<Handle>>> {
    let mut folders = Vec::from_iter(mount.folder(mount.root.inode)?);
    for name in path.names().into_iter().skip(mount.root.path.names().len()) {
        let next = match folders.last() {
            Some(folder) => unless_denied(mount.subfolder(folder, name))?,
            None => None,
        };
        match next {
            Some(folder) => folders.push(folder),
            None => break,
        }
    }
    Ok(folders)
}

/// Returns the folder in which [`create_home`] would probably create it.
pub(super) fn likely_home(mount: &Mounted, path: &VolumePath) -> io::Result<Arc<Handle>> {
    let folders = folders_along(mount, path)?;
    let writable = folders.into_iter().find(|folder| is_writable(folder));
    Ok(writable.unwrap_or_else(|| mount.root.clone()))
}

fn is_writable(folder: &Handle) -> bool {
    rustix::fs::access(folder.local(), Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

/// Returns the [`UNDO_FOLDER`] for a new undo; `None` if this user cannot write any folder of the path.
pub(super) fn create_home(mount: &Mounted, path: &VolumePath) -> io::Result<Option<Arc<Handle>>> {
    let name = UNDO_FOLDER.as_bytes();
    for folder in folders_along(mount, path)? {
        let parent = mount.stat_of(&folder)?.stamp;
        let is_new = unless_denied(folder.create_folder(name))?;
        let Some(home) = unless_denied(mount.subfolder(&folder, name))? else {
            continue;
        };
        if is_new && home.names()?.is_empty() {
            // Whoever can write the folder around it can use it too. Only root can give it away.
            let owner = (mount.user == 0).then_some(parent.uid);
            let _ = chown(home.local(), owner, Some(parent.gid));
            home.chmod((parent.mode & 0o777) | 0o1700)?;
            // The planner takes a new time for a sign of later work.
            let _ = folder.set_modified(parent.modified);
        }
        if is_writable(&home) {
            return Ok(Some(home));
        }
    }
    Ok(None)
}

/// Excludes other undos, also those of other machines, until the file is closed. `None`: one is running.
pub(super) fn lock(home: &Handle) -> io::Result<Option<File>> {
    let path = home.local_of(LOCK);
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match rustix::fs::open(&path, flags | OFlags::CREATE | OFlags::EXCL, Mode::RUSR) {
        Err(Errno::EXIST) => File::from(rustix::fs::open(&path, flags, Mode::empty())?),
        created => {
            let file = File::from(created?);
            file.set_permissions(Permissions::from_mode(0o644))?;
            file
        }
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

pub(super) fn read<T: DeserializeOwned>(dir: &Handle, name: &str) -> io::Result<Option<T>> {
    let file = match File::open(dir.local_of(name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    serde_json::from_reader(BufReader::new(file))
        .map(Some)
        .map_err(|error| io::Error::other(format!("{}/{name} cannot be read: {error}", dir.path)))
}

/// The file appears complete or not at all.
pub(super) fn write(
    mount: &Mounted,
    dir: &Handle,
    name: &str,
    value: &impl Serialize,
) -> io::Result<()> {
    let temporary = dir.local_of("record.part");
    let mut out = BufWriter::new(File::create(&temporary)?);
    serde_json::to_writer(&mut out, value)?;
    out.flush()?;
    out.get_ref().sync_all()?;
    mount.proceed()?;
    fs::rename(temporary, dir.local_of(name))
}
