//! Reads the keys of a partition in ascending order, directly from its sorted records.

use std::error::Error;
use std::sync::{Arc, Weak};

use pitr_archive::merge::EntryRef;
use pitr_format::digest::{RecordDigest, RecordHash};
use pitr_format::key::decode_prefix_into;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, Ts};

use crate::cut_error::CutError;
use crate::join::{Join, RecordSink, version};
use crate::sst::traits::SstError;

/// A function that is called once for each partition, on a blocking thread. Several partitions are read at a time.
pub type PartitionVisitor =
    Arc<dyn Fn(&mut PartitionReader<'_>) -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

/// The newest version of a key.
#[derive(Clone, Copy, Debug)]
pub struct NewestVersion<'a> {
    /// The user key.
    pub key: &'a [u8],
    /// The same key as region bounds have it.
    pub encoded_key: &'a [u8],
    /// `None` for a deletion, which is read only with [`Versions::All`](crate::join::Versions::All).
    pub value: Option<&'a [u8]>,
    /// The start of the transaction that wrote it.
    pub start_ts: Ts,
    /// The commit of that transaction.
    pub commit_ts: Ts,
    /// The size of all selected records of the key.
    pub record_bytes: u64,
    /// The digest of those records.
    pub records: RecordDigest,
}

/// Iterates over the keys of a partition.
///
/// The iteration also ends at a damaged record. The whole read then fails, so that the caller discards what it has produced.
pub struct PartitionReader<'a> {
    join: Join<'a>,
    current: KeyRecords,
    user_key: Vec<u8>,
    record_bytes: u64,
    error: Option<CutError>,
    /// The future that waits for the result. A blocking thread cannot be cancelled otherwise.
    caller: Weak<()>,
}

impl<'a> PartitionReader<'a> {
    pub(crate) fn new(join: Join<'a>, caller: Weak<()>) -> Self {
        PartitionReader {
            join,
            current: KeyRecords::default(),
            user_key: Vec::new(),
            record_bytes: 0,
            error: None,
            caller,
        }
    }

    /// Returns the next key, or `None` at the end.
    pub fn next_version(&mut self) -> Option<NewestVersion<'_>> {
        self.current.keeps_value = true;
        while self.advance() {
            self.user_key.clear();
            // The filter has refused all keys that cannot be decoded.
            if self.current.newest == Newest::Absent
                || decode_prefix_into(self.join.key(), &mut self.user_key).is_err()
            {
                continue;
            }
            let current = &self.current;
            return Some(NewestVersion {
                key: &self.user_key,
                encoded_key: self.join.key(),
                value: (current.newest != Newest::Deletion).then_some(&current.value),
                start_ts: current.start_ts,
                commit_ts: current.commit_ts,
                record_bytes: current.bytes,
                records: current.digest,
            });
        }
        None
    }

    /// Checks the records that were not read. Returns the join, and the size of all records that it has selected.
    pub(crate) fn finish(mut self) -> Result<(Join<'a>, u64), CutError> {
        self.current.keeps_value = false;
        while self.advance() {}
        self.error.map_or(Ok((self.join, self.record_bytes)), Err)
    }

    /// Returns the damage that has ended the iteration.
    pub(crate) fn into_error(self) -> Option<CutError> {
        self.error
    }

    fn advance(&mut self) -> bool {
        if self.error.is_some() || self.caller.strong_count() == 0 || !self.join.next_key() {
            return false;
        }
        self.current.clear();
        self.error = self.join.take_key(&mut self.current).err();
        self.record_bytes += self.current.bytes;
        self.error.is_none()
    }
}

/// The newest write record of a key.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Newest {
    #[default]
    Absent,
    Deletion,
    ShortValue,
    /// The value is in the other column family.
    LongValue,
}

/// Collects the records of one key.
#[derive(Default)]
struct KeyRecords {
    newest: Newest,
    start_ts: Ts,
    commit_ts: Ts,
    value: Vec<u8>,
    keeps_value: bool,
    bytes: u64,
    digest: RecordDigest,
}

impl KeyRecords {
    fn clear(&mut self) {
        self.newest = Newest::Absent;
        self.value.clear();
        self.bytes = 0;
        self.digest = RecordDigest::default();
    }

    fn take_newest(&mut self, write: &WriteView<'_>, commit_ts: Ts) {
        self.start_ts = write.start_ts;
        self.commit_ts = commit_ts;
        self.newest = match write.short_value {
            _ if write.kind != WriteType::Put => Newest::Deletion,
            Some(value) => {
                self.value.extend_from_slice(value);
                Newest::ShortValue
            }
            None => Newest::LongValue,
        };
    }
}

impl RecordSink for KeyRecords {
    fn put(&mut self, cf: Cf, entry: EntryRef<'_>, hash: RecordHash) -> Result<(), SstError> {
        self.bytes += (entry.key.len() + entry.value.len()) as u64;
        self.digest.add_hash(hash);
        match (cf, self.newest) {
            _ if !self.keeps_value => {}
            (Cf::Write, Newest::Absent) => {
                if let Ok(write) = WriteView::parse(entry.value) {
                    self.take_newest(&write, version(entry.key));
                }
            }
            (Cf::Default, Newest::LongValue) if version(entry.key) == self.start_ts => {
                self.value.extend_from_slice(entry.value);
            }
            _ => {}
        }
        Ok(())
    }
}
