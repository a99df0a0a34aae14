//! Fetches blocks of the [key section](pitr_format::meta_index::key_section) of an index object.

use std::ops::Range;

use bytes::Bytes;
use pitr_env::Env;
use pitr_format::meta_index::IndexPartName;
use pitr_format::meta_index::key_section::{Block, Directory};
use pitr_storage::{SharedStorage, StorageError};

use super::parts::Part;
use crate::fetch::{ATTEMPTS, FetchError, fetch};
use crate::slices::{Read, ReadLimits};

/// The first request usually includes the directory and the coverage.
const HEAD_BYTES: u64 = 32 << 10;
/// An estimate for a compressed row of the list of metas.
const META_ROW_BYTES: u64 = 48;

pub(crate) struct Section {
    pub name: IndexPartName,
    /// The caller removes the blocks that it does not need.
    pub directory: Directory,
    head: Bytes,
}

impl Section {
    /// Returns `None` if the object has no intact directory. `needs_metas` saves a request for that list.
    pub(super) async fn open(
        storage: &SharedStorage,
        env: &Env,
        part: &Part,
        needs_metas: bool,
    ) -> Result<Option<Self>, StorageError> {
        let name = part.name;
        let guess = HEAD_BYTES
            + if needs_metas {
                u64::from(name.metas) * META_ROW_BYTES
            } else {
                0
            };
        let mut head = read(storage, env, name, 0..guess.min(part.size)).await?;
        if let Some(end) = Directory::end(&head)
            .ok()
            .filter(|end| guess < *end && *end <= part.size)
        {
            head = read(storage, env, name, 0..end).await?;
        }
        let directory = Directory::read(&head)
            .ok()
            .flatten()
            .filter(|directory| directory.object == name.write());
        Ok(directory.map(|directory| Section {
            name,
            directory,
            head,
        }))
    }

    /// The stored size of the blocks in the directory.
    pub fn bytes(&self) -> u64 {
        self.directory
            .blocks
            .iter()
            .map(Block::range)
            .map(|range| range.end - range.start)
            .sum()
    }

    /// Returns a frame for each block of the directory. It is empty where the object has none.
    pub async fn frames(
        &self,
        storage: &SharedStorage,
        env: &Env,
    ) -> Result<Vec<Bytes>, StorageError> {
        let is_in_head = |block: &Block| block.range().end <= self.head.len() as u64;
        let are_near = |one: &Block, next: &Block| {
            let end = one.range().end;
            is_in_head(one) == is_in_head(next)
                && (end..end + ReadLimits::default().gap).contains(&next.range().start)
        };
        let mut frames = Vec::new();
        for blocks in self.directory.blocks.chunk_by(are_near) {
            let range = blocks[0].range().start..blocks[blocks.len() - 1].range().end;
            let (offset, bytes) = if is_in_head(&blocks[0]) {
                (0, self.head.clone())
            } else {
                (range.start, read(storage, env, self.name, range).await?)
            };
            frames.extend(blocks.iter().map(Block::range).map(|range| {
                let frame =
                    bytes.get((range.start - offset) as usize..(range.end - offset) as usize);
                bytes.slice_ref(frame.unwrap_or_default())
            }));
        }
        Ok(frames)
    }
}

/// Returns nothing of an object that is missing or too short.
async fn read(
    storage: &SharedStorage,
    env: &Env,
    name: IndexPartName,
    range: Range<u64>,
) -> Result<Bytes, StorageError> {
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    let read = Read {
        object: name.write(),
        range: Some(range),
        slices: Vec::new(),
    };
    match fetch(storage.as_ref(), env.clock.as_ref(), &read, ATTEMPTS).await {
        Ok(bytes) => Ok(bytes),
        Err(FetchError::Damage(_)) => Ok(Bytes::new()),
        Err(FetchError::Storage(error)) => Err(error),
    }
}
