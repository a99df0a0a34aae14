//! Which blocks of a snapshot may have old versions of the keys that the log has changed.

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::fetch::FetchError;
use pitr_archive::table_file::{Part, TableFile};
use pitr_format::key::TS_LEN;
use pitr_format::{Cf, EncodedRange};
use pitr_proto::backup::File;
use xxhash_rust::xxh3::xxh3_64;

use super::base_files::cf_of;
use super::file_groups::FileGroup;
use super::options::RestoreOptions;
use crate::base::Base;

/// Bits for hashes of keys. A region has at most some million keys, so few share a bit.
const BITS: usize = 1 << 23;

/// The keys that the log has changed in some files of a snapshot, and the blocks that may have old versions of them.
#[derive(Default)]
pub(super) struct ChangedKeys {
    pub hashes: KeyHashes,
    /// In the order of their keys.
    pub groups: Vec<ChangedGroup>,
    /// Where the last key was found. Many come in order.
    last_group: usize,
}

pub(super) struct ChangedGroup {
    keys: EncodedRange,
    pub tables: Vec<ChangedTable>,
}

pub(super) struct ChangedTable {
    pub cf: Cf,
    pub object: String,
    pub file: TableFile,
    /// How many bytes the blocks have in plaintext for each stored one.
    pub growth: u64,
    is_wanted: Vec<bool>,
    /// Where the last key was found.
    last_block: usize,
}

impl ChangedKeys {
    /// Reads the indexes of the files. They can be damaged, or of an engine with other tables.
    pub async fn open(
        options: &RestoreOptions,
        base: &Base,
        groups: &[FileGroup<'_>],
    ) -> Result<Self, FetchError> {
        let opening = groups.iter().map(|group| open_group(options, base, group));
        let opening: Vec<_> = opening.collect();
        let groups = futures::stream::iter(opening).buffered(options.fetches.max(1));
        Ok(ChangedKeys {
            hashes: KeyHashes::default(),
            groups: groups.try_collect().await?,
            last_group: 0,
        })
    }

    /// Notes an encoded key that the log has changed.
    pub fn add(&mut self, key: &[u8]) {
        self.hashes.add(key);
        let has_key = |group: &ChangedGroup| group.keys.contains(key);
        if !self.groups.get(self.last_group).is_some_and(has_key) {
            let begun = self
                .groups
                .partition_point(|group| group.keys.start[..] <= *key);
            self.last_group = begun.saturating_sub(1);
        }
        let group = self.groups.get_mut(self.last_group);
        let Some(group) = group.filter(|group| has_key(group)) else {
            return;
        };
        for table in &mut group.tables {
            let blocks = table.file.blocks_of(key, table.last_block);
            table.last_block = blocks.start;
            table.is_wanted[blocks].fill(true);
        }
    }
}

/// Some hashes of keys: a bit is set if a changed key has it. Old versions of other keys that share it are passed over later.
pub(super) struct KeyHashes(Vec<u64>);

impl Default for KeyHashes {
    fn default() -> Self {
        KeyHashes(vec![0; BITS / 64])
    }
}

impl KeyHashes {
    fn add(&mut self, key: &[u8]) {
        let (word, bit) = place(key);
        self.0[word] |= bit;
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        let (word, bit) = place(key);
        self.0[word] & bit != 0
    }
}

async fn open_group(
    options: &RestoreOptions,
    base: &Base,
    group: &FileGroup<'_>,
) -> Result<ChangedGroup, FetchError> {
    let tables = group.files().map(|file| open_table(options, base, file));
    Ok(ChangedGroup {
        keys: group.keys(),
        tables: try_join_all(tables).await?,
    })
}

async fn open_table(
    options: &RestoreOptions,
    base: &Base,
    file: &File,
) -> Result<ChangedTable, FetchError> {
    let (storage, clock) = (base.storage.as_ref(), options.env.clock.as_ref());
    let object = base.path_of(file);
    let opening = TableFile::open_object(storage, clock, base.object_of(file), options.attempts);
    let opened = opening.await?;
    Ok(ChangedTable {
        cf: cf_of(file, &object)?,
        object,
        growth: 2 + file.total_bytes / file.size.max(1),
        is_wanted: vec![false; opened.blocks()],
        last_block: 0,
        file: opened,
    })
}

/// Which bit of which word a key has.
fn place(key: &[u8]) -> (usize, u64) {
    let hash = xxh3_64(key) as usize % BITS;
    (hash / 64, 1 << (hash % 64))
}

impl ChangedTable {
    pub fn parts(&self) -> Vec<Part> {
        let blocks = self.is_wanted.iter().enumerate();
        let is_wanted = |(number, is_wanted): (usize, &bool)| is_wanted.then_some(number);
        self.file.parts_with(blocks.filter_map(is_wanted))
    }
}

/// A versioned key without its ts.
pub(super) fn encoded(versioned: &[u8]) -> &[u8] {
    &versioned[..versioned.len().saturating_sub(TS_LEN)]
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use pitr_format::EncodedKey;
    use pitr_format::key::DATA_PREFIX;
    use pitr_format::table::TableError;

    use super::*;
    use crate::sst::rocks::RocksSstFactory;
    use crate::sst::traits::SstFactory as _;

    fn key(number: u32) -> Vec<u8> {
        EncodedKey::encode(&number.to_be_bytes())
            .as_bytes()
            .to_vec()
    }

    #[tokio::test]
    async fn the_blocks_of_all_changed_keys_are_read_whatever_their_hashes() {
        let (dir, factory) = (tempfile::tempdir().unwrap(), RocksSstFactory::default());
        let path = dir.path().join("table");
        let mut sst = factory.create(&path).unwrap();
        let mut last_with = HashMap::new();
        let mut same_hash = None;
        for number in 0..20_000 {
            let key = key(number);
            let versioned = [&[DATA_PREFIX], &key[..], &[0xFF; TS_LEN]].concat();
            sst.put(&versioned, b"a value").unwrap();
            let before = last_with.insert(place(&key), number);
            same_hash = same_hash.or(before.map(|before| [before, number]));
        }
        let size = sst.finish().unwrap();
        let storage = pitr_storage::open_url("memory://").unwrap();
        let bytes = std::fs::read(&path).unwrap();
        storage.put("table", bytes.into()).await.unwrap();
        let clock = pitr_env::SystemClock::default();
        let file = TableFile::open(storage.as_ref(), &clock, "table", size, 1)
            .await
            .unwrap();
        let table = ChangedTable {
            cf: Cf::Write,
            object: "table".to_owned(),
            growth: 1,
            is_wanted: vec![false; file.blocks()],
            last_block: 0,
            file,
        };
        let mut changed = ChangedKeys {
            hashes: KeyHashes::default(),
            groups: vec![ChangedGroup {
                keys: EncodedRange::ALL,
                tables: vec![table],
            }],
            last_group: 0,
        };
        let same_hash = same_hash.unwrap();
        same_hash
            .into_iter()
            .for_each(|number| changed.add(&key(number)));
        let table = &changed.groups[0].tables[0];
        let mut found = Vec::new();
        for part in table.parts() {
            let bytes = table
                .file
                .fetch(storage.as_ref(), &clock, &part, 1)
                .await
                .unwrap();
            let read = table.file.for_each(&part, &bytes, |key, _| {
                found.push(encoded(key).to_vec());
                Ok::<_, TableError>(())
            });
            read.unwrap();
        }
        assert!(found.len() < 2000, "{} keys", found.len());
        assert!(
            same_hash
                .into_iter()
                .all(|number| found.contains(&key(number)))
        );
    }
}
