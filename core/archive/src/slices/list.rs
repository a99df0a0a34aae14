//! The slices of a plan in the order of their objects and offsets: in memory, and on disk as far as they have no room there. An
//! archive of a month has millions.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use pitr_budget::Reservation;
use pitr_format::{Cf, Ts};
use pitr_proto::backup::DataFileInfo;
use prost::Message as _;

use super::reads::{Read, ReadLimits, Requests, Slice};
use crate::damage::Damage;
use crate::merge::{MergeStream, SortError, SortOptions, Sorted, Sorter, Tag};
use crate::scratch::Scratch;

/// Number and size of slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Slices.
    pub slices: u64,
    /// Records.
    pub records: u64,
    /// Bytes as stored.
    pub stored_bytes: u64,
    /// Bytes after decompression.
    pub plain_bytes: u64,
}

impl Amount {
    pub(crate) fn add(&mut self, slice: &DataFileInfo) {
        self.merge(Amount {
            slices: 1,
            records: slice.number_of_entries.max(0) as u64,
            stored_bytes: slice.range_length,
            plain_bytes: slice.length,
        });
    }

    pub(crate) fn merge(&mut self, other: Amount) {
        // Numbers from outside: a sum that does not fit is only shown, never relied on.
        self.slices += other.slices;
        self.records = self.records.saturating_add(other.records);
        self.stored_bytes = self.stored_bytes.saturating_add(other.stored_bytes);
        self.plain_bytes = self.plain_bytes.saturating_add(other.plain_bytes);
    }
}

/// Slices as they are chosen, in any order.
pub(crate) struct SliceList {
    sorter: Sorter,
    scratch: Option<Arc<Scratch>>,
    len: usize,
}

/// Why a slice is not in the list.
pub(crate) enum PushError {
    /// There is no room in memory, and no directory.
    Full,
    /// The directory failed.
    Disk(SortError),
}

impl SliceList {
    /// Takes at most `most` bytes of memory, which come from the budget of `held`.
    pub fn new(held: Reservation, most: u64, scratch: Option<Arc<Scratch>>) -> Self {
        let dir = scratch
            .as_ref()
            .map_or(Path::new(""), |scratch| scratch.path());
        let options = SortOptions {
            memory: usize::try_from(most).unwrap_or(usize::MAX),
            ..SortOptions::default()
        };
        SliceList {
            sorter: Sorter::new(dir, "plan", options, held),
            scratch,
            len: 0,
        }
    }

    /// Adds a slice.
    pub fn push(&mut self, slice: &Slice) -> Result<(), PushError> {
        let (key, value) = (place(slice), slice.encode());
        if self.scratch.is_none() && !self.sorter.has_room(key.len() + value.len()) {
            return Err(PushError::Full);
        }
        self.len += 1;
        let pushed = self.sorter.push(&key, Tag::Value, &value);
        pushed.map_err(PushError::Disk)
    }

    /// Slices so far.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The requests for all slices, but for values that are older than `shift`, and what they are.
    pub fn finish(self, shift: Ts, limits: ReadLimits) -> Result<(Reads, Found), FinishError> {
        let memory = self.sorter.memory();
        let mut reads = Reads(Arc::new(Inner {
            sorted: self.sorter.finish().map_err(FinishError::Disk)?,
            shift,
            limits,
            memory: if self.scratch.is_some() { 0 } else { memory },
            scratch: self.scratch,
            is_unreadable: AtomicBool::new(false),
            requests: 0,
            objects: 0,
            is_encrypted: false,
        }));
        let mut found = Found::default();
        let (mut requests, mut objects, mut object) = (0, 0, String::new());
        let (mut older, mut is_encrypted) = (Amount::default(), false);
        let chosen = reads.0.slices().filter(|slice| {
            let is_read = reads.0.is_read(slice);
            if !is_read {
                older.add(&slice.info);
            }
            is_read
        });
        for read in Requests::new(chosen, limits) {
            let read = read.map_err(FinishError::Damage)?;
            requests += 1;
            if read.object != object {
                objects += 1;
                object.clone_from(&read.object);
            }
            for slice in &read.slices {
                let amount = match slice.cf {
                    Cf::Write => &mut found.write,
                    Cf::Default => &mut found.default,
                };
                amount.add(&slice.info);
                is_encrypted |= slice.info.file_encryption_info.is_some();
            }
        }
        if reads.is_unreadable() {
            return Err(FinishError::Disk(reads.0.damaged()));
        }
        found.older = older;
        if let Some(inner) = Arc::get_mut(&mut reads.0) {
            (inner.requests, inner.objects, inner.is_encrypted) = (requests, objects, is_encrypted);
        }
        Ok((reads, found))
    }
}

/// Why there is no list of requests.
pub(crate) enum FinishError {
    /// A slice cannot be where its metadata says.
    Damage(Damage),
    /// The directory failed.
    Disk(SortError),
}

/// What the chosen slices are.
#[derive(Default)]
pub(crate) struct Found {
    pub write: Amount,
    pub default: Amount,
    /// Values that no write record of the window refers to.
    pub older: Amount,
}

/// The range requests of a plan, in the order of object names and offsets. Clones share them, and
/// the memory that they hold.
#[derive(Clone)]
pub struct Reads(Arc<Inner>);

struct Inner {
    sorted: Sorted,
    shift: Ts,
    limits: ReadLimits,
    memory: u64,
    /// Where the slices are that have no room in memory.
    scratch: Option<Arc<Scratch>>,
    is_unreadable: AtomicBool,
    requests: usize,
    objects: u64,
    is_encrypted: bool,
}

impl Inner {
    /// All slices, with those that are not read.
    fn slices(&self) -> impl Iterator<Item = Slice> + Send + '_ {
        let mut stream = self.opened(self.sorted.stream());
        std::iter::from_fn(move || {
            let stream = stream.as_mut()?;
            let slice = Slice::decode(stream.peek()?.value);
            if slice.is_none() {
                // Without this, the rest would be missing and nobody would notice.
                self.is_unreadable.store(true, Relaxed);
            }
            let advanced = stream.advance();
            self.opened(advanced)?;
            slice
        })
    }

    fn requests(&self) -> impl Iterator<Item = Result<Read, Damage>> + Send + '_ {
        Requests::new(
            self.slices().filter(|slice| self.is_read(slice)),
            self.limits,
        )
    }

    /// Whether a write record of the window may refer to a value in the slice, or it has write records.
    fn is_read(&self, slice: &Slice) -> bool {
        slice.cf == Cf::Write || slice.info.max_ts >= self.shift.get()
    }

    fn damaged(&self) -> SortError {
        let dir = self.scratch.as_ref().map(|scratch| scratch.path());
        SortError::Run {
            path: dir.unwrap_or(Path::new("")).to_owned(),
            action: "read the list of slices",
            source: std::io::ErrorKind::InvalidData.into(),
        }
    }

    fn opened<T>(&self, result: Result<T, SortError>) -> Option<T> {
        result
            .inspect_err(|error| {
                tracing::warn!(%error, "the list of slices cannot be read");
                self.is_unreadable.store(true, Relaxed);
            })
            .ok()
    }
}

impl Reads {
    /// No slice.
    pub(crate) fn none(held: Reservation) -> Reads {
        let list = SliceList::new(held, 0, None);
        let sorted = list.sorter.finish_empty();
        Reads(Arc::new(Inner {
            sorted,
            shift: Ts::ZERO,
            limits: ReadLimits::default(),
            memory: 0,
            scratch: None,
            is_unreadable: AtomicBool::new(false),
            requests: 0,
            objects: 0,
            is_encrypted: false,
        }))
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.requests
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.requests == 0
    }

    /// Objects that are read.
    pub fn objects(&self) -> u64 {
        self.0.objects
    }

    /// Whether any slice is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// Bytes of memory that they hold.
    pub fn memory(&self) -> u64 {
        self.0.memory
    }

    /// One after the other, each read when it is asked for.
    pub fn iter(&self) -> impl Iterator<Item = Read> + Send + '_ {
        // Damage was found when the plan was made; what is damaged now is the copy on disk.
        self.0.requests().map_while(|read| {
            let failed = |_: &Damage| self.0.is_unreadable.store(true, Relaxed);
            read.inspect_err(failed).ok()
        })
    }

    /// Whether the disk failed while they were read, so that some are missing.
    pub fn is_unreadable(&self) -> bool {
        self.0.is_unreadable.load(Relaxed)
    }
}

impl std::fmt::Debug for Reads {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reads")
            .field("requests", &self.len())
            .field("objects", &self.objects())
            .finish()
    }
}

/// Orders slices by object and offset.
fn place(slice: &Slice) -> Vec<u8> {
    let mut key = Vec::with_capacity(slice.object.len() + 17);
    key.extend_from_slice(slice.object.as_bytes());
    key.push(0);
    key.extend_from_slice(&slice.info.range_offset.to_be_bytes());
    key.extend_from_slice(&slice.info.range_length.to_be_bytes());
    key
}

impl Slice {
    /// What is needed to read and prove it, for [`Slice::decode`].
    pub fn encode(&self) -> Vec<u8> {
        let info = &self.info;
        let kept = DataFileInfo {
            sha256: info.sha256.clone(),
            path: self.object.clone(),
            number_of_entries: info.number_of_entries,
            min_ts: info.min_ts,
            max_ts: info.max_ts,
            start_key: info.start_key.clone(),
            end_key: info.end_key.clone(),
            cf: self.cf.as_str().to_owned(),
            length: info.length,
            min_begin_ts_in_default_cf: info.min_begin_ts_in_default_cf,
            range_offset: info.range_offset,
            range_length: info.range_length,
            compression_type: info.compression_type,
            crc64xor: info.crc64xor,
            file_encryption_info: info.file_encryption_info.clone(),
            ..DataFileInfo::default()
        };
        kept.encode_to_vec()
    }

    /// Reads what [`Slice::encode`] gave.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut info = DataFileInfo::decode(bytes).ok()?;
        Some(Slice {
            object: std::mem::take(&mut info.path),
            cf: Cf::parse(&info.cf)?,
            info,
        })
    }
}

/// A stream may be sent to another thread with its list.
const _: fn() = || {
    fn is_send<T: Send>() {}
    is_send::<MergeStream<'static>>();
};

#[cfg(test)]
mod tests {
    use pitr_budget::MemoryBudget;

    use super::*;
    use crate::merge::FLOOR;

    #[test]
    fn a_list_with_a_damaged_slice_is_refused_and_not_cut_short() {
        let budget = MemoryBudget::new(64 << 20);
        let held = budget.try_reserve(FLOOR).unwrap();
        let mut list = SliceList::new(held, 1 << 20, None);
        let pushed = list.sorter.push(b"place", Tag::Value, &[0xFF; 9]);
        pushed.unwrap();
        let finished = list.finish(Ts::ZERO, ReadLimits::default());
        assert!(matches!(finished, Err(FinishError::Disk(_))));
    }
}
