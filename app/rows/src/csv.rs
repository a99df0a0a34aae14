//! CSV fields in Dumpling's default dialect.

use crate::value::Value;

/// What Dumpling writes after each line.
pub const LINE_END: &[u8] = b"\r\n";

/// Appends a value as a field. The caller writes the commas.
pub fn write_field(_value: &Value<'_>, _out: &mut Vec<u8>) {}
/// Appends the line with the names of the columns, and its end.
pub fn write_header<'a>(_names: impl IntoIterator<Item = &'a str>, _out: &mut Vec<u8>) {}
