//! One sorted run: the sorter's memory, or a file.
//!
//! File layout, private to one restore and never kept: per entry
//! `key length u32 LE, tag u8, value length u32 LE, key, value`.

use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use pitr_budget::Reservation;
use pitr_budget::spill::{SequentialFile, SequentialReader, SequentialWriter};

use super::buffer::Buffer;
use super::entry::{EntryRef, Tag};
use super::error::SortError;

const HEADER: usize = 9;
const IO_BUFFER: usize = 64 << 10;

/// A run that is complete.
pub(super) enum Run {
    /// Sorted entries, and the memory they were granted.
    Memory {
        buffer: Buffer,
        _held: Reservation,
    },
    File(SequentialFile),
}

impl Run {
    /// A reader at `from`: an entry index of a run in memory, a byte offset of a file.
    pub(super) fn open(&self, from: u64) -> Result<RunReader<'_>, SortError> {
        match self {
            Run::Memory { buffer, .. } => Ok(RunReader::Memory {
                buffer,
                at: from,
                head: buffer.get(from as usize),
            }),
            Run::File(file) => Ok(RunReader::File(FileReader::open(file, from)?)),
        }
    }

    pub(super) fn remove(self) -> Result<(), SortError> {
        match self {
            Run::Memory { .. } => Ok(()),
            Run::File(file) => {
                std::fs::remove_file(file.path()).map_err(failed(file.path(), "remove"))
            }
        }
    }
}

pub(super) enum RunReader<'a> {
    Memory {
        buffer: &'a Buffer,
        at: u64,
        /// The entry there, which is looked at several times.
        head: Option<EntryRef<'a>>,
    },
    File(FileReader<'a>),
}

impl RunReader<'_> {
    /// Where [`RunReader::head`] is read again.
    pub(super) fn offset(&self) -> u64 {
        match self {
            RunReader::Memory { at, .. } => *at,
            RunReader::File(file) => file.at,
        }
    }

    /// The present entry; `None` behind the last.
    pub(super) fn head(&self) -> Option<EntryRef<'_>> {
        match self {
            RunReader::Memory { head, .. } => *head,
            RunReader::File(file) => file.head(),
        }
    }

    pub(super) fn advance(&mut self) -> Result<(), SortError> {
        match self {
            RunReader::Memory { buffer, at, head } => {
                *at += u64::from(head.is_some());
                *head = buffer.get_in_order(*at as usize);
                Ok(())
            }
            RunReader::File(file) => file.advance(),
        }
    }
}

/// A run file, one entry of which is in memory.
pub(super) struct FileReader<'a> {
    file: BufReader<SequentialReader<'a>>,
    path: &'a Path,
    /// Offset of the entry in memory.
    at: u64,
    /// Tag and key length of the entry; `None` behind the last.
    entry: Option<(Tag, usize)>,
    /// Its key and value.
    bytes: Vec<u8>,
}

impl<'a> FileReader<'a> {
    fn open(run: &'a SequentialFile, from: u64) -> Result<Self, SortError> {
        let path = run.path();
        let file = run.open(from).map_err(failed(path, "open"))?;
        let mut reader = FileReader {
            file: BufReader::with_capacity(IO_BUFFER, file),
            path,
            at: from,
            entry: None,
            bytes: Vec::new(),
        };
        reader.read().map_err(failed(path, "read"))?;
        Ok(reader)
    }

    fn head(&self) -> Option<EntryRef<'_>> {
        let (tag, key_len) = self.entry?;
        let (key, value) = self.bytes.split_at(key_len);
        Some(EntryRef { key, tag, value })
    }

    fn advance(&mut self) -> Result<(), SortError> {
        if self.entry.is_some() {
            self.at += (HEADER + self.bytes.len()) as u64;
        }
        self.read().map_err(failed(self.path, "read"))
    }

    /// Reads the entry at the file's position.
    fn read(&mut self) -> std::io::Result<()> {
        self.entry = None;
        self.bytes.clear();
        let mut header = [0; HEADER];
        let first = self.file.read(&mut header)?;
        if first == 0 {
            return Ok(());
        }
        self.file.read_exact(&mut header[first..])?;
        let [k0, k1, k2, k3, tag, v0, v1, v2, v3] = header;
        let tag = Tag::from_byte(tag)
            .ok_or_else(|| std::io::Error::new(std::io::ErrorKind::InvalidData, "unknown tag"))?;
        let key_len = u32::from_le_bytes([k0, k1, k2, k3]) as usize;
        let value_len = u32::from_le_bytes([v0, v1, v2, v3]) as usize;
        self.bytes.resize(key_len + value_len, 0);
        self.file.read_exact(&mut self.bytes)?;
        self.entry = Some((tag, key_len));
        Ok(())
    }
}

pub(super) struct RunWriter {
    file: SequentialWriter,
    path: PathBuf,
}

impl RunWriter {
    pub(super) fn create(path: PathBuf) -> Result<Self, SortError> {
        let file = SequentialWriter::create(path.clone()).map_err(failed(&path, "create"))?;
        Ok(RunWriter { file, path })
    }

    pub(super) fn append(&mut self, entry: EntryRef<'_>) -> Result<(), SortError> {
        self.append_parts(entry)
            .map_err(failed(&self.path, "write"))
    }

    fn append_parts(&mut self, entry: EntryRef<'_>) -> std::io::Result<()> {
        let EntryRef { key, tag, value } = entry;
        self.file.write_all(&length(key)?)?;
        self.file.write_all(&[tag.to_byte()])?;
        self.file.write_all(&length(value)?)?;
        self.file.write_all(key)?;
        self.file.write_all(value)
    }

    pub(super) fn finish(self) -> Result<Run, SortError> {
        let file = self.file.finish().map_err(failed(&self.path, "flush"))?;
        Ok(Run::File(file))
    }
}

fn failed(path: &Path, action: &'static str) -> impl FnOnce(std::io::Error) -> SortError {
    move |source| SortError::Run {
        path: path.to_owned(),
        action,
        source,
    }
}

fn length(bytes: &[u8]) -> std::io::Result<[u8; 4]> {
    u32::try_from(bytes.len())
        .map(u32::to_le_bytes)
        .map_err(|_| std::io::Error::new(std::io::ErrorKind::InvalidInput, "entry above 4 GiB"))
}
