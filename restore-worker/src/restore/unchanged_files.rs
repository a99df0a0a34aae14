//! The files of a snapshot in which the log has changed nothing. A newer snapshot refers to them, and nobody reads or writes them again.

use bytes::Bytes;
use pitr_archive::plan::Plan;
use pitr_format::EncodedRange;
use pitr_proto::backup::File;

use super::file_groups::FileGroup;
use crate::base::Base;
use crate::partition::keys_of_slice;
use crate::restore::error::RestoreError;

/// See the module.
#[derive(Debug, Default, PartialEq)]
pub struct UnchangedFiles {
    /// The files.
    pub files: Vec<File>,
    /// Their encoded keys, ascending; ranges that meet are one. Nothing else has keys there.
    pub keys: Vec<EncodedRange>,
}

impl UnchangedFiles {
    /// Takes them out of the snapshot with which the restore of `plan` begins. The other files, with the whole log, are everything else.
    pub fn take(base: &mut Base, plan: &Plan) -> Result<Self, RestoreError> {
        let files: Vec<_> = base.files.iter().collect();
        let groups = FileGroup::of(&files);
        let slices = plan.reads.iter().flat_map(|read| read.slices);
        let is_changed = changed(&groups, slices.map(|slice| keys_of_slice(&slice)));
        if plan.reads.is_unreadable() {
            let what = "the list of slices cannot be read any more".to_owned();
            return Err(RestoreError::Worker(what));
        }
        let is_wanted = |group: &FileGroup<'_>| {
            let ranges = [&plan.ranges, &base.ranges];
            let mut limits = ranges.into_iter().filter(|ranges| !ranges.is_empty());
            limits.all(|ranges| group.is_in_one_of(ranges))
        };
        let (mut unchanged, mut others) = (UnchangedFiles::default(), Vec::new());
        for (group, is_changed) in groups.iter().zip(is_changed) {
            if is_changed || !is_wanted(group) {
                others.extend(group.files().cloned());
            } else {
                unchanged.files.extend(group.files().cloned());
                unchanged.add_keys(group.keys());
            }
        }
        base.files = others;
        Ok(unchanged)
    }

    fn add_keys(&mut self, keys: EncodedRange) {
        match self.keys.last_mut() {
            Some(last) if last.end == keys.start && !keys.start.is_empty() => last.end = keys.end,
            _ => self.keys.push(keys),
        }
    }

    /// Divides `range` where these files begin and end, so that no new file reaches over one of them.
    pub fn divide(&self, range: &EncodedRange) -> Vec<EncodedRange> {
        let behind = |keys: &EncodedRange| keys.end.is_empty() || keys.end > range.start;
        let first = self.keys.partition_point(|keys| !behind(keys));
        let later = self.keys[first..].iter();
        let bounds = later.flat_map(|keys| [&keys.start, &keys.end]);
        let is_inside =
            |bound: &&Bytes| **bound > range.start && (range.end.is_empty() || **bound < range.end);
        let mut parts = Vec::new();
        let mut start = range.start.clone();
        let is_before_end =
            |bound: &&Bytes| bound.is_empty() || range.end.is_empty() || **bound < range.end;
        for bound in bounds.take_while(is_before_end).filter(is_inside) {
            parts.push(EncodedRange::new(start, bound.clone()));
            start = bound.clone();
        }
        parts.push(EncodedRange::new(start, range.end.clone()));
        parts
    }
}

/// Whether a slice may have keys of each group. `slices`: their keys; `None` if they are not known, and may be any.
fn changed(
    groups: &[FileGroup<'_>],
    slices: impl Iterator<Item = Option<EncodedRange>>,
) -> Vec<bool> {
    // How many slices begin at each group, without those that ended before it: a slice costs the same however many groups it has.
    let mut begun = vec![0_i64; groups.len() + 1];
    for keys in slices {
        let keys = keys.unwrap_or(EncodedRange::ALL);
        let is_before = |group: &FileGroup<'_>| !group.end.is_empty() && group.end <= keys.start;
        let first = groups.partition_point(is_before);
        let begins = |group: &FileGroup<'_>| keys.end.is_empty() || group.start < keys.end;
        let behind = groups.partition_point(begins);
        if first < behind {
            begun[first] += 1;
            begun[behind] -= 1;
        }
    }
    let mut slices = 0;
    let all = begun.iter().take(groups.len());
    all.map(|begun| {
        slices += begun;
        slices > 0
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(start: &'static str, end: &'static str) -> File {
        File {
            start_key: start.into(),
            end_key: end.into(),
            ..File::default()
        }
    }

    fn changed_by(slices: &[(&'static str, &'static str)]) -> Vec<bool> {
        let files = [file("", "b"), file("b", "c"), file("d", "e"), file("e", "")];
        let files: Vec<_> = files.iter().collect();
        let keys = |(start, end): &(&'static str, &'static str)| {
            let keys = [(Bytes::from(*start), Bytes::from(*end))];
            EncodedRange::of_user_keys(&keys).pop()
        };
        changed(&FileGroup::of(&files), slices.iter().map(keys))
    }

    #[test]
    fn a_file_is_unchanged_if_no_slice_reaches_into_it() {
        assert_eq!(changed_by(&[]), [false; 4]);
        assert_eq!(changed_by(&[("a", "b")]), [true, false, false, false]);
        assert_eq!(changed_by(&[("a", "b\0")]), [true, true, false, false]);
        assert_eq!(changed_by(&[("c", "d")]), [false; 4], "no file is there");
        assert_eq!(changed_by(&[("b", "d\0")]), [false, true, true, false]);
        assert_eq!(
            changed_by(&[("b", "bb"), ("z", "zz")]),
            [false, true, false, true]
        );
        // The bounds of a slice that are no keys.
        assert_eq!(changed_by(&[("b", "b")]), [true; 4]);
    }

    #[test]
    fn new_files_end_where_unchanged_ones_begin() {
        let mut unchanged = UnchangedFiles::default();
        for (start, end) in [("b", "c"), ("c", "d"), ("f", "")] {
            unchanged.add_keys(EncodedRange::new(start, end));
        }
        assert_eq!(unchanged.keys.len(), 2);
        let divide = |start: &'static str, end: &'static str| {
            let parts = unchanged.divide(&EncodedRange::new(start, end));
            let starts = parts.iter().map(|part| part.start.clone());
            assert_eq!(parts.last().unwrap().end, end);
            starts.collect::<Vec<_>>()
        };
        assert_eq!(divide("", ""), ["", "b", "d", "f"]);
        assert_eq!(divide("a", "b"), ["a"]);
        assert_eq!(divide("bb", "e"), ["bb", "d"]);
        assert_eq!(divide("d", "z"), ["d", "f"]);
        assert_eq!(divide("x", ""), ["x"]);
    }
}
