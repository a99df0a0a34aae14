//! The slices of each partition, in a file: a long log has millions, and a partition needs its own only.
//!
//! Each slice has a checksum. One that is lost or changed unnoticed would be missing from the restore.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use pitr_archive::merge::{SortError, SortOptions, Sorter, Tag};
use pitr_archive::plan::Slice;
use pitr_budget::Reservation;

/// Bytes before each slice.
const HEAD: usize = 8;
/// Bytes that are read at a time.
const BLOCK: u64 = 1 << 20;

/// Takes slices in any order.
pub(super) struct SliceIndexBuilder {
    sorter: Sorter,
    /// Keeps the order in which the slices of a partition came. Equal slices stay two.
    added: u64,
}

impl SliceIndexBuilder {
    /// Sorts in `memory` bytes, and in `dir` what has no room there.
    pub fn new(dir: &Path, memory: usize, floor: Reservation) -> Self {
        let options = SortOptions {
            memory,
            ..SortOptions::default()
        };
        SliceIndexBuilder {
            sorter: Sorter::new(dir, "slices", options, floor),
            added: 0,
        }
    }

    pub fn add(&mut self, partition: usize, slice: &Slice) -> Result<(), SortError> {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&(partition as u64).to_be_bytes());
        key[8..].copy_from_slice(&self.added.to_be_bytes());
        self.added += 1;
        self.sorter.push(&key, Tag::Value, &slice.encode())
    }

    /// Writes them into the file `path`, those of each of the `partitions` together.
    pub fn finish(self, path: PathBuf, partitions: usize) -> Result<SliceIndex, SortError> {
        let sorted = self.sorter.finish()?;
        let mut stream = sorted.stream()?;
        let failed = |action| {
            let path = path.clone();
            move |source| SortError::Run {
                path,
                action,
                source,
            }
        };
        let file = File::options()
            .create_new(true)
            .read(true)
            .write(true)
            .open(&path);
        let mut writer = BufWriter::new(file.map_err(failed("create"))?);
        let (mut ends, mut at) = (Vec::with_capacity(partitions), 0);
        while let Some(entry) = stream.peek() {
            let partition = entry
                .key
                .first_chunk()
                .map_or(0, |bytes| u64::from_be_bytes(*bytes));
            while (ends.len() as u64) < partition {
                ends.push(at);
            }
            let head = head(entry.value);
            let written = writer
                .write_all(&head)
                .and_then(|()| writer.write_all(entry.value));
            written.map_err(failed("write"))?;
            at += (head.len() + entry.value.len()) as u64;
            stream.advance()?;
        }
        ends.resize(partitions, at);
        let file = writer
            .into_inner()
            .map_err(|error| failed("flush")(error.into_error()))?;
        Ok(SliceIndex { file, path, ends })
    }
}

/// Length and checksum of what follows. A slice is described in a meta, which is shorter than 4 GiB.
fn head(bytes: &[u8]) -> [u8; HEAD] {
    let mut head = [0; HEAD];
    head[..4].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&crc32fast::hash(bytes).to_le_bytes());
    head
}

/// The slices of a restore, by partition.
pub(super) struct SliceIndex {
    pub file: File,
    pub path: PathBuf,
    /// Where the slices of each partition end in the file. They begin where those of the partition before it end.
    pub ends: Vec<u64>,
}

/// Where the next slices of a partition are read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlicePosition {
    at: u64,
    end: u64,
}

impl SliceIndex {
    pub fn begin(&self, partition: usize) -> SlicePosition {
        let end = |partition: Option<usize>| partition.map_or(0, |partition| self.ends[partition]);
        SlicePosition {
            at: end(partition.checked_sub(1)),
            end: self.ends[partition],
        }
    }

    /// Some of the slices, and moves the position behind them; none at the end.
    pub fn next(&self, position: &mut SlicePosition) -> Result<Vec<Slice>, SortError> {
        let mut wanted = BLOCK;
        while position.at < position.end {
            let mut block = vec![0; wanted.min(position.end - position.at) as usize];
            let read = self.file.read_exact_at(&mut block, position.at);
            read.map_err(|source| self.unreadable(source))?;
            let (slices, used) = decode(&block).map_err(|source| self.unreadable(source))?;
            if used > 0 {
                position.at += used as u64;
                return Ok(slices);
            }
            if wanted >= position.end - position.at {
                return Err(self.unreadable(std::io::ErrorKind::InvalidData.into()));
            }
            // One slice is longer than the block.
            wanted *= 2;
        }
        Ok(Vec::new())
    }

    fn unreadable(&self, source: std::io::Error) -> SortError {
        SortError::Run {
            path: self.path.clone(),
            action: "read",
            source,
        }
    }
}

/// The whole slices of a block, and their length in it.
fn decode(block: &[u8]) -> std::io::Result<(Vec<Slice>, usize)> {
    let (mut slices, mut rest) = (Vec::new(), block);
    while let Some((found, behind)) = rest.split_first_chunk::<HEAD>() {
        let [a, b, c, d, ..] = *found;
        let Some((bytes, behind)) =
            behind.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)
        else {
            break;
        };
        let slice = Slice::decode(bytes).filter(|_| *found == head(bytes));
        slices.push(slice.ok_or(std::io::ErrorKind::InvalidData)?);
        rest = behind;
    }
    Ok((slices, block.len() - rest.len()))
}

#[cfg(test)]
mod tests {
    use pitr_budget::MemoryBudget;
    use pitr_format::Cf;
    use pitr_proto::backup::DataFileInfo;

    use super::*;
    use pitr_archive::merge::FLOOR;

    fn slice(number: u64, key_len: usize) -> Slice {
        Slice {
            object: format!("v1/{number}.log"),
            cf: Cf::Default,
            info: DataFileInfo {
                cf: "default".to_owned(),
                range_offset: number,
                start_key: vec![7; key_len].into(),
                ..DataFileInfo::default()
            },
        }
    }

    #[test]
    fn each_partition_has_its_slices_in_the_order_in_which_they_came() {
        let budget = MemoryBudget::new(64 << 20);
        for memory in [1, 1 << 20] {
            let dir = tempfile::tempdir().unwrap();
            let floor = budget.try_reserve(FLOOR).unwrap();
            let mut builder = SliceIndexBuilder::new(dir.path(), memory, floor);
            // One is longer than a block, and one is there twice.
            let all = [
                (4, slice(1, 3)),
                (1, slice(2, 3 << 20)),
                (4, slice(1, 3)),
                (1, slice(0, 0)),
            ];
            for (partition, slice) in &all {
                builder.add(*partition, slice).unwrap();
            }
            let index = builder.finish(dir.path().join("index"), 6).unwrap();
            for partition in 0..6 {
                let (mut position, mut found) = (index.begin(partition), Vec::new());
                loop {
                    let slices = index.next(&mut position).unwrap();
                    if slices.is_empty() {
                        break;
                    }
                    found.extend(slices);
                }
                let wanted = all.iter().filter(|(of, _)| *of == partition);
                let wanted: Vec<_> = wanted.map(|(_, slice)| slice.clone()).collect();
                assert_eq!(found, wanted, "partition {partition}");
            }
        }
    }
}
