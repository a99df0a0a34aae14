//! The directory that a recovery has in its destination until it has ended.
//!
//! | file | contents |
//! |---|---|
//! | `recovery.json` | the [`Identity`], so that a recovery never continues with another point in time |
//! | `folders` | the inodes of the folders that it has created, 8 bytes each. They get their attributes at the end |
//! | `INODE.part` | a file that is being written |
//! | `INODE` | a complete file, to which its other names are linked |

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use pitr_format::Ts;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::foundation::json;
use pitr_operations::time;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Request;

/// Its name in the destination.
const NAME: &str = ".tikv-pitr-recover";
const IDENTITY: &str = "recovery.json";
const FOLDERS: &str = "folders";

/// What is recovered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    archive: String,
    pub volume: String,
    path: String,
    pub at: u64,
    /// The name under which the objects are recorded that it shows again.
    reader: String,
}

impl Identity {
    pub fn of(request: &Request, volume: &str, at: Ts) -> Self {
        Identity {
            archive: request.sources[0].timeline.storage().uri(),
            volume: volume.to_owned(),
            path: request.path.to_string(),
            at: at.get(),
            reader: format!("recover-{}", Uuid::new_v4().simple()),
        }
    }

    pub fn refuse_other(&self, asked: &Identity, destination: &Path) -> Result<(), Failure> {
        let Identity {
            archive,
            volume,
            path,
            at,
            ..
        } = self;
        if (archive, volume, path, at) == (&asked.archive, &asked.volume, &asked.path, &asked.at) {
            return Ok(());
        }
        let what = format!(
            "another recovery was interrupted here: {volume}:{path} from {archive}, at {}",
            time::line(Ts::new(*at))
        );
        Err(Failure::of_path(Code::FilesInTheWay, destination, what)
            .effect("nothing was changed")
            .action(format!("continue that one with `--at {at}`, choose another destination, or remove {NAME} from this one")))
    }
}

/// The directory, which is locked for as long as this exists.
pub(super) struct WorkDir {
    pub path: PathBuf,
    /// When the recovery began, by the clock of the destination: seconds and nanoseconds.
    pub began: (i64, i64),
    /// The destination had nothing else.
    pub is_destination_new: bool,
    identity: Identity,
    folders: File,
    created: HashSet<u64>,
}

impl WorkDir {
    /// The recovery that was begun in a destination, if any.
    pub fn identity_in(destination: &Path) -> Result<Option<Identity>, Failure> {
        let path = destination.join(NAME).join(IDENTITY);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(cannot_write(&path, &error)),
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| {
                Failure::of_path(
                    Code::FilesInTheWay,
                    &path,
                    format!("the record of an interrupted recovery is damaged: {error}"),
                )
                .action(format!(
                    "remove {NAME} from the destination, and repeat the command with `--at`"
                ))
            }),
        }
    }

    /// Creates the destination and the directory, or continues with those of the same recovery.
    pub fn open(destination: &Path, identity: &Identity) -> Result<Self, Failure> {
        let path = destination.join(NAME);
        let failed = |error| cannot_write(destination, &error);
        fs::create_dir_all(destination).map_err(failed)?;
        DirBuilder::new()
            .mode(0o700)
            .recursive(true)
            .create(&path)
            .map_err(failed)?;
        let mut folders = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(path.join(FOLDERS))
            .map_err(failed)?;
        // Some file systems have no locks.
        if let Err(TryLockError::WouldBlock) = folders.try_lock() {
            let failure = Failure::of_path(
                Code::FilesInTheWay,
                destination,
                "another recovery into this directory is running",
            );
            return Err(failure
                .effect("nothing was changed")
                .action("wait for its end"));
        }
        let identity = match Self::identity_in(destination)? {
            Some(begun) => begun.refuse_other(identity, destination).map(|()| begun)?,
            None => write_identity(&path, identity)
                .map(|()| identity.clone())
                .map_err(failed)?,
        };
        let written = fs::metadata(path.join(IDENTITY)).map_err(failed)?;
        let mut inodes = Vec::new();
        folders.read_to_end(&mut inodes).map_err(failed)?;
        let (inodes, _) = inodes.as_chunks();
        folders.set_len(8 * inodes.len() as u64).map_err(failed)?;
        Ok(WorkDir {
            began: (written.ctime(), written.ctime_nsec()),
            is_destination_new: fs::read_dir(destination).map_err(failed)?.take(2).count() == 1,
            created: inodes.iter().copied().map(u64::from_le_bytes).collect(),
            path,
            identity,
            folders,
        })
    }

    /// See [`Identity::reader`].
    pub fn reader(&self) -> &str {
        &self.identity.reader
    }

    /// The folders that earlier runs of this recovery have created.
    pub fn created_folders(&self) -> HashSet<u64> {
        self.created.clone()
    }

    /// Records a folder before it is created.
    pub fn record_folder(&self, inode: u64) -> io::Result<()> {
        (&self.folders).write_all(&inode.to_le_bytes())
    }

    /// The identity goes last: files that are left belong to it.
    pub fn remove(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_name() != IDENTITY && entry.file_name() != FOLDERS {
                fs::remove_file(entry.path())?;
            }
        }
        fs::remove_dir_all(&self.path)
    }
}

fn write_identity(dir: &Path, identity: &Identity) -> io::Result<()> {
    let temporary = dir.join("recovery.part");
    let mut file = File::create(&temporary)?;
    file.write_all(&json::encode(identity))?;
    file.sync_all()?;
    fs::rename(temporary, dir.join(IDENTITY))
}

pub(super) fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::of_path(Code::CannotWriteFile, path, format!("the destination cannot be written: {error}"))
        .effect("the files that were copied are complete")
        .action("give `--to` a directory that can be written and has enough space; the same command continues")
}
