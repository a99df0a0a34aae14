//! A file of an undo. It gets its name when it is complete, and replaces only the same file of an earlier undo.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use pitr_buckets::storage::private_files;
use pitr_failure::{Code, Failure};

/// See the module.
pub(super) struct OutputFile {
    path: PathBuf,
    partial: PathBuf,
    out: BufWriter<File>,
}

impl OutputFile {
    /// `start` is the text with which such a file begins.
    pub fn create(path: &Path, start: &str, is_private: bool) -> Result<Self, Failure> {
        let failure = |error: io::Error| Failure::of_path(Code::CannotWriteFile, path, error);
        if !is_replaceable(path, start).map_err(failure)? {
            let what = "it exists, and is not the file of an earlier undo";
            return Err(Failure::of_path(Code::CannotWriteFile, path, what)
                .action("set `--to` to the name of a new file"));
        }
        let mut partial = path.as_os_str().to_owned();
        partial.push(format!(".{}.partial", std::process::id()));
        let file = if is_private {
            // A killed process may have had the same id.
            let _ = fs::remove_file(&partial);
            private_files::create(partial.as_ref())
        } else {
            File::create(&partial)
        };
        Ok(OutputFile {
            path: path.to_owned(),
            out: BufWriter::new(file.map_err(failure)?),
            partial: partial.into(),
        })
    }

    pub fn write(&mut self, text: &str) -> Result<(), Failure> {
        let written = self.out.write_all(text.as_bytes());
        written.map_err(|error| self.failure(error))
    }

    pub fn publish(mut self) -> Result<(), Failure> {
        let flushed = self.out.flush();
        let synced = flushed.and_then(|()| self.out.get_ref().sync_all());
        let renamed = synced.and_then(|()| fs::rename(&self.partial, &self.path));
        renamed.map_err(|error| self.failure(error))
    }

    /// Leaves no file of this name: that of an earlier undo would be misleading.
    pub fn discard(self) -> Result<(), Failure> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.failure(error)),
            _ => Ok(()),
        }
    }

    fn failure(&self, error: io::Error) -> Failure {
        Failure::of_path(Code::CannotWriteFile, &self.path, error)
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        // It no longer exists if the file was published.
        let _ = fs::remove_file(&self.partial);
    }
}

fn is_replaceable(path: &Path, expected: &str) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
        Ok(metadata) if !metadata.is_file() => Ok(false),
        Ok(_) => {
            let mut start = Vec::new();
            let mut limited = File::open(path)?.take(expected.len() as u64);
            limited.read_to_end(&mut start)?;
            Ok(start.is_empty() || start == expected.as_bytes())
        }
    }
}
