//! Compact expressions for a statement with many rows.
//!
//! A server spends most of the time of such a statement on parsing and planning it. A list of literals that the key selects from costs a
//! fraction of a `CASE` with a condition for each column of each row.

use pitr_rows::catalog::Column;
use pitr_rows::sql::portable_literal;
use pitr_rows::value::Value;

/// With fewer rows, a `CASE` is fast enough, and easier to review.
const MIN_ROWS: usize = 8;
const NULL: &str = "N";
/// Exceeds the text of any integer or `DECIMAL`. Without a length, TiDB truncates a cast to the display width (pingcap/tidb#56462).
const NUMBER_LENGTH: usize = 80;

/// The position of the current row in a statement.
pub(super) struct Lookup(String);

impl Lookup {
    /// `None` unless there are many keys, and all are integers.
    pub fn new(column: &str, keys: &[&str]) -> Option<Self> {
        let is_possible = keys.len() >= MIN_ROWS && keys.iter().all(|it| it.parse::<i64>().is_ok());
        is_possible.then(|| Lookup(format!("FIELD({column}, {})", keys.join(", "))))
    }

    /// The literal of the current row, as a string. All values must be [plain](is_plain).
    pub fn select(&self, literals: &[String]) -> String {
        let mut sql = format!("ELT({}", self.0);
        for literal in literals {
            let is_number = literal.starts_with(|c: char| c == '-' || c.is_ascii_digit());
            let quote = if is_number { "'" } else { "" };
            sql += &format!(",\n  {quote}{literal}{quote}");
        }
        sql + ")"
    }

    /// The condition that the current row has its image in these columns, each with whether it holds numbers. An image is the [`image_part`]s of a row.
    pub fn matches(&self, columns: &[(&str, bool)], images: &[Vec<&[u8]>]) -> String {
        let images: Vec<_> = images.iter().map(|parts| parts.join(&b' ')).collect();
        // A server would convert a binary literal beside others to their character set.
        let is_text = images.iter().all(|it| str::from_utf8(it).is_ok());
        let literal = |image: Vec<u8>| {
            portable_literal(&if is_text {
                Value::Text(image.into())
            } else {
                Value::Binary(image.into())
            })
        };
        let part = |(name, is_number): &(&str, bool)| {
            let bytes = if *is_number {
                format!("CAST(CAST({name} AS CHAR({NUMBER_LENGTH})) AS BINARY)")
            } else {
                format!("CAST({name} AS BINARY)")
            };
            // A value beyond `max_allowed_packet` yields NULL, which must not pass for a NULL in the column.
            format!("IF({name} IS NULL, '{NULL}', CONCAT(LENGTH({bytes}), ':', {bytes}))")
        };
        let parts: Vec<_> = columns.iter().map(part).collect();
        let literals: Vec<_> = images.into_iter().map(literal).collect();
        format!(
            "CAST(CONCAT_WS(' ', {}) AS BINARY) = CAST({} AS BINARY)",
            parts.join(", "),
            self.select(&literals)
        )
    }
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

pub(super) fn is_number(value: &Value<'_>) -> bool {
    matches!(value, Value::Int(_) | Value::Uint(_) | Value::Decimal(_))
}

/// A [plain](is_plain) value as `4:open`, or as `N` if it is `NULL`. The length keeps an image unambiguous.
pub(super) fn image_part(value: &Value<'_>) -> Vec<u8> {
    match value.text() {
        None => NULL.into(),
        Some(text) => [format!("{}:", text.len()).into_bytes(), text].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_rows_have_different_images() {
        let values =
            ["", "N", " ", "0:", "0: N", "1:N"].map(|it| Value::Text(it.as_bytes().into()));
        let values = [&values[..], &[Value::Null]].concat();
        let mut images = std::collections::HashSet::new();
        for first in &values {
            for second in &values {
                let image = [image_part(first), image_part(second)].join(&b' ');
                assert!(images.insert(image), "{first:?}, {second:?}");
            }
        }
    }
}
