//! The start of an index object: the slices and the coverage of its metas, sorted by key, in blocks that can be read alone.
//!
//! ```text
//! section  directory, coverage blocks, meta blocks, slice blocks
//! ```
//!
//! Each of these is an ordinary block with one entry. Its name begins with `!` and so sorts before all metas, which makes versions
//! without key sections skip it. The content is a [`Directory`], or length-delimited [`Row`]s.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    BLOCK_HEADER, Entries, IndexError, LEVEL, MAGIC, MAX_BLOCK, MAX_CONTENT, PartReader,
    PartWriter, SECTION_MARK, number, take,
};
use crate::EncodedRange;
use crate::compress::{compress_at, decompress};
use crate::object_name::{META_DIR, META_SUFFIX};

/// A reader of one key decompresses about this much of each object.
const BLOCK_BYTES: usize = 128 << 10;
/// Another form of the section gets another name.
const DIRECTORY_NAME: &str = "0-keys-1";

/// Describes the metas of an object, and locates the other blocks.
#[derive(Clone, PartialEq, Message)]
pub struct Directory {
    /// The path of the object.
    #[prost(string, tag = "1")]
    pub object: String,
    /// Whether the section describes all dated metas of the object. Otherwise it must not be used.
    #[prost(bool, tag = "2")]
    pub is_complete: bool,
    /// Whether a meta belongs to no run.
    #[prost(bool, tag = "3")]
    pub has_unchained: bool,
    /// The timestamp of the oldest record.
    #[prost(uint64, optional, tag = "4")]
    pub min_ts: Option<u64>,
    /// In the order of their first metas.
    #[prost(message, repeated, tag = "5")]
    pub runs: Vec<ChainRun>,
    /// In the order of their offsets.
    #[prost(message, repeated, tag = "6")]
    pub blocks: Vec<Block>,
}

/// Consecutive metas of one writer under one claim, of which only the first may have inherited notes.
#[derive(Clone, PartialEq, Message)]
pub struct ChainRun {
    /// The path of the first meta.
    #[prost(string, tag = "1")]
    pub first: String,
    /// The store that wrote them.
    #[prost(int64, tag = "2")]
    pub store_id: i64,
    /// The [note](crate::chain::ChainNote) of the first meta, without its own coverage.
    #[prost(bytes = "bytes", tag = "3")]
    pub note: Bytes,
    /// The number of the last meta in its chain.
    #[prost(uint64, tag = "4")]
    pub last_number: u64,
}

/// The kinds of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum List {
    /// A key range that the run `owner` covers after the first and up to the second number.
    Coverage = 1,
    /// A meta: its path as the value, and its size and checksum as the numbers.
    Metas = 2,
    /// A slice of the meta `owner`, as a `DataFileInfo` with the path of its log file and without its keys.
    Slices = 3,
}

/// An item of a [`List`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Row {
    /// The first key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// No key is greater, unless this is empty.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// The position of a run or a meta.
    #[prost(uint32, tag = "3")]
    pub owner: u32,
    /// See [`List`].
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
    /// See [`List`].
    #[prost(uint64, tag = "5")]
    pub first_number: u64,
    /// See [`List`].
    #[prost(uint64, tag = "6")]
    pub second_number: u64,
}

impl Row {
    /// Whether it may concern a key in one of the ranges.
    pub fn overlaps(&self, ranges: &[EncodedRange]) -> bool {
        overlaps(&self.start, &self.end, ranges)
    }
}

fn overlaps(start: &Bytes, end: &Bytes, ranges: &[EncodedRange]) -> bool {
    ranges.iter().any(|range| {
        (end.is_empty() || *end >= range.start) && (range.end.is_empty() || *start < range.end)
    })
}

/// The location and the key bounds of some rows.
#[derive(Clone, PartialEq, Message)]
pub struct Block {
    /// Their kind.
    #[prost(enumeration = "List", tag = "1")]
    pub list: i32,
    #[prost(bytes = "bytes", tag = "2")]
    start: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    end: Bytes,
    /// Of the frame. It is stored relative to the end of the directory.
    #[prost(uint32, tag = "4")]
    offset: u32,
    #[prost(uint32, tag = "5")]
    stored: u32,
    #[prost(uint32, tag = "6")]
    plain: u32,
    #[prost(fixed64, tag = "7")]
    checksum: u64,
}

impl Block {
    /// Whether one of its rows may [overlap](Row::overlaps) the ranges.
    pub fn overlaps(&self, ranges: &[EncodedRange]) -> bool {
        overlaps(&self.start, &self.end, ranges)
    }

    /// The bytes of the object that [`Block::rows`] needs.
    pub fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.stored)
    }

    /// Verifies and decodes its frame.
    pub fn rows(&self, frame: &[u8]) -> Result<Vec<Row>, IndexError> {
        let damaged = || IndexError("a block of its key section cannot be read");
        if xxh3_64(frame) != self.checksum || self.plain as usize > MAX_BLOCK {
            return Err(damaged());
        }
        let plain = decompress(frame, self.plain.into()).map_err(|_| damaged())?;
        let entry = Entries::of(plain.into()).read()?;
        let mut content = entry.and_then(|entry| entry.content).ok_or_else(damaged)?;
        let mut rows = Vec::new();
        while !content.is_empty() {
            rows.push(Row::decode_length_delimited(&mut content).map_err(|_| damaged())?);
        }
        Ok(rows)
    }

    /// Returns the frame with one entry, and records its lengths and checksum.
    fn close(&mut self, name: &str, content: &[u8]) -> Result<Bytes, IndexError> {
        if content.len() > MAX_CONTENT {
            return Err(IndexError("a block is too large"));
        }
        let name = format!("{SECTION_MARK}{name}{META_SUFFIX}");
        let entry = [
            &(name.len() as u16).to_le_bytes(),
            name.as_bytes(),
            &(content.len() as u32).to_le_bytes(),
            content,
        ]
        .concat();
        let frame =
            compress_at(LEVEL, &entry).map_err(|_| IndexError("a block cannot be compressed"))?;
        (self.stored, self.plain, self.checksum) =
            (frame.len() as u32, entry.len() as u32, xxh3_64(&frame));
        Ok(frame.into_boxed_slice().into())
    }
}

/// Compresses the rows of one list, which come in the order of their first keys.
pub struct ListWriter {
    list: List,
    rows: Vec<u8>,
    block: Block,
    closed: Vec<(Block, Bytes)>,
}

impl ListWriter {
    /// Begins a list.
    pub fn new(list: List) -> Self {
        ListWriter {
            list,
            rows: Vec::new(),
            block: Block::default(),
            closed: Vec::new(),
        }
    }

    /// Appends a row.
    pub fn push(&mut self, row: &Row) -> Result<(), IndexError> {
        let (block, is_first) = (&mut self.block, self.rows.is_empty());
        // The keys are copied, because a row may refer to a large buffer.
        if is_first {
            block.start = Bytes::copy_from_slice(&row.start);
        }
        if is_first || row.end.is_empty() || (!block.end.is_empty() && block.end < row.end) {
            block.end = Bytes::copy_from_slice(&row.end);
        }
        self.rows.extend(row.encode_length_delimited_to_vec());
        if self.rows.len() >= BLOCK_BYTES {
            self.close_block()?;
        }
        Ok(())
    }

    /// Returns the blocks with their frames.
    pub fn finish(mut self) -> Result<Vec<(Block, Bytes)>, IndexError> {
        if !self.rows.is_empty() {
            self.close_block()?;
        }
        Ok(self.closed)
    }

    fn close_block(&mut self) -> Result<(), IndexError> {
        let mut block = std::mem::take(&mut self.block);
        block.set_list(self.list);
        let frame = block.close(
            &format!("{}-{:08X}", block.list, self.closed.len()),
            &self.rows,
        )?;
        self.rows.clear();
        self.closed.push((block, frame));
        Ok(())
    }
}

impl Directory {
    /// Returns how many bytes [`Directory::read`] needs of the object that begins with `head`.
    pub fn end(head: &Bytes) -> Result<u64, IndexError> {
        let stored = number(&mut PartReader::new(head.clone())?.rest)?;
        Ok((MAGIC.len() + BLOCK_HEADER) as u64 + u64::from(stored))
    }

    /// Reads the directory at the start of an object; `None` if the object has no key section.
    pub fn read(head: &Bytes) -> Result<Option<Self>, IndexError> {
        let name = format!("{META_DIR}{SECTION_MARK}{DIRECTORY_NAME}{META_SUFFIX}");
        let first = PartReader::new(head.clone())?.read_entry()?;
        let Some(content) = first
            .filter(|entry| entry.path == name)
            .and_then(|entry| entry.content)
        else {
            return Ok(None);
        };
        let mut directory =
            Directory::decode(content).map_err(|_| IndexError("its directory cannot be read"))?;
        let end = Directory::end(head)? as u32;
        for block in &mut directory.blocks {
            block.offset = block.offset.saturating_add(end);
        }
        Ok(Some(directory))
    }

    /// Returns the object with this section before the `copies`, which a [`PartWriter`] has made. The lists are in ascending order.
    pub fn write(
        mut self,
        mut blocks: Vec<(Block, Bytes)>,
        copies: &Bytes,
    ) -> Result<Vec<u8>, IndexError> {
        let mut length = 0;
        for (block, frame) in &mut blocks {
            block.offset =
                u32::try_from(length + BLOCK_HEADER).map_err(|_| IndexError("it is too large"))?;
            length += BLOCK_HEADER + frame.len();
            self.blocks.push(block.clone());
        }
        let mut first = Block::default();
        let frame = first.close(DIRECTORY_NAME, &self.encode_to_vec())?;
        let mut writer = PartWriter::default();
        writer
            .out
            .reserve_exact(BLOCK_HEADER + frame.len() + length + copies.len());
        let entries = blocks.len() as u32 + 1;
        for (block, frame) in [(first, frame)].into_iter().chain(blocks) {
            writer.append(block.stored, block.plain, &frame);
        }
        let mut rest = PartReader::new(copies.clone())?.rest;
        loop {
            let (stored, plain) = (number(&mut rest)?, number(&mut rest)?);
            if stored == 0 {
                writer.append(0, plain + entries, &[]);
                return Ok(writer.out);
            }
            take(&mut rest, size_of::<u64>())?;
            writer.append(stored, plain, &take(&mut rest, stored as usize)?);
        }
    }
}
