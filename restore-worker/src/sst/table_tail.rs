//! Adds properties to a finished SST file. RocksDB's bindings take no collector of properties, but RocksDB writes them
//! last, so that only the end of the file is written anew:
//!
//! ```text
//! … index | properties | metaindex: name → block | footer: checksum type, metaindex, index, version, magic number
//! ```
//!
//! Each block is followed by its compression type and a checksum. The form is that of a block based table of format
//! version 5 (facebook/rocksdb `table/format.cc`, `table/block_based/block_builder.cc`), which the factory asks for.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use pitr_format::table::block::{BlockHandle, Checksum, Entries, NOT_COMPRESSED, for_each_entry};
use pitr_format::table::{FOOTER_LEN, Footer, TableError};
use pitr_format::varint;

use super::collected::Property;

/// Handles stand between the checksum type and the version.
const HANDLES: std::ops::Range<usize> = 1..41;
const PROPERTIES: &[u8] = b"rocksdb.properties";

/// Adds them; the new size of the file.
pub(super) fn add_properties(path: &Path, properties: Vec<Property>) -> io::Result<u64> {
    let mut file = OpenOptions::new().read(true).write(true).open(path)?;
    let Tail {
        footer,
        index,
        mut metaindex,
        at,
        properties: mut all,
    } = Tail::read(&mut file)?;
    let added = properties.into_iter();
    all.extend(added.map(|(name, value)| (name.as_bytes().to_vec(), value)));
    let mut tail = Vec::new();
    let properties = append(&mut tail, at, &all);
    metaindex.insert(PROPERTIES.to_vec(), properties.encode());
    let metaindex = append(&mut tail, at, &metaindex);
    let mut handles = [metaindex.encode(), index.encode()].concat();
    handles.resize(HANDLES.len(), 0);
    tail.push(footer[0]);
    tail.extend(handles);
    tail.extend(&footer[HANDLES.end..]);
    file.seek(SeekFrom::Start(at))?;
    // Whoever ingests the file syncs it, as RocksDB does.
    file.write_all(&tail)?;
    Ok(at + tail.len() as u64)
}

/// What follows the data.
struct Tail {
    footer: [u8; FOOTER_LEN],
    index: BlockHandle,
    metaindex: Entries,
    /// From here on the file is written anew.
    at: u64,
    properties: Entries,
}

impl Tail {
    fn read(file: &mut File) -> io::Result<Self> {
        let mut footer = [0; FOOTER_LEN];
        let footer_at = file.seek(SeekFrom::End(-(FOOTER_LEN as i64)))?;
        file.read_exact(&mut footer)?;
        let Footer {
            index,
            metaindex: metaindex_at,
            ..
        } = Footer::decode(&footer).map_err(io::Error::other)?;
        let metaindex = read_block(file, metaindex_at)?;
        let found = metaindex.get(PROPERTIES).ok_or_else(unknown_form)?;
        let properties = BlockHandle::take(&mut &found[..]).map_err(io::Error::other)?;
        if properties.end() != metaindex_at.offset || metaindex_at.end() != footer_at {
            return Err(unknown_form());
        }
        Ok(Tail {
            footer,
            index,
            metaindex,
            at: properties.offset,
            properties: read_block(file, properties)?,
        })
    }
}

fn unknown_form() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the end of the table has an unknown format",
    )
}

fn read_block(file: &mut File, at: BlockHandle) -> io::Result<Entries> {
    let mut block = vec![0; usize::try_from(at.size).map_err(|_| unknown_form())?];
    file.seek(SeekFrom::Start(at.offset))?;
    file.read_exact(&mut block)?;
    let mut entries = Entries::new();
    let read = for_each_entry(&block, |key, value| {
        entries.insert(key.to_vec(), value.to_vec());
        Ok::<_, TableError>(())
    });
    read.map_err(io::Error::other)?;
    Ok(entries)
}

/// Appends a block to what lies in the file from `at` on.
fn append(tail: &mut Vec<u8>, at: u64, entries: &Entries) -> BlockHandle {
    let begin = tail.len();
    for (key, value) in entries {
        for length in [0, key.len(), value.len()] {
            varint::append(length as u64, tail);
        }
        tail.extend(key);
        tail.extend(value);
    }
    // One restart point, the first entry.
    tail.extend(0u32.to_le_bytes());
    tail.extend(1u32.to_le_bytes());
    let handle = BlockHandle {
        offset: at + begin as u64,
        size: (tail.len() - begin) as u64,
    };
    let checksum = Checksum::Crc32c.of(&tail[begin..], NOT_COMPRESSED);
    tail.push(NOT_COMPRESSED);
    tail.extend(checksum.to_le_bytes());
    handle
}

#[cfg(test)]
pub(super) fn properties_of(path: &Path) -> io::Result<Entries> {
    Ok(Tail::read(&mut File::open(path)?)?.properties)
}
