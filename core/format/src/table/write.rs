//! Writes uncompressed tables for [`TableIndex`](super::TableIndex). They lack the properties that RocksDB needs to ingest them.

use std::io::{self, Write};

use super::block::{BlockHandle, Checksum, NOT_COMPRESSED, VALUE};
use super::{HANDLES, MAGIC, PROPERTIES, VERSIONS};
use crate::varint;

const BLOCK_BYTES: usize = 64 << 10;
const CRC32C_KIND: u8 = 1;

/// Writes one table.
pub struct TableWriter<W> {
    out: W,
    offset: u64,
    entries: u64,
    block: Vec<u8>,
    index: Vec<u8>,
    last_key: Vec<u8>,
}

impl<W: Write> TableWriter<W> {
    /// Begins a table.
    pub fn new(out: W) -> Self {
        TableWriter {
            out,
            offset: 0,
            entries: 0,
            block: Vec::new(),
            index: Vec::new(),
            last_key: Vec::new(),
        }
    }

    /// Appends a pair. Keys must ascend.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        key.clone_into(&mut self.last_key);
        self.last_key.extend(u64::from(VALUE).to_le_bytes());
        append_entry(&mut self.block, &self.last_key, value);
        self.entries += 1;
        if self.block.len() >= BLOCK_BYTES {
            self.finish_data_block()?;
        }
        Ok(())
    }

    /// Writes the index and the footer, and returns the size of the table.
    pub fn finish(mut self) -> io::Result<u64> {
        if !self.block.is_empty() {
            self.finish_data_block()?;
        }
        let numbers = [
            ("rocksdb.data.size", self.offset),
            ("rocksdb.num.entries", self.entries),
        ];
        self.block = std::mem::take(&mut self.index);
        let index = self.finish_block()?;
        for (name, number) in numbers {
            let mut value = Vec::new();
            varint::append(number, &mut value);
            append_entry(&mut self.block, name.as_bytes(), &value);
        }
        let properties = self.finish_block()?;
        append_entry(&mut self.block, PROPERTIES, &properties.encode());
        let mut footer = [
            vec![CRC32C_KIND],
            self.finish_block()?.encode(),
            index.encode(),
        ]
        .concat();
        footer.resize(HANDLES.end, 0);
        footer.extend(VERSIONS.start().to_le_bytes());
        footer.extend(MAGIC.to_le_bytes());
        self.out.write_all(&footer)?;
        self.out.flush()?;
        Ok(self.offset + footer.len() as u64)
    }

    fn finish_data_block(&mut self) -> io::Result<()> {
        let handle = self.finish_block()?;
        append_entry(&mut self.index, &self.last_key, &handle.encode());
        Ok(())
    }

    fn finish_block(&mut self) -> io::Result<BlockHandle> {
        // The offset of the only restart point, and the number of such points.
        self.block
            .extend([0, 1].map(u32::to_le_bytes).as_flattened());
        let handle = BlockHandle {
            offset: self.offset,
            size: self.block.len() as u64,
        };
        let checksum = Checksum::Crc32c.of(&self.block, NOT_COMPRESSED);
        self.block.push(NOT_COMPRESSED);
        self.block.extend(checksum.to_le_bytes());
        self.out.write_all(&self.block)?;
        self.block.clear();
        self.offset = handle.end();
        Ok(handle)
    }
}

fn append_entry(block: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for length in [0, key.len(), value.len()] {
        varint::append(length as u64, block);
    }
    block.extend_from_slice(key);
    block.extend_from_slice(value);
}
