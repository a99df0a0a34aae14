//! Reads and writes SST files without RocksDB.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use pitr_format::table::block::for_each_value;
use pitr_format::table::write::TableWriter;
use pitr_format::table::{DataBlock, FOOTER_LEN, TableError, TableIndex};

use crate::engine::Pair;
use crate::sst::traits::{SstBuilder, SstError, SstFactory, SstReader, SstTable};

/// Neighboring blocks are read together, up to this many bytes.
const READ_AHEAD_BYTES: u64 = 256 << 10;
/// The largest index or block that is read.
const MAX_READ_BYTES: u64 = 256 << 20;

pub(super) struct PortableTables;

struct Builder {
    path: PathBuf,
    writer: TableWriter<File>,
}

pub(super) struct Table {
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
        Ok(Box::new(Table::open(path)?))
    }
}

impl Table {
    /// Also reads the first block, because only blocks show whether they have a supported form.
    pub(super) fn open(path: &Path) -> Result<Self, SstError> {
        let file = File::open(path).map_err(io_error(path, "open"))?;
        let size = file.metadata().map_err(io_error(path, "open"))?.len();
        let footer = read(&file, path, size.saturating_sub(FOOTER_LEN as u64), size)?;
        let begin = TableIndex::begin(&footer, size).map_err(damaged(path))?;
        let index =
            TableIndex::decode(&read(&file, path, begin, size)?, begin).map_err(damaged(path))?;
        let table = Table {
            path: path.to_owned(),
            file,
            index,
        };
        table.visit_blocks(
            table.index.blocks.get(..1).unwrap_or_default(),
            &mut |_, _| false,
        )?;
        Ok(table)
    }

    /// Reads neighboring blocks at once. Returns false if `see` did.
    fn visit_blocks(
        &self,
        blocks: &[DataBlock],
        see: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, SstError> {
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
            return Ok(true);
        };
        let begin = first.handle.offset;
        let stored = read(&self.file, &self.path, begin, last.handle.end())?;
        let mut wants_more = true;
        for DataBlock { handle, .. } in blocks {
            let bytes = &stored[(handle.offset - begin) as usize..];
            let block = self
                .index
                .checksum
                .open(bytes, *handle)
                .map_err(damaged(&self.path))?;
            let visit = |key: &[u8], value: &[u8]| {
                wants_more = wants_more && see(key, value);
                Ok(())
            };
            for_each_value(&block, visit).map_err(damaged(&self.path))?;
            if !wants_more {
                break;
            }
        }
        Ok(wants_more)
    }

    fn pairs_of(&self, block: &DataBlock) -> Result<Vec<Pair>, SstError> {
        let mut pairs = Vec::new();
        self.visit_blocks(std::slice::from_ref(block), &mut |key, value| {
            pairs.push((key.into(), value.into()));
            true
        })?;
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
                .flat_map(|block| match self.pairs_of(block) {
                    Ok(pairs) => pairs.into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error)],
                }),
        )
    }

    fn visit(&self, see: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), SstError> {
        let window = |block: &DataBlock| block.handle.offset / READ_AHEAD_BYTES;
        for blocks in self.index.blocks.chunk_by(|a, b| window(a) == window(b)) {
            if !self.visit_blocks(blocks, see)? {
                break;
            }
        }
        Ok(())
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
