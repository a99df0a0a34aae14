//! Reads files of a snapshot once, and adds them to its [summary](KnownFiles).

use pitr_format::digest::{RecordDigest, ScanDigest};
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, Ts};
use pitr_proto::backup::File;

use super::base_files::{TableSums, compare, read_file, scratch_of, sums_of};
use super::changed_keys::encoded;
use super::checked_files::{CheckedFiles, FilesVersion, current_version};
use super::file_groups::FileGroup;
use super::known_files::{KeyFilter, KnownFiles, WatchedRecords};
use crate::base::Base;
use crate::partition::file_keys::keys_of;
use crate::restore::error::RestoreError;
use crate::restore::known_files::TableSummary;
use crate::restore::options::RestoreOptions;
use crate::sst::traits::{SstError, SstTable};

/// Reads a file of a new snapshot, for [`KnownFiles::add_summarized`].
pub fn summarize_table(
    table: &dyn SstTable,
    cf: Cf,
    watched_keys: KeyFilter,
) -> Result<TableSummary, String> {
    read_table(table, cf, Some(watched_keys), |_| true, |_, _, _| ())
        .map_err(|error| error.to_string())?
}

/// Reads a file of the snapshot at `ts`, shows its entries as [`sums_of`] does, and compares it with its metadata. The inner error is
/// damage.
pub(super) fn read_checked(
    table: &dyn SstTable,
    cf: Cf,
    file: &File,
    ts: Ts,
    watched_keys: Option<KeyFilter>,
    see: impl FnMut(&[u8], &[u8], &ScanDigest),
) -> Result<Result<TableSummary, String>, SstError> {
    let keys = keys_of(file);
    let is_in_bounds = |key: &[u8]| {
        keys.contains(key) && split_versioned(key).is_ok_and(|(_, version)| version <= ts)
    };
    let read = read_table(table, cf, watched_keys, is_in_bounds, see)?;
    Ok(read.and_then(|summary| {
        let sums = &summary.sums;
        let expected = (file.total_kvs, file.total_bytes, file.crc64xor);
        compare((sums.values, sums.bytes, sums.crc64xor), expected)?;
        Ok(summary)
    }))
}

/// Two files of one column family may have versions of the same key, so only such a group can be summarized.
pub(super) fn has_one_write_file<'a>(group: impl Iterator<Item = &'a File>) -> bool {
    let is_write = |file: &&File| Cf::parse(&file.cf) == Some(Cf::Write);
    group.filter(is_write).count() == 1
}

/// The inner error is damage.
fn read_table(
    table: &dyn SstTable,
    cf: Cf,
    watched_keys: Option<KeyFilter>,
    is_in_bounds: impl Fn(&[u8]) -> bool,
    mut see: impl FnMut(&[u8], &[u8], &ScanDigest),
) -> Result<Result<TableSummary, String>, SstError> {
    let mut watched = watched_keys.map_or(WatchedRecords::UNKNOWN, |_| WatchedRecords::EMPTY);
    let [mut records, mut referenced, mut values] = [RecordDigest::default(); 3];
    let (mut is_plain, mut previous) = (true, Vec::new());
    let mut first_key = None;
    let sums = sums_of(table, cf, |key, value, pair| {
        see(key, value, pair);
        records.add(cf, key, value);
        is_plain &= is_in_bounds(key) && encoded(key) != previous;
        encoded(key).clone_into(&mut previous);
        if cf == Cf::Default {
            return values.add(Cf::Default, encoded(key), &key[previous.len()..]);
        }
        if first_key.is_none() {
            first_key = decode_prefix(key).ok().map(|(user_key, _)| user_key);
        }
        let Ok(write) = WriteView::parse(value) else {
            return;
        };
        is_plain &=
            write.kind == WriteType::Put && write.gc_fence.is_none() && !write.overlapped_rollback;
        if write.short_value.is_none() {
            let version = (!write.start_ts.get()).to_be_bytes();
            referenced.add(Cf::Default, encoded(key), &version);
        }
        if watched_keys.is_some_and(|is_watched| is_watched(key)) {
            watched.push(key, value);
        }
    })?;
    Ok(sums.map(|sums| TableSummary {
        sums: TableSums { records, ..sums },
        watched,
        referenced,
        values,
        is_plain,
        first_key,
    }))
}

/// The files for which `known` has no complete entry, in groups that [`summarize`] takes.
pub fn unsummarized(files: &[File], known: &KnownFiles) -> Vec<Vec<File>> {
    let files: Vec<_> = files.iter().collect();
    let groups = FileGroup::of(&files).into_iter();
    groups
        .filter(|group| !known.is_complete(group))
        .map(|group| group.files().cloned().collect())
        .collect()
}

/// Checks a group of files as [`check_base`](crate::restore::base_files::check_base) does, one at a time, and adds it to `known`. A group with unusual records
/// is not added, so restores continue to read it.
pub async fn summarize(
    base: &Base,
    group: &[File],
    known: &KnownFiles,
    options: &RestoreOptions,
) -> Result<(), RestoreError> {
    let tables = read_group(base, group, known, options).await?;
    add_group(known, group, &tables, None);
    Ok(())
}

/// Like [`summarize`], and also records which versions of the objects were checked. This costs two listings for each file.
pub async fn summarize_with_version(
    base: &Base,
    group: &[File],
    known: &KnownFiles,
    options: &RestoreOptions,
) -> Result<(), RestoreError> {
    let before = current_version(base, Vec::from_iter(group)).await;
    let tables = read_group(base, group, known, options).await?;
    let after = current_version(base, Vec::from_iter(group)).await;
    add_group(known, group, &tables, before.filter(|_| before == after));
    Ok(())
}

async fn read_group(
    base: &Base,
    group: &[File],
    known: &KnownFiles,
    options: &RestoreOptions,
) -> Result<Vec<TableSummary>, RestoreError> {
    let scratch = scratch_of(options)?;
    let mut tables = Vec::new();
    for file in group {
        let (watched_keys, metadata, ts) = (known.watched_keys(), file.clone(), base.ts);
        let read = move |table: &dyn SstTable, cf| {
            read_checked(table, cf, &metadata, ts, watched_keys, |_, _, _| ())
        };
        tables.push(read_file(base, file, options, scratch.path(), read).await?);
    }
    Ok(tables)
}

fn add_group(
    known: &KnownFiles,
    group: &[File],
    tables: &[TableSummary],
    version: Option<FilesVersion>,
) {
    let content = TableSummary::join(tables).filter(|_| has_one_write_file(group.iter()));
    let Some(mut content) = content else {
        return;
    };
    let first_key = tables.iter().find_map(|table| table.first_key.clone());
    content.checked = version
        .zip(first_key)
        .map(|(version, first_key)| CheckedFiles { version, first_key });
    known.add_files(group, content);
}
