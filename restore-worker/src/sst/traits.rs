//! The interfaces through which an engine writes and reads its SST files.

use std::path::{Path, PathBuf};

use pitr_format::{Cf, Class};

use crate::engine::Pair;

/// Why an SST file could not be written.
#[derive(Debug, thiserror::Error)]
#[error("SST {path}: {action}: {message}; check space and permissions of the temporary directory")]
pub struct SstError {
    /// The file.
    pub path: PathBuf,
    /// What was tried.
    pub action: &'static str,
    /// The writer's own words.
    pub message: String,
}

impl SstError {
    /// The local disk or the order of keys failed; repeating the step does not help.
    pub fn class(&self) -> Class {
        Class::Permanent
    }

    /// Whether it was the local disk, by RocksDB's words.
    pub fn is_io(&self) -> bool {
        self.message.starts_with("IO error")
    }
}

/// Makes SST files of the engine's kind. An engine fork gives its own binding here.
pub trait SstFactory: Send + Sync {
    /// Begins a file.
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError>;

    /// Begins a file of one column family, for engines that note other things in each.
    fn create_for<'a>(&'a self, cf: Cf, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        let _ = cf;
        self.create(path)
    }
}

/// One SST file in the making.
pub trait SstBuilder {
    /// Appends a pair; data keys must ascend.
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError>;
    /// Closes the file; its size in bytes.
    fn finish(self: Box<Self>) -> Result<u64, SstError>;
}

/// Reads SST files of the engine's kind.
pub trait SstReader: Send + Sync {
    /// Opens a finished file, which stays as it is. `scratch` is the name of a directory on the
    /// same file system that the reader may make, and removes when the table is dropped.
    fn open(&self, path: &Path, scratch: &Path) -> Result<Box<dyn SstTable>, SstError>;
}

/// An opened SST file.
pub trait SstTable {
    /// Entries that the file itself says it has.
    fn entries(&self) -> u64;
    /// All pairs (data keys) in order; every block is compared with its checksum.
    fn scan(&self) -> Box<dyn Iterator<Item = Result<Pair, SstError>> + '_>;

    /// [`SstTable::scan`] that shows each pair instead of copying it, until `see` returns false.
    fn visit(&self, see: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), SstError> {
        for pair in self.scan() {
            let (key, value) = pair?;
            if !see(&key, &value) {
                break;
            }
        }
        Ok(())
    }
}
