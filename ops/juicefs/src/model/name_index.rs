//! The names of inodes in the folders that were read, on the local disk.
//!
//! JuiceFS stores only the folder of an inode, so its name has to be searched there. With this index each folder is read once, however
//! many of its files are asked for and in whichever order.

use std::path::Path;

use pitr_failure::{Code, Failure};
use rocksdb::{BlockBasedOptions, Cache, DB, Options, WriteBatch, WriteOptions};
use tempfile::TempDir;

/// The size of the write buffer, and of the block cache.
const BUFFER_BYTES: usize = 4 << 20;
/// Stands for the inode in the key that marks a folder as complete. No file has it.
const COMPLETE: u64 = 0;

/// Keys are an inode, a folder and a name.
pub(super) struct NameIndex {
    db: DB,
    dir: TempDir,
}

impl NameIndex {
    pub fn create(parent: &Path) -> Result<Self, Failure> {
        let dir = TempDir::new_in(parent)
            .map_err(|error| Failure::of_path(Code::BadTempDir, parent, error))?;
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&Cache::new_lru_cache(BUFFER_BYTES));
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(BUFFER_BYTES);
        options.set_manifest_preallocation_size(0);
        options.set_max_file_opening_threads(1);
        let db = DB::open(&options, dir.path())
            .map_err(|error| Failure::of_path(Code::BadTempDir, parent, error))?;
        Ok(NameIndex { db, dir })
    }

    pub fn add<'n>(
        &self,
        folder: u64,
        names: impl Iterator<Item = (&'n [u8], u64)>,
    ) -> Result<(), Failure> {
        let mut batch = WriteBatch::default();
        for (name, inode) in names {
            batch.put([&prefix(inode, folder), name].concat(), []);
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db
            .write_opt(batch, &options)
            .map_err(|error| self.failure(error))
    }

    pub fn mark_complete(&self, folder: u64) -> Result<(), Failure> {
        self.add(folder, std::iter::once((&[][..], COMPLETE)))
    }

    pub fn is_complete(&self, folder: u64) -> Result<bool, Failure> {
        let mark = self.db.get_pinned(prefix(COMPLETE, folder));
        Ok(mark.map_err(|error| self.failure(error))?.is_some())
    }

    /// The names that an inode has in a folder, sorted.
    pub fn names(&self, inode: u64, folder: u64) -> Result<Vec<Vec<u8>>, Failure> {
        let (prefix, mut names) = (prefix(inode, folder), Vec::new());
        let mut keys = self.db.raw_iterator();
        keys.seek(&prefix);
        while let Some(name) = keys.key().and_then(|key| key.strip_prefix(&prefix[..])) {
            names.push(name.to_vec());
            keys.next();
        }
        keys.status().map_err(|error| self.failure(error))?;
        Ok(names)
    }

    fn failure(&self, error: rocksdb::Error) -> Failure {
        Failure::of_path(Code::BadTempDir, self.dir.path(), error)
    }
}

/// Inodes sort as in the keys of JuiceFS, so that a scan of the volume reads the index in order.
fn prefix(inode: u64, folder: u64) -> Vec<u8> {
    [inode.to_le_bytes(), folder.to_be_bytes()].concat()
}
