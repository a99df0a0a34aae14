//! Names of the objects in which JuiceFS keeps the contents of files.
//!
//! A file has a key for each 64 MiB, whose value is a list of slices, the later ones over the earlier. A slice lies in objects of a block each.
//! Source: juicedata/juicefs `pkg/meta/slice.go`, `pkg/chunk/cached_store.go`.

use bytes::Buf;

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

/// Reads the value of a chunk; `None` if it is damaged. Holes have no slice.
pub fn slices(mut value: &[u8]) -> Option<Vec<Slice>> {
    if !value.len().is_multiple_of(SLICE_BYTES) {
        return None;
    }
    let mut slices = Vec::new();
    while value.has_remaining() {
        let _position = value.get_u32();
        let (id, bytes) = (value.get_u64(), value.get_u32());
        let _part = (value.get_u32(), value.get_u32());
        if id != 0 {
            slices.push(Slice { id, bytes });
        }
    }
    Some(slices)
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

    /// The objects of a slice, without their folder.
    pub fn objects(self, slice: Slice) -> impl Iterator<Item = String> {
        let Slice { id, bytes } = slice;
        let block = self.block_bytes.max(1);
        (0..bytes.div_ceil(block)).map(move |number| {
            let left = bytes - number * block;
            format!("{id}_{number}_{}", left.min(block))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_object_of_a_slice_is_shorter() {
        let slice = Slice {
            id: 1_234_567,
            bytes: 10,
        };
        let mut layout = Layout {
            block_bytes: 4,
            has_hash_prefix: false,
        };
        assert_eq!(layout.folder(slice), "chunks/1/1234/");
        let objects: Vec<_> = layout.objects(slice).collect();
        assert_eq!(objects, ["1234567_0_4", "1234567_1_4", "1234567_2_2"]);
        layout.has_hash_prefix = true;
        assert_eq!(layout.folder(slice), "chunks/87/1/");
    }

    #[test]
    fn holes_have_no_objects_and_a_cut_list_is_damaged() {
        let slice = |id: u64, bytes: u32| {
            [
                &[0; 4][..],
                &id.to_be_bytes(),
                &bytes.to_be_bytes(),
                &[0; 8],
            ]
            .concat()
        };
        let list = [slice(0, 7), slice(9, 8)].concat();
        assert_eq!(slices(&list), Some(vec![Slice { id: 9, bytes: 8 }]));
        assert_eq!(slices(&list[..30]), None);
    }
}
