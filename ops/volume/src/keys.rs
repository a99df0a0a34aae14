//! The keys and values in which a JuiceFS volume keeps its files.
//!
//! Layout: juicedata/juicefs `pkg/meta/{tkv,interface}.go`. Inodes are little endian in keys and big endian in values.

use crate::ranges::{self, RawRange, key_of, with_prefix};
use crate::slices::Slice;

/// The folder that everything is in.
pub const ROOT_INODE: u64 = 1;
/// Inodes from here on are folders of the trash.
pub const TRASH_INODE: u64 = 0x7FFF_FFFF_1000_0000;

/// A key of a volume, without its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key<'a> {
    /// A name in a folder.
    Entry {
        /// The folder.
        folder: u64,
        /// What is called so is in the value.
        name: &'a [u8],
    },
    /// The attributes of a file or folder.
    Attributes {
        /// Which one.
        inode: u64,
    },
    /// Something else of a file or folder: where its contents are, where a link leads, extended attributes.
    Content {
        /// Which one.
        inode: u64,
        /// What.
        part: Part,
    },
    /// One of the folders that a file with hard links is in.
    Parent {
        /// The file.
        inode: u64,
        /// The folder.
        folder: u64,
    },
    /// How much a folder holds.
    Usage {
        /// The folder.
        folder: u64,
    },
    /// Counters, sessions, locks and other things that belong to no file.
    Other,
}

/// A part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// Where the bytes of 64 MiB are.
    Chunk,
    /// Where a symbolic link leads.
    Link,
    /// An extended attribute.
    ExtendedAttribute,
}

impl<'a> Key<'a> {
    /// Splits a raw key into the path of its volume and the rest; `None` if it is of no volume.
    pub fn of_volume(key: &'a [u8]) -> Option<(&'a str, Self)> {
        let path = ranges::volume_of(key)?;
        let rest = key.get(path.len() + 1..)?;
        Some((path, Key::parse(rest)))
    }

    fn parse(key: &'a [u8]) -> Self {
        let Some((kind, rest)) = key.split_first() else {
            return Key::Other;
        };
        let Some((inode, rest)) = rest.split_first_chunk() else {
            return Key::Other;
        };
        let inode = u64::from_le_bytes(*inode);
        let content = |part| Key::Content { inode, part };
        match (kind, rest) {
            (b'A', [b'D', name @ ..]) => Key::Entry {
                folder: inode,
                name,
            },
            (b'A', b"I") => Key::Attributes { inode },
            (b'A', [b'P', folder @ ..]) if folder.len() == 8 => Key::Parent {
                inode,
                folder: folder
                    .first_chunk()
                    .map_or(0, |bytes| u64::from_le_bytes(*bytes)),
            },
            (b'A', [b'C', _, _, _, _]) => content(Part::Chunk),
            (b'A', b"S") => content(Part::Link),
            (b'A', [b'X', ..]) => content(Part::ExtendedAttribute),
            (b'U', []) => Key::Usage { folder: inode },
            _ => Key::Other,
        }
    }
}

fn inode_key(volume: &str, inode: u64, rest: &[u8]) -> Vec<u8> {
    key_of(volume, &[b"A", &inode.to_le_bytes()[..], rest].concat()).into()
}

/// All keys of a file or folder.
pub fn range_of_inode(volume: &str, inode: u64) -> RawRange {
    with_prefix(&inode_key(volume, inode, b""))
}

/// The key of [`Attributes`].
pub fn attributes_key(volume: &str, inode: u64) -> Vec<u8> {
    inode_key(volume, inode, b"I")
}

/// The key of a name in a folder.
pub fn entry_key(volume: &str, folder: u64, name: &[u8]) -> Vec<u8> {
    inode_key(volume, folder, &[b"D", name].concat())
}

/// The keys of all names in a folder.
pub fn entry_range(volume: &str, folder: u64) -> RawRange {
    with_prefix(&inode_key(volume, folder, b"D"))
}

/// The keys that [`counter`]s of the names of a file with hard links have, one for each folder.
pub fn parent_range(volume: &str, inode: u64) -> RawRange {
    with_prefix(&inode_key(volume, inode, b"P"))
}

/// The key of the target of a symbolic link.
pub fn link_key(volume: &str, inode: u64) -> Vec<u8> {
    inode_key(volume, inode, b"S")
}

/// The keys of the chunks of a file.
pub fn chunk_range(volume: &str, inode: u64) -> RawRange {
    with_prefix(&inode_key(volume, inode, b"C"))
}

/// The index of the chunk that has this key.
pub fn chunk_index(key: &[u8]) -> Option<u32> {
    key.last_chunk().map(|index| u32::from_be_bytes(*index))
}

/// The keys of extended attributes. The name of each follows the first key of the range.
pub fn extended_attribute_range(volume: &str, inode: u64) -> RawRange {
    with_prefix(&inode_key(volume, inode, b"X"))
}

/// The key of the [`counter`] of the references to a slice besides the first. JuiceFS removes counters that are zero.
pub fn references_key(volume: &str, slice: Slice) -> Vec<u8> {
    let (id, bytes) = (slice.id.to_be_bytes(), slice.bytes.to_be_bytes());
    key_of(volume, &[b"K", &id[..], &bytes].concat()).into()
}

/// Reads a counter.
pub fn counter(value: &[u8]) -> Option<i64> {
    value.try_into().ok().map(i64::from_le_bytes)
}

/// What an entry of a folder stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A regular file.
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Link,
    /// A pipe, socket or device.
    Special,
}

impl Kind {
    fn of(kind: u8) -> Self {
        match kind {
            1 => Kind::File,
            2 => Kind::Folder,
            3 => Kind::Link,
            _ => Kind::Special,
        }
    }
}

/// Reads the value of [`Key::Entry`].
pub fn entry(value: &[u8]) -> Option<(Kind, u64)> {
    let (kind, inode) = value.split_first()?;
    Some((Kind::of(*kind), big_endian(inode)?))
}

/// The value of [`Key::Attributes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// What it is.
    pub kind: Kind,
    /// Permissions.
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Bytes.
    pub length: u64,
    /// The folder that it is in; 0 for a file with hard links.
    pub parent: u64,
    /// Its names, with those in the trash. 0 for a file that was deleted and is still open.
    pub links: u32,
    /// When it was read last.
    pub accessed: FileTime,
    /// When it was modified last.
    pub modified: FileTime,
    /// The type bits of `st_mode`.
    pub file_type: u32,
    /// The number of a device.
    pub device: u32,
    /// The ids of its access ACL and its default ACL; 0 = none.
    pub acls: [u32; 2],
}

/// A time of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileTime {
    /// Seconds since 1970.
    pub seconds: i64,
    /// The fraction of the second.
    pub nanoseconds: u32,
}

impl Attributes {
    /// Reads the value.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let u32_at = |at: usize| {
            let bytes = value.get(at..)?.first_chunk()?;
            Some(u32::from_be_bytes(*bytes))
        };
        let mode = u16::from_be_bytes(*value.get(1..)?.first_chunk()?);
        let time_at = |at: usize| {
            Some(FileTime {
                seconds: big_endian(value.get(at..)?)?.cast_signed(),
                nanoseconds: u32_at(at + 8)?,
            })
        };
        Some(Attributes {
            kind: Kind::of((mode >> 12) as u8),
            mode: mode & 0xFFF,
            uid: u32_at(3)?,
            gid: u32_at(7)?,
            length: big_endian(value.get(51..)?)?,
            parent: big_endian(value.get(63..)?)?,
            links: u32_at(47)?,
            accessed: time_at(11)?,
            modified: time_at(23)?,
            file_type: match mode >> 12 {
                1 => 0o100_000,
                2 => 0o040_000,
                3 => 0o120_000,
                4 => 0o010_000,
                5 => 0o060_000,
                6 => 0o020_000,
                _ => 0o140_000,
            },
            device: u32_at(59)?,
            acls: [71, 75].map(|at| u32_at(at).unwrap_or_default()),
        })
    }
}

/// Reads from the value of [`Key::Attributes`] when the inode was changed last, in any way.
pub fn change_time(value: &[u8]) -> Option<FileTime> {
    Some(FileTime {
        seconds: big_endian(value.get(35..)?)?.cast_signed(),
        nanoseconds: u32::from_be_bytes(*value.get(43..)?.first_chunk()?),
    })
}

fn big_endian(value: &[u8]) -> Option<u64> {
    value.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_of_the_volume_whose_path_they_begin_with() {
        let key = entry_key("photos", 5, b"a.jpg");
        let entry = Key::Entry {
            folder: 5,
            name: b"a.jpg",
        };
        assert_eq!(Key::of_volume(&key), Some(("photos", entry)));
        let chunk = inode_key("", 258, b"C\0\0\0\x01");
        let content = Key::Content {
            inode: 258,
            part: Part::Chunk,
        };
        assert_eq!(Key::of_volume(&chunk), Some(("", content)));
        assert_eq!(
            Key::of_volume(b"photos\xFDCnextInode"),
            Some(("photos", Key::Other))
        );
        assert_eq!(Key::of_volume(b"user-0001"), None);
    }

    #[test]
    fn attributes_are_read_where_juicefs_writes_them() {
        // Flags, type and mode, owner, group; three times with nanoseconds; links, length, device, parent.
        let value = [
            &[0][..],
            &0x21EDu16.to_be_bytes(),
            &7u32.to_be_bytes(),
            &8u32.to_be_bytes(),
            &[0; 36],
            &2u32.to_be_bytes(),
            &4096u64.to_be_bytes(),
            &0u32.to_be_bytes(),
            &1u64.to_be_bytes(),
        ]
        .concat();
        let attributes = Attributes {
            kind: Kind::Folder,
            mode: 0o755,
            uid: 7,
            gid: 8,
            length: 4096,
            parent: ROOT_INODE,
            links: 2,
            accessed: FileTime::default(),
            modified: FileTime::default(),
            file_type: 0o040_000,
            device: 0,
            acls: [0, 0],
        };
        assert_eq!(Attributes::parse(&value), Some(attributes));
        assert_eq!(Attributes::parse(&value[..60]), None);
        let mut changed = value.clone();
        (changed[42], changed[46]) = (5, 6);
        let time = change_time(&changed).unwrap();
        assert_eq!((time.seconds, time.nanoseconds), (5, 6));
        assert_eq!(Attributes::parse(&changed), Some(attributes));
        assert_eq!(entry(b"\x01\0\0\0\0\0\0\0\x09"), Some((Kind::File, 9)));
    }
}
