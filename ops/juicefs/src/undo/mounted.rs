//! Access to the live volume. Folders are found by their inodes and held by descriptors, so no symbolic link is ever followed.
//!
//! An ordinary user cannot work in a folder that `chmod -R` has closed, even as its owner. Such a folder gets `u+rwx` for the time of the
//! run. Its real mode is recorded first, and everything else sees only that.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{DirEntryExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use pitr_volume::path::{self, VolumePath};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, StatxFlags, Timespec, Timestamps, UTIME_OMIT,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::plan::{Place, Places, Raw, Slot, Stamp, Time};

/// The file with the real modes of folders, in the folder of an undo.
const MODES: &str = "modes";
const OWNER_ACCESS: u32 = 0o700;
/// Descriptors of folders that stay open.
const CACHED_FOLDERS: usize = 256;
/// A path that the kernel accepts has fewer folders.
const MAX_DEPTH: usize = 2048;

/// A file or folder, wherever it is moved.
pub(super) struct Handle {
    fd: OwnedFd,
    pub inode: u64,
    /// Where it was found; `None` for the mount point.
    pub slot: Option<Slot>,
    pub path: VolumePath,
    /// It was found in the folder of the undo.
    pub is_own: bool,
}

impl Handle {
    /// A path that leads to it for as long as it is held.
    pub fn local(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd()).into()
    }

    pub fn local_of(&self, name: impl AsRef<[u8]>) -> PathBuf {
        self.local().join(OsStr::from_bytes(name.as_ref()))
    }

    /// The names in a folder, with their inodes.
    pub fn names(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        fs::read_dir(self.local())?
            .map(|entry| entry.map(|entry| (entry.file_name().into_vec(), entry.ino())))
            .collect()
    }

    /// Creates a folder that only this user can enter. Returns false if the name exists.
    pub fn create_folder(&self, name: &[u8]) -> io::Result<bool> {
        match rustix::fs::mkdirat(&self.fd, name, Mode::RWXU) {
            Err(Errno::EXIST) => Ok(false),
            created => Ok(created.map(|()| true)?),
        }
    }

    /// Returns false if the new name exists.
    pub fn rename(&self, name: &[u8], target: &Handle, new: &[u8]) -> io::Result<bool> {
        match rustix::fs::renameat_with(&self.fd, name, &target.fd, new, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => Ok(false),
            renamed => Ok(renamed.map(|()| true)?),
        }
    }

    pub fn set_modified(&self, (seconds, nanoseconds): Time) -> io::Result<()> {
        let times = Timestamps {
            last_access: Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_OMIT,
            },
            last_modification: Timespec {
                tv_sec: seconds,
                tv_nsec: nanoseconds.into(),
            },
        };
        rustix::fs::utimensat(CWD, self.local(), &times, AtFlags::empty()).map_err(Into::into)
    }

    pub fn chmod(&self, mode: u32) -> io::Result<()> {
        fs::set_permissions(self.local(), Permissions::from_mode(mode))
    }
}

/// The live attributes of a file or folder. The inode of another file system's mount point is 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    pub stamp: Stamp,
    pub changed: Time,
}

/// A line of [`MODES`].
#[derive(Serialize, Deserialize)]
struct RealMode {
    inode: u64,
    mode: u32,
    slot: Option<Slot>,
}

#[derive(Default)]
struct RealModes {
    /// The last one of a folder may not have been applied yet.
    by_folder: HashMap<u64, Vec<u32>>,
    /// The folder of the undo may be in a closed folder itself.
    unwritten: Vec<RealMode>,
    file: Option<File>,
}

impl RealModes {
    fn write(&mut self) -> io::Result<()> {
        if let Some(file) = &mut self.file {
            for record in self.unwritten.drain(..) {
                // The previous line may be torn.
                file.write_all(format!("\n{}", serde_json::to_string(&record)?).as_bytes())?;
            }
        }
        Ok(())
    }

    fn of(&self, inode: u64, mode: u32) -> u32 {
        let mut recorded = self.by_folder.get(&inode).into_iter().flatten().rev();
        let real = recorded.find(|real| **real | OWNER_ACCESS == mode);
        real.copied().unwrap_or(mode)
    }
}

/// The folders that one search is looking for, and those that it has not found.
#[derive(Default)]
struct Search {
    open: Vec<u64>,
    missing: HashSet<u64>,
}

/// A mount of the volume.
pub(super) struct Mounted {
    pub root: Arc<Handle>,
    pub user: u32,
    /// Otherwise only a plan is made.
    pub may_change: bool,
    /// Root needs no permissions.
    pub opens_folders: bool,
    pub threads: usize,
    /// How many changes may still be made. Zero stops every thread.
    pub allowance: AtomicU64,
    /// The names that have been processed, for a progress bar.
    pub progress: AtomicU64,
    device: (u32, u32),
    own: OnceLock<Arc<Handle>>,
    places: Mutex<Places>,
    cache: Mutex<HashMap<u64, Arc<Handle>>>,
    /// The folders that were listed to find renamed ones.
    listed: Mutex<HashSet<u64>>,
    modes: Mutex<RealModes>,
    /// Held by [`Mounted::enter`].
    opening: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Mounted {
    /// `inode` and `path`: the folder of the volume that is mounted at `dir`. JuiceFS shows it with the inode 1.
    pub fn new(
        dir: &Path,
        inode: u64,
        path: VolumePath,
        may_change: bool,
        threads: usize,
    ) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = rustix::fs::open(dir, flags, Mode::empty())?;
        let stat = rustix::fs::statx(&fd, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
        let user = rustix::process::geteuid().as_raw();
        Ok(Mounted {
            root: Arc::new(Handle {
                fd,
                inode,
                slot: None,
                path,
                is_own: false,
            }),
            user,
            may_change,
            opens_folders: may_change && user != 0,
            threads,
            allowance: AtomicU64::new(u64::MAX),
            progress: AtomicU64::new(0),
            device: (stat.stx_dev_major, stat.stx_dev_minor),
            own: OnceLock::new(),
            places: Mutex::new(Places::from([(inode, Vec::new())])),
            cache: Mutex::default(),
            listed: Mutex::default(),
            modes: Mutex::default(),
            opening: Mutex::default(),
        })
    }

    /// Makes a folder that of the undo, and loads the modes that an interrupted run has recorded there.
    pub fn attach(&self, dir: &Handle) -> io::Result<()> {
        let path = dir.local_of(MODES);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut modes = lock(&self.modes);
        let lines = text.split(|byte| *byte == b'\n').rev();
        for record in lines.filter_map(|line| serde_json::from_slice::<RealMode>(line).ok()) {
            let earlier = modes.by_folder.entry(record.inode).or_default();
            earlier.insert(0, record.mode);
            if let Some(slot) = record.slot {
                self.add_place(record.inode, Place::Volume(slot));
            }
        }
        if self.may_change {
            modes.file = Some(File::options().append(true).create(true).open(path)?);
            modes.write()?;
        }
        let own = Arc::new(Handle {
            fd: dir.fd.try_clone()?,
            inode: dir.inode,
            slot: dir.slot.clone(),
            path: dir.path.clone(),
            is_own: true,
        });
        self.own.get_or_init(|| own);
        Ok(())
    }

    /// Fails once the run is interrupted. It is called before each change.
    #[allow(
        deprecated,
        reason = "the compiler of arm64 releases has no `try_update`"
    )]
    pub fn proceed(&self) -> io::Result<()> {
        let take = |left: u64| left.checked_sub(1);
        self.allowance
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .map(drop)
            .map_err(|_| ErrorKind::Interrupted.into())
    }

    pub fn check_running(&self) -> io::Result<()> {
        if self.allowance.load(Ordering::Relaxed) == 0 {
            return Err(ErrorKind::Interrupted.into());
        }
        Ok(())
    }

    /// Returns the results in the order of the items.
    pub fn in_parallel<T: Sync, R: Send>(
        &self,
        items: &[T],
        work: impl Fn(&T) -> R + Sync,
    ) -> io::Result<Vec<R>> {
        let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        let run = || {
            while self.check_running().is_ok() {
                let position = next.fetch_add(1, Ordering::Relaxed);
                let Some(item) = items.get(position) else {
                    break;
                };
                let result = work(item);
                lock(&results).push((position, result));
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..self.threads.min(items.len()) {
                scope.spawn(run);
            }
            run();
        });
        self.check_running()?;
        let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
        results.sort_unstable_by_key(|(position, _)| *position);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }

    /// Records where a folder may be.
    pub fn add_place(&self, folder: u64, place: Place) {
        let mut places = lock(&self.places);
        let known = places.entry(folder).or_default();
        if !known.contains(&place) {
            known.push(place);
        }
    }

    pub fn add_places(&self, places: &Places) {
        for (folder, known) in places {
            for place in known {
                self.add_place(*folder, place.clone());
            }
        }
    }

    pub fn places(&self) -> Places {
        lock(&self.places).clone()
    }

    /// Forgets the paths of folders, after one was moved.
    pub fn forget_paths(&self) {
        lock(&self.cache).clear();
    }

    /// Also looks again for folders that others have renamed.
    pub fn forget_all(&self) {
        self.forget_paths();
        lock(&self.listed).clear();
    }

    /// Finds a folder at one of its places, or under another name in the same folder.
    pub fn folder(&self, inode: u64) -> io::Result<Option<Arc<Handle>>> {
        self.locate(inode, &mut Search::default())
    }

    fn locate(&self, inode: u64, search: &mut Search) -> io::Result<Option<Arc<Handle>>> {
        if let Some(folder) = lock(&self.cache).get(&inode) {
            return Ok(Some(folder.clone()));
        }
        if search.missing.contains(&inode)
            || search.open.contains(&inode)
            || search.open.len() > MAX_DEPTH
        {
            return Ok(None);
        }
        search.open.push(inode);
        let found = if inode == self.root.inode {
            Some(self.root.clone())
        } else {
            self.try_places(inode, search)?
        };
        search.open.pop();
        let Some(folder) = found else {
            search.missing.insert(inode);
            return Ok(None);
        };
        // They may have been missed only because they are in this one.
        search.missing.clear();
        self.enter(&folder)?;
        let mut cache = lock(&self.cache);
        if cache.len() >= CACHED_FOLDERS {
            cache.clear();
        }
        cache.insert(inode, folder.clone());
        Ok(Some(folder))
    }

    fn try_places(&self, inode: u64, search: &mut Search) -> io::Result<Option<Arc<Handle>>> {
        let mut tried = 0;
        loop {
            let places = lock(&self.places).get(&inode).cloned().unwrap_or_default();
            if places.len() == tried {
                return Ok(None);
            }
            let mut parents = Vec::new();
            for place in places[tried..].iter().rev() {
                let Some((parent, name)) = self.parent_in(place, false, search)? else {
                    continue;
                };
                match self.child(&parent, name)? {
                    Some((folder, _)) if folder.inode == inode => return Ok(Some(folder)),
                    _ if parent.is_own => {}
                    _ => parents.push(parent),
                }
            }
            tried = places.len();
            for parent in parents {
                self.find_renamed(&parent);
            }
        }
    }

    /// Adds the places of the known folders that are in this one.
    fn find_renamed(&self, parent: &Handle) {
        let mut listed = lock(&self.listed);
        if !listed.insert(parent.inode) {
            return;
        }
        for (name, inode) in parent.names().unwrap_or_default() {
            let is_known = lock(&self.places).contains_key(&inode);
            if is_known {
                self.add_place(inode, Place::Volume(Slot::new(parent.inode, &name)));
            }
        }
    }

    /// Returns the folder of a place, and its last name. `creates`: folders of the undo are created.
    pub fn parent_of<'p>(
        &self,
        place: &'p Place,
        creates: bool,
    ) -> io::Result<Option<(Arc<Handle>, &'p [u8])>> {
        self.parent_in(place, creates, &mut Search::default())
    }

    fn parent_in<'p>(
        &self,
        place: &'p Place,
        creates: bool,
        search: &mut Search,
    ) -> io::Result<Option<(Arc<Handle>, &'p [u8])>> {
        Ok(match place {
            Place::Volume(Slot { folder, name }) => {
                let parent = self.locate(*folder, search)?;
                parent.map(|parent| (parent, &name.0[..]))
            }
            Place::Own(relative) => self.own_parent(relative, creates)?,
            Place::Trash(trashed) => self.own_parent(&trashed.staged, creates)?,
        })
    }

    fn own_parent<'p>(
        &self,
        relative: &'p Raw,
        creates: bool,
    ) -> io::Result<Option<(Arc<Handle>, &'p [u8])>> {
        let mut names = path::split(&relative.0);
        let last = names.pop();
        Ok(self.own_folder(&names, creates)?.zip(last))
    }

    /// Returns the folder and the last name of a path that is relative to the mount point.
    pub fn parent_of_path<'p>(
        &self,
        relative: &'p Raw,
    ) -> io::Result<Option<(Arc<Handle>, &'p [u8])>> {
        let mut names = path::split(&relative.0);
        let last = names.pop();
        Ok(self.descend(self.root.clone(), &names, false)?.zip(last))
    }

    /// Returns a folder below that of the undo.
    pub fn own_folder(&self, names: &[&[u8]], creates: bool) -> io::Result<Option<Arc<Handle>>> {
        match self.own.get() {
            Some(folder) => self.descend(folder.clone(), names, creates),
            None => Ok(None),
        }
    }

    fn descend(
        &self,
        mut folder: Arc<Handle>,
        names: &[&[u8]],
        creates: bool,
    ) -> io::Result<Option<Arc<Handle>>> {
        for name in names {
            let mut found = self.child(&folder, name)?;
            if found.is_none() && creates {
                self.proceed()?;
                folder.create_folder(name)?;
                found = self.child(&folder, name)?;
            }
            match found {
                Some((child, stamp)) if stamp.is_folder => folder = child,
                _ => return Ok(None),
            }
        }
        Ok(Some(folder))
    }

    /// Returns what has a name, and its attributes as the kernel has cached them.
    pub fn child(&self, parent: &Handle, name: &[u8]) -> io::Result<Option<(Arc<Handle>, Stamp)>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = match rustix::fs::openat(&parent.fd, name, flags, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            opened => opened?,
        };
        let Some(Seen { stamp, .. }) = self.read(&fd, b"", AtFlags::empty())? else {
            return Ok(None);
        };
        let handle = Handle {
            fd,
            inode: stamp.inode,
            slot: Some(Slot::new(parent.inode, name)),
            path: parent.path.join(name),
            is_own: parent.is_own,
        };
        Ok(Some((Arc::new(handle), stamp)))
    }

    /// Like [`Mounted::child`] for a folder, which can afterwards be found by its inode.
    pub fn subfolder(&self, parent: &Handle, name: &[u8]) -> io::Result<Option<Arc<Handle>>> {
        let found = self.child(parent, name)?;
        let Some((folder, _)) = found.filter(|(_, stamp)| stamp.is_folder && stamp.inode != 0)
        else {
            return Ok(None);
        };
        self.add_place(folder.inode, Place::Volume(Slot::new(parent.inode, name)));
        self.enter(&folder)?;
        Ok(Some(folder))
    }

    /// Asks JuiceFS for the attributes of a name, because the kernel caches them.
    pub fn stat(&self, folder: &Handle, name: &[u8]) -> io::Result<Option<Seen>> {
        let seen = self.read(&folder.fd, name, AtFlags::STATX_FORCE_SYNC)?;
        Ok(seen.map(|seen| self.with_real_mode(seen)))
    }

    /// The same for something that is held.
    pub fn stat_of(&self, handle: &Handle) -> io::Result<Seen> {
        let found = self.read(&handle.fd, b"", AtFlags::STATX_FORCE_SYNC)?;
        let mut seen = found.ok_or(ErrorKind::NotFound)?;
        seen.stamp.inode = handle.inode;
        Ok(self.with_real_mode(seen))
    }

    fn with_real_mode(&self, mut seen: Seen) -> Seen {
        if seen.stamp.is_folder {
            seen.stamp.mode = lock(&self.modes).of(seen.stamp.inode, seen.stamp.mode);
        }
        seen
    }

    fn read(&self, fd: &OwnedFd, name: &[u8], flags: AtFlags) -> io::Result<Option<Seen>> {
        let flags = flags | AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW;
        let stat = match rustix::fs::statx(fd, name, flags, StatxFlags::BASIC_STATS) {
            Err(Errno::NOENT | Errno::STALE) => return Ok(None),
            read => read?,
        };
        let mode = u32::from(stat.stx_mode);
        let kind = FileType::from_raw_mode(mode);
        let is_inside = (stat.stx_dev_major, stat.stx_dev_minor) == self.device;
        let is_file = kind == FileType::RegularFile;
        let stamp = Stamp {
            inode: if is_inside { stat.stx_ino } else { 0 },
            is_folder: kind == FileType::Directory,
            mode: mode & 0o7777,
            uid: stat.stx_uid,
            gid: stat.stx_gid,
            length: if is_file { stat.stx_size } else { 0 },
            modified: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
        };
        let changed = (stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec);
        Ok(Some(Seen { stamp, changed }))
    }

    /// Passes up to `limit` names below a folder to `visit`, which returns whether a folder is entered.
    pub fn walk(
        &self,
        top: Arc<Handle>,
        mut limit: usize,
        mut visit: impl FnMut(&Handle, &[u8], &Seen) -> bool,
    ) -> io::Result<()> {
        let (mut next, mut waiting) = (Some(top), Vec::new());
        loop {
            if let Some(folder) = next {
                for (name, _) in folder.names()?.into_iter().take(limit) {
                    self.check_running()?;
                    limit -= 1;
                    if let Some(seen) = self.stat(&folder, &name)?
                        && visit(&folder, &name, &seen)
                        && seen.stamp.is_folder
                    {
                        waiting.push((folder.clone(), name));
                    }
                }
            }
            let Some((parent, name)) = waiting.pop().filter(|_| limit > 0) else {
                return Ok(());
            };
            next = self.subfolder(&parent, &name)?;
        }
    }

    /// Makes a folder of this user accessible.
    fn enter(&self, folder: &Handle) -> io::Result<()> {
        if !self.opens_folders {
            return Ok(());
        }
        // Otherwise another thread could open the folder and reset its mode, and this one would then record the old mode again.
        let _opening = lock(&self.opening);
        if let Some(Seen { stamp, .. }) = self.read(&folder.fd, b"", AtFlags::empty())?
            && stamp.uid == self.user
            && stamp.mode & OWNER_ACCESS != OWNER_ACCESS
        {
            self.set_folder_mode(folder, stamp.mode)?;
        }
        Ok(())
    }

    /// The folder stays accessible until [`Mounted::restore_modes`].
    pub fn set_folder_mode(&self, folder: &Handle, mode: u32) -> io::Result<()> {
        self.proceed()?;
        if !self.opens_folders || self.stat_of(folder)?.stamp.uid != self.user {
            return folder.chmod(mode);
        }
        let mut modes = lock(&self.modes);
        if mode & OWNER_ACCESS != OWNER_ACCESS || modes.by_folder.contains_key(&folder.inode) {
            let (inode, slot) = (folder.inode, folder.slot.clone());
            modes.by_folder.entry(inode).or_default().push(mode);
            modes.unwritten.push(RealMode { inode, mode, slot });
            modes.write()?;
        }
        drop(modes);
        self.proceed()?;
        folder.chmod(mode | OWNER_ACCESS)
    }

    /// Gives the folders their real modes, the deepest first.
    pub fn restore_modes(&self) -> io::Result<()> {
        self.forget_all();
        let (mut seen, mut folders) = (HashSet::new(), Vec::new());
        // Finding them may open more.
        loop {
            let mut inodes: Vec<_> = lock(&self.modes).by_folder.keys().copied().collect();
            inodes.retain(|inode| seen.insert(*inode));
            if inodes.is_empty() {
                break;
            }
            for inode in inodes {
                let found = self.folder(inode)?;
                folders.extend(found.map(|folder| (Reverse(folder.path.names().len()), inode)));
            }
        }
        folders.sort_unstable();
        for (_, inode) in folders {
            if let Some(folder) = self.folder(inode)? {
                let mode = self.stat_of(&folder)?.stamp.mode;
                if mode & OWNER_ACCESS != OWNER_ACCESS {
                    self.proceed()?;
                    folder.chmod(mode)?;
                }
            }
        }
        self.forget_paths();
        let mut modes = lock(&self.modes);
        modes.by_folder.clear();
        modes.unwritten.clear();
        match &modes.file {
            Some(file) if !seen.is_empty() => file.set_len(0),
            _ => Ok(()),
        }
    }
}
