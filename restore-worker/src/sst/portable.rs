//! Reads and writes SST files without RocksDB.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use pitr_format::table::block::{BlockHandle, for_each_value};
use pitr_format::table::write::TableWriter;
use pitr_format::table::{FOOTER_LEN, TableError, TableIndex};

use super::{SstBuilder, SstError, SstFactory, SstReader, SstTable};
use crate::engine::Pair;

/// The largest index or block that is read.
const MAX_READ_BYTES: u64 = 256 << 20;

pub(super) struct PortableTables;

struct Builder {
    path: PathBuf,
    writer: TableWriter<File>,
}

struct Table {
    path: PathBuf,
    file: File,
    index: TableIndex,
}

impl SstFactory for PortableTables {
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        let writer = TableWriter::new(File::create(path).map_err(io_error(path, "create"))?);
        Ok(Box::new(Builder {
            path: path.to_owned(),
            writer,
        }))
    }
}

impl SstBuilder for Builder {
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError> {
        self.writer
            .put(data_key, value)
            .map_err(io_error(&self.path, "write"))
    }

    fn finish(self: Box<Self>) -> Result<u64, SstError> {
        self.writer.finish().map_err(io_error(&self.path, "write"))
    }
}

impl SstReader for PortableTables {
    fn open(&self, path: &Path, _scratch: &Path) -> Result<Box<dyn SstTable>, SstError> {
        let file = File::open(path).map_err(io_error(path, "open"))?;
        let size = file.metadata().map_err(io_error(path, "open"))?.len();
        let footer = read(&file, path, size.saturating_sub(FOOTER_LEN as u64), size)?;
        let begin = TableIndex::begin(&footer, size).map_err(damaged(path))?;
        let index =
            TableIndex::decode(&read(&file, path, begin, size)?, begin).map_err(damaged(path))?;
        Ok(Box::new(Table {
            path: path.to_owned(),
            file,
            index,
        }))
    }
}

impl Table {
    fn pairs_of(&self, handle: BlockHandle) -> Result<Vec<Pair>, SstError> {
        let stored = read(&self.file, &self.path, handle.offset, handle.end())?;
        let block = self
            .index
            .checksum
            .open(&stored, handle)
            .map_err(damaged(&self.path))?;
        let mut pairs = Vec::new();
        let collect = |key: &[u8], value: &[u8]| {
            pairs.push((key.into(), value.into()));
            Ok(())
        };
        for_each_value(&block, collect).map_err(damaged(&self.path))?;
        Ok(pairs)
    }
}

impl SstTable for Table {
    fn entries(&self) -> u64 {
        self.index.entries
    }

    fn scan(&self) -> Box<dyn Iterator<Item = Result<Pair, SstError>> + '_> {
        Box::new(
            self.index
                .blocks
                .iter()
                .flat_map(|block| match self.pairs_of(block.handle) {
                    Ok(pairs) => pairs.into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error)],
                }),
        )
    }
}

fn read(file: &File, path: &Path, start: u64, end: u64) -> Result<Vec<u8>, SstError> {
    if end - start > MAX_READ_BYTES {
        return Err(damaged(path)(TableError::Damaged(
            "a block is larger than 256 MiB",
        )));
    }
    let mut bytes = vec![0; (end - start) as usize];
    file.read_exact_at(&mut bytes, start)
        .map_err(io_error(path, "read"))?;
    Ok(bytes)
}

/// Uses the wording that [`SstError::is_io`] recognizes.
fn io_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> SstError {
    move |error| SstError {
        path: path.to_owned(),
        action,
        message: format!("IO error: {error}"),
    }
}

fn damaged(path: &Path) -> impl FnOnce(TableError) -> SstError {
    move |error| SstError {
        path: path.to_owned(),
        action: "read",
        message: error.to_string(),
    }
}
