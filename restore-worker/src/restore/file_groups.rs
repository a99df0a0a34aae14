//! Groups the files of a snapshot by their keys.

use bytes::Bytes;
use pitr_format::EncodedRange;
use pitr_format::sha256::Sha256;
use pitr_proto::backup::File;

use crate::partition::file_keys::{file_bytes, keys_of};

/// Files that share keys: those of one region, one for each column family.
pub(super) struct FileGroup<'a> {
    files: Vec<&'a File>,
    /// Where their keys begin and end, encoded. An empty end is that of all keys.
    pub start: Bytes,
    pub end: Bytes,
}

impl<'a> FileGroup<'a> {
    /// Groups files, in the order of their keys.
    pub fn of(files: &[&'a File]) -> Vec<Self> {
        let mut files = files.to_vec();
        files.sort_by(|a, b| a.start_key.cmp(&b.start_key));
        let mut groups: Vec<FileGroup<'a>> = Vec::new();
        for file in files {
            let keys = keys_of(file);
            match groups.last_mut() {
                Some(last) if last.end.is_empty() || keys.start < last.end => {
                    if keys.end.is_empty() || (!last.end.is_empty() && keys.end > last.end) {
                        last.end = keys.end;
                    }
                    last.files.push(file);
                }
                _ => groups.push(FileGroup {
                    files: vec![file],
                    start: keys.start,
                    end: keys.end,
                }),
            }
        }
        groups
    }

    /// Whether all of its keys lie in `keys`, and in one of the ranges.
    pub fn is_within(&self, keys: &EncodedRange, ranges: &[EncodedRange]) -> bool {
        self.is_in_one_of(std::slice::from_ref(keys)) && self.is_in_one_of(ranges)
    }

    /// Whether all of its keys lie in one of the ranges.
    pub fn is_in_one_of(&self, ranges: &[EncodedRange]) -> bool {
        let own = self.keys();
        let has_all = |range: &EncodedRange| range.intersect(&own).as_ref() == Some(&own);
        ranges.iter().any(has_all)
    }

    /// Bytes of keys and values in it, as far as its metadata says.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file_bytes(file)).sum()
    }

    /// Its keys.
    pub fn keys(&self) -> EncodedRange {
        EncodedRange::new(self.start.clone(), self.end.clone())
    }

    /// Its files.
    pub fn files(&self) -> impl Iterator<Item = &'a File> {
        self.files.iter().copied()
    }

    /// The same for files with the same content, wherever they lie.
    pub fn id(&self) -> [u8; 32] {
        let mut files: Vec<_> = self.files.iter().map(|file| &file.sha256).collect();
        files.sort();
        let mut id = Sha256::new();
        files.into_iter().for_each(|file| id.update(file));
        id.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(start: &'static str, end: &'static str, sha256: &'static str) -> File {
        File {
            start_key: start.into(),
            end_key: end.into(),
            sha256: sha256.into(),
            ..File::default()
        }
    }

    #[test]
    fn files_of_one_region_are_a_group_wherever_they_lie() {
        let files = [
            file("c", "", "5"),
            file("a", "b", "1"),
            file("b", "c", "3"),
            file("a", "b", "2"),
            file("b", "c", "4"),
        ];
        let groups = |files: &[&File]| {
            let groups = FileGroup::of(files);
            groups.iter().map(FileGroup::id).collect::<Vec<_>>()
        };
        let all: Vec<_> = files.iter().collect();
        let ids = groups(&all);
        assert_eq!(ids.len(), 3);
        assert_eq!(groups(&[&files[3], &files[1]]), ids[..1]);
        assert_ne!(groups(&[&files[1]]), ids[..1]);
    }
}
