//! SST files without RocksDB.

use std::path::Path;

use pitr_restore_worker::engine::Pair;
use pitr_restore_worker::sst::rocks_reader::RocksSstReader;
use pitr_restore_worker::sst::{SstError, Tables};

use crate::golden::folder;

fn read(tables: &Tables, bytes: &[u8]) -> Result<Vec<Pair>, SstError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("table.sst");
    std::fs::write(&path, bytes).unwrap();
    let table = tables.reader.open(&path, &dir.path().join("open"))?;
    let pairs: Vec<_> = table.scan().collect::<Result<_, _>>()?;
    assert_eq!(pairs.len() as u64, table.entries());
    Ok(pairs)
}

fn write(tables: &Tables, path: &Path, pairs: &[Pair]) -> Vec<u8> {
    let mut builder = tables.writer.create(path).unwrap();
    for (key, value) in pairs {
        builder.put(key, value).unwrap();
    }
    let size = builder.finish().unwrap();
    let bytes = std::fs::read(path).unwrap();
    assert_eq!(bytes.len() as u64, size);
    bytes
}

#[test]
fn recorded_files_have_the_pairs_that_rocksdb_reads() {
    for name in ["default.sst", "write.sst"] {
        let bytes = std::fs::read(folder("import-service").join(name)).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, &bytes).unwrap();
        let table = RocksSstReader::open_in_database(&path, &dir.path().join("db")).unwrap();
        let expected: Vec<_> = table.scan().map(Result::unwrap).collect();
        assert!(!expected.is_empty());
        assert_eq!(read(&Tables::portable(), &bytes).unwrap(), expected);
    }
}

#[test]
fn files_of_both_writers_are_read_and_damage_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let pair = |n: usize| {
        (
            format!("z{n:05}").into_bytes().into(),
            vec![n as u8; n].into(),
        )
    };
    let pairs: Vec<Pair> = (0..1000).map(pair).collect();
    for (name, writer) in [("portable", Tables::portable()), ("rocks", Tables::rocks())] {
        let mut bytes = write(&writer, &dir.path().join(name), &pairs);
        assert!(
            read(&Tables::portable(), &bytes).unwrap() == pairs,
            "{name}"
        );
        for length in [0, 10, bytes.len() - 1] {
            assert!(read(&Tables::portable(), &bytes[..length]).is_err());
        }
        bytes[100] ^= 1;
        assert!(read(&Tables::portable(), &bytes).is_err());
    }
}
