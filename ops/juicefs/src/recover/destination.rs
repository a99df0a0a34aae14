//! Writes one file or folder into the destination of a recovery.
//!
//! A file is written in the work directory, read back, given its attributes, and only then renamed. So every name that exists is complete.
//! Symbolic links in the destination are never followed, and folders there are never removed.
//!
//! No name of a complete file is ever removed: in a volume with a trash, it would still count as a link.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::hash::Hash as _;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown, symlink,
};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pitr_volume::keys::{Attributes, FileTime, Kind};
use pitr_volume::stand_in::Chunk;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, RenameFlags, SeekFrom, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;
use xxhash_rust::xxh3::Xxh3;

use super::work_dir::InodeList;
use crate::model::tree::ExtendedAttributes;

const TYPE_BITS: u32 = 0o170_000;
const SET_ID_BITS: u32 = 0o6000;
/// The limit of Linux.
const ATTRIBUTE_LIST_BYTES: usize = 64 << 10;
const READ_BYTES: u64 = 1 << 20;

/// Passes a range of a file to its second argument.
pub(super) type ReadContents<'a> =
    &'a dyn Fn(&Range<u64>, &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>;

/// A file, folder, link or device, without its contents.
pub(crate) struct Inode {
    pub number: u64,
    pub attributes: Attributes,
    pub extended: ExtendedAttributes,
    /// The rest of a file consists of holes.
    pub data: Vec<Range<u64>>,
    /// The slices of a file.
    pub chunks: Vec<Chunk>,
    /// Where a symbolic link leads.
    pub target: Vec<u8>,
}

impl Inode {
    /// Is equal at two points in time if one local file can stand for the inode at both.
    pub(super) fn version(&self) -> u128 {
        let (attributes, mut digest) = (&self.attributes, Xxh3::new());
        let modified = (attributes.modified.seconds, attributes.modified.nanoseconds);
        let access = (attributes.mode, attributes.uid, attributes.gid);
        (self.number, attributes.length, modified, access).hash(&mut digest);
        (&self.extended, &self.chunks).hash(&mut digest);
        digest.digest128()
    }
}

/// What became of a name.
pub(crate) enum Placed {
    /// The field is false if [`set_attributes`] could not set all of them.
    Copied(bool),
    Unchanged(bool),
    /// Something else is there.
    Conflict,
}

/// Where files are prepared, and what may be replaced.
pub(crate) struct Destination {
    work: PathBuf,
    overwrites: bool,
    written: Option<Arc<InodeList>>,
    /// For each [`Inode::version`] with several names, the one to which the others are linked, and its local inode.
    first_names: Mutex<HashMap<u128, (PathBuf, u64)>>,
}

impl Destination {
    /// `work`: a directory for incomplete files, on the file system of the paths. `overwrites`: a file that differs is replaced.
    pub fn new(work: &Path, overwrites: bool) -> Self {
        Destination {
            work: work.to_owned(),
            overwrites,
            written: None,
            first_names: Mutex::default(),
        }
    }

    /// Records the files that are written, so that a later run need not compare them.
    pub(super) fn recording(self, written: Arc<InodeList>) -> Self {
        Destination {
            written: Some(written),
            ..self
        }
    }

    /// Gives an inode one of its names. The names of one inode must not be placed at the same time.
    pub(super) fn place(
        &self,
        inode: &Inode,
        path: &Path,
        contents: ReadContents<'_>,
    ) -> io::Result<Placed> {
        let version = inode.version();
        let first = self.first_name(version, inode)?;
        let is_first = |file: &Metadata| first.as_ref().is_some_and(|(_, ino)| *ino == file.ino());
        let remember = |ino: u64| {
            if inode.attributes.links > 1 && first.is_none() {
                self.first_names().insert(version, (path.to_owned(), ino));
            }
        };
        if let Some(existing) = metadata_of(path)? {
            // With the same contents in another inode, it is not the link that it was.
            let is_relinked = self.overwrites && first.is_some();
            if is_first(&existing)
                || !is_relinked && self.is_same(inode, path, &existing, contents)?
            {
                let has_attributes = !self.overwrites || set_attributes(path, inode)?;
                remember(existing.ino());
                return Ok(Placed::Unchanged(has_attributes));
            }
            if existing.is_dir() || !self.overwrites {
                return Ok(Placed::Conflict);
            }
        }
        let part = self.work.join(format!("{version:032x}.part"));
        // An interrupted run may have left the link, or an incomplete file.
        let left = metadata_of(&part)?;
        let mut is_linked = left.as_ref().is_some_and(is_first);
        if !is_linked {
            if left.is_some() {
                fs::remove_file(&part)?;
            }
            if let Some((name, _)) = &first {
                is_linked = link(name, &part)?;
            }
        }
        let (mut has_attributes, mut created) = (true, None);
        if !is_linked {
            let ino = create(&part, inode, contents)?.ino();
            has_attributes = set_attributes(&part, inode)?;
            if let Some(written) = &self.written {
                written.add(ino)?;
            }
            created = Some(ino);
        }
        match self.rename(&part, path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(Placed::Conflict),
            renamed => renamed?,
        }
        if let Some(ino) = created {
            remember(ino);
        }
        Ok(Placed::Copied(has_attributes))
    }

    /// Returns the name to which the others are linked, unless its file has changed since.
    fn first_name(&self, version: u128, inode: &Inode) -> io::Result<Option<(PathBuf, u64)>> {
        let Some((path, ino)) = self.first_names().get(&version).cloned() else {
            return Ok(None);
        };
        let is_unchanged = metadata_of(&path)?
            .is_some_and(|file| file.ino() == ino && has_size_and_time(inode, &file));
        Ok(is_unchanged.then_some((path, ino)))
    }

    fn first_names(&self) -> MutexGuard<'_, HashMap<u128, (PathBuf, u64)>> {
        self.first_names
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes room for a folder. Returns whether it has to be created; `None` if something else is in the way.
    pub(super) fn prepare_folder(&self, path: &Path) -> io::Result<Option<bool>> {
        match metadata_of(path)? {
            None => Ok(Some(true)),
            Some(existing) if existing.is_dir() => Ok(Some(false)),
            Some(_) if self.overwrites => fs::remove_file(path).map(|()| Some(true)),
            Some(_) => Ok(None),
        }
    }

    fn is_same(
        &self,
        inode: &Inode,
        path: &Path,
        existing: &Metadata,
        contents: ReadContents<'_>,
    ) -> io::Result<bool> {
        let attributes = &inode.attributes;
        let was_written = |list: &InodeList| list.earlier.contains(&existing.ino());
        if existing.mode() & TYPE_BITS != attributes.file_type {
            return Ok(false);
        }
        match attributes.kind {
            Kind::Link => Ok(fs::read_link(path)?.as_os_str().as_bytes() == inode.target),
            Kind::File if existing.len() != attributes.length => Ok(false),
            Kind::File
                if self.written.as_deref().is_some_and(was_written)
                    && has_size_and_time(inode, existing) =>
            {
                Ok(true)
            }
            Kind::File => Ok(receive(&inode.data, contents, |_, _| Ok(()))?
                == digest_of(path, &inode.data)?
                && has_holes_of(path, inode)?),
            Kind::Folder | Kind::Special => Ok(existing.rdev() == u64::from(attributes.device)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.overwrites {
            return fs::rename(from, to);
        }
        match rustix::fs::renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
            // NFS does not know the flag.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
                if link(from, to)? {
                    fs::remove_file(from)
                } else if metadata_of(to)?.is_some() {
                    Err(ErrorKind::AlreadyExists.into())
                } else {
                    fs::rename(from, to)
                }
            }
            renamed => Ok(renamed?),
        }
    }
}

fn has_size_and_time(inode: &Inode, file: &Metadata) -> bool {
    let FileTime {
        seconds,
        nanoseconds,
    } = inode.attributes.modified;
    (file.mtime(), file.mtime_nsec()) == (seconds, nanoseconds.into())
        && (inode.attributes.kind != Kind::File || file.len() == inode.attributes.length)
}

/// Returns false if the file system has no hard links. Each name then gets a copy.
fn link(file: &Path, name: &Path) -> io::Result<bool> {
    is_permitted(fs::hard_link(file, name))
}

fn is_permitted(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error)
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::PERM | Errno::NOSYS | Errno::NOTSUP)
            ) =>
        {
            Ok(false)
        }
        result => result.map(|()| true),
    }
}

fn metadata_of(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Creates a file, link or device, and checks it against the archive.
fn create(path: &Path, inode: &Inode, contents: ReadContents<'_>) -> io::Result<Metadata> {
    let attributes = &inode.attributes;
    match attributes.kind {
        Kind::Link => symlink(OsStr::from_bytes(&inode.target), path)?,
        Kind::File => {
            // Nobody else may open it before it has its permissions.
            let file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            let mut end = 0;
            let write = |offset: u64, bytes: &[u8]| {
                // Zeros stay a hole.
                if bytes.iter().any(|byte| *byte != 0) {
                    file.write_all_at(bytes, offset)?;
                    end = offset + bytes.len() as u64;
                }
                Ok(())
            };
            let received = receive(&inode.data, contents, write)?;
            if end < attributes.length {
                file.set_len(attributes.length)?;
            }
            drop(file);
            if digest_of(path, &inode.data)? != received {
                return Err(io::Error::other(
                    "the data read back from the destination differs from the data written",
                ));
            }
        }
        Kind::Folder | Kind::Special => {
            let kind = FileType::from_raw_mode(attributes.file_type);
            let mode = Mode::RUSR | Mode::WUSR;
            rustix::fs::mknodat(CWD, path, kind, mode, attributes.device.into())?;
        }
    }
    let created = fs::symlink_metadata(path)?;
    if attributes.kind == Kind::File && created.len() != attributes.length {
        return Err(io::Error::other(format!(
            "the destination has {} bytes, but the archive records {}",
            created.len(),
            attributes.length
        )));
    }
    Ok(created)
}

/// Passes contents and their offsets to `write`, checks their length, and returns their digest.
fn receive(
    ranges: &[Range<u64>],
    contents: ReadContents<'_>,
    mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<u128> {
    let mut digest = Xxh3::new();
    for range in ranges {
        let mut offset = range.start;
        contents(range, &mut |bytes| {
            write(offset, bytes)?;
            digest.update(bytes);
            offset += bytes.len() as u64;
            Ok(())
        })?;
        if offset != range.end {
            return Err(io::Error::other(format!(
                "JuiceFS returned {offset} bytes instead of {}",
                range.end
            )));
        }
    }
    Ok(digest.digest128())
}

fn digest_of(path: &Path, ranges: &[Range<u64>]) -> io::Result<u128> {
    let (file, mut digest) = (File::open(path)?, Xxh3::new());
    for range in ranges {
        for offset in range.clone().step_by(READ_BYTES as usize) {
            digest.update(&read_part(&file, offset..range.end)?);
        }
    }
    Ok(digest.digest128())
}

/// Returns whether an existing file has only zeros where the inode has holes.
fn has_holes_of(path: &Path, inode: &Inode) -> io::Result<bool> {
    let (file, length, mut offset) = (File::open(path)?, inode.attributes.length, 0);
    for data in inode.data.iter().chain([&(length..length)]) {
        while offset < data.start {
            offset = match rustix::fs::seek(&file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => return Ok(true),
                found => found.unwrap_or(offset).min(data.start),
            };
            if read_part(&file, offset..data.start)?
                .iter()
                .any(|byte| *byte != 0)
            {
                return Ok(false);
            }
            offset += READ_BYTES;
        }
        offset = data.end;
    }
    Ok(true)
}

fn read_part(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; (range.end - range.start).min(READ_BYTES) as usize];
    file.read_exact_at(&mut buffer, range.start)
        .map(|()| buffer)
}

/// Sets owner, extended attributes, mode and times. Returns false if this user or this file system cannot set one of them.
pub(crate) fn set_attributes(path: &Path, inode: &Inode) -> io::Result<bool> {
    let attributes = &inode.attributes;
    let has_owner = lchown(path, Some(attributes.uid), Some(attributes.gid)).is_ok();
    let mut is_complete = has_owner;
    // A new file inherits the default ACL of its folder, and an existing one may have got attributes since.
    let mut names = vec![0; ATTRIBUTE_LIST_BYTES];
    let listed = rustix::fs::llistxattr(path, &mut names[..]).unwrap_or_default();
    for name in names[..listed].split(|byte| *byte == 0) {
        let is_recovered = name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_");
        if is_recovered && inode.extended.iter().all(|(own, _)| own != name) {
            is_complete &= rustix::fs::lremovexattr(path, name).is_ok();
        }
    }
    for (name, value) in &inode.extended {
        is_complete &= rustix::fs::lsetxattr(path, &name[..], value, XattrFlags::empty()).is_ok();
    }
    if attributes.kind != Kind::Link {
        // A program must not run with the rights of whoever recovered it.
        let mode = u32::from(attributes.mode) & if has_owner { !0 } else { !SET_ID_BITS };
        is_complete &= is_permitted(fs::set_permissions(path, Permissions::from_mode(mode)))?;
    }
    let time = |time: FileTime| Timespec {
        tv_sec: time.seconds,
        tv_nsec: time.nanoseconds.into(),
    };
    let times = Timestamps {
        last_access: time(attributes.accessed),
        last_modification: time(attributes.modified),
    };
    is_complete &= is_permitted(
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).map_err(Into::into),
    )?;
    Ok(is_complete)
}
