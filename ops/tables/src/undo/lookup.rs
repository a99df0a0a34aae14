//! Compact expressions for a statement with many rows.
//!
//! A server spends most of the time of such a statement on its literals, and evaluates a `CASE` once for each pair of rows. So a row is
//! compared with one digest instead of a condition for each column, and its key selects its new values from lists.

use pitr_format::sha256::Sha256;
use pitr_rows::catalog::Column;
use pitr_rows::value::Value;

/// With fewer rows, a `CASE` is fast enough, and easier to review.
pub(super) const MIN_ROWS: usize = 8;
const NULL: &str = "N";
/// Exceeds the text of any integer or `DECIMAL`. Without a length, TiDB truncates a cast to the display width (pingcap/tidb#56462).
const NUMBER_LENGTH: usize = 80;
const DIGEST_BYTES: usize = 16;

/// The literal of the current row, as a string; `None` unless all keys are integers. All values must be [plain](is_plain).
pub(super) fn select(column: &str, keys: &[&str], literals: &[&str]) -> Option<String> {
    let parsed = keys.iter().map(|it| it.parse::<i64>().ok());
    let numbers: Vec<_> = parsed.collect::<Option<_>>()?;
    let (position, literals) = match by_offset(&numbers, literals) {
        Some((first, literals)) => (format!("{column} - {first} + 1"), literals),
        None => (
            format!("FIELD({column}, {})", keys.join(", ")),
            literals.to_vec(),
        ),
    };
    let mut sql = format!("ELT({position}");
    for literal in literals {
        let is_number = literal.starts_with(|c: char| c == '-' || c.is_ascii_digit());
        let quote = if is_number { "'" } else { "" };
        sql.extend([",\n  ", quote, literal, quote]);
    }
    Some(sql + ")")
}

/// If the keys have few gaps, returns the lowest one, and a literal for each key from there on. That saves a list and its search.
fn by_offset<'a>(keys: &[i64], literals: &[&'a str]) -> Option<(i64, Vec<&'a str>)> {
    let (first, last) = (*keys.iter().min()?, *keys.iter().max()?);
    let offset = |key: i64| usize::try_from(key.abs_diff(first)).ok();
    // A server may read the literal of the lowest `BIGINT` as a `DECIMAL`.
    let span = offset(last).filter(|it| *it < 2 * keys.len() && first > i64::MIN)?;
    let mut listed = vec!["NULL"; span + 1];
    for (key, literal) in keys.iter().zip(literals) {
        listed[offset(*key)?] = literal;
    }
    Some((first, listed))
}

/// The condition that these columns have the values of one of the rows. The columns must include the key, and all values must be
/// [plain](is_plain).
pub(super) fn is_among(columns: &[&str], rows: &[Vec<&Value<'_>>]) -> String {
    let part = |(at, name): (usize, &&str)| {
        let bytes = if rows.iter().any(|row| is_number(row[at])) {
            bytes_of(&format!("CAST({name} AS CHAR({NUMBER_LENGTH}))"))
        } else {
            bytes_of(name)
        };
        // A value beyond `max_allowed_packet` yields NULL, which must not pass for a NULL in the column.
        format!("IF({name} IS NULL, '{NULL}', CONCAT(LENGTH({bytes}), ':', {bytes}))")
    };
    let parts: Vec<_> = columns.iter().enumerate().map(part).collect();
    let mut sql = format!(
        "LEFT(SHA2({}, 256), {}) IN (",
        bytes_of(&format!("CONCAT_WS(' ', {})", parts.join(", "))),
        2 * DIGEST_BYTES
    );
    for (at, row) in rows.iter().enumerate() {
        let digest = hex::encode(&Sha256::digest(image(row))[..DIGEST_BYTES]);
        sql.extend([if at == 0 { "\n  '" } else { ",\n  '" }, &digest, "'"]);
    }
    sql + ")"
}

/// The bytes of an expression. `CAST(… AS BINARY)` would not do: TiDB may truncate a `VARCHAR(n)` to `n` bytes.
pub(super) fn bytes_of(expression: &str) -> String {
    format!("CONVERT({expression} USING binary)")
}

/// Returns whether a server converts the value to its text and back without any change.
pub(super) fn is_plain(column: &Column, value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::DateTime(_) | Value::Binary(_) => true,
        Value::Int(_) | Value::Uint(_) | Value::Decimal(_) => !column.is_zerofill(),
        Value::Text(_) => !column.field_type.charset.starts_with("gb"),
        _ => false,
    }
}

fn is_number(value: &Value<'_>) -> bool {
    matches!(value, Value::Int(_) | Value::Uint(_) | Value::Decimal(_))
}

/// Values as `4:open N 1:7`, where `N` is `NULL`. The lengths keep it unambiguous.
fn image(row: &[&Value<'_>]) -> Vec<u8> {
    let part = |value: &&Value<'_>| match value.text() {
        None => NULL.into(),
        Some(text) => [text.len().to_string().as_bytes(), b":", &text].concat(),
    };
    row.iter().map(part).collect::<Vec<_>>().join(&b' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_selects_its_literal_by_its_offset_or_from_a_list() {
        let select = |keys: &[&str]| {
            select("id", keys, &["1", "'b'", "NULL"]).map(|it| it.replace("\n  ", " "))
        };
        assert_eq!(
            select(&["1", "-2", "-1"]).unwrap(),
            "ELT(id - -2 + 1, 'b', NULL, NULL, '1')"
        );
        assert_eq!(
            select(&["1", "2", "7"]).unwrap(),
            "ELT(FIELD(id, 1, 2, 7), '1', 'b', NULL)"
        );
        assert_eq!(select(&["1", "2", "'3'"]), None);
    }

    #[test]
    fn different_rows_have_different_images() {
        let values =
            ["", "N", " ", "0:", "0: N", "1:N"].map(|it| Value::Text(it.as_bytes().into()));
        let values = [&values[..], &[Value::Null]].concat();
        let mut images = std::collections::HashSet::new();
        for first in &values {
            for second in &values {
                let image = image(&[first, second]);
                assert!(images.insert(image), "{first:?}, {second:?}");
            }
        }
    }
}
