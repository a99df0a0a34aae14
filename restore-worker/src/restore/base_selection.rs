//! Adds the records in a file of a snapshot to a partition.

use std::path::PathBuf;

use pitr_archive::damage::Damage;
use pitr_format::{Cf, EncodedRange, Ts};
use pitr_proto::backup::File;

use crate::base::Base;
use crate::filter::Filter;
use crate::partition::file_keys::keys_of;
use crate::restore::base_files::{Sums, cf_of, unreadable};
use crate::restore::error::{RestoreError, lost};
use crate::restore::options::RestoreOptions;
use crate::restore::selection::Selection;
use crate::sst::traits::SstTable;

impl Selection {
    /// Adds what a [downloaded](download) file has of the partition, and removes it.
    pub(super) async fn add_file(
        self,
        base: &Base,
        file: &File,
        path: PathBuf,
        options: &RestoreOptions,
    ) -> Result<Self, RestoreError> {
        let (tables, object, file) = (base.tables.clone(), base.path_of(file), file.clone());
        let filter = self.filter_of(base);
        let added = options.env.unblock(move || {
            let table = tables
                .reader
                .open(&path, &path.with_extension("open"))
                .map_err(|error| unreadable(&object, &error))?;
            let selection = self.add_table(table.as_ref(), &file, &object, filter);
            // The directory goes with the partition.
            let _ = std::fs::remove_file(&path);
            selection
        });
        added.await.map_err(lost)?
    }

    /// Everything in a snapshot was visible at its ts; the window of the log does not apply to it.
    pub(super) fn filter_of(&self, base: &Base) -> Filter {
        let ranges = if self.filter.ranges.is_empty() {
            &base.ranges
        } else {
            &self.filter.ranges
        };
        Filter {
            start: Ts::ZERO,
            shift: Ts::ZERO,
            restored: base.ts,
            ranges: ranges.clone(),
            rewrite: self.filter.rewrite.clone(),
        }
    }

    fn add_table(
        mut self,
        table: &dyn SstTable,
        file: &File,
        object: &str,
        filter: Filter,
    ) -> Result<Self, RestoreError> {
        let (cf, keys) = (cf_of(file, object)?, keys_of(file));
        // Several partitions may read it, and one counts it.
        if self.partition.contains(&keys.start) {
            self.report.slices += 1;
            self.report.plain_bytes += file.size;
        }
        self.report.requests += 1;
        self.report.stored_bytes += file.size;
        if let Some(mut first_read) = self.first_read.take() {
            first_read.add_table(&mut self, table, cf, file, object)?;
            self.first_read = Some(first_read);
            return Ok(self);
        }
        let of_log = std::mem::replace(&mut self.filter, filter);
        let (mut sums, mut added) = (Sums::default(), Ok(()));
        let seen = table.visit(&mut |key, value| {
            added = self.add_entry(cf, (key, value), &keys, object, &mut sums);
            added.is_ok()
        });
        seen.map_err(|error| unreadable(object, &error))?;
        added?;
        sums.compare(file)
            .map_err(|what| Damage::new(object, what))?;
        self.has_fences |= sums.has_fences;
        self.filter = of_log;
        Ok(self)
    }

    /// Counts an entry as it is in the file, and keeps it if it is one of this partition.
    fn add_entry(
        &mut self,
        cf: Cf,
        (data_key, value): (&[u8], &[u8]),
        keys: &EncodedRange,
        object: &str,
        sums: &mut Sums,
    ) -> Result<(), RestoreError> {
        let key = sums
            .add_entry(cf, data_key, value)
            .map_err(|what| Damage::new(object, what))?;
        if !keys.contains(key) {
            let what = format!(
                "the key {} lies outside of what its metadata says",
                hex::encode_upper(key)
            );
            return Err(Damage::new(object, what).into());
        }
        if self.partition.contains(key) {
            if cf == Cf::Write && self.watched_keys.is_some_and(|is_watched| is_watched(key)) {
                self.watched.push(key, value);
            }
            self.add_record(cf, key, value, object)?;
        }
        Ok(())
    }
}
