//! Checks an archive byte by byte: every slice of every `.meta` is read, decompressed and
//! compared with its digests, counts and bounds. Metas are read from their own objects, and their copies in the
//! [index](crate::meta_index) are compared with them. [Tables](crate::compacted) that have a part of the log are read too, and
//! [sorted parts](crate::sorted). Works without `backupmeta` and `.ts` (as TiKV alone leaves an archive) and says so.

mod completeness;
mod report;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use pitr_format::digest::Crc64Xor;
use pitr_format::record::RecordIter;
use pitr_format::slice::check_record;
use pitr_format::{Class, EncodedRange};
use pitr_proto::backup::FileType;
use pitr_storage::{ObjectInfo, StorageError};

use crate::compacted::{CompactedLog, FoundTable, Table};
use crate::damage::Damage;
use crate::fetch::{FetchError, fetch, open_slice};
use crate::meta_index::compare::Copies;
use crate::open::{Archive, ArchiveError, MetaWalk};
use crate::plaintext;
use crate::slices::{Read, ReadLimits, Slice, coalesce};
use crate::sorted::parts;
use crate::truncation::expired_logs;
pub use report::VerifyReport;

/// Bounds of a check.
#[derive(Clone, Debug)]
pub struct VerifyOptions {
    /// Requests at once; each takes up to 8 MiB (or one slice) and one slice's plaintext.
    pub fetches: usize,
    /// Largest plaintext of one slice that is accepted.
    pub max_slice_bytes: u64,
    /// Attempts of one read.
    pub attempts: u32,
}

impl Default for VerifyOptions {
    fn default() -> Self {
        VerifyOptions {
            fetches: 4,
            max_slice_bytes: 1 << 30,
            attempts: 5,
        }
    }
}

/// Why a check could not be done; damage is not an error but a finding.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A worker ended early.
    #[error("a worker of the check ended early: {0}")]
    Worker(String),
}

impl VerifyError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            VerifyError::Storage(e) => e.class(),
            VerifyError::Worker(_) => Class::Permanent,
        }
    }
}

/// Checks every object of the log, and that a restore to its end lacks none.
pub async fn verify(
    archive: &Archive,
    options: &VerifyOptions,
) -> Result<VerifyReport, VerifyError> {
    let mut report = verify_objects(archive, options, &|_, _| ()).await?;
    if report.is_sound() {
        match completeness::find_gaps(archive, &mut report).await {
            Ok(()) => {}
            Err(ArchiveError::Storage(error)) => return Err(error.into()),
            Err(ArchiveError::Damage(damage)) => report.problems.push(damage),
            Err(ArchiveError::NotALog { uri, error }) => {
                report.problems.push(Damage::new(uri, error))
            }
        }
    }
    Ok(report)
}

/// Checks the objects that exist, meta by meta: in memory are the names of all log objects, and the slices of
/// the metas at hand. `progress` gets the bytes of the log that were checked so far, and their total.
pub async fn verify_objects(
    archive: &Archive,
    options: &VerifyOptions,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<VerifyReport, VerifyError> {
    // Listed first, so that the logs of every meta that is walked over are there by now.
    let walk = archive.walk().await?;
    let (storage, env) = (archive.storage(), archive.env());
    let mut compacted = CompactedLog::read(storage.as_ref(), env.clock.as_ref(), |_| true).await?;
    let (tables, lists) = (
        std::mem::take(&mut compacted.tables),
        std::mem::take(&mut compacted.damage),
    );
    let copies = Copies::open(storage, env, &archive.info).await?;
    let (logs, total_bytes) = list_logs(archive).await?;
    let mut check = Check {
        walk,
        copies,
        logs,
        missing: BTreeSet::new(),
        compacted,
        tables: tables.len() as u64,
        waiting: VecDeque::new(),
        report: VerifyReport {
            warnings: archive.info.warnings(),
            ..VerifyReport::default()
        },
    };
    let mut newest_plaintext = None;
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < options.fetches.max(1) {
            let Some(read) = check.next_read().await? else {
                break;
            };
            newest_plaintext = newest_plaintext.max(plaintext::newest(&read.slices));
            running.push(check_read(archive, read, options));
        }
        match running.try_next().await? {
            Some(found) => check.report.add(found),
            None => break,
        }
        progress(check.report.bytes, total_bytes);
    }
    drop(running);
    if let Some(file) = newest_plaintext.filter(|_| archive.catalog().key_ring.is_some()) {
        check.report.warnings.push(format!(
            "the archive is encrypted, but its log contains plaintext up to TSO {}, most recently in {}. Unless encryption was \
             enabled after that, a writer ignored the key: run `tikv-pitr check`",
            file.max_ts, file.object
        ));
    }
    let lists = lists.into_iter().map(|(damage, _)| damage);
    check.report.problems.extend(lists);
    check_tables(archive, tables, options, &mut check.report).await?;
    let damaged_parts = check_sorted_parts(archive, options).await?;
    check.report.warnings.extend(damaged_parts);
    let mut report = check.finish();
    if !report.is_sound() {
        if let Ok(expired) = expired_logs(archive).await {
            if !expired.is_empty() {
                report
                    .problems
                    .retain(|damage| !expired.contains(&damage.object));
                report.warnings.push(
            "a truncation has not finished; run `tikv-pitr log truncate` again to delete the rest"
                .to_owned(),
        );
            }
        }
    }
    Ok(report)
}

/// Reads the sorted parts of the log, and says what is wrong with them. The log has the same records.
async fn check_sorted_parts(
    archive: &Archive,
    options: &VerifyOptions,
) -> Result<Vec<String>, VerifyError> {
    let mut warnings = Vec::new();
    for (_, part) in parts::list(archive.storage().as_ref()).await? {
        match read_sorted_part(archive, &part, options).await {
            Ok(()) => {}
            // A sidecar removes parts that it has joined, and those of a truncated log.
            Err(Unread::Damaged(_)) if archive.storage().head(&part.path).await?.is_none() => {}
            Err(Unread::Damaged(damage)) => warnings.push(format!(
                "{} is damaged: {}. Restores read the log instead of this sorted part; delete it, and `log compact` \
                 creates a new one",
                part.path, damage.what
            )),
            Err(Unread::Failed(error)) => return Err(error),
        }
    }
    Ok(warnings)
}

async fn read_sorted_part(
    archive: &Archive,
    part: &ObjectInfo,
    options: &VerifyOptions,
) -> Result<(), Unread> {
    let (slices, _) = parts::read_slices(archive.storage().as_ref(), part).await?;
    let reads = coalesce(slices, &ReadLimits::default()).map_err(Unread::Damaged)?;
    let checks = reads
        .into_iter()
        .map(|read| check_read(archive, read, options));
    let checks: Vec<_> = checks.collect();
    let mut checks = futures::stream::iter(checks).buffer_unordered(options.fetches.max(1));
    while let Some(found) = checks.try_next().await.map_err(Unread::Failed)? {
        if let Some(damage) = found.problems.into_iter().next() {
            return Err(Unread::Damaged(damage));
        }
    }
    Ok(())
}

/// Checks the tables that have records which are no longer in the log.
async fn check_tables(
    archive: &Archive,
    tables: Vec<FoundTable>,
    options: &VerifyOptions,
    report: &mut VerifyReport,
) -> Result<(), VerifyError> {
    let mut whole = Vec::new();
    for table in tables {
        match table.damage {
            Some(damage) => report.problems.push(damage),
            None => whole.push(table.slice),
        }
    }
    let checks = whole
        .iter()
        .map(|table| check_table(archive, table, options));
    let checks: Vec<_> = checks.collect();
    let mut checks = futures::stream::iter(checks).buffer_unordered(options.fetches.max(1));
    while let Some(found) = checks.try_next().await? {
        report.add(found);
    }
    Ok(())
}

async fn check_table(
    archive: &Archive,
    slice: &Slice,
    options: &VerifyOptions,
) -> Result<VerifyReport, VerifyError> {
    let mut found = VerifyReport::default();
    match read_table(archive, slice, options, &mut found).await {
        Ok(()) => found.slices += 1,
        Err(Unread::Damaged(damage)) => found.problems.push(damage),
        Err(Unread::Failed(error)) => return Err(error),
    }
    Ok(found)
}

/// Why a table or a sorted part was not read to its end.
enum Unread {
    Damaged(Damage),
    Failed(VerifyError),
}

impl From<FetchError> for Unread {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(damage) => Unread::Damaged(damage),
            FetchError::Storage(error) => Unread::Failed(error.into()),
        }
    }
}

/// Reads every record of a table, and compares their number and checksum with what is listed.
async fn read_table(
    archive: &Archive,
    slice: &Slice,
    options: &VerifyOptions,
    found: &mut VerifyReport,
) -> Result<(), Unread> {
    let (storage, env) = (archive.storage().as_ref(), archive.env());
    let clock = env.clock.as_ref();
    let table = Arc::new(Table::open(storage, clock, slice, options.attempts).await?);
    let mut sum = Crc64Xor::default();
    for part in table.parts(&EncodedRange::ALL) {
        let bytes = table.fetch(storage, clock, &part, options.attempts).await?;
        found.bytes += bytes.len() as u64;
        let table = table.clone();
        let reading = env.unblock(move || {
            let mut records = 0;
            let read = table.for_each(&part, &bytes, |key, value| {
                sum.add(key, value);
                records += 1;
                Ok(())
            });
            read.map(|()| (sum, records))
        });
        let read = reading
            .await
            .map_err(|error| Unread::Failed(VerifyError::Worker(error.to_string())))?;
        let (added, records) = read.map_err(Unread::Damaged)?;
        (sum, found.records) = (added, found.records + records);
    }
    if sum.get() == slice.info.crc64xor {
        return Ok(());
    }
    let what = "the checksum of its records is wrong";
    Err(Unread::Damaged(Damage::new(&slice.object, what)))
}

/// A log object that a meta refers to or not.
type Referenced = bool;

/// The log files, and their total size.
async fn list_logs(archive: &Archive) -> Result<(BTreeMap<String, Referenced>, u64), StorageError> {
    let mut logs = archive.storage().list("v1/").await?;
    logs.retain(|object| object.path.ends_with(".log"));
    let bytes = logs.iter().map(|log| log.size).sum();
    Ok((
        logs.into_iter().map(|log| (log.path, false)).collect(),
        bytes,
    ))
}

struct Check {
    walk: MetaWalk,
    copies: Copies,
    logs: BTreeMap<String, Referenced>,
    missing: BTreeSet<String>,
    compacted: CompactedLog,
    /// How many tables have a part of the log.
    tables: u64,
    /// Of the meta that was read last.
    waiting: VecDeque<Read>,
    report: VerifyReport,
}

impl Check {
    async fn next_read(&mut self) -> Result<Option<Read>, StorageError> {
        loop {
            if let Some(read) = self.waiting.pop_front() {
                return Ok(Some(read));
            }
            let Some((meta, original)) = self.walk.next_original().await? else {
                return Ok(None);
            };
            if let Some(original) = original {
                let difference = self.copies.compare(&meta.path, &original).await;
                if difference.is_some() || original.lacks_note {
                    self.report.suspect_metas.push(meta.path.clone());
                }
                self.report.warnings.extend(difference);
            }
            self.report.metas += 1;
            let reads = meta.content.and_then(|content| {
                let present = content.slices.into_iter().filter(|s| self.is_there(s));
                coalesce(present.collect(), &ReadLimits::default())
            });
            match reads {
                Ok(reads) => self.waiting.extend(reads),
                Err(damage) => self.report.problems.push(damage),
            }
        }
    }

    fn is_there(&mut self, slice: &Slice) -> bool {
        let object = &slice.object;
        if let Some(referenced) = self.logs.get_mut(object) {
            *referenced = true;
            return true;
        }
        if !self.missing.contains(object) && !self.compacted.has(slice) {
            self.missing.insert(object.to_owned());
        }
        false
    }

    fn finish(self) -> VerifyReport {
        let mut report = self.report;
        let referenced = self.logs.values().filter(|referenced| **referenced).count();
        report.objects = (referenced + self.missing.len()) as u64 + self.tables;
        let unreferenced = self.logs.into_iter().filter(|(_, referenced)| !referenced);
        report.unreferenced = unreferenced.map(|(path, _)| path).collect();
        let missing = self.missing.into_iter();
        let missing = missing.map(|path| Damage::new(path, "the object is missing"));
        report.problems.extend(missing);
        report.problems.sort();
        report.problems.dedup();
        report
    }
}

/// Reads one request; when it fails as a whole, slice by slice, so that each is judged alone.
async fn check_read(
    archive: &Archive,
    read: Read,
    options: &VerifyOptions,
) -> Result<VerifyReport, VerifyError> {
    let (storage, env) = (archive.storage().as_ref(), archive.env());
    match fetch(storage, env.clock.as_ref(), &read, options.attempts).await {
        Ok(bytes) => {
            let max = options.max_slice_bytes;
            let read = Arc::new(read);
            let checked = env.unblock(move || check_slices(&read, &bytes, max)).await;
            checked.map_err(|e| VerifyError::Worker(e.to_string()))
        }
        Err(FetchError::Storage(e)) => Err(e.into()),
        Err(FetchError::Damage(damage)) if read.slices.len() == 1 => Ok(VerifyReport {
            problems: vec![damage],
            ..VerifyReport::default()
        }),
        Err(FetchError::Damage(_)) => {
            let mut all = VerifyReport::default();
            for slice in read.slices {
                let from = slice.info.range_offset;
                let range = read
                    .range
                    .as_ref()
                    .map(|_| from..from + slice.info.range_length);
                let alone = Read {
                    object: slice.object.clone(),
                    range,
                    slices: vec![slice],
                };
                let found = Box::pin(check_read(archive, alone, options)).await?;
                all.add(found);
            }
            Ok(all)
        }
    }
}

fn check_slices(read: &Read, bytes: &[u8], max_plain: u64) -> VerifyReport {
    let mut found = VerifyReport {
        bytes: bytes.len() as u64,
        ..VerifyReport::default()
    };
    for slice in &read.slices {
        match open_slice(read, slice, bytes, max_plain)
            .and_then(|plain| decode_records(slice, &plain))
        {
            Ok(records) => {
                found.slices += 1;
                found.records += records;
            }
            Err(damage) => found.problems.push(damage),
        }
    }
    found
}

/// Returns the number of records. A slice with correct digests may still contain what no restore can decode.
fn decode_records(slice: &Slice, plain: &[u8]) -> Result<u64, Damage> {
    let is_restored = slice.info.r#type() != FileType::Delete;
    let mut count = 0;
    for (key, value) in RecordIter::new(plain).flatten() {
        if is_restored {
            check_record(slice.cf, key, value).map_err(|error| {
                let offset = slice.info.range_offset;
                Damage::new(
                    &slice.object,
                    format!("slice at offset {offset}, record {count}: {error}"),
                )
            })?;
        }
        count += 1;
    }
    Ok(count)
}
