//! The directory that a recovery has in its destination until it has ended.
//!
//! | file | contents |
//! |---|---|
//! | `recovery.json` | the [`Identity`], so that a recovery never continues with another point in time |
//! | `folders` | digests of the paths of the folders that it has created, which get their attributes at the end. Earlier versions wrote their inodes |
//! | `files` | the inodes in the destination of the files that it has written. They are not compared again |
//! | `*.part` | a file that is being written |

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pitr_buckets::json;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_volume::path::VolumePath;
use serde::{Deserialize, Serialize};

use super::Request;
use crate::contents::records::recovery_reader;
use crate::model::RECOVERY_FOLDER as NAME;

const IDENTITY: &str = "recovery.json";
const FOLDERS: &str = "folders";
const FILES: &str = "files";

/// What is recovered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    archive: String,
    pub volume: String,
    /// The single path, or a digest of several.
    path: String,
    pub at: u64,
    /// The name under which the objects are recorded that it shows again.
    reader: String,
    /// The TSO of [`Choice::gap_end`](crate::bursts::Choice::gap_end).
    #[serde(default)]
    pub gap_end: Option<u64>,
}

impl Identity {
    pub fn of(request: &Request, volume: &str, at: Ts) -> Self {
        Identity {
            archive: request.source.timeline.storage().uri(),
            volume: volume.to_owned(),
            path: Self::selection_of(request),
            at: at.get(),
            reader: recovery_reader(),
            gap_end: None,
        }
    }

    pub fn selection_of(request: &Request) -> String {
        request.selection.identity(request.at.is_none())
    }

    /// Earlier versions escaped fewer characters of a path.
    pub fn has_selection(&self, selection: &str) -> bool {
        VolumePath::parse(self.path.as_bytes()) == VolumePath::parse(selection.as_bytes())
    }

    pub fn refuse_other(&self, asked: &Identity, destination: &Path) -> Result<(), Failure> {
        let Identity {
            archive,
            volume,
            path,
            at,
            ..
        } = self;
        if (archive, volume, at) == (&asked.archive, &asked.volume, &asked.at)
            && self.has_selection(&asked.path)
        {
            return Ok(());
        }
        let what = format!(
            "another recovery was interrupted here: {volume}:{path} from {archive}, at {}",
            time::line(Ts::new(*at))
        );
        let same = if path.starts_with('/') {
            format!("`--at {}`", time::argument(Ts::new(*at)))
        } else {
            "the same paths, pattern and times".to_owned()
        };
        Err(Failure::of_path(Code::FilesInTheWay, destination, what)
            .effect("nothing was changed")
            .action(format!(
                "resume it with {same}, choose another destination, or delete {NAME} from this one"
            )))
    }
}

/// A file with numbers of 8 bytes each.
pub(super) struct InodeList {
    file: File,
    /// What earlier runs of the recovery have added.
    pub earlier: HashSet<u64>,
}

impl InodeList {
    /// Locks the file until it is dropped; `None` if another process has it.
    fn open(path: &Path) -> io::Result<Option<Self>> {
        let mut file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(path)?;
        // Some file systems have no locks.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let (inodes, _) = bytes.as_chunks();
        file.set_len(8 * inodes.len() as u64)?;
        let earlier = inodes.iter().copied().map(u64::from_le_bytes).collect();
        Ok(Some(InodeList { file, earlier }))
    }

    pub fn add(&self, inode: u64) -> io::Result<()> {
        (&self.file).write_all(&inode.to_le_bytes())
    }
}

/// The directory, which is locked for as long as this exists.
pub(super) struct WorkDir {
    pub path: PathBuf,
    /// The destination had nothing else.
    pub is_destination_new: bool,
    pub folders: InodeList,
    pub files: Arc<InodeList>,
    identity: Identity,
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
                    "delete {NAME} from the destination, and run the command again with `--at`"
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
        let list = |name| {
            InodeList::open(&path.join(name))
                .map_err(failed)?
                .ok_or_else(|| {
                    Failure::of_path(
                        Code::FilesInTheWay,
                        destination,
                        "another recovery into this directory is running",
                    )
                    .effect("nothing was changed")
                    .action("wait for it to finish")
                })
        };
        let (folders, files) = (list(FOLDERS)?, Arc::new(list(FILES)?));
        let identity = match Self::identity_in(destination)? {
            Some(begun) => begun.refuse_other(identity, destination).map(|()| begun)?,
            None => write_identity(&path, identity)
                .map(|()| identity.clone())
                .map_err(failed)?,
        };
        Ok(WorkDir {
            is_destination_new: fs::read_dir(destination).map_err(failed)?.take(2).count() == 1,
            path,
            identity,
            folders,
            files,
        })
    }

    /// See [`Identity::reader`].
    pub fn reader(&self) -> &str {
        &self.identity.reader
    }

    /// The identity goes last: files that are left belong to it.
    pub fn remove(self) -> io::Result<()> {
        // NFS keeps files that are open.
        drop((self.folders, self.files));
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_name() != IDENTITY {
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
        .action("set `--to` to a writable directory with enough space; running the command again resumes the recovery")
}
