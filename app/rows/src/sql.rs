//! SQL literals and identifiers.

use crate::value::Value;

/// The statements, one per line, that a session needs before the literals and `CREATE` statements of this crate: the character set, UTC,
/// an `sql_mode` that accepts every stored value, and explicit values for `AUTO_RANDOM`. Foreign key checks are left to the caller.
pub const SESSION: &str = "";

/// Returns a name in backquotes.
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
/// Returns `` `database`.`table` ``.
pub fn qualified(database: &str, table: &str) -> String {
    format!("{}.{}", identifier(database), identifier(table))
}
/// Appends a value as Dumpling writes it in an `INSERT`. It needs [`SESSION`].
pub fn write_literal(_value: &Value<'_>, _out: &mut Vec<u8>) {}
/// Returns a literal for statements that people read and paste. It is one line of UTF-8 without control characters or backslashes, so
/// no `sql_mode` changes where it ends: a string that has such characters is written in hexadecimal.
pub fn portable_literal(_value: &Value<'_>) -> String {
    String::new()
}
