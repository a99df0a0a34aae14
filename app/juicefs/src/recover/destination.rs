//! Writes one file or folder into the destination of a recovery.
//!
//! A file is written in the work directory, read back, given its attributes, and only then renamed. So every name that exists is complete.
//! Symbolic links in the destination are never followed, and folders there are never removed.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pitr_volume::keys::{Attributes, FileTime, Kind};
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
pub(super) struct Inode {
    pub number: u64,
    pub attributes: Attributes,
    pub extended: ExtendedAttributes,
    /// The rest of a file consists of holes.
    pub data: Vec<Range<u64>>,
    /// Where a symbolic link leads.
    pub target: Vec<u8>,
}

/// What became of a name.
pub(super) enum Placed {
    /// The field is false if [`set_attributes`] could not set all of them.
    Copied(bool),
    Unchanged(bool),
    /// Something else is there.
    Conflict,
}

/// Where files are prepared, and what may be replaced.
pub(super) struct Destination {
    pub work: PathBuf,
    pub written: Arc<InodeList>,
    pub overwrites: bool,
}

impl Destination {
    /// Gives an inode one of its names. The names of one inode must not be placed at the same time.
    pub fn place(
        &self,
        inode: &Inode,
        path: &Path,
        contents: ReadContents<'_>,
    ) -> io::Result<Placed> {
        let complete = self.work.join(inode.number.to_string());
        let is_linked = inode.attributes.links > 1;
        let staged = if is_linked {
            metadata_of(&complete)?.filter(|staged| has_size_and_time(inode, staged))
        } else {
            None
        };
        if let Some(existing) = metadata_of(path)? {
            let is_staged = staged
                .as_ref()
                .is_some_and(|staged| staged.ino() == existing.ino());
            // With the same contents in another inode, it is not the link that it was.
            let is_relinked = self.overwrites && staged.is_some() && !is_staged;
            if is_staged || !is_relinked && self.is_same(inode, path, &existing, contents)? {
                let has_attributes = !self.overwrites || set_attributes(path, inode)?;
                if is_linked && staged.is_none() {
                    relink(path, &complete)?;
                }
                return Ok(Placed::Unchanged(has_attributes));
            }
            if existing.is_dir() || !self.overwrites {
                return Ok(Placed::Conflict);
            }
        }
        let part = complete.with_extension("part");
        if metadata_of(&part)?.is_some() {
            fs::remove_file(&part)?;
        }
        let mut has_attributes = true;
        if staged.is_some() {
            fs::hard_link(&complete, &part)?;
        } else {
            create(&part, inode, contents)?;
            has_attributes = set_attributes(&part, inode)?;
            self.written.add(fs::symlink_metadata(&part)?.ino())?;
            if is_linked {
                has_attributes &= relink(&part, &complete)?;
            }
        }
        match self.rename(&part, path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Placed::Conflict),
            renamed => renamed.map(|()| Placed::Copied(has_attributes)),
        }
    }

    /// Makes room for a folder. Returns whether it has to be created; `None` if something else is in the way.
    pub fn prepare_folder(&self, path: &Path) -> io::Result<Option<bool>> {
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
        if existing.mode() & TYPE_BITS != attributes.file_type {
            return Ok(false);
        }
        match attributes.kind {
            Kind::Link => Ok(fs::read_link(path)?.as_os_str().as_bytes() == inode.target),
            Kind::File if existing.len() != attributes.length => Ok(false),
            Kind::File
                if self.written.earlier.contains(&existing.ino())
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

/// Gives a file a name in the work directory, which another one may have.
fn relink(file: &Path, name: &Path) -> io::Result<bool> {
    if metadata_of(name)?.is_some() {
        fs::remove_file(name)?;
    }
    link(file, name)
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

fn create(path: &Path, inode: &Inode, contents: ReadContents<'_>) -> io::Result<()> {
    let attributes = &inode.attributes;
    match attributes.kind {
        Kind::Link => symlink(OsStr::from_bytes(&inode.target), path),
        Kind::File => {
            let file = File::create_new(path)?;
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
            Ok(())
        }
        Kind::Folder | Kind::Special => {
            let kind = FileType::from_raw_mode(attributes.file_type);
            Ok(rustix::fs::mknodat(
                CWD,
                path,
                kind,
                Mode::RUSR | Mode::WUSR,
                attributes.device.into(),
            )?)
        }
    }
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
pub(super) fn set_attributes(path: &Path, inode: &Inode) -> io::Result<bool> {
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
