//! The slices that files consist of, and whether a volume still uses them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::keys::{self, Key, Part};
use pitr_volume::ranges::inode_range;
use pitr_volume::slices::{self, Extent, Slice};
use pitr_volume::stand_in::Chunk;

use super::damaged;
use super::tree::{Tree, into_pair};

/// The attributes and chunks of a file are adjacent. For this many files, the chunks are still cached after the attributes were read.
const INODES_PER_READ: usize = 1_000;

/// A part of a file that a reader needs.
#[derive(Clone, Copy, Debug)]
pub struct NeededExtent {
    /// The file.
    pub inode: u64,
    /// The part.
    pub extent: Extent,
    /// The file still has a name outside of the trash at the later point in time, and refers to the slice.
    pub is_retained: bool,
}

/// The slices that a key refers to, if it is that of a chunk. The error is the inode of a damaged one.
pub fn slices_of(key: &[u8], value: &[u8]) -> Result<Option<(u64, Vec<Slice>)>, u64> {
    match Key::of_volume(key) {
        Some((
            _,
            Key::Content {
                inode,
                part: Part::Chunk,
            },
        )) => Ok(Some((inode, slices::referenced(value).ok_or(inode)?))),
        _ => Ok(None),
    }
}

impl Tree<'_> {
    /// What readers need of files, which are given with their lengths.
    pub async fn extents(
        &self,
        files: &HashMap<u64, u64>,
        later: Ts,
    ) -> Result<Vec<NeededExtent>, Failure> {
        let mut inodes: Vec<_> = files.keys().copied().collect();
        // The order of their keys.
        inodes.sort_unstable_by_key(|inode| inode.to_le_bytes());
        let mut needed = Vec::new();
        for inodes in inodes.chunks(INODES_PER_READ) {
            self.read_extents(inodes, files, later, &mut needed).await?;
        }
        Ok(needed)
    }

    async fn read_extents(
        &self,
        inodes: &[u64],
        files: &HashMap<u64, u64>,
        later: Ts,
        needed: &mut Vec<NeededExtent>,
    ) -> Result<(), Failure> {
        let linked = self.at(later).linked(inodes).await?;
        let ranges: Vec<_> = inodes
            .iter()
            .map(|inode| keys::chunk_range(&self.volume, *inode))
            .collect();
        let mut scan = self.data.scan_with_later(&ranges, [self.at, later]);
        while let Some(entries) = scan.next().await? {
            for entry in entries {
                let [then, now] = entry
                    .found
                    .map(|found| found.and_then(|found| found.value).unwrap_or_default());
                let damage = |inode| damaged("the slices", inode);
                let (Some((inode, retained)), Some(index)) = (
                    slices_of(&entry.key, &now).map_err(damage)?,
                    keys::chunk_index(&entry.key),
                ) else {
                    continue;
                };
                let extents =
                    slices::visible(&then, index, files[&inode]).ok_or_else(|| damage(inode))?;
                needed.extend(extents.into_iter().map(|extent| NeededExtent {
                    inode,
                    extent,
                    is_retained: linked.contains(&inode) && retained.contains(&extent.slice),
                }));
            }
        }
        Ok(())
    }

    /// The stored chunks of different files, in ascending order.
    pub async fn chunks(&self, inodes: &[u64]) -> Result<HashMap<u64, Vec<Chunk>>, Failure> {
        let ranges: Vec<_> = inodes
            .iter()
            .map(|inode| keys::chunk_range(&self.volume, *inode))
            .collect();
        let (mut scan, mut chunks) = (self.scan(&ranges), HashMap::<_, Vec<_>>::new());
        while let Some(entries) = scan.next().await? {
            for (key, value) in entries.into_iter().map(into_pair) {
                if let (Some((_, Key::Content { inode, .. })), Some(index)) =
                    (Key::of_volume(&key), keys::chunk_index(&key))
                {
                    chunks.entry(inode).or_default().push((index, value));
                }
            }
        }
        Ok(chunks)
    }

    /// Returns ascending ranges of a file outside of which it has only holes. Those of a small file are not looked for.
    pub async fn data_ranges(&self, inode: u64, length: u64) -> Result<Vec<Range<u64>>, Failure> {
        if length <= slices::CHUNK_BYTES {
            return Ok((length > 0).then_some(0..length).into_iter().collect());
        }
        let (mut scan, mut ranges) = (
            self.scan(&[keys::chunk_range(&self.volume, inode)]),
            Vec::<Range<u64>>::new(),
        );
        while let Some(entries) = scan.next().await? {
            for (key, value) in entries.into_iter().map(into_pair) {
                let span = keys::chunk_index(&key).and_then(|index| {
                    Some(slices::span(
                        &slices::visible(&value, index, length)?,
                        index,
                    ))
                });
                match (
                    ranges.last_mut(),
                    span.ok_or_else(|| damaged("the slices", inode))?,
                ) {
                    (Some(last), Some(span)) if last.end == span.start => last.end = span.end,
                    (_, span) => ranges.extend(span),
                }
            }
        }
        Ok(ranges)
    }

    /// Which of these slices a clone uses that is not in the trash.
    pub async fn used_by_clones(&self, slices: &BTreeSet<Slice>) -> Result<BTreeSet<u64>, Failure> {
        // Only a slice that was shared has a counter, which saves the search in most volumes.
        let keys = slices
            .iter()
            .map(|slice| (keys::references_key(&self.volume, *slice), self.at));
        let counters = self.data.get_many(keys.collect()).await?;
        let shared = slices.iter().zip(counters).filter_map(|(slice, counter)| {
            let others = counter?.value.as_deref().and_then(keys::counter);
            (others.unwrap_or_default() >= 0).then_some(slice.id)
        });
        let users = self.users_of(&shared.collect()).await?;
        let linked = self
            .linked(&users.keys().copied().collect::<Vec<_>>())
            .await?;
        Ok(linked
            .iter()
            .flat_map(|inode| &users[inode])
            .copied()
            .collect())
    }

    /// The files that refer to slices with these ids, also in the trash, and the ids. It reads the whole volume.
    pub async fn users_of(&self, ids: &BTreeSet<u64>) -> Result<BTreeMap<u64, Vec<u64>>, Failure> {
        let mut users = BTreeMap::<_, Vec<_>>::new();
        let mut scan = self.scan(&[inode_range(&self.volume)]);
        while !ids.is_empty()
            && let Some(entries) = scan.next().await?
        {
            for (key, value) in entries.into_iter().map(into_pair) {
                if let Some((inode, slices)) =
                    slices_of(&key, &value).map_err(|inode| damaged("the slices", inode))?
                {
                    for slice in slices.iter().filter(|slice| ids.contains(&slice.id)) {
                        users.entry(inode).or_default().push(slice.id);
                    }
                }
            }
        }
        Ok(users)
    }

    /// Those of the inodes that have a name outside of the trash.
    async fn linked(&self, inodes: &[u64]) -> Result<BTreeSet<u64>, Failure> {
        let mut linked = BTreeSet::new();
        for (inode, attributes) in inodes.iter().zip(self.attributes(inodes).await?) {
            if let Some(attributes) = attributes
                && !self.parents(*inode, &attributes).await?.is_empty()
            {
                linked.insert(*inode);
            }
        }
        Ok(linked)
    }
}
