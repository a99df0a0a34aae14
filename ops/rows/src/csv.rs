//! CSV fields. Source of the default dialect: `dumpling/export/sql_type.go`.

use crate::value::{Value, write_hex, write_quoted};

/// What follows each line.
pub const LINE_END: &[u8] = b"\r\n";

/// How fields are written. All but numbers and `NULL` are in double quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// That of Dumpling and `LOAD DATA`: a backslash escapes, `NULL` is `\N`, and binary strings are raw.
    Dumpling,
    /// A quote is doubled, `NULL` is an empty field, and binary strings are hexadecimal.
    Rfc4180,
}

impl Dialect {
    /// Appends a value as a field. The caller writes the commas. Floats have the digits of [`write_literal`](crate::sql::write_literal).
    pub fn write_field(self, value: &Value<'_>, out: &mut Vec<u8>) {
        if value.is_null() {
            if self == Dialect::Dumpling {
                out.extend_from_slice(b"\\N");
            }
            return;
        }
        let Some(bytes) = value.write_plain(b'"', out) else {
            return;
        };
        if self == Dialect::Rfc4180 && matches!(value, Value::Binary(_) | Value::Bit(..)) {
            out.push(b'"');
            write_hex(&bytes, out);
            out.push(b'"');
        } else {
            self.write_string(&bytes, out);
        }
    }

    /// Appends the line with the names of the columns, and its end.
    pub fn write_header<'a>(self, names: impl IntoIterator<Item = &'a str>, out: &mut Vec<u8>) {
        for (at, name) in names.into_iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            self.write_string(name.as_bytes(), out);
        }
        out.extend_from_slice(LINE_END);
    }

    fn write_string(self, bytes: &[u8], out: &mut Vec<u8>) {
        if self == Dialect::Rfc4180 {
            let parts: Vec<_> = bytes.split(|byte| *byte == b'"').collect();
            out.push(b'"');
            out.extend(parts.join(&b"\"\""[..]));
            out.push(b'"');
            return;
        }
        let escape = |byte| match byte {
            0 => Some(b'0'),
            b'\n' => Some(b'n'),
            b'\r' => Some(b'r'),
            b'\\' | b'"' => Some(byte),
            _ => None,
        };
        write_quoted(bytes, b'"', escape, out);
    }
}
