//! SST files that TiKV's RocksDB reads.

use std::path::{Path, PathBuf};

use pitr_format::Cf;
use rocksdb::{BlockBasedOptions, ChecksumType, DBCompressionType, Options, SstFileWriter};

use super::collected::Collected;
use super::table_tail;
use crate::engine::EngineOp;
use crate::sst::traits::{SstBuilder, SstError, SstFactory};

/// The newest table format that the RocksDB 6.29 line inside TiKV opens (tikv/rocksdb
/// `include/rocksdb/table.h`); the default of newer RocksDB is larger.
pub(crate) const FORMAT_VERSION: i32 = 5;
/// Bytes of a block in files that stay in a storage. TiKV's have as many; smaller ones are compressed less.
const STORED_BLOCK: usize = 64 << 10;
/// TiKV's default `block-size`.
const TIKV_BLOCK: usize = 32 << 10;

/// Writes block based tables, format version 5, CRC-32C checksums, with the properties that TiKV looks for.
pub struct RocksSstFactory {
    options: Options,
}

impl RocksSstFactory {
    /// With `compression`; TiKV is built with LZ4 and opens uncompressed files too.
    pub fn new(compression: DBCompressionType) -> Self {
        Self::with_table(BlockBasedOptions::default(), compression)
    }

    fn with_table(mut table: BlockBasedOptions, compression: DBCompressionType) -> Self {
        table.set_format_version(FORMAT_VERSION);
        table.set_checksum_type(ChecksumType::CRC32c);
        let mut options = Options::default();
        options.set_block_based_table_factory(&table);
        options.set_compression_type(compression);
        RocksSstFactory { options }
    }

    /// For files that stay in a storage: smaller ones, as TiKV writes them there.
    pub fn for_storage() -> Self {
        let mut table = BlockBasedOptions::default();
        table.set_block_size(STORED_BLOCK);
        Self::with_table(table, DBCompressionType::Zstd)
    }

    /// For files that a TiKV ingests. With blocks like its own, they have a smaller index and are scanned faster.
    pub fn for_tikv() -> Self {
        let mut table = BlockBasedOptions::default();
        table.set_block_size(TIKV_BLOCK);
        Self::with_table(table, DBCompressionType::Lz4)
    }

    /// Writes sorted changes of one column family to a file. Of several changes of one key, the last one counts.
    pub fn write_changes(&self, cf: Cf, changes: &[EngineOp], path: &Path) -> Result<(), SstError> {
        let mut file = self.begin(Some(cf), path)?;
        for change in changes
            .chunk_by(|a, b| a.position() == b.position())
            .filter_map(<[_]>::last)
        {
            match change {
                EngineOp::Put { key, value, .. } => file.put(key, value)?,
                EngineOp::Delete { key, .. } => file
                    .writer
                    .delete(key)
                    .map_err(|e| file.error("write", e))?,
            }
        }
        file.finish().map(drop)
    }

    fn begin(&self, cf: Option<Cf>, path: &Path) -> Result<Box<RocksSst<'_>>, SstError> {
        let builder = RocksSst {
            writer: SstFileWriter::create(&self.options),
            path: path.to_owned(),
            collected: Collected::of(cf),
        };
        let opened = builder.writer.open(path);
        opened.map_err(|e| builder.error("create", e))?;
        Ok(Box::new(builder))
    }
}

impl Default for RocksSstFactory {
    fn default() -> Self {
        Self::new(DBCompressionType::Lz4)
    }
}

impl SstFactory for RocksSstFactory {
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        Ok(self.begin(None, path)?)
    }

    fn create_for<'a>(&'a self, cf: Cf, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        Ok(self.begin(Some(cf), path)?)
    }
}

struct RocksSst<'a> {
    writer: SstFileWriter<'a>,
    path: PathBuf,
    collected: Collected,
}

impl RocksSst<'_> {
    fn error(&self, action: &'static str, error: impl ToString) -> SstError {
        SstError {
            path: self.path.clone(),
            action,
            message: error.to_string(),
        }
    }
}

impl SstBuilder for RocksSst<'_> {
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError> {
        self.writer
            .put(data_key, value)
            .map_err(|e| self.error("write", e))?;
        self.collected.add(data_key, value);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<u64, SstError> {
        self.writer.finish().map_err(|e| self.error("finish", e))?;
        let collected = std::mem::replace(&mut self.collected, Collected::of(None));
        let noted = table_tail::add_properties(&self.path, collected.finish());
        noted.map_err(|e| self.error("note properties in", e))
    }
}

#[cfg(test)]
mod tests {
    use super::super::rocks_reader::RocksSstReader;
    use super::*;

    /// Footer of a block based table: checksum type, handles (40 bytes), version u32 LE, magic.
    #[test]
    fn the_footer_says_format_version_5_and_crc32c() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sst");
        let factory = RocksSstFactory::default();
        let mut builder = factory.create(&path).unwrap();
        builder.put(b"zkey", b"value").unwrap();
        let size = builder.finish().unwrap();
        let bytes = std::fs::read(&path).unwrap();
        assert_eq!(size, bytes.len() as u64);
        let footer = bytes.last_chunk::<53>().unwrap();
        assert_eq!((footer[0], &footer[41..45]), (1, &5u32.to_le_bytes()[..]));
    }

    /// Those of a real TiKV, which wrote the files of this snapshot.
    #[test]
    fn a_file_has_the_properties_that_tikv_notes_in_one_with_the_same_entries() {
        let golden = Path::new("../tests/golden/txn-snapshot");
        let dir = tempfile::tempdir().unwrap();
        let of_tikv = |path: &Path| {
            let mut all = table_tail::properties_of(path).unwrap();
            all.retain(|name, _| name.starts_with(b"tikv."));
            all
        };
        let files = std::fs::read_dir(golden.join("archive/1")).unwrap();
        let mut compared = 0;
        for theirs in files.map(|file| file.unwrap().path()) {
            let name = theirs.file_name().unwrap().to_str().unwrap();
            let cf = if name.ends_with("_write.sst") {
                Cf::Write
            } else {
                Cf::Default
            };
            let ours = dir.path().join(name);
            let factory = RocksSstFactory::default();
            let mut builder = factory.create_for(cf, &ours).unwrap();
            // The reader links the file, and the checkout may be on another file system.
            let copy = dir.path().join(format!("copy-{name}"));
            std::fs::copy(&theirs, &copy).unwrap();
            let table =
                RocksSstReader::open_in_database(&copy, &dir.path().join("scratch")).unwrap();
            table
                .visit(&mut |key, value| builder.put(key, value).is_ok())
                .unwrap();
            let size = builder.finish().unwrap();
            assert_eq!(size, std::fs::metadata(&ours).unwrap().len());
            assert_eq!(of_tikv(&ours), of_tikv(&theirs), "{name}");
            let again = RocksSstReader::open_in_database(&ours, &dir.path().join("again")).unwrap();
            assert_eq!(again.scan().count() as u64, table.entries());
            compared += 1;
        }
        assert!(compared > 10);
    }

    #[test]
    fn keys_that_do_not_ascend_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let factory = RocksSstFactory::default();
        let mut builder = factory.create(&dir.path().join("a.sst")).unwrap();
        builder.put(b"zb", b"").unwrap();
        assert!(builder.put(b"za", b"").is_err());
    }
}
