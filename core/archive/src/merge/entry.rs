//! The entries of a sort, and the count of those that were dropped as duplicates.

use pitr_format::Cf;
use pitr_format::digest::{RecordDigest, RecordHash};

/// What an entry is. Of one key, references come before values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tag {
    /// A write record needs the value of this key; the entry's own value is empty.
    Reference,
    /// The key's value.
    Value,
}

impl Tag {
    pub(super) const fn to_byte(self) -> u8 {
        match self {
            Tag::Reference => 0,
            Tag::Value => 1,
        }
    }

    pub(super) const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Tag::Reference),
            1 => Some(Tag::Value),
            _ => None,
        }
    }
}

/// One entry, where its run keeps it. Fields are in the order of comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryRef<'a> {
    /// Versioned key.
    pub key: &'a [u8],
    /// What it is.
    pub tag: Tag,
    /// Value of the column family.
    pub value: &'a [u8],
}

impl EntryRef<'_> {
    /// For digests over all entries of one sorter, which knows no column families.
    pub(crate) fn hash(&self) -> RecordHash {
        RecordHash::of(Cf::Default, self.key, self.value)
    }
}

/// How many equal entries were left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Duplicates {
    /// Of [`Tag::Reference`].
    pub references: u64,
    /// Of [`Tag::Value`].
    pub values: u64,
}

/// Entries that were left out because others are equal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repetitions {
    pub(super) counts: Duplicates,
    pub(super) digest: RecordDigest,
}

impl Repetitions {
    pub(super) fn count(&mut self, entry: EntryRef<'_>) {
        match entry.tag {
            Tag::Reference => self.counts.references += 1,
            Tag::Value => self.counts.values += 1,
        }
        self.digest.add_hash(entry.hash());
    }

    pub(super) fn add(&mut self, other: Repetitions) {
        self.counts.references += other.counts.references;
        self.counts.values += other.counts.values;
        self.digest.merge(&other.digest);
    }
}
