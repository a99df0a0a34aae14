//! An encrypted temporary file that is written once and then read in order, such as a sorted run.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::cipher::FileKey;
use super::writer::EncryptingWriter;

/// The only stream of such a file.
const STREAM: u64 = 0;

/// Writes a [`SequentialFile`] through a buffer. It must not be used after an error.
pub struct SequentialWriter {
    target: SequentialFile,
    writer: EncryptingWriter<File>,
}

impl SequentialWriter {
    /// Creates a file that does not exist yet. The caller removes it; no quota applies.
    pub fn create(path: PathBuf) -> io::Result<Self> {
        let key = FileKey::generate()?;
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        Ok(SequentialWriter {
            writer: EncryptingWriter::new(file, 0, key.clone(), STREAM),
            target: SequentialFile { path, key },
        })
    }

    /// Appends bytes.
    #[inline]
    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_all(bytes)
    }

    /// Writes the rest of the buffer and closes the file.
    pub fn finish(mut self) -> io::Result<SequentialFile> {
        self.writer.flush()?;
        Ok(self.target)
    }
}

/// A complete file and its key. It holds no file descriptor.
#[derive(Debug)]
pub struct SequentialFile {
    path: PathBuf,
    key: FileKey,
}

impl SequentialFile {
    /// The location of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens an unbuffered reader at `offset`.
    pub fn open(&self, offset: u64) -> io::Result<SequentialReader<'_>> {
        Ok(SequentialReader {
            file: File::open(&self.path)?,
            key: &self.key,
            offset,
        })
    }
}

/// Reads and decrypts a [`SequentialFile`].
#[derive(Debug)]
pub struct SequentialReader<'a> {
    file: File,
    key: &'a FileKey,
    offset: u64,
}

impl Read for SequentialReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(buffer, self.offset)?;
        self.key.apply(STREAM, self.offset, &mut buffer[..len]);
        self.offset += len as u64;
        Ok(len)
    }
}
