//! The records of a table, in parts: a table has the changes of a region, and a reader often needs few of them.

use bytes::Bytes;
use pitr_env::Clock;
use pitr_format::key::split_versioned;
use pitr_format::record::append_record;
use pitr_format::table::TableError;
use pitr_format::{EncodedRange, Ts};
use pitr_storage::Storage;

use crate::damage::Damage;
use crate::fetch::FetchError;
use crate::slices::Slice;
pub use crate::table_file::Part;
use crate::table_file::TableFile;

const TABLE_SUFFIX: &str = ".sst";

/// Whether a slice is a table of a compaction, and not one of the log.
pub fn is_table(object: &str) -> bool {
    object.ends_with(TABLE_SUFFIX)
}

/// An opened table.
pub struct Table {
    slice: Slice,
    file: TableFile,
}

impl Table {
    /// Reads the index.
    pub async fn open(
        storage: &dyn Storage,
        clock: &dyn Clock,
        slice: &Slice,
        attempts: u32,
    ) -> Result<Table, FetchError> {
        let (object, size) = (&slice.object, slice.info.range_length);
        let file = TableFile::open(storage, clock, object, size, attempts).await?;
        if i64::try_from(file.entries()) != Ok(slice.info.number_of_entries) {
            let what = "its number of records differs from that in its list";
            return Err(Damage::new(object, what).into());
        }
        Ok(Table {
            slice: slice.clone(),
            file,
        })
    }

    /// The parts that may have encoded keys of a range.
    pub fn parts(&self, keys: &EncodedRange) -> Vec<Part> {
        self.file.parts(keys)
    }

    /// The table as the plan has it.
    pub fn slice(&self) -> &Slice {
        &self.slice
    }

    /// What a part takes in memory, stored and in plaintext, if it is compressed like the rest of the table.
    pub fn memory(&self, part: &Part) -> u64 {
        let info = &self.slice.info;
        let stored = self.file.stored_bytes(part);
        stored.saturating_mul(2 + info.length / info.range_length.max(1))
    }

    /// Reads a part.
    pub async fn fetch(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
        part: &Part,
        attempts: u32,
    ) -> Result<Bytes, FetchError> {
        self.file.fetch(storage, clock, part, attempts).await
    }

    /// The records of a part in the form of a slice, after all checks. Notes of deletions are left out, as no restore needs them.
    pub fn plain(&self, part: &Part, bytes: &[u8]) -> Result<Vec<u8>, Damage> {
        self.read(part, bytes, |value| !value.is_empty())
    }

    /// The same with the notes of deletions, whose values are empty.
    pub fn plain_with_deletions(&self, part: &Part, bytes: &[u8]) -> Result<Vec<u8>, Damage> {
        self.read(part, bytes, |_| true)
    }

    fn read(
        &self,
        part: &Part,
        bytes: &[u8],
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<u8>, Damage> {
        let mut plain = Vec::with_capacity(2 * bytes.len());
        self.for_each(part, bytes, |key, value| {
            if !is_wanted(value) {
                return Ok(());
            }
            append_record(&mut plain, key, value)
                .map_err(|_| TableError::Damaged("it has a record that is too long"))
        })?;
        Ok(plain)
    }

    /// Shows the records of a part, after all checks of each. The value of a deletion is empty.
    pub fn for_each(
        &self,
        part: &Part,
        bytes: &[u8],
        mut see: impl FnMut(&[u8], &[u8]) -> Result<(), TableError>,
    ) -> Result<(), Damage> {
        let Slice { object, info, .. } = &self.slice;
        let read = self.file.for_each(part, bytes, |key, value| {
            let ts = split_versioned(key).map_or(Ts::ZERO, |(_, ts)| ts).get();
            let is_listed = (info.min_ts..=info.max_ts).contains(&ts)
                && info.start_key <= key
                && key <= &info.end_key[..];
            if !is_listed {
                return Err(TableError::Damaged(
                    "it has a record that contradicts its list",
                ));
            }
            see(key, value)
        });
        read.map_err(|error| Damage::new(object, error))
    }
}
