//! Filters the records of a partition, and passes those that are kept to its sorters.

use std::path::Path;

use bytes::Bytes;
use pitr_archive::compacted::is_table;
use pitr_archive::compacted::table::{Part, Table};
use pitr_archive::damage::Damage;
use pitr_archive::fetch::{damage_in, open_slice};
use pitr_archive::merge::{FLOOR, SortError, SortOptions, Sorter, Tag};
use pitr_archive::pieces::Piece;
use pitr_archive::plan::{Read, Slice};
use pitr_archive::sorted::recover::is_sorted;
use pitr_budget::{MemoryBudget, Reservation};
use pitr_format::digest::ScanDigest;
use pitr_format::record::RecordIter;
use pitr_format::slice::{SliceError, SliceStream};
use pitr_format::{Cf, EncodedRange, Ts};
use pitr_proto::backup::File;

use crate::filter::{Filter, FilterError, Sink};
use crate::join::SortedRecords;
use crate::restore::base_files::unreadable;
use crate::restore::changed_keys::{ChangedKeys, KeyHashes, encoded};
use crate::restore::error::RestoreError;
use crate::restore::known_files::{KeyFilter, TableSummary, WatchedRecords};
use crate::restore::progress::Observer;
use crate::restore::report::Report;
use crate::restore::summarize::read_checked;
use crate::sst::traits::SstTable;

/// What was read of a partition so far. One thread at a time adds to it.
pub(super) struct Selection {
    /// Other keys are left to other partitions, and not counted here.
    pub partition: EncodedRange,
    pub filter: Filter,
    pub(super) max_slice_bytes: u64,
    pub sorters: Sorters,
    pub observer: Option<Observer>,
    /// Whether a record of a snapshot has a GC fence, which would hide it once the target's clock has passed that.
    pub has_fences: bool,
    /// Collects the keys of write records.
    pub changed: Option<ChangedKeys>,
    /// Takes the files of the snapshot instead of the sorters.
    pub first_read: Option<FirstRead>,
    /// The slice of which more pieces are expected.
    pub large_slice: Option<SliceStream>,
    /// Selects the records of the snapshot that are collected in `watched`.
    pub watched_keys: Option<KeyFilter>,
    pub watched: WatchedRecords,
    pub report: Report,
}

pub(super) struct Sorters {
    pub default: Sorter,
    pub write: Sorter,
}

impl Sorters {
    /// Both may take everything, because nobody knows how much is in each column family.
    pub(super) fn new(dir: &Path, sort_bytes: usize, memory: &Reservation) -> Self {
        let budget = MemoryBudget::new(memory.bytes());
        let options = SortOptions {
            memory: sort_bytes,
            ..SortOptions::default()
        };
        let mut floors = budget.nothing();
        // Nothing else is reserved from it yet.
        let _ = floors.try_grow_alone(2 * FLOOR);
        Sorters {
            default: Sorter::new(dir, "default", options.clone(), floors.split(FLOOR)),
            write: Sorter::new(dir, "write", options, floors),
        }
    }
}

/// Takes the records that are kept.
pub(super) struct Keep<'a> {
    pub sorters: &'a mut Sorters,
    pub observer: Option<&'a Observer>,
    changed: Option<&'a mut ChangedKeys>,
}

impl Sink for Keep<'_> {
    type Error = SortError;

    fn record(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> Result<(), SortError> {
        if let Some(observer) = self.observer {
            observer(cf, key, value);
        }
        if let Some(changed) = &mut self.changed {
            if cf == Cf::Write {
                changed.add(encoded(key));
            }
        }
        match cf {
            Cf::Default => self.sorters.default.push(key, Tag::Value, value),
            Cf::Write => self.sorters.write.push(key, Tag::Value, value),
        }
    }

    fn reference(&mut self, _: &[u8]) -> Result<(), SortError> {
        Ok(())
    }

    /// The write records have them, and are there when the values are looked at.
    fn needs_references(&self) -> bool {
        false
    }
}

impl Selection {
    /// Adds the slices of a request, but for those of a sorted part that are damaged: the log has their records too.
    pub(super) fn add(
        mut self,
        read: &Read,
        bytes: &Bytes,
    ) -> Result<(Self, Vec<Slice>), RestoreError> {
        self.report.requests += 1;
        self.report.stored_bytes += bytes.len() as u64;
        let mut damaged = Vec::new();
        for slice in &read.slices {
            match open_slice(read, slice, bytes, self.max_slice_bytes) {
                Ok(plain) => self.add_slice(slice, &plain)?,
                Err(_) if is_sorted(&slice.object) => damaged.push(slice.clone()),
                Err(damage) => return Err(damage.into()),
            }
        }
        Ok((self, damaged))
    }

    /// Adds the records in a piece of a large slice. Damage may show only at its last piece, and then fails the partition.
    pub(super) fn add_piece(
        mut self,
        piece: &Piece,
        mut bytes: &[u8],
    ) -> Result<Self, RestoreError> {
        let slice = piece.slice.as_ref();
        let damage = |error: SliceError| damage_in(slice, &error);
        self.report.requests += 1;
        self.report.stored_bytes += bytes.len() as u64;
        let mut stream = match self.large_slice.take() {
            Some(stream) => stream,
            None => SliceStream::new(&slice.info, self.max_slice_bytes).map_err(damage)?,
        };
        while let Some(records) = stream.next_records(&mut bytes).map_err(damage)? {
            self.add_records(slice, records)?;
        }
        if piece.is_last() {
            stream.finish().map_err(damage)?;
            self.count_slice(slice);
        } else {
            self.large_slice = Some(stream);
        }
        Ok(self)
    }

    /// Adds records of a table.
    pub(super) fn add_part(
        mut self,
        table: &Table,
        part: &Part,
        bytes: &[u8],
    ) -> Result<(Self, Vec<Slice>), RestoreError> {
        let plain = table.plain_with_deletions(part, bytes)?;
        self.report.requests += 1;
        self.report.stored_bytes += bytes.len() as u64;
        self.report.plain_bytes += plain.len() as u64;
        self.report.slices += u64::from(part.is_first());
        self.add_records(table.slice(), &plain)?;
        Ok((self, Vec::new()))
    }

    pub(super) fn add_recovered(
        mut self,
        slices: &[Slice],
        plain: &[Vec<u8>],
    ) -> Result<Self, RestoreError> {
        for (slice, plain) in slices.iter().zip(plain) {
            self.add_slice(slice, plain)?;
        }
        Ok(self)
    }

    fn add_slice(&mut self, slice: &Slice, plain: &[u8]) -> Result<(), RestoreError> {
        self.count_slice(slice);
        self.add_records(slice, plain)
    }

    /// Several partitions may read a slice, and one counts it.
    fn count_slice(&mut self, slice: &Slice) {
        if self.partition.contains(&slice.info.start_key) {
            self.report.slices += 1;
            self.report.plain_bytes += slice.info.length;
        }
    }

    fn add_records(&mut self, slice: &Slice, plain: &[u8]) -> Result<(), RestoreError> {
        // The bounds were proven with the slice.
        let [first, last] = [&slice.info.start_key, &slice.info.end_key];
        let is_inside = self.partition.contains(first) && self.partition.contains(last);
        for record in RecordIter::new(plain) {
            let (key, value) = record.map_err(|e| Damage::new(&slice.object, e))?;
            if !is_inside && !self.partition.contains(key) {
                continue;
            }
            // A deletion. Only tables have some beside what was put, and all they delete is what rollbacks left.
            if value.is_empty() && is_table(&slice.object) {
                self.report.read += 1;
                let filtered = &mut self.report.filtered;
                match slice.cf {
                    Cf::Write => filtered.lock_or_rollback += 1,
                    Cf::Default => filtered.unreferenced_value += 1,
                }
                continue;
            }
            self.add_record(slice.cf, key, value, &slice.object)?;
        }
        Ok(())
    }

    /// Adds a record of the partition that `object` has.
    pub fn add_record(
        &mut self,
        cf: Cf,
        key: &[u8],
        value: &[u8],
        object: &str,
    ) -> Result<(), RestoreError> {
        self.report.read += 1;
        let mut keep = Keep {
            sorters: &mut self.sorters,
            observer: self.observer.as_ref(),
            changed: self.changed.as_mut(),
        };
        let filtered = &mut self.report.filtered;
        match self.filter.apply(cf, key, value, &mut keep, filtered) {
            Ok(()) => Ok(()),
            Err(FilterError::Sink(error)) => Err(error.into()),
            Err(FilterError::Malformed(what)) => Err(Damage::new(object, what).into()),
        }
    }

    pub(super) fn finish(mut self) -> Result<(SortedRecords, Report), RestoreError> {
        let records = SortedRecords {
            default: self.sorters.default.finish()?,
            write: self.sorters.write.finish()?,
        };
        self.report.duplicates += records.default.duplicates().values;
        self.report.duplicates += records.write.duplicates().values;
        Ok((records, self.report))
    }
}

/// The state of the pass over the files of one partition.
pub(super) struct FirstRead {
    pub(super) changed: KeyHashes,
    /// The time of the snapshot.
    pub(super) ts: Ts,
    /// One for each file that was read.
    pub(super) tables: Vec<TableSummary>,
}

impl FirstRead {
    /// Summarizes the next file, and adds its old versions to `selection`.
    pub fn add_table(
        &mut self,
        selection: &mut Selection,
        table: &dyn SstTable,
        cf: Cf,
        file: &File,
        object: &str,
    ) -> Result<(), RestoreError> {
        let (watched_keys, mut pushed) = (selection.watched_keys, Ok(()));
        let select = |key: &[u8], value: &[u8], pair: &ScanDigest| {
            if let Some(observer) = &selection.observer {
                observer(cf, key, value);
            }
            if pushed.is_ok() && self.changed.contains(encoded(key)) {
                pushed = match cf {
                    Cf::Write => selection.sorters.write.push(key, Tag::Reference, value),
                    Cf::Default => selection.push_old_value(key, pair),
                };
            }
        };
        let summary = read_checked(table, cf, file, self.ts, watched_keys, select)
            .map_err(|error| unreadable(object, &error))?
            .map_err(|what| Damage::new(object, what))?;
        pushed?;
        self.tables.push(summary);
        Ok(())
    }
}
