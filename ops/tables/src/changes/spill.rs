//! A sorted map on disk, because the changes of a period need not fit into memory.

use std::path::Path;

use pitr_failure::{Code, Failure};
use pitr_notation::ranges::prefix_range;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, IteratorMode, Options,
    ReadOptions, WriteOptions,
};

/// The size of each of two write buffers, and of the block cache.
const BUFFER_BYTES: usize = 24 << 20;

/// A key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// See the module. A `section` is a separate space of keys.
pub struct Spill {
    db: DB,
    without_log: WriteOptions,
}

impl Spill {
    /// Creates it inside a temporary directory, which must outlive it.
    pub fn create(parent: &Path) -> Result<Self, Failure> {
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&Cache::new_lru_cache(BUFFER_BYTES));
        table.set_cache_index_and_filter_blocks(true);
        // Most reads look for an entry that does not exist.
        table.set_bloom_filter(10.0, false);
        // The whole filter or index of a large file would exceed its shard of the cache, and be read again for each lookup.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(BUFFER_BYTES);
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
        options.set_allow_concurrent_memtable_write(false);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_manifest_preallocation_size(0);
        options.set_max_file_opening_threads(1);
        let mut without_log = WriteOptions::default();
        without_log.disable_wal(true);
        let opened = DB::open(&options, parent.join("changes"));
        let db = opened.map_err(|error| Failure::of_path(Code::BadTempDir, parent, error))?;
        Ok(Spill { db, without_log })
    }

    pub fn put(&self, section: u8, key: &[u8], value: Vec<u8>) -> Result<(), Failure> {
        let written = self
            .db
            .put_opt(in_section(section, key), value, &self.without_log);
        written.map_err(|error| self.failure(error))
    }

    pub fn remove(&self, section: u8, key: &[u8]) -> Result<(), Failure> {
        let removed = self
            .db
            .delete_opt(in_section(section, key), &self.without_log);
        removed.map_err(|error| self.failure(error))
    }

    pub fn get(&self, section: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let found = self.db.get(in_section(section, key));
        found.map_err(|error| self.failure(error))
    }

    /// The entries of a section in the order of their keys, as they are now.
    pub fn entries(&self, section: u8) -> impl Iterator<Item = Result<Entry, Failure>> + '_ {
        self.entries_below(section, &[])
    }

    /// Those whose keys begin with a prefix, without it.
    pub fn entries_below(
        &self,
        section: u8,
        prefix: &[u8],
    ) -> impl Iterator<Item = Result<Entry, Failure>> + use<'_> {
        let (start, end) = prefix_range(&in_section(section, prefix));
        let (skipped, mut options) = (start.len(), ReadOptions::default());
        options.set_iterate_range(start..end);
        // A scan would displace the filters.
        options.fill_cache(false);
        let pairs = self.db.iterator_opt(IteratorMode::Start, options);
        pairs.map(move |pair| {
            let (key, value) = pair.map_err(|error| self.failure(error))?;
            Ok((key[skipped..].to_vec(), value.into_vec()))
        })
    }

    fn failure(&self, error: rocksdb::Error) -> Failure {
        Failure::of_path(Code::BadTempDir, self.db.path(), error)
    }
}

fn in_section(section: u8, key: &[u8]) -> Vec<u8> {
    [&[section][..], key].concat()
}

/// Encodes numbers so that their order is that of the bytes.
pub fn pack(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|it| it.to_be_bytes()).collect()
}

/// Returns the first numbers of [`pack`], and the bytes after them.
pub fn unpack<const N: usize>(mut bytes: &[u8]) -> Result<([u64; N], &[u8]), Failure> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        let (first, rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
        (*number, bytes) = (u64::from_be_bytes(*first), rest);
    }
    Ok((numbers, bytes))
}

/// An entry is not as it was written.
pub fn damaged() -> Failure {
    Failure::new(Code::BadTempDir, "a temporary record is damaged")
}
