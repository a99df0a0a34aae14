//! Ends the files of a snapshot at their last key where the log has appended much behind it.
//!
//! The metadata gives a file the keys of its region. All rows that were appended to that region would share a few large partitions
//! with the file, and each of those would read and sort it.

use std::cmp::Reverse;
use std::collections::HashMap;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_archive::table_file::TableFile;
use pitr_format::key::{DATA_PREFIX, decode_prefix};

use super::file_groups::FileGroup;
use crate::base::Base;
use crate::restore::inputs::Inputs;
use crate::restore::options::RestoreOptions;

/// Bounds the requests before the first partition is read.
const MAX_GROUPS: usize = 256;

/// Returns the snapshot with the shorter ranges; `None` if no region has more log than a partition should have.
pub(super) async fn trim(
    inputs: Inputs<'_>,
    partition_bytes: u64,
    options: &RestoreOptions,
) -> Option<Base> {
    let (base, plan) = (inputs.base.filter(|base| !base.is_locked())?, inputs.plan);
    if plan
        .write
        .plain_bytes
        .saturating_add(plan.default.plain_bytes)
        <= partition_bytes
    {
        return None;
    }

    let groups = FileGroup::of(&base.files.iter().collect::<Vec<_>>());
    let mut grown: Vec<_> = groups.iter().map(|group| (group, 0_u64)).collect();
    for slice in plan.reads.iter().flat_map(|read| read.slices) {
        let begun = groups.partition_point(|group| group.start <= slice.info.start_key);
        if let Some((_, bytes)) = grown[..begun].last_mut() {
            *bytes = bytes.saturating_add(slice.info.length);
        }
    }
    grown.retain(|(_, bytes)| *bytes > partition_bytes);
    grown.sort_by_key(|(_, bytes)| Reverse(*bytes));
    grown.truncate(MAX_GROUPS);

    let reads: Vec<_> = grown
        .iter()
        .map(|(group, _)| end_of(base, group, options))
        .collect();
    let found: Vec<_> = stream::iter(reads)
        .buffered(options.fetches.max(1))
        .collect()
        .await;
    let mut ends = HashMap::new();
    for ((group, _), end) in grown.iter().zip(found) {
        ends.extend(
            group
                .files()
                .filter_map(|file| Some((&file.name, end.clone()?))),
        );
    }
    if ends.is_empty() {
        return None;
    }

    let mut trimmed = base.clone();
    for file in &mut trimmed.files {
        let is_shorter = |end: &&Bytes| {
            file.start_key < **end && (file.end_key.is_empty() || **end < file.end_key)
        };
        if let Some(end) = ends.get(&file.name).filter(is_shorter) {
            file.end_key = end.clone();
        }
    }
    Some(trimmed)
}

/// Returns a user key after all those of a group; `None` if an index does not show one. Reading the file reports any damage.
async fn end_of(base: &Base, group: &FileGroup<'_>, options: &RestoreOptions) -> Option<Bytes> {
    let (storage, clock) = (base.storage.as_ref(), options.env.clock.as_ref());
    let mut last = Vec::new();
    for file in group.files() {
        let opening =
            TableFile::open_object(storage, clock, base.object_of(file), options.attempts);
        let table = opening.await.ok()?;
        let bound = table.block_ends().last()?.strip_prefix(&[DATA_PREFIX])?;
        last = last.max(decode_prefix(bound).ok()?.0);
    }
    last.push(0);
    Some(last.into())
}
