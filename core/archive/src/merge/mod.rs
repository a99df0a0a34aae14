//! External merge sort: any number of entries in, one sorted stream without repetitions out,
//! within a memory bound.
//!
//! An entry is (key, [`Tag`], value); that is also the order. Entries that are equal in all three
//! come out once, the others are counted as duplicates. What is in memory is reserved from the
//! caller's budget; when the sorter's share or the budget is used up, it is sorted and spilled as
//! a run file. The stream merges all runs and can be resumed
//! from a [`Position`], which is how a part is read again after a target region changed.
//!
//! Called by the restore driver: one sorter per column family.

mod buffer;
mod entry;
mod error;
mod run;
mod stream;

use std::path::{Path, PathBuf};

use pitr_budget::Reservation;
use pitr_format::digest::RecordDigest;

use buffer::Buffer;
use entry::Repetitions;
pub use entry::{Duplicates, EntryRef, Tag};
pub use error::SortError;
use run::{Run, RunWriter};
pub use stream::{MergeStream, Position};

/// What a sorter needs in order to work on when others hold all other memory: a chunk, and the list
/// of its entries.
pub const FLOOR: u64 = 2 << 20;
/// Bytes reserved at a time, so that the budget's counter is not touched for each entry.
const RESERVE_STEP: u64 = 1 << 20;

/// Bounds of one sorter.
#[derive(Clone, Debug)]
pub struct SortOptions {
    /// Share of the budget: bytes of entries that are kept in memory; one entry may exceed it.
    pub memory: usize,
    /// Runs that are merged at once; each takes a read buffer of 64 KiB.
    pub fan_in: usize,
}

impl Default for SortOptions {
    fn default() -> Self {
        SortOptions {
            memory: 128 << 20,
            fan_in: 64,
        }
    }
}

/// Takes entries in any order.
pub struct Sorter {
    dir: PathBuf,
    name: &'static str,
    options: SortOptions,
    held: Reservation,
    /// Kept when the buffer is spilled.
    floor: u64,
    buffer: Buffer,
    runs: Vec<Run>,
    created: usize,
    repetitions: Repetitions,
}

impl Sorter {
    /// A sorter that spills into `dir` (which the caller owns and removes) under names that begin
    /// with `name`. What it keeps in memory is `floor`, which should be [`FLOOR`] bytes, and what
    /// the budget of `floor` has besides.
    pub fn new(dir: &Path, name: &'static str, options: SortOptions, floor: Reservation) -> Self {
        Sorter {
            dir: dir.to_owned(),
            name,
            options: SortOptions {
                fan_in: options.fan_in.max(2),
                ..options
            },
            floor: floor.bytes(),
            held: floor,
            buffer: Buffer::default(),
            runs: Vec::new(),
            created: 0,
            repetitions: Repetitions::default(),
        }
    }

    /// Makes room for so many entries, as far as a part of the memory goes. Fewer or more may come.
    pub fn expect(&mut self, entries: u64) {
        let most = self.options.memory / 4 / size_of::<buffer::Slot>();
        let entries = usize::try_from(entries).unwrap_or(usize::MAX).min(most);
        let bytes = (entries * size_of::<buffer::Slot>()) as u64;
        let missing = bytes.saturating_sub(self.held.bytes());
        if missing == 0 || self.held.try_grow(missing) {
            self.buffer.reserve(entries);
        }
    }

    /// Adds an entry; spills first when the share or the budget is used up.
    pub fn push(&mut self, key: &[u8], tag: Tag, value: &[u8]) -> Result<(), SortError> {
        let need = key.len() + value.len();
        if self.buffer.memory_with(need) > self.options.memory {
            self.spill()?;
        }
        if !self.reserve(need) {
            self.spill()?;
            if !self.reserve(need) {
                return self.write_alone(EntryRef { key, tag, value });
            }
        }
        self.buffer.push(key, tag, value);
        Ok(())
    }

    /// Whether an entry of so many bytes has room in memory.
    pub fn has_room(&mut self, bytes: usize) -> bool {
        self.buffer.memory_with(bytes) <= self.options.memory && self.reserve(bytes)
    }

    /// Bytes reserved.
    pub fn memory(&self) -> u64 {
        self.held.bytes()
    }

    /// Whether an entry of `need` bytes has room.
    fn reserve(&mut self, need: usize) -> bool {
        let wanted = self.buffer.memory_with(need) as u64;
        match wanted.saturating_sub(self.held.bytes()) {
            0 => true,
            missing => self.held.try_grow(missing.max(RESERVE_STEP)),
        }
    }

    /// An entry for which there is no room becomes a run of its own.
    fn write_alone(&mut self, entry: EntryRef<'_>) -> Result<(), SortError> {
        let mut writer = self.next_run()?;
        writer.append(entry)?;
        self.runs.push(writer.finish()?);
        Ok(())
    }

    /// Nothing, sorted.
    pub(crate) fn finish_empty(self) -> Sorted {
        Sorted {
            runs: Vec::new(),
            repetitions: self.repetitions,
        }
    }

    /// Sorts what is left and merges runs until one pass can read them all.
    pub fn finish(mut self) -> Result<Sorted, SortError> {
        if self.runs.is_empty() {
            self.repetitions.add(self.buffer.sort());
            return Ok(Sorted {
                runs: vec![Run::Memory {
                    buffer: self.buffer,
                    _held: self.held,
                }],
                repetitions: self.repetitions,
            });
        }
        self.spill()?;
        while self.runs.len() > self.options.fan_in {
            self.merge_pass()?;
        }
        Ok(Sorted {
            runs: self.runs,
            repetitions: self.repetitions,
        })
    }

    fn spill(&mut self) -> Result<(), SortError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        self.repetitions.add(buffer.sort());
        let mut writer = self.next_run()?;
        for index in 0..buffer.len() {
            if let Some(entry) = buffer.get_in_order(index) {
                writer.append(entry)?;
            }
        }
        self.runs.push(writer.finish()?);
        drop(buffer);
        self.held.shrink_to(self.floor);
        Ok(())
    }

    /// Merges the oldest `fan_in` runs into one new run at the end, so that runs stay of like size.
    fn merge_pass(&mut self) -> Result<(), SortError> {
        let rest = self
            .runs
            .split_off(self.options.fan_in.min(self.runs.len()));
        let oldest = std::mem::replace(&mut self.runs, rest);
        let mut writer = self.next_run()?;
        let mut stream = MergeStream::open(&oldest, None)?;
        while let Some(entry) = stream.peek() {
            writer.append(entry)?;
            stream.advance()?;
        }
        self.repetitions.add(stream.repetitions);
        self.runs.push(writer.finish()?);
        oldest.into_iter().try_for_each(Run::remove)
    }

    fn next_run(&mut self) -> Result<RunWriter, SortError> {
        let path = self.dir.join(format!("{}-{}.run", self.name, self.created));
        self.created += 1;
        RunWriter::create(path)
    }
}

/// The sorted runs; readable any number of times.
pub struct Sorted {
    runs: Vec<Run>,
    repetitions: Repetitions,
}

impl Sorted {
    /// The merged stream from its beginning.
    pub fn stream(&self) -> Result<MergeStream<'_>, SortError> {
        MergeStream::open(&self.runs, None)
    }

    /// The merged stream from where another one of the same runs stood.
    pub fn stream_from(&self, position: &Position) -> Result<MergeStream<'_>, SortError> {
        MergeStream::open(&self.runs, Some(position))
    }

    /// Duplicates left out while the runs were made; the stream counts those between runs.
    pub fn duplicates(&self) -> Duplicates {
        self.repetitions.counts
    }

    /// Digest over the same entries.
    pub(crate) fn left_out(&self) -> RecordDigest {
        self.repetitions.digest
    }
}

#[cfg(test)]
mod tests;
