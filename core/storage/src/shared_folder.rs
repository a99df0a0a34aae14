//! Folders that several users write into: sidecars of several machines, and each TiKV as its own user.
//!
//! A directory with the set-group-ID bit says that its group shares what is below. Everything that is created there gets
//! the same rights for the group, whatever the umask of the process: `log start` under `sudo` would otherwise create
//! folders into which nobody else can write. The group itself is inherited by the file system. Other users get no rights.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

const SET_GROUP_ID: u32 = 0o2000;
pub(crate) const STICKY: u32 = 0o1000;
const GROUP_RIGHTS: u32 = 0o070;
pub(crate) const OTHERS_RIGHTS: u32 = 0o007;
const OTHERS_WRITE: u32 = 0o002;
/// What a file can have of them.
const GROUP_FILE_RIGHTS: u32 = 0o060;

/// Creates a directory, and all that are missing above it, for another process that writes an archive. Below a directory with
/// the set-group-ID bit they get its rights for the group, whatever the umask is.
pub fn create_directory(directory: &Path) -> io::Result<()> {
    create_below(None, directory).map(drop)
}

/// Creates a directory and all that are missing above it, which are returned too. `existing` is never created.
pub(crate) fn create_below(existing: Option<&Path>, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let is_missing = |folder: &&Path| Some(*folder) != existing && !folder.is_dir();
    let mut missing: Vec<_> = directory.ancestors().take_while(is_missing).collect();
    missing.reverse();
    let mut created = Vec::new();
    for folder in missing {
        match DirBuilder::new().mode(0o770).create(folder) {
            Ok(()) => {
                share_folder(folder);
                created.push(folder.to_owned());
            }
            // Another process was faster.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => {}
            // A plain file in the way must not look like an object that exists already.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(io::Error::new(io::ErrorKind::NotADirectory, error));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(created)
}

/// Denies other users access to an existing directory. TiKV creates its files with its own umask, so only the directory can hide them.
///
/// A directory that everybody may write stays open, because its writers may have no other way in. So does one whose mode this process
/// cannot change.
pub(crate) fn close_to_others(directory: &Path) {
    let Ok(meta) = fs::metadata(directory) else {
        return;
    };
    let mode = meta.permissions().mode();
    if mode & OTHERS_RIGHTS != 0 && mode & OTHERS_WRITE == 0 {
        let _ = fs::set_permissions(directory, Permissions::from_mode(mode & !OTHERS_RIGHTS));
    }
}

/// Gives a new folder the group rights of the one above it, if that is shared. If that is not allowed, the umask decides.
fn share_folder(folder: &Path) {
    let shared = folder.parent().map_or(0, shared_rights);
    if let Ok(meta) = fs::metadata(folder) {
        if let Some(owner) = folder.parent().and_then(|parent| owner_for(&meta, parent)) {
            let _ = lchown(folder, Some(owner.uid()), Some(owner.gid()));
        }
        let mode = meta.permissions().mode();
        if mode | shared != mode {
            let _ = fs::set_permissions(folder, Permissions::from_mode(mode | shared));
        }
    }
}

/// Gives a new file the group rights of its folder, if that is shared.
pub(crate) fn share_file(folder: &Path, file: &File) {
    let shared = shared_rights(folder) & GROUP_FILE_RIGHTS;
    if let Ok(meta) = file.metadata() {
        if let Some(owner) = owner_for(&meta, folder) {
            let _ = fchown(file, Some(owner.uid()), Some(owner.gid()));
        }
        let mode = meta.permissions().mode();
        if mode | shared != mode {
            let _ = file.set_permissions(Permissions::from_mode(mode | shared));
        }
    }
}

/// What root creates in the folder of another user is given to that user, whose service could not delete it otherwise. A folder with
/// the sticky bit is not meant for one user.
fn owner_for(created: &fs::Metadata, folder: &Path) -> Option<fs::Metadata> {
    let folder = fs::metadata(folder).ok()?;
    (created.uid() == 0 && folder.uid() != 0 && folder.mode() & STICKY == 0).then_some(folder)
}

pub(crate) fn is_shared(folder: &Path) -> bool {
    shared_rights(folder) != 0
}

/// What the group of a folder may do in all that is below it; nothing if it is not shared.
fn shared_rights(folder: &Path) -> u32 {
    let mode = fs::metadata(folder).map_or(0, |meta| meta.permissions().mode());
    if mode & SET_GROUP_ID == 0 {
        return 0;
    }
    mode & GROUP_RIGHTS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn what_is_created_in_a_shared_folder_has_its_group_rights_whatever_the_umask_says() {
        let dir = tempfile::tempdir().unwrap();
        for (rights, folder_rights, file_rights) in [(0o2770, 0o070, 0o060), (0o2750, 0o050, 0o040)]
        {
            let root = dir.path().join(format!("{rights:o}"));
            fs::create_dir(&root).unwrap();
            fs::set_permissions(&root, Permissions::from_mode(rights)).unwrap();
            let folder = root.join("v1/backupmeta");
            let created = create_below(Some(&root), &folder).unwrap();
            assert_eq!(created, [root.join("v1"), folder.clone()]);
            for folder in &created {
                // Tests run with an umask that takes the right to write from the group.
                assert_eq!(mode(folder) & folder_rights, folder_rights, "{folder:?}");
                assert_eq!(mode(folder) & SET_GROUP_ID, SET_GROUP_ID, "{folder:?}");
            }
            let file = folder.join("a.meta");
            share_file(&folder, &File::create(&file).unwrap());
            assert_eq!(mode(&file) & file_rights, file_rights);
        }
    }

    #[test]
    fn a_folder_of_one_user_is_closed_to_others() {
        let dir = tempfile::tempdir().unwrap();
        let (plain, ours) = (dir.path().join("plain"), dir.path().join("ours"));
        fs::create_dir(&plain).unwrap();
        create_below(None, &ours).unwrap();
        assert_eq!(mode(&ours), mode(&plain) & !OTHERS_RIGHTS);
    }

    #[test]
    fn the_folder_that_has_to_exist_is_not_created() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("mount/archive");
        let error = create_below(Some(&root), &root.join("v1")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(!dir.path().join("mount").exists());
    }
}
