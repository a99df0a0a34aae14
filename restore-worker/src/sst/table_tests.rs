//! Tables that are read without RocksDB have what RocksDB finds in them.

#![allow(clippy::unwrap_used, reason = "these are tests")]

use std::path::Path;

use pitr_format::table::block::for_each_value;
use pitr_format::table::{TableError, TableIndex};
use rocksdb::{BlockBasedOptions, ChecksumType, DBCompressionType, Options, SstFileWriter};

use super::rocks_reader::RocksSstReader;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn read_alone(path: &Path) -> Result<Pairs, TableError> {
    let bytes = std::fs::read(path).unwrap();
    let begin = TableIndex::begin(&bytes, bytes.len() as u64)?;
    let index = TableIndex::decode(&bytes[begin as usize..], begin)?;
    let mut pairs = Pairs::new();
    for block in &index.blocks {
        let stored = &bytes[block.handle.offset as usize..];
        let plain = index.checksum.open(stored, block.handle)?;
        for_each_value(&plain, |key, value| {
            assert!(key <= &block.until[..]);
            pairs.push((key.to_vec(), value.to_vec()));
            Ok::<_, TableError>(())
        })?;
    }
    assert_eq!(index.entries, pairs.len() as u64);
    Ok(pairs)
}

fn read_with_rocksdb(path: &Path) -> Pairs {
    let scratch = tempfile::tempdir().unwrap();
    // The reader links the file, and the checkout may be on another file system.
    let copy = scratch.path().join("copy.sst");
    std::fs::copy(path, &copy).unwrap();
    let table = RocksSstReader::open_in_database(&copy, &scratch.path().join("scratch"));
    let table = table.unwrap();
    let pairs = table.scan().map(Result::unwrap);
    pairs
        .map(|(key, value)| (key.into_vec(), value.into_vec()))
        .collect()
}

#[test]
fn files_of_a_real_tikv_are_read() {
    let golden = Path::new("../tests/golden/txn-snapshot/archive/1");
    let mut read = 0;
    for file in std::fs::read_dir(golden).unwrap() {
        let path = file.unwrap().path();
        assert_eq!(read_alone(&path).unwrap(), read_with_rocksdb(&path));
        read += 1;
    }
    assert!(read > 10);
}

#[test]
fn every_form_that_a_store_can_be_set_to_is_read_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let compressions = [
        DBCompressionType::None,
        DBCompressionType::Lz4,
        DBCompressionType::Lz4hc,
        DBCompressionType::Zstd,
    ];
    for version in 2..=6 {
        for compression in compressions {
            for checksum in [ChecksumType::CRC32c, ChecksumType::XXH3] {
                let mut table = BlockBasedOptions::default();
                table.set_format_version(version);
                table.set_checksum_type(checksum);
                table.set_block_size(1 << 10);
                // More than one entry for each whole key.
                table.set_index_block_restart_interval(version);
                let mut options = Options::default();
                options.set_block_based_table_factory(&table);
                options.set_compression_type(compression);
                let path = dir.path().join("a.sst");
                let mut writer = SstFileWriter::create(&options);
                writer.open(&path).unwrap();
                for number in 0..2_000u32 {
                    let key = format!("z{:05}", number * 7);
                    let value = vec![number as u8; number as usize % 90];
                    writer.put(key, value).unwrap();
                }
                writer.finish().unwrap();
                let found = read_alone(&path);
                if version == 6 {
                    let refused = TableError::Unsupported("version 6".to_owned());
                    assert_eq!(found, Err(refused));
                } else {
                    assert_eq!(
                        found.unwrap(),
                        read_with_rocksdb(&path),
                        "version {version}"
                    );
                }
            }
        }
    }
}
