//! SQL literals and identifiers. Source of the dialect: `dumpling/export/sql_type.go`.

use crate::value::{Value, write_hex, write_quoted};

/// The statements, one per line, that a session needs before the literals and `CREATE` statements of this crate: the character set, UTC,
/// an `sql_mode` that accepts every stored value, and explicit values for `AUTO_RANDOM`. Foreign key checks are left to the caller.
///
/// Dumpling's `SET NAMES binary` would make TiDB read the UTF-8 of a GBK column as GBK.
pub const SESSION: &str = "\
/*!40101 SET NAMES utf8mb4*/;
/*!40103 SET TIME_ZONE='+00:00'*/;
/*!40101 SET SQL_MODE='NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'*/;
/*T![auto_rand] SET @@allow_auto_random_explicit_insert=1*/;
";

/// The time zone that sessions have unless they set another.
pub const SERVER_ZONE: &str = "@@GLOBAL.time_zone";

/// Returns a name in backquotes.
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Returns `` `database`.`table` ``.
pub fn qualified(database: &str, table: &str) -> String {
    format!("{}.{}", identifier(database), identifier(table))
}

/// Appends a value as Dumpling writes it in an `INSERT`. It needs [`SESSION`].
///
/// There are two differences, where Dumpling loses data: a `FLOAT` or an element of a `VECTOR` has as many digits as TiDB needs to read
/// it back, and text that is not UTF-8 is written in hexadecimal.
pub fn write_literal(value: &Value<'_>, out: &mut Vec<u8>) {
    if value.is_null() {
        return out.extend_from_slice(b"NULL");
    }
    let Some(bytes) = value.write_plain(b'\'', out) else {
        return;
    };
    if as_text(value, &bytes).is_none() {
        return write_hex_literal(&bytes, out);
    }
    let escape = |byte| match byte {
        0 => Some(b'0'),
        b'\n' => Some(b'n'),
        b'\r' => Some(b'r'),
        0x1A => Some(b'Z'),
        b'\\' | b'\'' | b'"' => Some(byte),
        _ => None,
    };
    write_quoted(&bytes, b'\'', escape, out);
}

/// Returns a literal for statements that people read and paste. It is one line of UTF-8 without control characters or backslashes, so
/// no `sql_mode` changes where it ends: a string that has such characters is written in hexadecimal.
pub fn portable_literal(value: &Value<'_>) -> String {
    if value.is_null() {
        return "NULL".into();
    }
    let mut out = Vec::new();
    if let Some(bytes) = value.write_plain(b'\'', &mut out) {
        // Line separators, and the marks that reorder the text on a screen.
        let misleads = |c| matches!(c, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}');
        match as_text(value, &bytes) {
            None => write_hex_literal(&bytes, &mut out),
            Some(text) if text.contains(|c: char| c == '\\' || c.is_control() || misleads(c)) => {
                out.extend_from_slice(b"CONVERT(");
                write_hex_literal(&bytes, &mut out);
                out.extend_from_slice(b" USING utf8mb4)");
            }
            Some(text) => return format!("'{}'", text.replace('\'', "''")),
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

fn as_text<'a>(value: &Value<'_>, bytes: &'a [u8]) -> Option<&'a str> {
    match value {
        Value::Binary(_) | Value::Bit(..) => None,
        _ => str::from_utf8(bytes).ok(),
    }
}

fn write_hex_literal(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"x'");
    write_hex(bytes, out);
    out.push(b'\'');
}
