//! Damaged tables are refused, and none makes the reader panic.

use std::path::Path;

use pitr_format::table::block::for_each_value;
use pitr_format::table::{TableError, TableIndex};

/// The number of entries, if every block is whole.
fn read(bytes: &[u8]) -> Result<u64, TableError> {
    let begin = TableIndex::begin(bytes, bytes.len() as u64)?;
    let index = TableIndex::decode(&bytes[begin as usize..], begin)?;
    let mut entries = 0;
    for block in &index.blocks {
        let stored = bytes.get(block.handle.offset as usize..);
        let plain = index
            .checksum
            .open(stored.unwrap_or_default(), block.handle)?;
        for_each_value(&plain, |_, _| {
            entries += 1;
            Ok::<_, TableError>(())
        })?;
    }
    Ok(entries)
}

#[test]
fn a_damaged_or_cut_table_is_refused_or_has_all_of_its_entries() {
    let folder = Path::new("../../tests/golden/txn-snapshot/archive/1");
    let tables = std::fs::read_dir(folder).unwrap();
    let tables = tables.map(|table| std::fs::read(table.unwrap().path()).unwrap());
    let whole = tables.min_by_key(Vec::len).unwrap();
    let entries = read(&whole).unwrap();
    assert!(entries > 0);
    for at in 0..whole.len() {
        for bit in [0, 7] {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            if let Ok(found) = read(&damaged) {
                assert_eq!(found, entries, "byte {at}");
            }
        }
        assert!(read(&whole[..at]).is_err(), "{at} bytes");
        assert!(read(&whole[at + 1..]).is_err(), "without {at} bytes");
    }
}
