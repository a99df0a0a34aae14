//! The directory of one restore below `temp_dir`: locked while the restore runs, so that the next one knows which
//! directories killed restores left behind.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use pitr_env::Random;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::geteuid;
use tempfile::TempDir;

/// What the names of all such directories begin with.
const PREFIX: &str = "pitr-restore-";
/// The file whose lock says that a directory is in use. It dies with the process.
const LOCK: &str = "lock";
/// Others can take a directory for a leftover only in the moment before it is locked.
const ATTEMPTS: usize = 8;

/// A directory that goes away with this.
pub struct Scratch {
    dir: TempDir,
    /// Given back last.
    _lock: File,
}

impl Scratch {
    /// A new directory in `parent`, out of which the leftovers of killed restores are removed first.
    pub fn open(parent: &Path, random: &dyn Random) -> io::Result<Self> {
        remove_leftovers(parent);
        for _ in 0..ATTEMPTS {
            let dir = tempfile::Builder::new()
                .prefix(PREFIX)
                .suffix(&random.uuid().to_string())
                .rand_bytes(0)
                // The files that RocksDB reads and writes here are not encrypted.
                .permissions(fs::Permissions::from_mode(0o700))
                .tempdir_in(parent)?;
            let path = dir.path().join(LOCK);
            let lock = File::create_new(&path)?;
            // Where there are no locks, nobody removes anything.
            let is_taken = try_lock(&lock) == Err(Errno::WOULDBLOCK);
            if !is_taken && path.exists() {
                return Ok(Scratch { dir, _lock: lock });
            }
        }
        Err(io::Error::other(
            "another process keeps deleting the directories created here",
        ))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

fn try_lock(file: &File) -> Result<(), Errno> {
    flock(file, FlockOperation::NonBlockingLockExclusive)
}

/// What cannot be removed costs room only.
fn remove_leftovers(parent: &Path) {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    for entry in entries {
        let is_ours = |data: fs::Metadata| data.is_dir() && data.uid() == geteuid().as_raw();
        if !entry.file_name().to_string_lossy().starts_with(PREFIX)
            || !entry.metadata().is_ok_and(is_ours)
        {
            continue;
        }
        let dir = entry.path();
        // A directory without a lock file is about to get one, or was made by a version that knew none.
        let Ok(lock) = File::options().write(true).open(dir.join(LOCK)) else {
            continue;
        };
        if try_lock(&lock).is_err() {
            continue;
        }
        match fs::remove_dir_all(&dir) {
            Ok(()) => {
                tracing::info!(dir = %dir.display(), "deleted the temporary files of a killed restore")
            }
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "cannot delete the temporary files of a killed restore");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_env::SystemRandom;

    use super::*;

    #[test]
    fn what_a_killed_restore_left_is_removed_and_what_a_running_one_uses_stays() {
        let parent = tempfile::tempdir().unwrap();
        let open = || Scratch::open(parent.path(), &SystemRandom).unwrap();
        let (running, killed) = (open(), open());
        for dir in [&running, &killed] {
            fs::write(dir.path().join("write-0.run"), "entries").unwrap();
        }
        // A kill closes the files and removes nothing.
        let Scratch { dir, _lock } = killed;
        let left = dir.keep();
        drop(_lock);
        let (unlocked, foreign) = (
            parent.path().join("pitr-restore-1"),
            parent.path().join("other"),
        );
        for dir in [&unlocked, &foreign] {
            fs::create_dir(dir).unwrap();
        }
        let next = open();
        assert!(!left.exists());
        for dir in [running.path(), next.path(), &unlocked, &foreign] {
            assert!(dir.exists(), "{}", dir.display());
        }
        assert!(running.path().join("write-0.run").exists());
        let path = next.path().to_owned();
        assert_eq!(path.metadata().unwrap().mode() & 0o077, 0);
        drop(next);
        assert!(!path.exists());
    }
}
