//! Keeps the files of an export in a hidden folder of its directory until all are complete.
//!
//! Lightning also searches hidden folders, so the files there have names that it ignores. Before the first file is moved into the
//! directory, all names are recorded, so that the next export can remove what a killed one has left there.

use std::collections::HashSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use pitr_buckets::storage::private_files;
use pitr_failure::{Code, Failure};

const FOLDER: &str = ".tikv-pitr-export";
/// The names that are being published, one per line. A running export holds its lock.
const NAMES: &str = "names";
/// The last file. It is never among the recorded names, so a complete export is never removed.
const METADATA: &str = "metadata";
/// The root of an empty file system has it.
const LOST_AND_FOUND: &str = "lost+found";

/// See the module. Dropping it removes the folder.
pub(super) struct Staging {
    dir: PathBuf,
    folder: PathBuf,
    names: File,
    /// Final names and current paths.
    data_files: Vec<(String, PathBuf)>,
    schema_files: Vec<(String, PathBuf)>,
    /// The directory has a part of the files, so the next export needs their names.
    is_partly_published: bool,
    is_private: bool,
}

impl Staging {
    /// Creates `dir` if necessary. Refuses it if it contains anything but the remains of an export that did not finish.
    pub fn open(dir: &Path) -> Result<Self, Failure> {
        fs::create_dir_all(dir).map_err(cannot_write(dir))?;
        // Nothing is created in a directory that is refused.
        leftovers(dir)?;

        let (folder, path) = (dir.join(FOLDER), dir.join(FOLDER).join(NAMES));
        fs::create_dir_all(&folder).map_err(cannot_write(&folder))?;
        let names = File::options()
            .append(true)
            .create(true)
            .open(&path)
            .map_err(cannot_write(&path))?;
        // Some network file systems have no locks, which is no reason to refuse them.
        if let Err(TryLockError::WouldBlock) = names.try_lock() {
            let what = "another export is writing into this directory";
            return Err(Failure::of_path(Code::ExportDirectoryInUse, dir, what)
                .action("wait for it to finish, or set `--to` to another directory"));
        }

        let mut stale = leftovers(dir)?;
        stale.extend(entries(&folder)?.into_iter().filter(|file| *file != path));
        for file in stale {
            fs::remove_file(&file).map_err(cannot_write(&file))?;
        }
        names.set_len(0).map_err(cannot_write(&path))?;
        Ok(Staging {
            dir: dir.to_owned(),
            folder,
            names,
            data_files: Vec::new(),
            schema_files: Vec::new(),
            is_partly_published: false,
            is_private: false,
        })
    }

    /// Lets only the owner read the export.
    pub fn make_private(&mut self) -> Result<(), Failure> {
        self.is_private = true;
        private_files::restrict(&self.folder).map_err(cannot_write(&self.folder))?;
        private_files::restrict(&self.dir).map_err(cannot_write(&self.dir))
    }

    /// Where data files are written.
    pub fn path(&self) -> &Path {
        &self.folder
    }

    /// Adds a durable file in [`Self::path`].
    pub fn add_data(&mut self, name: String, path: PathBuf) {
        self.data_files.push((name, path));
    }

    /// Adds a schema file.
    pub fn add_text(&mut self, name: String, text: &str) -> Result<(), Failure> {
        let path = self.write(&format!("text-{}", self.schema_files.len()), text)?;
        self.schema_files.push((name, path));
        Ok(())
    }

    /// Moves all files into the directory. The data comes first, so that no schema file appears with only a part of its rows.
    pub fn publish(mut self, metadata: &str) -> Result<(), Failure> {
        let metadata = self.write(METADATA, metadata)?;
        if self.is_private {
            private_files::restrict_files_in(&self.folder).map_err(cannot_write(&self.folder))?;
        }
        self.record_names()?;
        for files in [&self.data_files, &self.schema_files] {
            for (name, path) in files {
                self.move_out(path, name)?;
            }
            sync(&self.dir)?;
        }
        self.move_out(&metadata, METADATA)?;
        sync(&self.dir)?;
        self.is_partly_published = false;
        Ok(())
    }

    fn record_names(&mut self) -> Result<(), Failure> {
        let mut text = String::new();
        for (name, _) in self.data_files.iter().chain(&self.schema_files) {
            // Otherwise it would be overwritten now, or removed by the next export.
            if self.dir.join(name).symlink_metadata().is_ok() {
                return Err(not_empty(&self.dir, name));
            }
            text.push_str(name);
            text.push('\n');
        }
        let written = self.names.write_all(text.as_bytes());
        (written.and_then(|()| self.names.sync_all())).map_err(cannot_write(&self.folder))?;
        self.is_partly_published = true;
        sync(&self.folder)
    }

    fn move_out(&self, path: &Path, name: &str) -> Result<(), Failure> {
        let target = self.dir.join(name);
        fs::rename(path, &target).map_err(cannot_write(&target))
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failure> {
        let path = self.folder.join(name);
        let written = File::create_new(&path).and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.sync_all()
        });
        written.map_err(cannot_write(&path))?;
        Ok(path)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.is_partly_published {
            // Loaders ignore what remains, and the next export removes it.
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}

/// Returns the files that an unfinished export has moved into `dir`. Fails if it has others.
fn leftovers(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let path = dir.join(FOLDER).join(NAMES);
    let recorded = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(cannot_write(&path))?,
    };
    let recorded = String::from_utf8_lossy(&recorded);
    let recorded: HashSet<_> = recorded.lines().collect();

    let mut found = Vec::new();
    for entry in entries(dir)? {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        if recorded.contains(&*name) {
            found.push(entry.clone());
        } else if name != FOLDER && name != LOST_AND_FOUND {
            return Err(not_empty(dir, &name));
        }
    }
    Ok(found)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let listed = fs::read_dir(dir).map_err(cannot_write(dir))?;
    let paths: io::Result<Vec<_>> = listed.map(|entry| entry.map(|it| it.path())).collect();
    paths.map_err(cannot_write(dir))
}

fn sync(dir: &Path) -> Result<(), Failure> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(cannot_write(dir))
}

fn not_empty(dir: &Path, name: &str) -> Failure {
    let what = format!("the directory is not empty: it contains {name:?}");
    Failure::of_path(Code::ExportDirectoryInUse, dir, what)
}

pub(super) fn cannot_write(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| {
        Failure::of_path(Code::CannotWriteFile, path, error)
            .effect("the export is incomplete, and has no `metadata` file")
            .action("fix the permissions or free up space and run the command again, or set `--to` to another directory")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(dir: &Path) -> Vec<String> {
        let paths = entries(dir).unwrap();
        let names = paths.iter().map(|path| path.file_name().unwrap());
        let mut names: Vec<_> = names.map(|it| it.to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// With one data file and one schema file.
    fn staged(dir: &Path, table: &str) -> Staging {
        let mut staging = Staging::open(dir).unwrap();
        let data = staging.write("data-0", "rows").unwrap();
        staging.add_data(format!("{table}.0.sql"), data);
        (staging.add_text(format!("{table}-schema.sql"), "schema")).unwrap();
        staging
    }

    #[test]
    fn files_appear_only_at_the_end_and_a_complete_export_is_never_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("new/dir");
        drop(staged(&dir, "a"));
        assert!(listed(&dir).is_empty());

        let staging = staged(&dir, "a");
        assert_eq!(listed(&dir), [FOLDER]);
        staging.publish("done").unwrap();
        let complete = ["a-schema.sql", "a.0.sql", METADATA];
        assert_eq!(listed(&dir), complete);

        let refused = Staging::open(&dir).err().unwrap();
        assert_eq!(refused.code, Code::ExportDirectoryInUse);
        assert_eq!(listed(&dir), complete);
    }

    #[test]
    fn the_next_export_removes_only_what_an_interrupted_one_has_published() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, notes) = (dir.path(), dir.path().join("notes"));
        let staging = staged(dir, "a");
        fs::remove_file(&staging.schema_files[0].1).unwrap();
        assert!(staging.publish("done").is_err());
        assert_eq!(listed(dir), [FOLDER, "a.0.sql"]);

        fs::write(&notes, "").unwrap();
        assert!(Staging::open(dir).is_err());
        assert_eq!(listed(dir), [FOLDER, "a.0.sql", "notes"]);

        fs::remove_file(&notes).unwrap();
        staged(dir, "b").publish("done").unwrap();
        assert_eq!(listed(dir), ["b-schema.sql", "b.0.sql", METADATA]);
    }

    #[test]
    fn a_running_export_and_a_file_that_appears_meanwhile_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (staging, foreign) = (staged(dir.path(), "a"), dir.path().join("a.0.sql"));
        let refused = Staging::open(dir.path()).err().unwrap();
        assert!(refused.what.contains("another export"), "{refused}");
        assert_eq!(listed(staging.path()), ["data-0", NAMES, "text-0"]);

        fs::write(&foreign, "mine").unwrap();
        assert!(staging.publish("done").is_err());
        assert_eq!(fs::read_to_string(&foreign).unwrap(), "mine");
        assert_eq!(listed(dir.path()), ["a.0.sql"]);
    }
}
