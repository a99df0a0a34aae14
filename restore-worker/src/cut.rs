//! Sorted records to SST files per target region: the join of values with the write records that
//! refer to them, and the cut at region bounds and at size limits.
//!
//! Both column families are walked together, user key by user key, so that a [`Batch`] holds
//! everything of its keys and can be ingested alone: its values first, then its write records.
//! A batch remembers where it began, so that it can be cut again for other regions.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use pitr_archive::merge::{EntryRef, MergeStream, Position, SortError, Sorted, Tag};
use pitr_env::Random;
use pitr_format::digest::{RecordDigest, RecordHash, ScanDigest};
use pitr_format::key::{TS_LEN, decode_prefix, split_versioned};
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, Class, EncodedRange, Ts};

use crate::expect::Expected;
use crate::regions::RegionTable;
use crate::sst::{SstError, SstFactory, SstFile, SstWriter};
use crate::target::TargetRegion;

/// Why records cannot become SST files.
#[derive(Debug, thiserror::Error)]
pub enum CutError {
    /// A kept write record refers to a value that the archive does not hold.
    #[error(
        "damaged archive: key {user_key}: the value written at {start_ts} is missing although a \
         write record refers to it; run `verify data` on the archive"
    )]
    MissingValue {
        /// User key, hex.
        user_key: String,
        /// Start ts of the transaction.
        start_ts: u64,
    },
    /// The archive holds two different records of one versioned key.
    #[error(
        "damaged archive: key {user_key} at {ts} has two different {cf} records; the archive mixes \
         the logs of different clusters or was changed"
    )]
    Conflict {
        /// Column family.
        cf: Cf,
        /// User key, hex.
        user_key: String,
        /// Commit ts or start ts.
        ts: u64,
    },
    /// The target's regions do not cover a key.
    #[error("no region of the target covers key {key}")]
    NoRegion {
        /// Encoded key, hex.
        key: String,
    },
    /// Temporary directory.
    #[error(transparent)]
    Sort(#[from] SortError),
    /// SST writer.
    #[error(transparent)]
    Sst(#[from] SstError),
}

impl CutError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        match self {
            CutError::NoRegion { .. } => Class::Refresh,
            CutError::Sort(e) => e.class(),
            CutError::Sst(e) => e.class(),
            CutError::MissingValue { .. } | CutError::Conflict { .. } => Class::Permanent,
        }
    }

    /// Whether the archive is at fault, not the target or the disk.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            CutError::MissingValue { .. } | CutError::Conflict { .. }
        )
    }
}

/// Which versions of a key are restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Versions {
    /// All that the archive has, so that the target can be read at earlier times too.
    #[default]
    All,
    /// The newest one, if the key has a value then.
    Newest,
}

/// Sorted records of a restore.
pub struct SortedRecords {
    /// Values. A reference is an old version in a snapshot that was not read as a whole: the digest of what readers saw.
    pub default: Sorted,
    /// Write records, and such references to them.
    pub write: Sorted,
}

/// Where and how large files are.
#[derive(Clone)]
pub struct CutOptions {
    /// Makes the files.
    pub factory: Arc<dyn SstFactory>,
    /// Names them.
    pub random: Arc<dyn Random>,
    /// Directory of the files.
    pub dir: PathBuf,
    /// Bytes of keys and values after which a file ends.
    pub sst_bytes: u64,
    /// Bytes of keys and values of both column families after which a batch ends; a single user
    /// key is never divided between batches.
    pub batch_bytes: u64,
}

/// What passed the cutter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CutTally {
    /// Records written to files.
    pub records: u64,
    /// Values that no kept write record refers to.
    pub unreferenced: u64,
    /// Digest of the records written.
    pub digest: RecordDigest,
    /// Digest of what a reader of the records must see at the restored ts.
    pub expected_scan: ScanDigest,
}

/// Records of a snapshot that a cutter does not write, because the target takes them from the snapshot itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchedRecords {
    /// How many.
    pub records: u64,
    /// Their digest.
    pub digest: RecordDigest,
}

/// Files of one region, and from where they can be cut again.
#[derive(Debug)]
pub struct Batch {
    /// The region whose bounds the files keep.
    pub region: TargetRegion,
    /// Files of `default` before files of `write`. None if the target takes all records of these keys from a snapshot.
    pub ssts: Vec<SstFile>,
    /// First encoded key.
    pub first: Vec<u8>,
    /// Last encoded key.
    pub last: Vec<u8>,
    start: (Position, Position),
}

impl Batch {
    /// The encoded keys of the batch.
    pub fn range(&self) -> EncodedRange {
        let mut end = self.last.clone();
        end.push(0);
        EncodedRange::new(self.first.clone(), end)
    }
}

/// Walks the sorted records once.
pub struct Cutter<'a> {
    default: MergeStream<'a>,
    write: MergeStream<'a>,
    options: CutOptions,
    last_key: Option<Vec<u8>>,
    versions: Versions,
    /// Write records that were left out because of newer ones.
    superseded: u64,
    /// The target takes what was committed up to here from a snapshot.
    fetched_until: Ts,
    fetched: FetchedRecords,
    /// Start ts of the values that write records of the present key refer to, and whether the target fetches them.
    referenced: Vec<(Ts, bool)>,
    /// The present encoded key, and which streams have it.
    key: Vec<u8>,
    has_values: bool,
    has_writes: bool,
    expected: Expected,
    /// What readers no longer see of a snapshot that was not read as a whole.
    replaced: Expected,
    tally: CutTally,
    /// Encoded keys in ascending order, and the tally before each of them that was reached.
    marks: Vec<Bytes>,
    marked: Vec<CutTally>,
}

impl<'a> Cutter<'a> {
    /// From the first record to the last.
    pub fn new(records: &'a SortedRecords, options: CutOptions) -> Result<Self, CutError> {
        let (default, write) = (records.default.stream()?, records.write.stream()?);
        Ok(Cutter::of(default, write, options))
    }

    /// The keys of `batch` again.
    pub fn again(
        records: &'a SortedRecords,
        options: CutOptions,
        batch: &Batch,
    ) -> Result<Self, CutError> {
        let default = records.default.stream_from(&batch.start.0)?;
        let write = records.write.stream_from(&batch.start.1)?;
        Ok(Cutter {
            last_key: Some(batch.last.clone()),
            ..Cutter::of(default, write, options)
        })
    }

    fn of(default: MergeStream<'a>, write: MergeStream<'a>, options: CutOptions) -> Self {
        Cutter {
            default,
            write,
            options,
            last_key: None,
            versions: Versions::All,
            superseded: 0,
            fetched_until: Ts::ZERO,
            fetched: FetchedRecords::default(),
            referenced: Vec::new(),
            key: Vec::new(),
            has_values: false,
            has_writes: false,
            expected: Expected::default(),
            replaced: Expected::default(),
            tally: CutTally::default(),
            marks: Vec::new(),
            marked: Vec::new(),
        }
    }

    /// Writes only these versions. By default it is all of them.
    #[must_use]
    pub fn with_versions(self, versions: Versions) -> Self {
        Cutter { versions, ..self }
    }

    /// Does not write what was committed up to `until`: the target takes that from a snapshot. A later deletion that is the newest
    /// version of its key is written then, whatever the [`Versions`] are.
    #[must_use]
    pub fn with_fetched(self, until: Ts) -> Self {
        Cutter {
            fetched_until: until,
            ..self
        }
    }

    /// Whether the scan digest needs its SHA-256, which is the default.
    #[must_use]
    pub(crate) fn with_sha256(mut self, is_needed: bool) -> Self {
        if !is_needed {
            self.expected.omit_sha256();
        }
        self
    }

    /// Remembers what came before each of these encoded keys, which are in ascending order.
    #[must_use]
    pub fn with_marks(self, marks: Vec<Bytes>) -> Self {
        Cutter { marks, ..self }
    }

    /// At the end: what came before each mark, and everything.
    pub fn marked(mut self) -> Vec<CutTally> {
        let (end, _) = self.tally();
        self.marked.resize(self.marks.len() + 1, end);
        self.marked
    }

    /// Records so far that the target takes from a snapshot, and that its readers see.
    pub fn fetched(&self) -> FetchedRecords {
        self.fetched
    }

    /// Write records so far that were left out because of newer ones.
    pub fn superseded(&self) -> u64 {
        self.superseded
    }

    /// The next batch, or `None` at the end.
    pub fn next_batch(&mut self, regions: &RegionTable) -> Result<Option<Batch>, CutError> {
        let options = self.options.clone();
        while self.next_key() {
            let first = self.key.clone();
            let Some(region) = regions.find(&first) else {
                return Err(CutError::NoRegion {
                    key: hex::encode_upper(first),
                });
            };
            let start = (self.default.position(), self.write.position());
            let region = region.clone();
            let mut files = Files::new(&options);
            let mut last = Vec::new();
            let end = region.range.end.clone();
            // It has the first key, and the others follow in order.
            while (end.is_empty() || self.key[..] < end[..])
                && files.raw_bytes < options.batch_bytes
            {
                self.take_key(&mut files)?;
                last.clone_from(&self.key);
                if !self.next_key() {
                    break;
                }
            }
            let has_records = files.raw_bytes > 0;
            let ssts = files.finish()?;
            if has_records {
                return Ok(Some(Batch {
                    region,
                    ssts,
                    first,
                    last,
                    start,
                }));
            }
        }
        Ok(None)
    }

    /// Counts so far, and the duplicates that the two streams met: values, write records.
    pub fn tally(&self) -> (CutTally, u64) {
        let duplicates = self.default.duplicates().values + self.write.duplicates().values;
        let tally = CutTally {
            expected_scan: self.expected.digest().without(&self.replaced.digest()),
            ..self.tally
        };
        (tally, duplicates)
    }

    /// Makes the smallest encoded key that either stream has next the present one; false at the
    /// end, and behind the last key wanted.
    fn next_key(&mut self) -> bool {
        let [default, write] =
            [&self.default, &self.write].map(|s| s.peek().map(|e| encoded(e.key)));
        let (key, order) = match (default, write) {
            (Some(default), Some(write)) => (default.min(write), default.cmp(write)),
            (Some(default), None) => (default, Ordering::Less),
            (None, Some(write)) => (write, Ordering::Greater),
            (None, None) => return false,
        };
        if self.last_key.as_deref().is_some_and(|last| key > last) {
            return false;
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        (self.has_values, self.has_writes) = (order.is_le(), order.is_ge());
        true
    }

    /// Everything of the present key.
    fn take_key(&mut self, files: &mut Files<'_>) -> Result<(), CutError> {
        while self
            .marks
            .get(self.marked.len())
            .is_some_and(|mark| mark[..] <= self.key[..])
        {
            let (before, _) = self.tally();
            self.marked.push(before);
        }
        self.expected.begin_key(None);
        self.replaced.begin_key(None);
        self.referenced.clear();
        if self.has_writes {
            self.take_writes(files)?;
        }
        if self.has_values || !self.referenced.is_empty() || self.replaced.awaited().is_some() {
            self.take_values(files)?;
        }
        Ok(())
    }

    /// Write records of the present key. Remembers the start ts of those whose values lie in the other column family.
    fn take_writes(&mut self, files: &mut Files<'_>) -> Result<(), CutError> {
        let mut is_newest = true;
        while let Some(entry) = self.write.peek() {
            // The filter has let only puts and deletions pass, which can be read.
            let write = WriteView::parse(entry.value).ok();
            let is_read = entry.tag == Tag::Value;
            if is_newest && is_read {
                self.expected
                    .begin_key(write.map(|write| (entry.key, write)));
            }
            let is_put = write.is_none_or(|write| write.kind == WriteType::Put);
            let ts = version(entry.key);
            let is_fetched = ts <= self.fetched_until;
            // Also if no old version was found. Otherwise a key that the search missed would come back, and the proof would expect it.
            let may_hide_fetched = !is_fetched && self.fetched_until > Ts::ZERO;
            if !is_read {
                // Without a newer version, readers still see it.
                let replaced = write.filter(|_| !is_newest);
                self.replaced
                    .begin_key(replaced.map(|write| (entry.key, write)));
            } else if self.versions == Versions::All || (is_newest && (is_put || may_hide_fetched))
            {
                let long = write.filter(|write| is_put && write.short_value.is_none());
                self.referenced
                    .extend(long.map(|write| (write.start_ts, is_fetched)));
                if is_fetched {
                    self.fetched.add(&mut self.tally, Cf::Write, entry, files);
                } else {
                    self.tally.put(Cf::Write, entry, files)?;
                }
            } else {
                self.superseded += 1;
            }
            is_newest = false;
            self.write.advance()?;
            match self.write.peek() {
                Some(next) if encoded(next.key) == self.key => {
                    if version(next.key) == ts {
                        return Err(conflict(Cf::Write, next.key));
                    }
                }
                _ => break,
            }
        }
        // As the values come. A transaction that began earlier may have committed later.
        self.referenced.sort_unstable_by(|a, b| b.cmp(a));
        self.referenced.dedup();
        Ok(())
    }

    /// Values of the present key that a write record refers to.
    fn take_values(&mut self, files: &mut Files<'_>) -> Result<(), CutError> {
        let referenced = std::mem::take(&mut self.referenced);
        let mut awaited = referenced.iter().copied().peekable();
        let mut is_same_key = self.has_values;
        // The value that was written last.
        let mut written = None;
        while is_same_key {
            let Some(entry) = self.default.peek() else {
                break;
            };
            let ts = version(entry.key);
            if entry.tag == Tag::Value {
                if written == Some(ts) {
                    return Err(conflict(Cf::Default, entry.key));
                }
                if awaited.peek().is_some_and(|(awaited, _)| ts < *awaited) {
                    break;
                }
                if let Some((_, is_fetched)) = awaited.next_if(|(awaited, _)| *awaited == ts) {
                    self.expected.value(entry.key, entry.value);
                    if is_fetched {
                        self.fetched.add(&mut self.tally, Cf::Default, entry, files);
                    } else {
                        self.tally.put(Cf::Default, entry, files)?;
                    }
                    written = Some(ts);
                } else {
                    self.tally.unreferenced += 1;
                }
            } else {
                self.replaced.known_value(entry.key, entry.value);
            }
            self.default.advance()?;
            let next = self.default.peek();
            is_same_key = next.is_some_and(|next| encoded(next.key) == self.key);
        }
        let missing = awaited.next().map(|(ts, _)| ts);
        if let Some(ts) = missing.or(self.replaced.awaited()) {
            let key = [&self.key[..], &(!ts.get()).to_be_bytes()].concat();
            let (user_key, start_ts) = shown(&key);
            return Err(CutError::MissingValue { user_key, start_ts });
        }
        self.referenced = referenced;
        Ok(())
    }
}

impl CutTally {
    /// Counts a record and writes it. One hash serves both ends of the proof: what was selected,
    /// and what the file holds.
    fn put(&mut self, cf: Cf, entry: EntryRef<'_>, files: &mut Files<'_>) -> Result<(), SstError> {
        let hash = RecordHash::of(cf, entry.key, entry.value);
        self.records += 1;
        self.digest.add_hash(hash);
        files.put(cf, entry, hash)
    }
}

impl FetchedRecords {
    /// Counts a record that is not written. Its bytes count for the size of a batch, so that a proof has small parts.
    fn add(&mut self, tally: &mut CutTally, cf: Cf, entry: EntryRef<'_>, files: &mut Files<'_>) {
        let hash = RecordHash::of(cf, entry.key, entry.value);
        tally.records += 1;
        tally.digest.add_hash(hash);
        self.records += 1;
        self.digest.add_hash(hash);
        files.raw_bytes += (entry.key.len() + entry.value.len()) as u64;
    }
}

/// The key without its ts. The filter let only keys pass that have one.
fn encoded(versioned: &[u8]) -> &[u8] {
    &versioned[..versioned.len().saturating_sub(TS_LEN)]
}

/// The ts of a versioned key.
fn version(versioned: &[u8]) -> Ts {
    let ts = versioned.last_chunk::<TS_LEN>().copied();
    Ts::new(!u64::from_be_bytes(ts.unwrap_or([0xFF; TS_LEN])))
}

fn conflict(cf: Cf, key: &[u8]) -> CutError {
    let (user_key, ts) = shown(key);
    CutError::Conflict { cf, user_key, ts }
}

/// User key in hex and ts.
fn shown(versioned: &[u8]) -> (String, u64) {
    let ts = split_versioned(versioned).map_or(0, |(_, ts)| ts.get());
    let user_key = decode_prefix(encoded(versioned))
        .map(|(key, _)| key)
        .unwrap_or_default();
    (hex::encode_upper(user_key), ts)
}

/// The open files of a batch, one per column family.
struct Files<'a> {
    options: &'a CutOptions,
    open: [Option<SstWriter<'a>>; 2],
    done: Vec<SstFile>,
    raw_bytes: u64,
}

impl<'a> Files<'a> {
    fn new(options: &'a CutOptions) -> Self {
        Files {
            options,
            open: [None, None],
            done: Vec::new(),
            raw_bytes: 0,
        }
    }

    fn put(&mut self, cf: Cf, entry: EntryRef<'_>, hash: RecordHash) -> Result<(), SstError> {
        let EntryRef { key, value, .. } = entry;
        let slot = &mut self.open[cf as usize];
        if slot.is_none() {
            let (factory, random) = (self.options.factory.as_ref(), self.options.random.as_ref());
            *slot = Some(SstWriter::create(factory, random, &self.options.dir, cf)?);
        }
        if let Some(writer) = slot {
            writer.put_hashed(key, value, hash)?;
            self.raw_bytes += (key.len() + value.len()) as u64;
        }
        if let Some(full) = slot.take_if(|writer| writer.raw_bytes() >= self.options.sst_bytes) {
            self.done.push(full.finish()?);
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<SstFile>, SstError> {
        for writer in self.open.iter_mut().filter_map(Option::take) {
            self.done.push(writer.finish()?);
        }
        self.done.sort_by_key(|file| file.cf);
        Ok(self.done)
    }
}
