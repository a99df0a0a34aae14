//! `CREATE` statements as `SHOW CREATE` returns them, without a final semicolon. They need [`SESSION`](crate::sql::SESSION).

use crate::Result;
use crate::catalog::{Counters, Database, ForeignKey, Index, Table};

/// `CREATE DATABASE`.
pub fn database(_database: &Database, _if_not_exists: bool) -> Result<String> {
    Ok(String::new())
}
/// `CREATE TABLE`, `CREATE VIEW` or `CREATE SEQUENCE` for a table in the database with this name. TTL is disabled.
pub fn table(_database: &str, _table: &Table, _counters: &Counters) -> Result<String> {
    Ok(String::new())
}
/// The `SELECT SETVAL(…)` that continues a sequence after its stored counter. `None` for a table, and for an unused sequence.
pub fn sequence_value(_table: &Table, _counters: &Counters) -> Option<String> {
    None
}
/// The definition of an index, to follow `ALTER TABLE … ADD `.
pub fn index(_table: &Table, _index: &Index) -> Result<String> {
    Ok(String::new())
}
/// The definition of a foreign key of a table in the database with this name, to follow `ALTER TABLE … ADD `.
pub fn foreign_key(_database: &str, _key: &ForeignKey) -> Result<String> {
    Ok(String::new())
}
