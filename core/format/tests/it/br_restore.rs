//! What BR 8.5.6 wrote into the archive of a running log.

use pitr_format::ingested_ssts::{Run, is_meta, notes};
use pitr_format::table_blocklist::{self, BLOCKLIST_DIR};
use pitr_format::{migration, tidb_keys};

/// `br restore table`: table 116 of the backup became table 119.
const MIGRATION: &[u8] = include_bytes!("../../../../tests/golden/br-restore/migration.mgrt");
const SSTS: &[u8] = include_bytes!("../../../../tests/golden/br-restore/extbackupmeta");
/// `br restore point` brought back two tables, of which the snapshot had one.
const BLOCKLIST: &[u8] = include_bytes!("../../../../tests/golden/br-restore/table-blocklist.meta");

#[test]
fn a_restored_table_is_missing_under_its_new_id_and_nothing_else_is() {
    let name = "v1/migrations/00000001_FBA3A0E7BF964A55.mgrt";
    let effects = migration::read(name, MIGRATION).unwrap();
    assert_eq!(effects.moved, []);
    assert_eq!(effects.ingested.len(), 1);
    let path = &effects.ingested[0];
    assert!(is_meta(path));
    let found = notes(&[Run::decode(path, SSTS).unwrap()]);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].ranges, [tidb_keys::table(119)]);
    assert!(Some(found[0].begin) < found[0].end);
}

#[test]
fn tables_that_a_restore_to_a_moment_brought_are_missing_in_its_time() {
    let path = format!("{BLOCKLIST_DIR}R068A6220C8700003_S068A621E3E700001.meta");
    let missing = table_blocklist::read(&path, BLOCKLIST).unwrap();
    for table in [118, 146] {
        assert!(missing.ranges.contains(&tidb_keys::table(table)));
    }
    assert_eq!(missing.begin.next().get(), 0x068A_621E_3E70_0001);
    assert_eq!(missing.end.unwrap().get(), 0x068A_6220_C870_0003);
}
