//! The tables and indexes of TiDB at one point in time. They show which keys TiDB may have changed past every log: its GC destroys the
//! keys of what was dropped, and it ingests the entries of a new index.

use std::collections::HashMap;

use pitr_format::key::decode_prefix;
use pitr_format::tidb_keys;
use serde::Deserialize;

/// The state of an index that is complete.
const PUBLIC: u8 = 5;
/// While an index is built, transactions write to one whose ID also has these bits.
const TEMPORARY_INDEX: i64 = 0x7FFF << 48;
/// The length of `t<table>`.
const TABLE_PREFIX_BYTES: usize = 9;
/// The length of the flag between the name of a hash and its field.
const FLAG_BYTES: usize = 8;

/// The owner of a key of TiDB's data.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    /// The table or the partition.
    table: i64,
    /// `None` for a row.
    index: Option<i64>,
}

impl Owner {
    /// Returns `None` for a key that is neither a row nor an index entry.
    pub fn of(key: &[u8]) -> Option<Self> {
        let table = tidb_keys::table_of(key).filter(|_| key.starts_with(b"t\x80"))?;
        let index = match key.get(TABLE_PREFIX_BYTES..)? {
            [b'_', b'r', ..] => None,
            [b'_', b'i', rest @ ..] => Some(i64::from_be_bytes(*rest.first_chunk()?) ^ i64::MIN),
            _ => return None,
        };
        Some(Owner { table, index })
    }

    pub fn is_index(self) -> bool {
        self.index.is_some()
    }
}

/// See the module.
#[derive(Default)]
pub(super) enum Schema {
    /// The cluster has no TiDB.
    #[default]
    Absent,
    /// The log does not include the schema, or its format is unknown.
    Unknown,
    /// The indexes of each table and partition.
    Known(HashMap<i64, Vec<Index>>),
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Index {
    id: i64,
    state: u8,
}

#[derive(Deserialize)]
struct Table {
    id: i64,
    index_info: Option<Vec<Index>>,
    partition: Option<Partitions>,
}

#[derive(Default, Deserialize)]
struct Partitions {
    definitions: Option<Vec<Partition>>,
    adding_definitions: Option<Vec<Partition>>,
    dropping_definitions: Option<Vec<Partition>>,
}

#[derive(Deserialize)]
struct Partition {
    id: i64,
}

impl Schema {
    /// A schema to which all keys of [`tidb_keys::all_databases`] are then added.
    pub fn empty() -> Self {
        Schema::Known(HashMap::new())
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let Schema::Known(tables) = self else { return };
        if !field_of(key).is_some_and(|field| field.starts_with(b"Table:")) {
            return;
        }

        // A table that is left out would count as dropped.
        let Ok(table) = serde_json::from_slice::<Table>(value) else {
            *self = Schema::Unknown;
            return;
        };

        let indexes = table.index_info.unwrap_or_default();
        let partitions = table.partition.unwrap_or_default();
        let lists = [
            partitions.definitions,
            partitions.adding_definitions,
            partitions.dropping_definitions,
        ];
        for partition in lists.into_iter().flatten().flatten() {
            tables.insert(partition.id, indexes.clone());
        }
        tables.insert(table.id, indexes);
    }

    /// Returns whether the table or the index no longer exists; `None` if that is unknown.
    pub fn is_dropped(&self, owner: Owner) -> Option<bool> {
        let tables = match self {
            Schema::Absent => return Some(false),
            // TiDB always has its system tables.
            Schema::Known(tables) if !tables.is_empty() => tables,
            _ => return None,
        };

        let Some(indexes) = tables.get(&owner.table) else {
            return Some(true);
        };
        let has_id = |index: &Index, id: i64| {
            index.id == id || (index.state != PUBLIC && (index.id | TEMPORARY_INDEX) == id)
        };
        let is_missing = |id: i64| !indexes.iter().any(|index| has_id(index, id));
        Some(owner.index.is_some_and(is_missing))
    }

    /// Returns whether the index is completely built; `None` if that is unknown.
    pub fn is_built(&self, owner: Owner) -> Option<bool> {
        let is_built = |index: &Index| Some(index.id) == owner.index && index.state == PUBLIC;
        match self {
            Schema::Absent => Some(false),
            Schema::Unknown => None,
            Schema::Known(tables) => {
                Some(tables.get(&owner.table).into_iter().flatten().any(is_built))
            }
        }
    }
}

/// Returns the field in `m<hash><flag><field>`.
fn field_of(key: &[u8]) -> Option<Vec<u8>> {
    let key = key.strip_prefix(b"m")?;
    let (_, length) = decode_prefix(key).ok()?;
    let (field, _) = decode_prefix(key.get(length + FLAG_BYTES..)?).ok()?;
    Some(field)
}

#[cfg(test)]
pub(super) mod fixture {
    use pitr_format::key::append_encoded;

    use super::*;

    /// Returns the schema with these definitions of tables.
    pub fn schema(tables: &[&str]) -> Schema {
        let mut schema = Schema::empty();
        let mut add = |field: String, value: &str| {
            let mut key = tidb_keys::database(2)[1].0.to_vec();
            append_encoded(field.as_bytes(), &mut key);
            schema.add(&key, value.as_bytes());
        };

        add("TID:7".to_owned(), "30000");
        for (number, table) in tables.iter().enumerate() {
            add(format!("Table:{number}"), table);
        }
        schema
    }

    pub fn row(table: i64) -> Vec<u8> {
        [&tidb_keys::table(table).0[..], b"_r1"].concat()
    }

    pub fn entry(table: i64, index: i64) -> Vec<u8> {
        let index = (index ^ i64::MIN).to_be_bytes();
        [&tidb_keys::table(table).0[..], b"_i", &index, b"1"].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::fixture::{entry, row, schema};
    use super::*;

    #[test]
    fn only_what_the_schema_lacks_is_dropped() {
        let schema = schema(&[
            r#"{"id": 7, "index_info": [{"id": 1, "state": 5}, {"id": 2, "state": 3}], "partition": null}"#,
            r#"{"id": 10, "index_info": null, "partition": {"definitions": [{"id": 11}], "adding_definitions": [{"id": 12}]}}"#,
        ]);
        let is_dropped = |key: &[u8]| schema.is_dropped(Owner::of(key).unwrap());

        let building = entry(7, 2 | TEMPORARY_INDEX);
        for key in [row(7), row(11), row(12), entry(7, 1), entry(7, 2), building] {
            assert_eq!(is_dropped(&key), Some(false), "{key:?}");
        }

        let merged = entry(7, 1 | TEMPORARY_INDEX);
        for key in [row(8), entry(8, 1), entry(7, 3), entry(11, 1), merged] {
            assert_eq!(is_dropped(&key), Some(true), "{key:?}");
        }
    }

    #[test]
    fn a_schema_that_is_not_understood_is_no_evidence() {
        let owner = Owner::of(&row(8)).unwrap();
        assert_eq!(schema(&[]).is_dropped(owner), None);
        assert_eq!(schema(&["?", r#"{"id": 7}"#]).is_dropped(owner), None);
    }
}
