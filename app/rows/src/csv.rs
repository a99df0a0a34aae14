//! CSV fields in Dumpling's default dialect. Source: `dumpling/export/sql_type.go`.

use crate::value::{Value, write_quoted};

/// What Dumpling writes after each line.
pub const LINE_END: &[u8] = b"\r\n";

/// Appends a value as a field. The caller writes the commas. Floats have the digits of [`write_literal`](crate::sql::write_literal).
pub fn write_field(value: &Value<'_>, out: &mut Vec<u8>) {
    if value.is_null() {
        out.extend_from_slice(b"\\N");
    } else if let Some(bytes) = value.write_plain(b'"', out) {
        write_string(&bytes, out);
    }
}

/// Appends the line with the names of the columns, and its end.
pub fn write_header<'a>(names: impl IntoIterator<Item = &'a str>, out: &mut Vec<u8>) {
    for (at, name) in names.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write_string(name.as_bytes(), out);
    }
    out.extend_from_slice(LINE_END);
}

fn write_string(bytes: &[u8], out: &mut Vec<u8>) {
    let escape = |byte| match byte {
        0 => Some(b'0'),
        b'\n' => Some(b'n'),
        b'\r' => Some(b'r'),
        b'\\' | b'"' => Some(byte),
        _ => None,
    };
    write_quoted(bytes, b'"', escape, out);
}
