//! Files with secrets, which only their owner may read. In a set-group-ID folder, the group keeps its rights.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::umask;

use crate::shared_folder::{OTHERS_RIGHTS, STICKY, is_shared};

/// Adds the rights of other users to the umask of the process. This also covers the files that RocksDB and child processes create.
///
/// Call it before any thread starts, because the umask can only be read by changing it.
pub fn deny_others_by_default() {
    let others = Mode::from_raw_mode(OTHERS_RIGHTS);
    umask(umask(others) | others);
}

fn denied_rights(folder: &Path) -> u32 {
    if is_shared(folder) { 0o007 } else { 0o077 }
}

fn folder_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Creates a file that was never readable by others.
pub fn create(path: &Path) -> io::Result<File> {
    let mode = 0o666 & !denied_rights(folder_of(path));
    File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
}

/// Restricts the files in a directory that holds nothing foreign.
pub fn restrict_files_in(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            restrict(&entry.path())?;
        }
    }
    Ok(())
}

/// Restricts a file, or a directory, which then hides its files while they are written.
///
/// A directory such as `/tmp` stays as it is, and so does anything whose mode this process cannot change.
pub fn restrict(path: &Path) -> io::Result<()> {
    let meta = fs::metadata(path)?;
    let folder = if meta.is_dir() { path } else { folder_of(path) };
    let mode = meta.mode() & 0o7777 & !denied_rights(folder);
    if mode == meta.mode() & 0o7777 || mode & STICKY != 0 {
        return Ok(());
    }
    match fs::set_permissions(path, Permissions::from_mode(mode)) {
        Err(error) if is_impossible(&error) => Ok(()),
        changed => changed,
    }
}

fn is_impossible(error: &io::Error) -> bool {
    use io::ErrorKind::{PermissionDenied, Unsupported};
    matches!(error.kind(), PermissionDenied | Unsupported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shared_folder_leaves_rights_to_the_group() {
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        for (before, folder, file) in [
            (0o755, 0o700, 0o600),
            (0o2775, 0o2770, 0o640),
            (0o1777, 0o1777, 0o600),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (old, new) = (dir.path().join("old"), dir.path().join("new"));
            fs::set_permissions(&dir, Permissions::from_mode(before)).unwrap();
            fs::write(&old, "secret").unwrap();
            fs::set_permissions(&old, Permissions::from_mode(0o644)).unwrap();

            create(&new).unwrap();
            assert_eq!(mode(&new) & !file & 0o057, 0, "{before:o}");
            restrict(dir.path()).unwrap();
            assert_eq!(mode(&old), 0o644);
            restrict_files_in(dir.path()).unwrap();

            assert_eq!((mode(dir.path()), mode(&old)), (folder, file), "{before:o}");
        }
    }
}
