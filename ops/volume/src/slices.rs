//! Names of the objects in which JuiceFS keeps the contents of files.
//!
//! A file has a key for each 64 MiB, whose value is a list of slices, the later ones over the earlier. A slice lies in objects of a block each.
//! Source: juicedata/juicefs `pkg/meta/slice.go`, `pkg/chunk/cached_store.go`.

use std::ops::Range;

use bytes::Buf;

/// The bytes of a file that one key describes.
pub const CHUNK_BYTES: u64 = 64 << 20;
/// Bytes of a slice in a list.
const SLICE_BYTES: usize = 24;

/// Bytes that were written at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slice {
    /// It is in the names of its objects.
    pub id: u64,
    /// Its length.
    pub bytes: u32,
}

/// How a volume divides its slices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Bytes of a full block.
    pub block_bytes: u32,
    /// Folders are chosen by the last byte of the slice's number.
    pub has_hash_prefix: bool,
}

/// A part of a slice, and its position in a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Its id is 0 for a hole.
    pub slice: Slice,
    position: u32,
    offset: u32,
    length: u32,
}

/// An object in the bucket: one block of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Block {
    /// The id of its slice.
    pub slice: u64,
    /// Its position there.
    pub index: u32,
    /// Its size before compression and encryption.
    pub bytes: u32,
}

impl Block {
    /// Reads the name of an object, with or without its folder.
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.rsplit('/').next()?.splitn(3, '_');
        Some(Block {
            slice: parts.next()?.parse().ok()?,
            index: parts.next()?.parse().ok()?,
            bytes: parts.next()?.parse().ok()?,
        })
    }

    /// The name of the object, without its folder.
    pub fn name(self) -> String {
        format!("{}_{}_{}", self.slice, self.index, self.bytes)
    }
}

fn extents(mut value: &[u8]) -> Option<Vec<Extent>> {
    if !value.len().is_multiple_of(SLICE_BYTES) {
        return None;
    }
    let mut extents = Vec::new();
    while value.has_remaining() {
        let position = value.get_u32();
        let (id, bytes) = (value.get_u64(), value.get_u32());
        extents.push(Extent {
            slice: Slice { id, bytes },
            position,
            offset: value.get_u32(),
            length: value.get_u32(),
        });
    }
    Some(extents)
}

/// The slices that the value of a chunk refers to, which JuiceFS does not delete; `None` if it is damaged.
pub fn referenced(value: &[u8]) -> Option<Vec<Slice>> {
    let slices = extents(value)?.into_iter().map(|extent| extent.slice);
    Some(slices.filter(|slice| slice.id != 0).collect())
}

/// The ids in a value of [`crate::ranges::delayed_slice_range`], which has the id and the length of each slice.
pub fn delayed_ids(value: &[u8]) -> impl Iterator<Item = u64> {
    let (slices, _) = value.as_chunks::<12>();
    slices.iter().map(|slice| slice.as_slice().get_u64())
}

/// What a reader needs of the chunk with this index: nothing that was overwritten, and nothing beyond the end of the file.
/// `None` if the value is damaged.
pub fn visible(value: &[u8], index: u32, file_length: u64) -> Option<Vec<Extent>> {
    let rest = file_length.saturating_sub(u64::from(index) * CHUNK_BYTES);
    let mut uncovered: Vec<Range<u32>> = std::iter::once(0..rest.min(CHUNK_BYTES) as u32).collect();
    let mut visible = Vec::new();
    for extent in extents(value)?.into_iter().rev() {
        let end = extent.position.checked_add(extent.length)?;
        if extent.slice.id != 0 && extent.offset.checked_add(extent.length)? > extent.slice.bytes {
            return None;
        }
        for range in std::mem::take(&mut uncovered) {
            let covered = range.start.max(extent.position)..range.end.min(end);
            if covered.is_empty() {
                uncovered.push(range);
                continue;
            }
            if extent.slice.id != 0 {
                visible.push(Extent {
                    slice: extent.slice,
                    position: covered.start,
                    offset: extent.offset + (covered.start - extent.position),
                    length: covered.end - covered.start,
                });
            }
            let sides = [range.start..covered.start, covered.end..range.end];
            uncovered.extend(sides.into_iter().filter(|side| !side.is_empty()));
        }
    }
    Some(visible)
}

/// What one commit has written to a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// The length of its slices, without holes.
    pub bytes: u64,
    /// It covers data that was visible before.
    pub overwrites: bool,
}

/// Compares two consecutive values of a chunk; `None` if one is damaged. A compaction looks like an overwrite.
pub fn write_between(before: &[u8], after: &[u8]) -> Option<Write> {
    let added = extents(after.strip_prefix(before).unwrap_or(after))?;
    let end = |extent: &Extent| extent.position.saturating_add(extent.length);
    let covers = |earlier: &[Extent]| {
        let overlap = |a: &Extent, b: &Extent| a.position < end(b) && b.position < end(a);
        earlier
            .iter()
            .any(|old| added.iter().any(|new| overlap(old, new)))
    };
    let data = added.iter().filter(|extent| extent.slice.id != 0);
    Some(Write {
        bytes: data.map(|extent| u64::from(extent.length)).sum(),
        // The first test is faster, and enough for an append.
        overwrites: covers(&extents(before)?) && covers(&visible(before, 0, CHUNK_BYTES)?),
    })
}

/// Returns the bytes of a file from the first to the last of the extents of a chunk.
pub fn span(extents: &[Extent], index: u32) -> Option<Range<u64>> {
    let start = extents.iter().map(|extent| extent.position).min()?;
    let end = extents
        .iter()
        .map(|extent| extent.position + extent.length)
        .max()?;
    let in_file = |position| u64::from(index) * CHUNK_BYTES + u64::from(position);
    Some(in_file(start)..in_file(end))
}

impl Layout {
    /// The folder in the bucket with all objects of a slice.
    pub fn folder(self, slice: Slice) -> String {
        let Slice { id, .. } = slice;
        if self.has_hash_prefix {
            format!("chunks/{:02X}/{}/", id % 256, id / 1_000_000)
        } else {
            format!("chunks/{}/{}/", id / 1_000_000, id / 1_000)
        }
    }

    /// The blocks that hold an extent.
    pub fn blocks(self, extent: Extent) -> impl Iterator<Item = Block> {
        let size = self.block_bytes.max(1);
        let end = (extent.offset + extent.length).div_ceil(size);
        (extent.offset / size..end).map(move |index| Block {
            slice: extent.slice.id,
            index,
            bytes: (extent.slice.bytes - index * size).min(size),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout {
        block_bytes: 4,
        has_hash_prefix: false,
    };

    /// The value of a chunk into which slices were written: position, id and length of each.
    fn chunk(writes: &[(u32, u64, u32)]) -> Vec<u8> {
        let record = |(position, id, bytes): &(u32, u64, u32)| {
            let bytes = bytes.to_be_bytes();
            [
                &position.to_be_bytes()[..],
                &id.to_be_bytes(),
                &bytes,
                &[0; 4],
                &bytes,
            ]
            .concat()
        };
        writes.iter().flat_map(record).collect()
    }

    fn objects(writes: &[(u32, u64, u32)], length: u64) -> Vec<String> {
        let extents = visible(&chunk(writes), 0, length).unwrap().into_iter();
        let mut blocks: Vec<_> = extents.flat_map(|extent| LAYOUT.blocks(extent)).collect();
        blocks.sort();
        blocks.dedup();
        blocks.into_iter().map(Block::name).collect()
    }

    #[test]
    fn the_last_object_of_a_slice_is_shorter() {
        let slice = Slice {
            id: 1_234_567,
            bytes: 10,
        };
        assert_eq!(LAYOUT.folder(slice), "chunks/1/1234/");
        let names = objects(&[(0, slice.id, 10)], 10);
        assert_eq!(names, ["1234567_0_4", "1234567_1_4", "1234567_2_2"]);
        let hashed = Layout {
            has_hash_prefix: true,
            ..LAYOUT
        };
        assert_eq!(hashed.folder(slice), "chunks/87/1/");
        let block = Block::parse("chunks/1/1234/1234567_2_2").unwrap();
        assert_eq!(block.name(), names[2]);
        assert_eq!(Block::parse("tikv-pitr/shown/x.json"), None);
    }

    #[test]
    fn what_was_overwritten_or_truncated_is_not_needed() {
        assert_eq!(objects(&[(0, 1, 4), (0, 2, 4)], 4), ["2_0_4"]);
        assert_eq!(objects(&[(0, 1, 12), (3, 0, 6)], 12), ["1_0_4", "1_2_4"]);
        assert_eq!(objects(&[(0, 1, 12)], 5), ["1_0_4", "1_1_4"]);
        assert_eq!(
            visible(&chunk(&[(0, 1, 4)]), 1, CHUNK_BYTES),
            Some(Vec::new())
        );
    }

    #[test]
    fn only_a_write_over_visible_data_overwrites() {
        let last_write = |writes: &[(u32, u64, u32)]| {
            let write = write_between(&chunk(&writes[..writes.len() - 1]), &chunk(writes));
            write.map(|write| (write.bytes, write.overwrites))
        };
        assert_eq!(last_write(&[(0, 1, 4), (4, 2, 3)]), Some((3, false)));
        assert_eq!(last_write(&[(0, 1, 4), (3, 2, 3)]), Some((3, true)));
        assert_eq!(last_write(&[(0, 1, 4), (0, 0, 4)]), Some((0, true)));
        assert_eq!(
            last_write(&[(0, 1, 4), (0, 0, 4), (0, 2, 4)]),
            Some((4, false))
        );
    }

    #[test]
    fn holes_have_no_objects_and_a_cut_list_is_damaged() {
        let list = chunk(&[(0, 0, 7), (7, 9, 8)]);
        assert_eq!(referenced(&list), Some(vec![Slice { id: 9, bytes: 8 }]));
        assert_eq!(referenced(&list[..30]), None);
    }
}
