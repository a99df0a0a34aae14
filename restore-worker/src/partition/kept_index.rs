//! Keeps a [`PartitionIndex`] in a file: that of its slices, followed by the partitions and by the length and checksum of these.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use bytes::{Buf, Bytes};
use pitr_proto::backup;

use super::slice_index::SliceIndex;
use super::{PartitionIndex, assign_files};
use crate::partition::histogram::Partition;

/// Length and checksum at the end.
const TAIL: usize = 12;

impl PartitionIndex {
    /// Keeps the index at a path, where there must be nothing. What is there after a failure is of no use.
    pub fn keep(&self, path: &Path) -> io::Result<()> {
        // A link costs nothing, and the slices are not written any more.
        if fs::hard_link(&self.slices.path, path).is_err() {
            fs::copy(&self.slices.path, path)?;
        }
        let mut list = Vec::new();
        for (partition, end) in self.all.iter().zip(&self.slices.ends) {
            list.extend(partition.bytes.to_le_bytes());
            list.extend(end.to_le_bytes());
            list.extend((partition.start.len() as u64).to_le_bytes());
            list.extend(&partition.start);
        }
        let (length, checksum) = (list.len() as u64, crc32fast::hash(&list));
        list.extend(length.to_le_bytes());
        list.extend(checksum.to_le_bytes());
        let mut file = File::options().write(true).open(path)?;
        let end_of_slices = self.slices.ends.last().copied().unwrap_or(0);
        file.seek(SeekFrom::Start(end_of_slices))?;
        file.write_all(&list)?;
        file.sync_all()
    }

    /// Opens what was kept. `files`: those of the same snapshot.
    pub fn open(path: &Path, files: &[backup::File]) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let mut tail = [0; TAIL];
        file.seek(SeekFrom::End(-(TAIL as i64)))?;
        file.read_exact(&mut tail)?;
        let mut rest = &tail[..];
        let (length, checksum) = (rest.get_u64_le(), rest.get_u32_le());
        let size = file.metadata()?.len();
        let begin = size
            .checked_sub(TAIL as u64 + length)
            .ok_or(ErrorKind::InvalidData)?;
        file.seek(SeekFrom::Start(begin))?;
        let mut list = vec![0; length as usize];
        file.read_exact(&mut list)?;
        if crc32fast::hash(&list) != checksum {
            return Err(ErrorKind::InvalidData.into());
        }
        let (mut all, mut ends, mut list) = (Vec::new(), Vec::new(), Bytes::from(list));
        while !list.is_empty() {
            let mut number = || list.try_get_u64_le().map_err(|_| ErrorKind::InvalidData);
            let (bytes, end, length) = (number()?, number()?, number()? as usize);
            if length > list.len() {
                return Err(ErrorKind::InvalidData.into());
            }
            let start = list.split_to(length);
            all.push(Partition { start, bytes });
            ends.push(end);
        }
        if all.is_empty() || ends.last() != Some(&begin) {
            return Err(ErrorKind::InvalidData.into());
        }
        let path = path.to_owned();
        Ok(PartitionIndex {
            files: assign_files(&all, files),
            blocks: Default::default(),
            slices: SliceIndex { file, path, ends },
            all,
        })
    }
}

#[cfg(test)]
mod tests {
    use pitr_archive::merge::{FLOOR, SortError};
    use pitr_archive::plan::Slice;
    use pitr_budget::MemoryBudget;
    use pitr_format::Cf;
    use pitr_proto::backup::DataFileInfo;

    use super::*;
    use crate::partition::slice_index::SliceIndexBuilder;

    #[test]
    fn a_kept_index_is_the_same_and_one_with_a_changed_byte_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let floor = MemoryBudget::new(64 << 20).try_reserve(FLOOR).unwrap();
        let mut builder = SliceIndexBuilder::new(dir.path(), 1 << 20, floor);
        let slice = |number: usize| Slice {
            object: format!("v1/{number}.log"),
            cf: Cf::Write,
            info: DataFileInfo::default(),
        };
        for number in 0..4 {
            builder.add(number / 2, &slice(number)).unwrap();
        }
        let partition = |start: &'static str| Partition {
            start: start.into(),
            bytes: 7,
        };
        let index = PartitionIndex {
            blocks: Default::default(),
            all: vec![partition(""), partition("m")],
            slices: builder.finish(dir.path().join("slices"), 2).unwrap(),
            files: vec![Vec::new(); 2],
        };
        let kept = dir.path().join("kept");
        index.keep(&kept).unwrap();
        let read = |index: &PartitionIndex| {
            let mut objects = Vec::new();
            for partition in 0..2 {
                let mut position = index.slices(partition);
                loop {
                    let slices = index.next_slices(&mut position)?;
                    if slices.is_empty() {
                        break;
                    }
                    objects.extend(slices.into_iter().map(|slice| slice.object));
                }
            }
            Ok::<_, SortError>(objects)
        };
        let opened = PartitionIndex::open(&kept, &[]).unwrap();
        assert_eq!(opened.partitions(), index.partitions());
        assert_eq!(read(&opened).unwrap().len(), 4);
        assert_eq!(read(&opened).unwrap(), read(&index).unwrap());
        let whole = fs::read(&kept).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            fs::write(&kept, &changed).unwrap();
            let opened = PartitionIndex::open(&kept, &[]);
            assert!(
                opened.is_err() || read(&opened.unwrap()).is_err(),
                "byte {at}"
            );
        }
        fs::write(&kept, &whole[..5]).unwrap();
        assert!(PartitionIndex::open(&kept, &[]).is_err());
    }
}
