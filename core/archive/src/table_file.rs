//! A RocksDB table in a storage, of which readers take the blocks that they need.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use pitr_env::Clock;
use pitr_format::EncodedRange;
use pitr_format::key::DATA_PREFIX;
use pitr_format::table::block::for_each_value;
use pitr_format::table::{DataBlock, TableError, TableIndex, check_properties};
use pitr_storage::Storage;

use crate::damage::Damage;
use crate::fetch::{FetchError, fetch};
use crate::slices::Read;

/// Last bytes of a table that are read at once. The index of most tables is shorter.
const TAIL: u64 = 256 << 10;
/// Largest index that is read.
const MAX_INDEX: u64 = 256 << 20;
/// Bytes of one request for records, unless one block is larger.
const PART: u64 = 2 << 20;
/// Blocks that nobody needs are read if they are fewer bytes than this: another request would take longer.
const GAP: u64 = 128 << 10;

/// Last bytes of a table that are read for its properties. Those of most tables are shorter.
const PROPERTIES_TAIL: u64 = 8 << 10;

/// Decrypts bytes of one file that begin at an offset.
pub type FileCipher = Arc<dyn Fn(u64, &mut [u8]) -> Result<(), String> + Send + Sync>;

/// The object that contains a table.
#[derive(Clone)]
pub struct TableObject {
    /// Its path in the storage.
    pub path: String,
    /// Its size.
    pub size: u64,
    /// For an encrypted one.
    pub cipher: Option<FileCipher>,
}

impl TableObject {
    /// Checks the parts at the end that RocksDB's own verification of a file does not cover. See [`check_properties`].
    pub async fn check_properties(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
        attempts: u32,
    ) -> Result<(), FetchError> {
        let mut needed = Some(self.size.saturating_sub(PROPERTIES_TAIL));
        while let Some(begin) = needed {
            let tail = self.read_tail(storage, clock, begin, attempts).await?;
            needed = check_properties(&tail, begin).map_err(|error| self.damaged(error))?;
        }
        Ok(())
    }

    async fn read_tail(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
        begin: u64,
        attempts: u32,
    ) -> Result<Bytes, FetchError> {
        if self.size - begin > MAX_INDEX {
            return Err(self.damaged("its index is larger than 256 MiB").into());
        }
        self.read(storage, clock, begin..self.size, attempts).await
    }

    async fn read(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
        range: Range<u64>,
        attempts: u32,
    ) -> Result<Bytes, FetchError> {
        let offset = range.start;
        let read = Read {
            object: self.path.clone(),
            range: Some(range),
            slices: Vec::new(),
        };
        let stored = fetch(storage, clock, &read, attempts).await?;
        let Some(cipher) = &self.cipher else {
            return Ok(stored);
        };
        let mut plain = BytesMut::from(stored);
        cipher(offset, &mut plain).map_err(|why| self.damaged(why))?;
        Ok(plain.freeze())
    }

    fn damaged(&self, what: impl ToString) -> Damage {
        Damage::new(&self.path, what.to_string())
    }
}

/// An opened table.
pub struct TableFile {
    object: TableObject,
    index: TableIndex,
}

/// Neighboring blocks that are read with one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part(Range<usize>);

impl Part {
    /// Whether the table begins with it.
    pub fn is_first(&self) -> bool {
        self.0.start == 0
    }
}

impl TableFile {
    /// Reads the index of a table of `size` bytes.
    pub async fn open(
        storage: &dyn Storage,
        clock: &dyn Clock,
        object: &str,
        size: u64,
        attempts: u32,
    ) -> Result<Self, FetchError> {
        let object = TableObject {
            path: object.to_owned(),
            size,
            cipher: None,
        };
        Self::open_object(storage, clock, object, attempts).await
    }

    /// Like [`TableFile::open`], for a table that may be encrypted.
    pub async fn open_object(
        storage: &dyn Storage,
        clock: &dyn Clock,
        object: TableObject,
        attempts: u32,
    ) -> Result<Self, FetchError> {
        let mut from = object.size.saturating_sub(TAIL);
        let mut end = object.read_tail(storage, clock, from, attempts).await?;
        let begin = TableIndex::begin(&end, object.size).map_err(|error| object.damaged(error))?;
        if begin < from {
            (from, end) = (
                begin,
                object.read_tail(storage, clock, begin, attempts).await?,
            );
        }
        let index = TableIndex::decode(&end, from).map_err(|error| object.damaged(error))?;
        Ok(TableFile { object, index })
    }

    /// How many entries it has.
    pub fn entries(&self) -> u64 {
        self.index.entries
    }

    /// How many blocks it has.
    pub fn blocks(&self) -> usize {
        self.index.blocks.len()
    }

    /// An upper bound of the data keys in each block.
    pub fn block_ends(&self) -> impl Iterator<Item = &[u8]> {
        self.index.blocks.iter().map(|block| &block.until[..])
    }

    /// The blocks that may have versions of an encoded key. `near`: where the key before it was found; many keys come in order.
    pub fn blocks_of(&self, key: &[u8], near: usize) -> Range<usize> {
        let blocks = &self.index.blocks;
        let ends_before = |number: usize| {
            let block = blocks.get(number);
            block.is_some_and(|block| compare(&block.until, key).is_lt())
        };
        let is_first =
            |number: &usize| !ends_before(*number) && number.checked_sub(1).is_none_or(ends_before);
        let near_by = [near, near + 1].into_iter().find(is_first);
        let first = near_by
            .unwrap_or_else(|| blocks.partition_point(|block| compare(&block.until, key).is_lt()));
        // Versions begin with the key, so a block that ends at one of them may not have them all.
        let ends_in_key = |block: &&DataBlock| {
            let until = block.until.strip_prefix(&[DATA_PREFIX]);
            until.is_some_and(|until| until.starts_with(key))
        };
        let first = first.min(blocks.len());
        let later = blocks[first..].iter().take_while(ends_in_key).count();
        first..(first + later + 1).min(blocks.len())
    }

    /// The parts that may have encoded keys of a range.
    pub fn parts(&self, keys: &EncodedRange) -> Vec<Part> {
        self.parts_with(self.blocks_with(keys))
    }

    /// The numbers of the blocks that may have encoded keys of a range.
    pub fn blocks_with(&self, keys: &EncodedRange) -> Range<usize> {
        let blocks = &self.index.blocks;
        let data_key = |key: &[u8]| [&[DATA_PREFIX], key].concat();
        let (start, end) = (data_key(&keys.start), data_key(&keys.end));
        let first = blocks.partition_point(|block| block.until < start);
        // The block behind the last one that ends before the end of the range has keys on both sides of it.
        let last = if keys.end.is_empty() {
            blocks.len()
        } else {
            blocks.partition_point(|block| block.until < end) + 1
        };
        first..last.min(blocks.len())
    }

    /// The parts that have these blocks, which ascend.
    pub fn parts_with(&self, numbers: impl IntoIterator<Item = usize>) -> Vec<Part> {
        let blocks = &self.index.blocks;
        let mut parts: Vec<Part> = Vec::new();
        for number in numbers {
            let handle = blocks[number].handle;
            match parts.last_mut() {
                Some(Part(part))
                    if handle.end() - blocks[part.start].handle.offset <= PART
                        && handle.offset - blocks[part.end - 1].handle.end() <= GAP =>
                {
                    part.end = number + 1;
                }
                _ => parts.push(Part(number..number + 1)),
            }
        }
        parts
    }

    /// Bytes that a part takes in the storage.
    pub fn stored_bytes(&self, part: &Part) -> u64 {
        let range = self.range(part);
        range.end - range.start
    }

    fn range(&self, Part(part): &Part) -> Range<u64> {
        let blocks = &self.index.blocks[part.clone()];
        let begin = blocks.first().map_or(0, |block| block.handle.offset);
        begin..blocks.last().map_or(begin, |block| block.handle.end())
    }

    /// Reads a part.
    pub async fn fetch(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
        part: &Part,
        attempts: u32,
    ) -> Result<Bytes, FetchError> {
        self.object
            .read(storage, clock, self.range(part), attempts)
            .await
    }

    /// Shows the versioned keys and values of a part, each block after its checksum. The value of a deletion is empty.
    pub fn for_each<E: From<TableError>>(
        &self,
        part: &Part,
        bytes: &[u8],
        mut see: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let begin = self.range(part).start;
        for block in &self.index.blocks[part.0.clone()] {
            let at = (block.handle.offset - begin) as usize;
            let stored = bytes.get(at..).unwrap_or_default();
            let plain = self.index.checksum.open(stored, block.handle)?;
            for_each_value(&plain, |key, value| {
                let Some((&DATA_PREFIX, key)) = key.split_first() else {
                    return Err(TableError::Damaged("it has a key that no store writes").into());
                };
                see(key, value)
            })?;
        }
        Ok(())
    }
}

/// Compares the end of a block with an encoded key. Only the end of the last block can have another prefix than all keys.
fn compare(until: &[u8], key: &[u8]) -> Ordering {
    let Some((prefix, until)) = until.split_first() else {
        return Ordering::Less;
    };
    prefix.cmp(&DATA_PREFIX).then_with(|| until.cmp(key))
}
