//! Joins the sorted write records of a partition with their values, and selects the versions that are wanted.
//!
//! A [`Cutter`](crate::cut::Cutter) writes the selected records to SST files, and a
//! [`PartitionReader`](crate::reader::PartitionReader) passes them to a loop.

use std::cmp::Ordering;

use bytes::Bytes;
use pitr_archive::merge::{EntryRef, MergeStream, Position, Sorted, Tag};
use pitr_format::digest::{RecordDigest, RecordHash, ScanDigest};
use pitr_format::key::{TS_LEN, decode_prefix, split_versioned};
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, Ts};

use crate::cut_error::CutError;
use crate::expect::Expected;
use crate::sst::traits::SstError;

/// The versions of a key that a join selects.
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
    /// The values. If a snapshot was not read as a whole, a reference stands for each of its old versions, and
    /// holds the digest of what readers saw.
    pub default: Sorted,
    /// Write records, and such references to them.
    pub write: Sorted,
}

/// The counts and digests of a join.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Records that were selected.
    pub records: u64,
    /// Values that no kept write record refers to.
    pub unreferenced: u64,
    /// The digest of these records.
    pub digest: RecordDigest,
    /// Digest of what a reader of the records must see at the restored ts.
    pub expected_scan: ScanDigest,
}

/// Records of a snapshot that a join does not pass on, because the target takes them from the snapshot itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchedRecords {
    /// The number of records.
    pub records: u64,
    /// The digest of the records.
    pub digest: RecordDigest,
}

/// The positions in the values and in the write records at which a key begins.
pub(crate) type KeyPosition = (Position, Position);

/// Receives the records that a join selects: for each key the write records, newest first, and then their values.
pub(crate) trait RecordSink {
    fn put(&mut self, cf: Cf, entry: EntryRef<'_>, hash: RecordHash) -> Result<(), SstError>;

    /// Counts a record that the target takes from a snapshot.
    fn skip(&mut self, _entry: EntryRef<'_>) {}
}

/// Walks the sorted records once.
pub struct Join<'a> {
    default: MergeStream<'a>,
    write: MergeStream<'a>,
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
    /// The pairs that readers no longer see of a snapshot that was not read as a whole.
    replaced: Expected,
    tally: Tally,
    /// Encoded keys in ascending order, and the tally before each of them that was reached.
    marks: Vec<Bytes>,
    marked: Vec<Tally>,
}

impl<'a> Join<'a> {
    /// From the first record to the last.
    pub fn new(records: &'a SortedRecords) -> Result<Self, CutError> {
        let default = records.default.stream()?;
        let write = records.write.stream()?;
        Ok(Join::of(default, write))
    }

    /// From the key at `start` to the encoded key `last`.
    pub(crate) fn between(
        records: &'a SortedRecords,
        start: &KeyPosition,
        last: &[u8],
    ) -> Result<Self, CutError> {
        let default = records.default.stream_from(&start.0)?;
        let write = records.write.stream_from(&start.1)?;
        Ok(Join {
            last_key: Some(last.to_vec()),
            ..Join::of(default, write)
        })
    }

    fn of(default: MergeStream<'a>, write: MergeStream<'a>) -> Self {
        Join {
            default,
            write,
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
            tally: Tally::default(),
            marks: Vec::new(),
            marked: Vec::new(),
        }
    }

    /// Selects only these versions. By default, all are selected.
    #[must_use]
    pub fn with_versions(self, versions: Versions) -> Self {
        Join { versions, ..self }
    }

    /// Omits what was committed up to `until`, because the target takes that from a snapshot. A later deletion that
    /// is the newest version of its key is then selected, whatever the [`Versions`] are.
    #[must_use]
    pub fn with_fetched(self, until: Ts) -> Self {
        Join {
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
        Join { marks, ..self }
    }

    /// At the end: what came before each mark, and everything.
    pub fn marked(mut self) -> Vec<Tally> {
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

    /// Counts so far, and the duplicates that the two streams met: values, write records.
    pub fn tally(&self) -> (Tally, u64) {
        let duplicates = self.default.duplicates().values + self.write.duplicates().values;
        let tally = Tally {
            expected_scan: self.expected.digest().without(&self.replaced.digest()),
            ..self.tally
        };
        (tally, duplicates)
    }

    /// Makes the smallest encoded key that either stream has next the present one; false at the
    /// end, and behind the last key wanted.
    pub(crate) fn next_key(&mut self) -> bool {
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

    /// Returns the present encoded key.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns where the present key begins.
    pub(crate) fn position(&self) -> KeyPosition {
        (self.default.position(), self.write.position())
    }

    /// Passes the selected records of the present key to `sink`.
    pub(crate) fn take_key(&mut self, sink: &mut impl RecordSink) -> Result<(), CutError> {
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
            self.take_writes(sink)?;
        }
        if self.has_values || !self.referenced.is_empty() || self.replaced.awaited().is_some() {
            self.take_values(sink)?;
        }
        Ok(())
    }

    /// Write records of the present key. Remembers the start ts of those whose values lie in the other column family.
    fn take_writes(&mut self, sink: &mut impl RecordSink) -> Result<(), CutError> {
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
            // This holds even if no old version was found. Otherwise a key that the search missed would come back,
            // and the proof would expect it.
            let may_hide_fetched = !is_fetched && self.fetched_until > Ts::ZERO;
            if !is_read {
                // Without a newer version, readers still see it.
                let replaced = if is_newest { None } else { write };
                self.replaced
                    .begin_key(replaced.map(|write| (entry.key, write)));
            } else if self.versions == Versions::All || (is_newest && (is_put || may_hide_fetched))
            {
                let long = write.filter(|write| is_put && write.short_value.is_none());
                self.referenced
                    .extend(long.map(|write| (write.start_ts, is_fetched)));
                if is_fetched {
                    self.fetched.add(&mut self.tally, Cf::Write, entry, sink);
                } else {
                    self.tally.put(Cf::Write, entry, sink)?;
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
    fn take_values(&mut self, sink: &mut impl RecordSink) -> Result<(), CutError> {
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
                        self.fetched.add(&mut self.tally, Cf::Default, entry, sink);
                    } else {
                        self.tally.put(Cf::Default, entry, sink)?;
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

impl Tally {
    /// Counts a record and passes it on. One hash serves both ends of the proof: what was selected,
    /// and what the sink has received.
    fn put(
        &mut self,
        cf: Cf,
        entry: EntryRef<'_>,
        sink: &mut impl RecordSink,
    ) -> Result<(), SstError> {
        let hash = RecordHash::of(cf, entry.key, entry.value);
        self.records += 1;
        self.digest.add_hash(hash);
        sink.put(cf, entry, hash)
    }
}

impl FetchedRecords {
    /// Counts a record that is not written.
    fn add(&mut self, tally: &mut Tally, cf: Cf, entry: EntryRef<'_>, sink: &mut impl RecordSink) {
        let hash = RecordHash::of(cf, entry.key, entry.value);
        tally.records += 1;
        tally.digest.add_hash(hash);
        self.records += 1;
        self.digest.add_hash(hash);
        sink.skip(entry);
    }
}

/// The key without its ts. The filter let only keys pass that have one.
fn encoded(versioned: &[u8]) -> &[u8] {
    &versioned[..versioned.len().saturating_sub(TS_LEN)]
}

/// The ts of a versioned key.
pub(crate) fn version(versioned: &[u8]) -> Ts {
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
