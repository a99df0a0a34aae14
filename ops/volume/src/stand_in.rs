//! The keys of a volume that has only files in its root, named after their inode numbers.
//!
//! A client that reads such a file gets the bytes of the given slices. The real name could lead elsewhere: JuiceFS answers `/.stats`,
//! `/.config` and `/.trash` itself, and HTTP limits the length of a path.

use bytes::BufMut as _;

use crate::keys::{self, ROOT_INODE};
use crate::ranges::setting_key;

const FILE: u8 = 1;
const FOLDER: u8 = 2;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The index of a chunk of a file, and its stored list of slices.
pub type Chunk = (u32, Vec<u8>);

/// The keys of the volume without files. `setting`: the stored settings of the real volume.
pub fn empty_volume(volume: &str, setting: Vec<u8>) -> Vec<Pair> {
    vec![
        (setting_key(volume).to_vec(), setting),
        (
            keys::attributes_key(volume, ROOT_INODE),
            folder_attributes(),
        ),
    ]
}

/// The name of a file. With an unknown extension, WebDAV would first read the start of the file to guess its type.
pub fn name(inode: u64) -> String {
    format!("{inode}.pdf")
}

/// The keys of a file that everyone may read. `inode` must be above that of the root.
pub fn file(volume: &str, inode: u64, length: u64, chunks: &[Chunk]) -> Vec<Pair> {
    let mut pairs = vec![
        (
            keys::entry_key(volume, ROOT_INODE, name(inode).as_bytes()),
            [&[FILE][..], &inode.to_be_bytes()].concat(),
        ),
        (
            keys::attributes_key(volume, inode),
            attributes(FILE, length),
        ),
    ];
    let prefix = keys::chunk_range(volume, inode).0;
    for (index, slices) in chunks.iter().filter(|(_, slices)| !slices.is_empty()) {
        let key = [&prefix[..], &index.to_be_bytes()].concat();
        pairs.push((key, slices.clone()));
    }
    pairs
}

/// The attributes of a read-only folder in the root.
pub(crate) fn folder_attributes() -> Vec<u8> {
    attributes(FOLDER, 4096)
}

fn attributes(kind: u8, length: u64) -> Vec<u8> {
    // No flags.
    let mut value = vec![0u8];
    value.put_u16((u16::from(kind) << 12) | 0o555);
    // The owner, the group and three times.
    value.put_bytes(0, 2 * 4 + 3 * 12);
    // Links, length, device and parent.
    value.put_u32(1);
    value.put_u64(length);
    value.put_u32(0);
    value.put_u64(ROOT_INODE);
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{Attributes, Key, Kind, Part};

    #[test]
    fn a_file_has_the_given_length_and_slices_under_its_number() {
        let pairs = file("vol", 7, 1 << 40, &[(0, Vec::new()), (258, vec![9; 24])]);
        let [entry, attributes, chunk] = &pairs[..] else {
            panic!("{pairs:?}");
        };
        assert_eq!(entry.0, keys::entry_key("vol", ROOT_INODE, b"7.pdf"));
        assert_eq!(keys::entry(&entry.1), Some((Kind::File, 7)));
        let parsed = Attributes::parse(&attributes.1).unwrap();
        assert_eq!(
            (parsed.kind, parsed.mode, parsed.length, parsed.parent),
            (Kind::File, 0o555, 1 << 40, ROOT_INODE)
        );
        let content = Key::Content {
            inode: 7,
            part: Part::Chunk,
        };
        assert_eq!(Key::of_volume(&chunk.0), Some(("vol", content)));
        assert_eq!(keys::chunk_index(&chunk.0), Some(258));
        assert_eq!(chunk.1, [9; 24]);
    }
}
