//! The sorted tables in which TiKV keeps records (`.sst`), read without RocksDB and in parts.
//!
//! ```text
//! data blocks | filter | index | properties | metaindex | footer: checksum kind, metaindex, index, version, magic number
//! ```
//!
//! The index has the place of each data block and a key that is not below its last one. So a reader of some keys needs the end of the
//! table once ([`TableIndex`]), and the [blocks](TableIndex::blocks) that may have them.
//!
//! Versions 2 to 5 are read, with blocks in LZ4, Zstandard, Snappy or as they are. TiKV writes version 2.
//! Source: facebook/rocksdb `table/format.cc`, `table/block_based/`.

pub mod block;
pub mod write;

use block::{BlockHandle, Checksum, Entries, for_each_entry, index_entries};

use crate::varint;

/// Bytes at the end that say where the rest is.
pub const FOOTER_LEN: usize = 53;
/// Last bytes of a table.
const MAGIC: u64 = 0x88e2_41b7_85f4_cff7;
/// Between the checksum kind and the version.
const HANDLES: std::ops::Range<usize> = 1..41;
/// Older ones keep the length of compressed blocks in another way, newer ones keep other handles.
const VERSIONS: std::ops::RangeInclusive<u32> = 2..=5;
const PROPERTIES: &[u8] = b"rocksdb.properties";
const COMPRESSION_DICTIONARY: &[u8] = b"rocksdb.compression_dict";
/// Kind of an index in one block, in the order of keys. The one for hashes has the same form.
const SORTED_INDEXES: std::ops::RangeInclusive<u32> = 0..=1;

/// Why a table cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The bytes contradict themselves.
    #[error("the table is damaged: {0}")]
    Damaged(&'static str),
    /// A form that RocksDB has and TiKV does not use.
    #[error("the table has {0}, which this version cannot read")]
    Unsupported(String),
}

/// The last bytes of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footer {
    /// How blocks are proven.
    pub checksum: Checksum,
    /// Where the places of all other blocks are.
    pub metaindex: BlockHandle,
    /// Where the index is.
    pub index: BlockHandle,
}

impl Footer {
    /// Reads the last [`FOOTER_LEN`] bytes of `end`.
    pub fn decode(end: &[u8]) -> Result<Self, TableError> {
        let footer = end
            .last_chunk::<FOOTER_LEN>()
            .ok_or(TableError::Damaged("it ends inside the footer"))?;
        let (rest, magic) = footer.split_at(FOOTER_LEN - 8);
        if magic != MAGIC.to_le_bytes() {
            return Err(TableError::Damaged("it does not end like a table"));
        }
        let version = rest
            .last_chunk()
            .map_or(0, |version| u32::from_le_bytes(*version));
        if !VERSIONS.contains(&version) {
            return Err(TableError::Unsupported(format!("version {version}")));
        }
        let mut handles = &rest[HANDLES];
        Ok(Footer {
            checksum: Checksum::of_kind(rest[0])?,
            metaindex: BlockHandle::take(&mut handles)?,
            index: BlockHandle::take(&mut handles)?,
        })
    }
}

/// A data block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataBlock {
    /// Not below any data key in the block, and below all in the next one. It may be no key of the table.
    pub until: Vec<u8>,
    /// Where it is.
    pub handle: BlockHandle,
}

/// What the end of a table says of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableIndex {
    /// How blocks are proven.
    pub checksum: Checksum,
    /// All data blocks, in the order of keys and of offsets.
    pub blocks: Vec<DataBlock>,
    /// How many entries they have.
    pub entries: u64,
}

impl TableIndex {
    /// Where the bytes begin that [`TableIndex::decode`] needs, in a table of `size` bytes that ends with `end`.
    pub fn begin(end: &[u8], size: u64) -> Result<u64, TableError> {
        let footer = Footer::decode(end)?;
        let is_inside =
            |handle: BlockHandle| handle.end() <= size.saturating_sub(FOOTER_LEN as u64);
        if footer.index.offset >= footer.metaindex.offset
            || ![footer.index, footer.metaindex].into_iter().all(is_inside)
        {
            return Err(TableError::Damaged("its footer points to no block"));
        }
        Ok(footer.index.offset)
    }

    /// Reads the bytes of a table from `begin` to its end.
    pub fn decode(bytes: &[u8], begin: u64) -> Result<Self, TableError> {
        let tail = Tail::new(bytes, begin)?;
        let Footer {
            checksum, index, ..
        } = tail.footer;
        let metaindex = tail.entries_of(tail.footer.metaindex)?;
        if metaindex.contains_key(COMPRESSION_DICTIONARY) {
            return Err(TableError::Unsupported(
                "a compression dictionary".to_owned(),
            ));
        }
        let properties = Properties(tail.entries_of(properties_handle(&metaindex)?)?);
        properties.check()?;
        let has_whole_keys = properties.number("index.key.is.user.key") == 0;
        let is_delta = properties.number("index.value.is.delta.encoded") != 0;
        let mut blocks = Vec::new();
        let mut at = 0;
        for (mut until, handle) in index_entries(&tail.open(index)?, is_delta)? {
            if handle.offset != at {
                return Err(TableError::Damaged("its index leaves out a block"));
            }
            at = handle.end();
            if has_whole_keys {
                until.truncate(until.len().saturating_sub(block::KEY_SUFFIX));
            }
            blocks.push(DataBlock { until, handle });
        }
        if at != properties.number("data.size") {
            return Err(TableError::Damaged("its index does not have all blocks"));
        }
        Ok(TableIndex {
            checksum,
            blocks,
            entries: properties.number("num.entries"),
        })
    }
}

/// Checks the footer, the metaindex and the properties in the bytes of a table from `begin` to its end. If one of them begins earlier,
/// returns the offset from which the bytes are needed.
///
/// RocksDB exempts the global sequence number in the properties from their checksum. This check does not.
pub fn check_properties(bytes: &[u8], begin: u64) -> Result<Option<u64>, TableError> {
    let tail = Tail::new(bytes, begin)?;
    let metaindex = tail.footer.metaindex;
    if metaindex.offset < begin {
        return Ok(Some(metaindex.offset));
    }
    let properties = properties_handle(&tail.entries_of(metaindex)?)?;
    if properties.offset < begin {
        return Ok(Some(properties.offset));
    }
    Properties(tail.entries_of(properties)?).check()?;
    Ok(None)
}

/// The bytes of a table from an offset to its end.
struct Tail<'a> {
    bytes: &'a [u8],
    begin: u64,
    footer: Footer,
}

impl<'a> Tail<'a> {
    fn new(bytes: &'a [u8], begin: u64) -> Result<Self, TableError> {
        Ok(Tail {
            bytes,
            begin,
            footer: Footer::decode(bytes)?,
        })
    }

    fn open(&self, handle: BlockHandle) -> Result<Vec<u8>, TableError> {
        let from = handle.offset.checked_sub(self.begin);
        let found = from.and_then(|from| self.bytes.get(usize::try_from(from).ok()?..));
        self.footer.checksum.open(found.unwrap_or_default(), handle)
    }

    fn entries_of(&self, handle: BlockHandle) -> Result<Entries, TableError> {
        let mut entries = Entries::new();
        for_each_entry(&self.open(handle)?, |key, value| {
            entries.insert(key.to_vec(), value.to_vec());
            Ok::<_, TableError>(())
        })?;
        Ok(entries)
    }
}

fn properties_handle(metaindex: &Entries) -> Result<BlockHandle, TableError> {
    let handle = metaindex
        .get(PROPERTIES)
        .ok_or(TableError::Damaged("its properties are missing"))?;
    BlockHandle::take(&mut &handle[..])
}

/// What RocksDB notes about a table.
struct Properties(Entries);

impl Properties {
    /// Nothing that would make entries mean something else.
    fn check(&self) -> Result<(), TableError> {
        let kind = self.0.get(&b"rocksdb.block.based.table.index.type"[..]);
        let index = kind
            .and_then(|kind| kind.first_chunk())
            .map_or(0, |kind| u32::from_le_bytes(*kind));
        if !SORTED_INDEXES.contains(&index) {
            return Err(TableError::Unsupported(format!("an index of kind {index}")));
        }
        for unwanted in ["deleted.keys", "merge.operands", "num.range-deletions"] {
            if self.number(unwanted) != 0 {
                let what = format!("{unwanted}, which no copy of a log has");
                return Err(TableError::Unsupported(what));
            }
        }
        Ok(())
    }

    /// A number that is not there is 0.
    fn number(&self, name: &str) -> u64 {
        let value = self.0.get(format!("rocksdb.{name}").as_bytes());
        value
            .and_then(|value| varint::decode(value).ok())
            .map_or(0, |(number, _)| number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_table_says_so() {
        assert!(matches!(
            Footer::decode(b"short"),
            Err(TableError::Damaged(_))
        ));
        assert!(matches!(
            Footer::decode(&[0; 60]),
            Err(TableError::Damaged(_))
        ));
        let mut footer = [0; FOOTER_LEN];
        footer[FOOTER_LEN - 8..].copy_from_slice(&MAGIC.to_le_bytes());
        footer[FOOTER_LEN - 12] = 6;
        assert_eq!(
            Footer::decode(&footer),
            Err(TableError::Unsupported("version 6".to_owned()))
        );
    }
}
