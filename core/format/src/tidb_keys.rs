//! Where TiDB keeps tables and databases: the user (raw) keys of each. Only what is needed to say which keys a note of BR
//! concerns, and whether the schema has changed. Source: pingcap/tidb `pkg/tablecodec`, `pkg/meta/meta.go`, `pkg/structure/{hash, type}.go`.

use bytes::Bytes;

use crate::key::{append_encoded, prefix_end};
use crate::slice::classify;

/// Flag of the fields of a hash in TiDB's schema.
const HASH_DATA: u64 = b'h' as u64;
/// Flag of a single value there.
const STRING_DATA: u64 = b's' as u64;

/// All keys that begin with `prefix`; an empty end is unbounded.
fn with_prefix(prefix: Vec<u8>) -> (Bytes, Bytes) {
    let end = prefix_end(&prefix).unwrap_or_default();
    (prefix.into(), end.into())
}

/// Rows and indexes of all tables. Ids are positive and below 2^56, so this leaves out JuiceFS volumes named `t` or `team`.
pub fn all_tables() -> (Bytes, Bytes) {
    (Bytes::from_static(b"t\x80"), Bytes::from_static(b"t\x81"))
}

/// The schemas of all databases.
pub fn all_databases() -> (Bytes, Bytes) {
    with_prefix(b"mDB".to_vec())
}

/// Rows and indexes of a table, or of one of its partitions.
pub fn table(id: i64) -> (Bytes, Bytes) {
    let mut prefix = b"t".to_vec();
    prefix.extend(((id as u64) ^ 1 << 63).to_be_bytes());
    with_prefix(prefix)
}

/// The queued and running DDL jobs: `mysql.tidb_ddl_job`.
pub fn ddl_jobs() -> (Bytes, Bytes) {
    table((1 << 48) - 2)
}

/// The rows of `mysql.tidb_ddl_reorg`, which has the progress of each DDL job that changes data.
pub fn reorg_rows() -> (Bytes, Bytes) {
    with_prefix([&table((1 << 48) - 3).0[..], b"_r"].concat())
}

/// Returns the table or partition whose column is rewritten according to one of the [`reorg_rows`].
///
/// Both row formats store the element type `_col_`, and then the keys of the remaining rows, verbatim.
pub fn rewritten_table(row: &[u8]) -> Option<i64> {
    const COLUMN: &[u8] = b"_col_";
    let keys = &row[row
        .windows(COLUMN.len())
        .position(|bytes| bytes == COLUMN)?..];
    keys.windows(11)
        .find(|key| key.starts_with(b"t\x80") && key.ends_with(b"_r"))
        .and_then(table_of)
}

/// Returns whether a transaction source marks rows that a column change rewrites. The change stream omits them.
pub fn is_rewrite(txn_source: u64) -> bool {
    txn_source & 0xFF00 != 0
}

/// The key of the version of the schema, which each step of a DDL job raises.
pub fn schema_version() -> Bytes {
    single_value("SchemaVersionKey")
}

/// The key of the description of the step that led to a version of the schema.
pub fn schema_step(version: u64) -> Bytes {
    single_value(&format!("Diff:{version}"))
}

fn single_value(name: &str) -> Bytes {
    let mut key = b"m".to_vec();
    append_encoded(name.as_bytes(), &mut key);
    key.extend(STRING_DATA.to_be_bytes());
    key.into()
}

/// The table of a key of its data; `None` for other keys.
pub fn table_of(user_key: &[u8]) -> Option<i64> {
    let (id, is_schema) = classify(user_key);
    (id != 0 && !is_schema).then_some(id)
}

/// The schema of a database: its entry in the list of all, and its tables.
pub fn database(id: i64) -> [(Bytes, Bytes); 2] {
    let name = format!("DB:{id}");
    let hash = |name: &str| {
        let mut key = b"m".to_vec();
        append_encoded(name.as_bytes(), &mut key);
        key.extend(HASH_DATA.to_be_bytes());
        key
    };
    let mut entry = hash("DBs");
    append_encoded(name.as_bytes(), &mut entry);
    [with_prefix(entry), with_prefix(hash(&name))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_table_and_each_database_has_keys_of_its_own() {
        let (start, end) = table(112);
        assert_eq!(hex::encode(&start), "748000000000000070");
        assert_eq!(hex::encode(&end), "748000000000000071");
        assert_eq!(table_of(&[&start[..], b"_r"].concat()), Some(112));
        assert_eq!((table_of(b"mDB:1"), table_of(b"other")), (None, None));
        let is_within =
            |(start, end): (Bytes, Bytes), all: (Bytes, Bytes)| all.0 <= start && end <= all.1;
        assert!(is_within(table(112), all_tables()));
        assert!(
            database(4)
                .into_iter()
                .all(|keys| is_within(keys, all_databases()))
        );
        for volume in [&b"t\xfd"[..], b"team\xfd"] {
            assert!(!is_within(with_prefix(volume.to_vec()), all_tables()));
        }
        let [entry, tables] = database(4);
        // `m`, the name of the hash in groups of eight bytes, and the flag `h`.
        let tables_of_4 = b"mDB:4\0\0\0\0\xfb\0\0\0\0\0\0\0h";
        assert_eq!(tables.0, &tables_of_4[..]);
        assert!(
            entry
                .0
                .starts_with(b"mDBs\0\0\0\0\0\xfa\0\0\0\0\0\0\0hDB:4")
        );
        // Database 40 has a name that begins alike.
        assert!(!(tables.0..tables.1).contains(&database(40)[1].0));
    }
}
