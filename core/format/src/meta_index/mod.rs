//! `tikv-pitr/metas/{from:X16}-{to:X16}-{metas:X8}.index`: copies of many `.meta` objects in one, so that opening an archive takes
//! few requests. Ours alone: stock tools ignore it, and without it an archive lacks nothing.
//!
//! ```text
//! object  "PITRMET1", block, block, …, end
//! block   length (u32) of the frame, its length decompressed (u32), checksum (u64), zstd frame of entries
//! end     0 (u32), number of entries (u32), checksum (u64)
//! entry   length of the name (u16), name, length of the content (u32), content
//!         length of the name (u16), name, u32::MAX, size of the object (u64)
//! ```
//!
//! Numbers are little endian. A name is that below `v1/backupmeta/`. The entries are those of all metas whose names lie between `from`
//! and `to`, the second excluded, in the order of names. Of a meta that is large or damaged only the size is there: it is read from its
//! own object. Each checksum is the CRC-64 of all frames and lengths up to there, so no block can be missing or stand elsewhere.
//!
//! The first blocks may be a [`key_section`].
//!
//! Written and read by `pitr-archive`, module `meta_index`, which says when a copy counts.

pub mod key_section;

use bytes::{Buf, Bytes};

use crate::compress::{CompressError, compress_at, decompress};
use crate::object_name::{META_DIR, META_INDEX_DIR, META_SUFFIX};
use crate::{Class, Ts};

/// Suffix of the objects in [`META_INDEX_DIR`].
const SUFFIX: &str = ".index";
/// The form, with its version.
const MAGIC: &[u8; 8] = b"PITRMET1";
/// Level of zstd: parts are written seldom and kept as long as the log.
const LEVEL: i32 = 6;
/// The lengths and the checksum before a frame.
const BLOCK_HEADER: usize = 16;
/// Begins the names of the entries that are not metas.
const SECTION_MARK: char = '!';
/// A block is closed when it has so many bytes.
const BLOCK: usize = 1 << 20;
/// Larger metas are not copied.
const MAX_CONTENT: usize = 4 << 20;
/// Most bytes of a block: one that was nearly full, and a large meta.
const MAX_BLOCK: usize = BLOCK + MAX_CONTENT + (1 << 17);
/// Stands for the length of a content that is not there.
const NO_CONTENT: u32 = u32::MAX;

/// An object of the index cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the index of metas is damaged: {0}")]
pub struct IndexError(&'static str);

impl IndexError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// Where a meta that was flushed at `ts` stands among the names: before all of that moment, and behind all earlier ones.
pub fn position(ts: Ts) -> String {
    format!("{META_DIR}{:016X}", ts.get())
}

/// What the name of an object of the index says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexPartName {
    /// It has every meta whose name stands at or behind the [`position`] of this,
    pub from: Ts,
    /// and before that of this.
    pub to: Ts,
    /// How many these are.
    pub metas: u32,
}

impl IndexPartName {
    /// The full path.
    pub fn write(&self) -> String {
        let IndexPartName { from, to, metas } = self;
        let (from, to) = (from.get(), to.get());
        format!("{META_INDEX_DIR}{from:016X}-{to:016X}-{metas:08X}{SUFFIX}")
    }

    /// Reads a full path; `None` if it is none of this form.
    pub fn parse(path: &str) -> Option<Self> {
        let stem = path.strip_prefix(META_INDEX_DIR)?.strip_suffix(SUFFIX)?;
        let mut numbers = stem.split('-');
        let mut number = || u64::from_str_radix(numbers.next()?, 16).ok();
        let name = IndexPartName {
            from: Ts::new(number()?),
            to: Ts::new(number()?),
            metas: u32::try_from(number()?).ok()?,
        };
        (name.from < name.to && name.write() == path).then_some(name)
    }
}

/// A meta in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedMeta {
    /// Its full path.
    pub path: String,
    /// Size of the object.
    pub size: u64,
    /// Its bytes; `None` if only the object itself has them.
    pub content: Option<Bytes>,
}

/// Makes an object of the index.
pub struct PartWriter {
    out: Vec<u8>,
    block: Vec<u8>,
    sum: crc64fast::Digest,
    metas: u32,
}

impl Default for PartWriter {
    fn default() -> Self {
        PartWriter {
            out: MAGIC.to_vec(),
            block: Vec::new(),
            sum: crc64fast::Digest::new(),
            metas: 0,
        }
    }
}

impl PartWriter {
    /// Adds the next meta in the order of names. One of another folder, or with an endless name, is left out.
    pub fn push(&mut self, meta: &IndexedMeta) -> Result<(), CompressError> {
        let name = meta.path.strip_prefix(META_DIR);
        let Some((name, len)) = name.and_then(|name| Some((name, u16::try_from(name.len()).ok()?)))
        else {
            return Ok(());
        };
        self.block.extend(len.to_le_bytes());
        self.block.extend(name.as_bytes());
        let content = meta.content.as_ref();
        match content.filter(|content| content.len() <= MAX_CONTENT) {
            Some(content) => {
                self.block.extend((content.len() as u32).to_le_bytes());
                self.block.extend(&content[..]);
            }
            None => {
                self.block.extend(NO_CONTENT.to_le_bytes());
                self.block.extend(meta.size.to_le_bytes());
            }
        }
        self.metas += 1;
        if self.block.len() >= BLOCK {
            self.close_block()
        } else {
            Ok(())
        }
    }

    /// Bytes of the object so far, without those of the last block.
    pub fn stored_len(&self) -> usize {
        self.out.len()
    }

    /// The object, and how many metas it has.
    pub fn finish(mut self) -> Result<(Vec<u8>, u32), CompressError> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        let metas = self.metas;
        self.append(0, metas, &[]);
        Ok((self.out, metas))
    }

    fn close_block(&mut self) -> Result<(), CompressError> {
        let frame = compress_at(LEVEL, &self.block)?;
        self.append(frame.len() as u32, self.block.len() as u32, &frame);
        self.block.clear();
        Ok(())
    }

    fn append(&mut self, stored: u32, plain: u32, frame: &[u8]) {
        let lengths = [stored.to_le_bytes(), plain.to_le_bytes()].concat();
        self.sum.write(&lengths);
        self.sum.write(frame);
        self.out.extend(lengths);
        self.out.extend(self.sum.sum64().to_le_bytes());
        self.out.extend(frame);
    }
}

/// The metas of an object of the index, one after the other. What comes before an error is whole, and nothing follows it.
pub struct PartReader {
    /// Blocks that were not read yet.
    rest: Bytes,
    sum: crc64fast::Digest,
    entries: Entries,
    is_over: bool,
}

impl PartReader {
    /// Reads the bytes of an object.
    pub fn new(object: Bytes) -> Result<Self, IndexError> {
        if !object.starts_with(MAGIC) {
            return Err(IndexError("it is of another form or version"));
        }
        Ok(PartReader {
            rest: object.slice(MAGIC.len()..),
            sum: crc64fast::Digest::new(),
            entries: Entries::of(Bytes::new()),
            is_over: false,
        })
    }

    fn read(&mut self) -> Result<Option<IndexedMeta>, IndexError> {
        loop {
            match self.read_entry()? {
                Some(entry) if entry.path[META_DIR.len()..].starts_with(SECTION_MARK) => {}
                entry => return Ok(entry),
            }
        }
    }

    fn read_entry(&mut self) -> Result<Option<IndexedMeta>, IndexError> {
        loop {
            if let Some(meta) = self.entries.read()? {
                return Ok(Some(meta));
            }
            let (stored, plain) = (number(&mut self.rest)?, number(&mut self.rest)?);
            let sum = take(&mut self.rest, 8)?;
            let frame = take(&mut self.rest, stored as usize)?;
            self.sum.write(&stored.to_le_bytes());
            self.sum.write(&plain.to_le_bytes());
            self.sum.write(&frame);
            if self.sum.sum64().to_le_bytes() != sum[..] {
                return Err(IndexError("a checksum does not match"));
            }
            if stored == 0 {
                return if plain == self.entries.count && self.rest.is_empty() {
                    Ok(None)
                } else {
                    Err(IndexError("its length differs from the declared length"))
                };
            }
            if plain as usize > MAX_BLOCK {
                return Err(IndexError("a block is too large"));
            }
            let block = decompress(&frame, u64::from(plain))
                .map_err(|_| IndexError("a block cannot be decompressed"))?;
            self.entries.block = block.into();
        }
    }
}

impl Iterator for PartReader {
    type Item = Result<IndexedMeta, IndexError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_over {
            return None;
        }
        let read = self.read().transpose();
        self.is_over = !matches!(read, Some(Ok(_)));
        read
    }
}

/// The entries of decompressed blocks.
pub struct Entries {
    block: Bytes,
    /// Name of the last one.
    last: String,
    count: u32,
}

impl Entries {
    /// Those of one block.
    pub fn of(block: Bytes) -> Self {
        Entries {
            block,
            last: String::new(),
            count: 0,
        }
    }

    /// The next one.
    pub fn read(&mut self) -> Result<Option<IndexedMeta>, IndexError> {
        if self.block.is_empty() {
            return Ok(None);
        }
        let len = take(&mut self.block, 2)?.get_u16_le();
        let name = take(&mut self.block, len.into())?;
        let name = std::str::from_utf8(&name).map_err(|_| IndexError("a name is not text"))?;
        if *self.last >= *name || !name.ends_with(META_SUFFIX) {
            return Err(IndexError("its names are not in order"));
        }
        name.clone_into(&mut self.last);
        let (size, content) = match number(&mut self.block)? {
            NO_CONTENT => (take(&mut self.block, 8)?.get_u64_le(), None),
            len => (u64::from(len), Some(take(&mut self.block, len as usize)?)),
        };
        self.count += 1;
        Ok(Some(IndexedMeta {
            path: format!("{META_DIR}{name}"),
            size,
            content,
        }))
    }
}

fn take(from: &mut Bytes, len: usize) -> Result<Bytes, IndexError> {
    if len <= from.len() {
        Ok(from.split_to(len))
    } else {
        Err(IndexError("it ends too early"))
    }
}

fn number(from: &mut Bytes) -> Result<u32, IndexError> {
    Ok(take(from, 4)?.get_u32_le())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn meta(number: usize, content: Option<Bytes>) -> IndexedMeta {
        IndexedMeta {
            path: format!("{META_DIR}{number:016X}-x.meta"),
            size: content.as_ref().map_or(99, |content| content.len() as u64),
            content,
        }
    }

    fn write(metas: &[IndexedMeta]) -> Bytes {
        let mut writer = PartWriter::default();
        for meta in metas {
            writer.push(meta).unwrap();
        }
        let (object, count) = writer.finish().unwrap();
        assert_eq!(count as usize, metas.len());
        object.into()
    }

    fn read(object: Bytes) -> Result<Vec<IndexedMeta>, IndexError> {
        PartReader::new(object)?.collect()
    }

    /// Some blocks, with an empty meta and one whose content is left out.
    fn some() -> Vec<IndexedMeta> {
        let metas = (0..20).map(|number| {
            let bytes = (0..200_000).map(|at| (at * number % 251) as u8);
            meta(number, (number != 7).then(|| bytes.collect()))
        });
        let mut metas: Vec<_> = metas.collect();
        metas.push(meta(20, Some(Bytes::new())));
        metas
    }

    #[test]
    fn what_was_written_is_read_again() {
        for metas in [vec![], some()] {
            assert_eq!(read(write(&metas)), Ok(metas));
        }
        let large = meta(1, Some(vec![0; MAX_CONTENT + 1].into()));
        let found = read(write(std::slice::from_ref(&large))).unwrap();
        assert_eq!((found[0].size, &found[0].content), (large.size, &None));
    }

    #[test]
    fn the_name_says_what_is_inside() {
        let name = IndexPartName {
            from: Ts::new(16),
            to: Ts::new(0x0688_0421_9354_0001),
            metas: 300,
        };
        let path = "tikv-pitr/metas/0000000000000010-0688042193540001-0000012C.index";
        assert_eq!(name.write(), path);
        assert_eq!(IndexPartName::parse(path), Some(name));
        for bad in [
            path.replace("12C", "12c"),
            path.replace("0688042193540001", "0000000000000010"),
            format!("{path}.tmp"),
            "tikv-pitr/metas/x.index".to_owned(),
        ] {
            assert_eq!(IndexPartName::parse(&bad), None, "{bad}");
        }
        let flushed = |ts: u64| format!("{META_DIR}{ts:016X}{:016X}-d.meta", 1);
        assert!(flushed(15) < position(Ts::new(16)) && position(Ts::new(16)) < flushed(16));
    }

    proptest! {
           #![proptest_config(ProptestConfig::with_cases(64))]

           #[test]
           fn damage_is_found_and_what_comes_before_it_is_whole(at: prop::sample::Index, bit in 0..8, cut: bool) {
               let metas = some();
               let mut object = write(&metas).to_vec();
               let at = at.index(object.len());
               if cut {
    object.truncate(at)
    } else {
    object[at] ^= 1u8 << bit
    }
               let Ok(reader) = PartReader::new(object.into()) else {
                   return Ok(());
               };
               let found: Vec<_> = reader.collect();
               let (last, whole) = found.split_last().unwrap();
               prop_assert!(last.is_err());
               let whole: Vec<_> = whole.iter().cloned().map(Result::unwrap).collect();
               prop_assert!(metas.starts_with(&whole));
           }
       }
}
