//! Blocks of a table: their places, checksums and compression, and the entries in them.
//!
//! ```text
//! entry: shared bytes of the key before | own bytes | bytes of the value (all varint) | own part of the key | value
//! block: entries | offsets of entries with whole keys | how many these are
//! behind a block: its compression | checksum of both
//! ```

use std::collections::BTreeMap;

use super::TableError;
use crate::compress::read_frame;
use crate::varint;

/// Compression and checksum behind a block.
pub const TRAILER: usize = 5;
/// Number and kind behind each key.
pub const KEY_SUFFIX: usize = 8;
/// A block that is kept as it is.
pub const NOT_COMPRESSED: u8 = 0;
const SNAPPY: u8 = 1;
/// Two compressors, one form.
const LZ4: std::ops::RangeInclusive<u8> = 4..=5;
/// A byte of LZ4 becomes at most so many.
const LZ4_RATIO: usize = 255;
const ZSTD: u8 = 7;
/// Largest block in plaintext. TiKV's have 64 KiB, and one entry more.
const MAX_PLAIN: usize = 256 << 20;
/// Kind of a key that has a value.
pub(super) const VALUE: u8 = 1;

/// A small block, read whole.
pub type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Where a block is; its trailer does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHandle {
    /// First byte.
    pub offset: u64,
    /// Bytes.
    pub size: u64,
}

impl BlockHandle {
    /// Takes one from the front.
    pub fn take(bytes: &mut &[u8]) -> Result<Self, TableError> {
        let (offset, size) = (number(bytes)?, number(bytes)?);
        let end = offset.checked_add(size).filter(|end| *end < u64::MAX / 2);
        end.ok_or(TableError::Damaged("a block ends beyond all bytes"))?;
        Ok(BlockHandle { offset, size })
    }

    /// As it is in an index.
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        varint::append(self.offset, &mut bytes);
        varint::append(self.size, &mut bytes);
        bytes
    }

    /// Where the next block may begin.
    pub fn end(self) -> u64 {
        self.offset + self.size + TRAILER as u64
    }
}

/// How the blocks of a table are proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    /// Castagnoli's CRC, what TiKV uses.
    Crc32c,
    /// XXH3, RocksDB's own choice.
    Xxh3,
}

impl Checksum {
    /// By its number in a footer.
    pub fn of_kind(kind: u8) -> Result<Self, TableError> {
        match kind {
            1 => Ok(Checksum::Crc32c),
            4 => Ok(Checksum::Xxh3),
            other => Err(TableError::Unsupported(format!(
                "checksums of kind {other}"
            ))),
        }
    }

    /// Of a block and the byte that names its compression.
    pub fn of(self, block: &[u8], compression: u8) -> u32 {
        match self {
            Checksum::Crc32c => {
                let crc = crc32c::crc32c_append(crc32c::crc32c(block), &[compression]);
                // RocksDB keeps no plain checksum next to what it covers.
                crc.rotate_right(15).wrapping_add(0xA282_EAD8)
            }
            Checksum::Xxh3 => {
                let hash = xxhash_rust::xxh3::xxh3_64(block) as u32;
                hash ^ u32::from(compression).wrapping_mul(0x6b90_83d9)
            }
        }
    }

    /// The plaintext of a block, which `bytes` begin with.
    pub fn open(self, bytes: &[u8], handle: BlockHandle) -> Result<Vec<u8>, TableError> {
        let size = usize::try_from(handle.size).unwrap_or(usize::MAX);
        let missing = TableError::Damaged("a block is cut short");
        let (block, rest) = bytes.split_at_checked(size).ok_or(missing.clone())?;
        let [compression, checksum @ ..] = *rest.first_chunk::<TRAILER>().ok_or(missing)?;
        if self.of(block, compression) != u32::from_le_bytes(checksum) {
            return Err(TableError::Damaged("the checksum of a block is wrong"));
        }
        decompress(block, compression)
    }
}

fn decompress(block: &[u8], compression: u8) -> Result<Vec<u8>, TableError> {
    const FAILED: TableError = TableError::Damaged("a block cannot be decompressed");
    let check = |length: usize| match length {
        0..=MAX_PLAIN => Ok(length),
        _ => Err(TableError::Damaged("a block is larger than 256 MiB")),
    };
    if compression == NOT_COMPRESSED {
        return Ok(block.to_vec());
    }
    if compression == SNAPPY {
        check(snap::raw::decompress_len(block).map_err(|_| FAILED)?)?;
        return snap::raw::Decoder::new()
            .decompress_vec(block)
            .map_err(|_| FAILED);
    }
    let mut rest = block;
    let length = usize::try_from(number(&mut rest)?).unwrap_or(usize::MAX);
    let length = check(length)?;
    let plain = if LZ4.contains(&compression) {
        if length / LZ4_RATIO > rest.len() {
            return Err(FAILED);
        }
        lz4_flex::block::decompress(rest, length).map_err(|_| FAILED)?
    } else if compression == ZSTD {
        let mut plain = Vec::with_capacity(length);
        read_frame(&mut plain, rest).map_err(|_| FAILED)?;
        plain
    } else {
        let what = format!("blocks with compression {compression}");
        return Err(TableError::Unsupported(what));
    };
    (plain.len() == length).then_some(plain).ok_or(FAILED)
}

fn number(bytes: &mut &[u8]) -> Result<u64, TableError> {
    let decoded = varint::decode(bytes).map_err(|_| TableError::Damaged("a number is cut short"));
    let (number, length) = decoded?;
    *bytes = &bytes[length..];
    Ok(number)
}

fn length(bytes: &mut &[u8]) -> Result<usize, TableError> {
    Ok(usize::try_from(number(bytes)?).unwrap_or(usize::MAX))
}

/// The entries of a block without the offsets behind them.
fn entries_of(block: &[u8]) -> Result<&[u8], TableError> {
    let cut = TableError::Damaged("a block ends inside its list of offsets");
    let (rest, restarts) = block.split_last_chunk::<4>().ok_or(cut.clone())?;
    let restarts = u32::from_le_bytes(*restarts);
    if restarts >> 31 != 0 {
        return Err(TableError::Unsupported("hashes in its blocks".to_owned()));
    }
    let end = rest
        .len()
        .checked_sub((restarts as usize).saturating_mul(4));
    Ok(&rest[..end.ok_or(cut)?])
}

/// Puts the own part of a key behind what it shares with the one before.
fn take_key(
    rest: &mut &[u8],
    key: &mut Vec<u8>,
    shared: usize,
    own: usize,
) -> Result<(), TableError> {
    let damaged = TableError::Damaged("an entry is longer than its block");
    if shared > key.len() {
        return Err(damaged);
    }
    let (own, behind) = rest.split_at_checked(own).ok_or(damaged)?;
    key.truncate(shared);
    key.extend_from_slice(own);
    *rest = behind;
    Ok(())
}

/// Shows the keys and values of a block as they are in it.
pub fn for_each_entry<E: From<TableError>>(
    block: &[u8],
    mut see: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let (mut rest, mut key) = (entries_of(block)?, Vec::new());
    while !rest.is_empty() {
        let (shared, own) = (length(&mut rest)?, length(&mut rest)?);
        let value = length(&mut rest)?;
        take_key(&mut rest, &mut key, shared, own)?;
        let (value, behind) = rest
            .split_at_checked(value)
            .ok_or(TableError::Damaged("a value is longer than its block"))?;
        see(&key, value)?;
        rest = behind;
    }
    Ok(())
}

/// Shows the data keys and values of a data block.
pub fn for_each_value<E: From<TableError>>(
    block: &[u8],
    mut see: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    for_each_entry(block, |key, value| {
        let Some((key, [VALUE, ..])) = key.split_last_chunk::<KEY_SUFFIX>() else {
            return Err(TableError::Damaged("an entry is not a value").into());
        };
        see(key, value)
    })
}

/// The keys and places in an index. With `is_delta`, only the first of some neighbors has its whole place.
pub(super) fn index_entries(
    block: &[u8],
    is_delta: bool,
) -> Result<Vec<(Vec<u8>, BlockHandle)>, TableError> {
    let (mut rest, mut key) = (entries_of(block)?, Vec::new());
    let mut found: Vec<(Vec<u8>, BlockHandle)> = Vec::new();
    while !rest.is_empty() {
        let (shared, own) = (length(&mut rest)?, length(&mut rest)?);
        if !is_delta {
            length(&mut rest)?;
        }
        take_key(&mut rest, &mut key, shared, own)?;
        let before = found.last().filter(|_| is_delta && shared != 0);
        let handle = match before {
            Some((_, before)) => BlockHandle {
                offset: before.end(),
                size: before.size.wrapping_add(signed(number(&mut rest)?)),
            },
            None => BlockHandle::take(&mut rest)?,
        };
        if handle.size > u64::from(u32::MAX) {
            return Err(TableError::Damaged("a block is larger than 4 GiB"));
        }
        found.push((key.clone(), handle));
    }
    Ok(found)
}

/// A signed number, for adding it with an overflow.
fn signed(zigzag: u64) -> u64 {
    (zigzag >> 1) ^ (zigzag & 1).wrapping_neg()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_castagnoli() {
        assert_eq!(crc32c::crc32c(b"123456789"), 0xE306_9283);
    }

    #[test]
    fn a_block_of_too_many_bytes_is_refused_before_there_is_room_for_it() {
        let mut block = Vec::new();
        varint::append(1 << 40, &mut block);
        for compression in [4, 7] {
            let refused = decompress(&block, compression);
            assert_eq!(
                refused,
                Err(TableError::Damaged("a block is larger than 256 MiB"))
            );
        }
        block.clear();
        varint::append(1 << 20, &mut block);
        assert!(decompress(&block, 4).is_err());
        assert!(matches!(decompress(b"", 2), Err(TableError::Damaged(_))));
        assert!(matches!(
            decompress(b"\0", 2),
            Err(TableError::Unsupported(_))
        ));
    }
}
