//! One file written whole and durably: temp name, write, fsync, rename, fsync of the directory.
//!
//! Blocking code without state but the set of directories known to be durable; called by
//! [`crate::local`] on tokio's blocking threads.
//!
//! `object_store`'s `LocalFileSystem::with_fsync` comes close, but syncs a directory's own entry
//! only in the call that creates it: a second writer that finds the fresh directory returns before
//! that sync happened, and one that finds a directory left by a killed process never syncs it. An
//! acknowledged object could vanish with its directory when the machine loses power, so the write
//! half is ours.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pitr_format::catalog::CATALOG_DIR;
use pitr_format::object_name::{BACKUP_LOCK, BACKUP_META};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::{Payload, name, shared_folder};

/// How often a directory is created that others remove.
const ATTEMPTS: u32 = 3;

/// Writes files below one root directory.
pub(crate) struct DurableWriter {
    root: PathBuf,
    requires: Requires,
    /// Directories whose entries, up to the root, this process has synced.
    durable: Mutex<BTreeMap<PathBuf, Origin>>,
}

/// What has to exist before anything is written. The mount point of a disk that is not mounted is an empty directory, or
/// lacks the folder of the archive: whatever is written there is hidden as soon as the disk is back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requires {
    /// The first write creates the root directory.
    Nothing,
    /// The root directory.
    Root,
    /// An archive in the root directory.
    Archive,
}

/// Who created a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// This process, which removes it together with its last object.
    Ours,
    Existing,
}

/// What to do when the target exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    Replace,
    Refuse,
}

impl DurableWriter {
    pub(crate) fn new(root: PathBuf, requires: Requires) -> Self {
        Self {
            root,
            requires,
            durable: Mutex::default(),
        }
    }

    /// Fails if what a write requires is missing.
    fn check_root(&self) -> io::Result<()> {
        let (required, what) = match self.requires {
            Requires::Nothing => return Ok(()),
            Requires::Root => (self.root.clone(), "the directory does not exist"),
            // An archive that has lost its `backupmeta` is still there, and gets the object back.
            Requires::Archive if self.root.join(CATALOG_DIR).exists() => return Ok(()),
            Requires::Archive => (
                self.root.join(BACKUP_META),
                "there is no `backupmeta` in the directory",
            ),
        };
        match fs::metadata(required) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let what = format!("{what}: is its disk mounted?");
                Err(io::Error::new(io::ErrorKind::NotFound, what))
            }
            Err(error) => Err(error),
        }
    }

    /// Writes `data` as `root/name`. After an error the target is the old file or the new one,
    /// never a part of one. `name` must have been checked by [`name::object_path`].
    pub(crate) fn write(&self, name: &str, data: &Payload, existing: Existing) -> io::Result<()> {
        let target = self.root.join(name);
        let directory = target.parent().unwrap_or(&self.root);
        let (mut file, temp) = self.create_temp(directory, name)?;
        // Each archive and each snapshot has these, so the directory is not used for anything else.
        if [BACKUP_META, BACKUP_LOCK].contains(&name) {
            shared_folder::close_to_others(&self.root);
        }
        let written = write_all(&mut file, data)
            .and_then(|()| file.sync_all())
            .and_then(|()| self.check_root())
            .and_then(|()| data.check_permit())
            .and_then(|()| publish(&temp, &target, existing));
        if let Err(error) = written {
            if error.kind() == io::ErrorKind::AlreadyExists {
                // Whoever made it may not have come to this; the caller may take it for durable.
                sync_directory(directory)?;
            }
            // The first error is the one to tell; a leftover is hidden from readers anyway.
            let _ = fs::remove_file(&temp);
            return Err(error);
        }
        sync_directory(directory)
    }

    fn create_temp(&self, directory: &Path, name: &str) -> io::Result<(File, PathBuf)> {
        let mut attempt = 1;
        loop {
            let created = self
                .ensure_directory(directory)
                .and_then(|()| create_temp(directory, name));
            match created {
                // Another process removed the directory, which was empty, while it was created or since.
                Err(error) if error.kind() == io::ErrorKind::NotFound && attempt < ATTEMPTS => {
                    self.forget(directory);
                    attempt += 1;
                }
                created => return created,
            }
        }
    }

    /// Removes `root/name` durably; a missing file is no error.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let target = self.root.join(name);
        match fs::remove_file(&target) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.sync_remaining(self.remove_empty(target.parent().unwrap_or(&self.root))),
        }
    }

    /// Syncs a directory, or the nearest one above it if it is gone: another deletion may have removed it as soon as it was
    /// empty.
    fn sync_remaining(&self, directory: &Path) -> io::Result<()> {
        for folder in directory.ancestors() {
            match sync_directory(folder) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && folder != self.root => {}
                synced => return synced,
            }
        }
        Ok(())
    }

    /// Removes a directory and those above it which this process created, as long as they are empty. Returns the first
    /// one that stays. A writer that was about to use one of them creates it again.
    fn remove_empty<'a>(&'a self, directory: &'a Path) -> &'a Path {
        let mut durable = self.durable();
        for folder in directory.ancestors() {
            let is_ours = durable.get(folder) == Some(&Origin::Ours);
            if folder == self.root || !is_ours || fs::remove_dir(folder).is_err() {
                return folder;
            }
            durable.remove(folder);
        }
        &self.root
    }

    fn durable(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Origin>> {
        self.durable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the directory where needed and makes its entry, and those of its ancestors up to
    /// the root, survive a power cut. A root that existed before is taken as durable.
    fn ensure_directory(&self, directory: &Path) -> io::Result<()> {
        self.check_root()?;
        // Held across the syncs: a second writer must not pass before they are done.
        let mut durable = self.durable();
        if durable.contains_key(directory) {
            return Ok(());
        }
        let old = directory
            .ancestors()
            .find(|a| a.exists())
            .unwrap_or(&self.root)
            .to_path_buf();
        // A root that is made here needs its own entry synced too.
        let last = if old.starts_with(&self.root) {
            &self.root
        } else {
            &old
        };
        // A root that has vanished meanwhile is not created again, unless this is its first write.
        let parent = match self.requires {
            Requires::Nothing => None,
            Requires::Root | Requires::Archive => Some(&*self.root),
        };
        let created = shared_folder::create_below(parent, directory)?;
        for ancestor in directory.ancestors() {
            sync_directory(ancestor)?;
            if ancestor == last {
                break;
            }
        }
        durable.insert(directory.to_path_buf(), Origin::Existing);
        durable.extend(created.into_iter().map(|folder| (folder, Origin::Ours)));
        Ok(())
    }

    fn forget(&self, directory: &Path) {
        self.durable()
            .retain(|known, _| !known.starts_with(directory) && !directory.starts_with(known));
    }
}

fn write_all(file: &mut File, data: &Payload) -> io::Result<()> {
    for piece in data.pieces(0..data.len()) {
        file.write_all(&piece?)?;
    }
    Ok(())
}

fn create_temp(directory: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    let file_name = name.rsplit('/').next().unwrap_or(name);
    let nonce = uuid::Uuid::new_v4().as_u64_pair().0;
    let temp = directory.join(name::leftover_name(file_name, nonce));
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o660)
        .open(&temp)?;
    shared_folder::share_file(directory, &file);
    Ok((file, temp))
}

fn publish(temp: &Path, target: &Path, existing: Existing) -> io::Result<()> {
    match existing {
        Existing::Replace => fs::rename(temp, target),
        Existing::Refuse => create(temp, target, |from, to| fs::hard_link(from, to)),
    }
}

/// Gives a whole file its name, which nothing may have. A hard link is the "create if absent" that NFS has too. SMB,
/// exFAT and NTFS know no links, but a rename that replaces nothing; one that is unknown is refused by the system. What
/// has neither are clouds behind FUSE, where creating a file of that name would exclude nobody on other machines.
fn create(
    temp: &Path,
    target: &Path,
    link: impl FnOnce(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let linked = match link(temp, target) {
        Ok(()) => return fs::remove_file(temp),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
        Err(error) => error,
    };
    match renameat_with(CWD, temp, CWD, target, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(()),
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => Err(match linked.kind() {
            // What a file system without links answers.
            io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported => io::Error::new(
                io::ErrorKind::Unsupported,
                "this file system cannot keep an object that exists from being replaced: it has no hard links and no \
                 rename without replacement; for a cloud, give its own URL instead of a mount",
            ),
            _ => linked,
        }),
        Err(error) => Err(error.into()),
    }
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        // Some network and kernel file systems know no sync of directories: EINVAL, ENOTSUP.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files_below(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_write_leaves_the_target_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let writer = DurableWriter::new(dir.path().join("not/yet/there"), Requires::Nothing);
        writer
            .write("v1/a.log", &"one".into(), Existing::Replace)
            .unwrap();
        writer
            .write("v1/a.log", &"two".into(), Existing::Replace)
            .unwrap();
        let parent = dir.path().join("not/yet/there/v1");
        assert_eq!(files_below(&parent), ["a.log"]);
        assert_eq!(fs::read(parent.join("a.log")).unwrap(), b"two");
    }

    #[test]
    fn an_archive_is_closed_to_others_unless_they_may_write_it() {
        use std::os::unix::fs::PermissionsExt;

        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o7777;
        for (before, after) in [(0o755, 0o750), (0o2775, 0o2770), (0o777, 0o777)] {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(&dir, fs::Permissions::from_mode(before)).unwrap();
            let writer = DurableWriter::new(dir.path().to_path_buf(), Requires::Root);
            let write = |name| writer.write(name, &"1".into(), Existing::Refuse).unwrap();

            write("v1/probe");
            assert_eq!(mode(dir.path()), before);
            write(BACKUP_META);
            assert_eq!(mode(dir.path()), after);
            for name in ["v1", "v1/probe", BACKUP_META] {
                assert_eq!(mode(&dir.path().join(name)) & 0o007, 0, "{name}");
            }
        }
    }

    #[test]
    fn a_refused_write_keeps_the_old_file_and_leaves_no_temp() {
        let dir = tempfile::tempdir().unwrap();
        let writer = DurableWriter::new(dir.path().to_path_buf(), Requires::Nothing);
        writer
            .write("a.ts", &"old".into(), Existing::Refuse)
            .unwrap();
        let error = writer
            .write("a.ts", &"new".into(), Existing::Refuse)
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(files_below(dir.path()), ["a.ts"]);
        assert_eq!(fs::read(dir.path().join("a.ts")).unwrap(), b"old");
    }

    /// As on SMB and exFAT.
    #[test]
    fn a_file_system_without_hard_links_keeps_what_exists_too() {
        for refusal in [Errno::PERM, Errno::NOTSUP, Errno::NOSYS] {
            let dir = tempfile::tempdir().unwrap();
            let place = |name: &str| dir.path().join(name);
            let without_links = |_: &Path, _: &Path| Err(refusal.into());
            fs::write(place("a"), "first").unwrap();
            create(&place("a"), &place("once.meta"), without_links).unwrap();
            fs::write(place("b"), "second").unwrap();
            let error = create(&place("b"), &place("once.meta"), without_links).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AlreadyExists, "{error}");
            assert_eq!(fs::read(place("once.meta")).unwrap(), b"first");
            assert_eq!(files_below(dir.path()), ["b", "once.meta"]);
        }
    }

    #[test]
    fn a_failed_publication_leaves_no_temp() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a.log")).unwrap();
        let writer = DurableWriter::new(dir.path().to_path_buf(), Requires::Nothing);
        writer
            .write("a.log", &"data".into(), Existing::Replace)
            .unwrap_err();
        assert_eq!(files_below(dir.path()), ["a.log"]);
    }

    #[test]
    fn the_permit_is_asked_when_only_the_publication_is_left_and_its_no_leaves_nothing() {
        for (existing, old) in [(Existing::Refuse, None), (Existing::Replace, Some("old"))] {
            let dir = tempfile::tempdir().unwrap();
            let writer = DurableWriter::new(dir.path().to_path_buf(), Requires::Nothing);
            if let Some(old) = old {
                writer.write("a.meta", &old.into(), existing).unwrap();
            }
            let (seen, place) = (
                std::sync::Arc::new(Mutex::new(Vec::new())),
                dir.path().to_path_buf(),
            );
            let look = seen.clone();
            let data = Payload::from("new").only_while(move || {
                let whole = |name: &String| fs::read(place.join(name)).unwrap() == b"new";
                *look.lock().unwrap() = files_below(&place).into_iter().filter(whole).collect();
                false
            });
            let error = writer.write("a.meta", &data, existing).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            let whole = seen.lock().unwrap().clone();
            assert!(whole.len() == 1 && whole[0] != "a.meta", "{whole:?}");
            let left: Vec<_> = old.iter().map(|_| "a.meta".to_owned()).collect();
            assert_eq!(files_below(dir.path()), left);
            if let Some(old) = old {
                assert_eq!(fs::read(dir.path().join("a.meta")).unwrap(), old.as_bytes());
            }
        }
    }

    #[test]
    fn nothing_is_written_where_the_disk_of_an_archive_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("mount/daily");
        for requires in [Requires::Root, Requires::Archive] {
            let writer = DurableWriter::new(archive.clone(), requires);
            let write = || writer.write("v1/a.log", &"1".into(), Existing::Replace);
            let refused = |why: &str| {
                let error = write().unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::NotFound);
                assert!(error.to_string().contains(why), "{error}");
            };
            refused("is its disk mounted?");
            assert!(!dir.path().join("mount").exists());
            fs::create_dir_all(&archive).unwrap();
            if requires == Requires::Archive {
                refused("no `backupmeta`");
                assert_eq!(files_below(&archive), [""; 0]);
                fs::write(archive.join(BACKUP_META), "").unwrap();
            }
            write().unwrap();
            // It is unmounted while it is written to.
            fs::remove_dir_all(dir.path().join("mount")).unwrap();
            refused("is its disk mounted?");
            assert!(!dir.path().join("mount").exists());
        }
    }

    #[test]
    fn a_folder_goes_with_the_last_object_of_the_process_that_created_it() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("v1")).unwrap();
        let writer = DurableWriter::new(dir.path().to_path_buf(), Requires::Root);
        for name in ["v1/a/b/probe", "new/probe", "new/other"] {
            writer.write(name, &"1".into(), Existing::Refuse).unwrap();
        }
        writer.remove("v1/a/b/probe").unwrap();
        assert_eq!(files_below(&dir.path().join("v1")), [""; 0]);
        writer.remove("new/probe").unwrap();
        assert_eq!(files_below(&dir.path().join("new")), ["other"]);
        writer.remove("new/other").unwrap();
        assert_eq!(files_below(dir.path()), ["v1"]);
        writer
            .write("new/again", &"2".into(), Existing::Refuse)
            .unwrap();
        assert_eq!(fs::read(dir.path().join("new/again")).unwrap(), b"2");
        // Of two deletions at the same time, the slower one finds the folder gone.
        writer
            .sync_remaining(&dir.path().join("removed/meanwhile"))
            .unwrap();
    }

    #[test]
    fn a_directory_that_was_removed_is_made_again() {
        let dir = tempfile::tempdir().unwrap();
        let writer = DurableWriter::new(dir.path().join("archive"), Requires::Nothing);
        writer
            .write("v1/d/a.log", &"1".into(), Existing::Replace)
            .unwrap();
        fs::remove_dir_all(dir.path().join("archive")).unwrap();
        writer
            .write("v1/d/a.log", &"2".into(), Existing::Replace)
            .unwrap();
        assert_eq!(
            fs::read(dir.path().join("archive/v1/d/a.log")).unwrap(),
            b"2"
        );
    }
}
