//! The values that a row has in the unique indexes of its table, or in its foreign keys.
//!
//! Equal values here are equal in TiDB. The reverse does not hold for expressions, or for collations beyond spaces and the case of ASCII
//! letters. A collision that is missed makes TiDB skip the row, which the count at the end of the file shows.

use pitr_rows::catalog::{Column, Index, Name};
use pitr_rows::value::Value;

use crate::changes::Definition;
use crate::changes::spill::pack;

/// The unique indexes of a table. A clustered primary key is not among them: it is the key of the row.
#[derive(Default)]
pub(super) struct UniqueKeys {
    table_id: i64,
    keys: Vec<UniqueKey>,
    /// Which of them identifies the rows of a table that is not clustered.
    identity: Option<usize>,
}

struct UniqueKey {
    id: i64,
    parts: Vec<Part>,
}

struct Part {
    /// In a decoded row.
    position: usize,
    prefix: Option<usize>,
    ignores_case: bool,
    ignores_padding: bool,
}

impl UniqueKeys {
    pub fn of(definition: &Definition) -> Self {
        let (info, columns) = (&definition.table.info, definition.decoder.columns());
        let mut indexes: Vec<_> = info.indexes.iter().collect();
        indexes.retain(|index| {
            let is_handle = index.is_primary && info.is_clustered();
            let is_unique = index.is_unique || index.is_primary;
            is_unique && !is_handle && index.state.is_public() && index.condition.is_empty()
        });
        indexes.sort_by_key(|index| !index.is_primary);
        let keys = indexes.into_iter();
        let keys: Vec<_> = keys.filter_map(|it| UniqueKey::of(it, columns)).collect();
        let identity = keys.iter().position(|key| {
            let mut parts = key.parts.iter();
            !info.is_clustered() && parts.all(|part| columns[part.position].is_not_null())
        });
        UniqueKeys {
            table_id: info.id,
            keys,
            identity,
        }
    }

    /// Adds one side of a foreign key, unless one of its columns is not stored in the row.
    pub fn add(&mut self, id: i64, names: &[Name], definition: &Definition) {
        let columns = definition.decoder.columns();
        let part = |name: &Name| {
            let position = columns.iter().position(|it| it.name.lower == name.lower)?;
            Some(Part::of(columns, position, None))
        };
        let parts = names.iter().map(part).collect::<Option<_>>();
        self.keys.extend(parts.map(|parts| UniqueKey { id, parts }));
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns whether a unique key without `NULL` identifies the rows, although they are stored by `_tidb_rowid`.
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns whether the column at a position is a part of that key.
    pub fn identifies(&self, position: usize) -> bool {
        let mut parts = self.identity.iter().flat_map(|at| &self.keys[*at].parts);
        parts.any(|part| part.position == position)
    }

    /// The value of that key.
    pub fn identity(&self, row: &[Value<'_>]) -> Option<Vec<u8>> {
        self.keys[self.identity?].value(self.table_id, row)
    }

    /// The values of all keys. One that contains `NULL` collides with nothing, and is omitted.
    pub fn values(&self, row: &[Value<'_>]) -> Vec<Vec<u8>> {
        let keys = self.keys.iter();
        keys.filter_map(|it| it.value(self.table_id, row)).collect()
    }
}

impl UniqueKey {
    /// `None` if a part is not stored in the row.
    fn of(index: &Index, columns: &[Column]) -> Option<Self> {
        let parts = index.columns.iter().map(|part| {
            let position = columns.iter().position(|it| it.offset == part.offset)?;
            let prefix = usize::try_from(part.length).ok().filter(|it| *it > 0);
            Some(Part::of(columns, position, prefix))
        });
        Some(UniqueKey {
            id: index.id,
            parts: parts.collect::<Option<_>>()?,
        })
    }

    fn value(&self, table_id: i64, row: &[Value<'_>]) -> Option<Vec<u8>> {
        let mut value = pack(&[table_id.cast_unsigned(), self.id.cast_unsigned()]);
        for part in &self.parts {
            let bytes = part.compared(&row[part.position])?;
            value.extend(pack(&[bytes.len() as u64]));
            value.extend(bytes);
        }
        Some(value)
    }
}

impl Part {
    fn of(columns: &[Column], position: usize, prefix: Option<usize>) -> Self {
        let collation = &columns[position].field_type.collate;
        Part {
            position,
            prefix,
            ignores_case: collation.ends_with("_ci"),
            ignores_padding: !collation.contains("_0900_"),
        }
    }

    fn compared(&self, value: &Value<'_>) -> Option<Vec<u8>> {
        let mut bytes = match value {
            // Its text does not have all digits.
            Value::Float(number) => number.to_be_bytes().to_vec(),
            _ => value.text()?,
        };
        if let Some(length) = self.prefix {
            let end = match (value, str::from_utf8(&bytes)) {
                (Value::Text(_), Ok(text)) => text.char_indices().nth(length).map(|(at, _)| at),
                (Value::Binary(_), _) => Some(length),
                _ => None,
            };
            bytes.truncate(end.unwrap_or(usize::MAX));
        }
        if matches!(value, Value::Text(_)) {
            while self.ignores_padding && bytes.ends_with(b" ") {
                bytes.pop();
            }
            if self.ignores_case {
                bytes.make_ascii_lowercase();
            }
        }
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_compared_by_its_prefix_and_its_collation() {
        let compared = |prefix, is_lax, text: &str| {
            let part = Part {
                position: 0,
                prefix,
                ignores_case: is_lax,
                ignores_padding: is_lax,
            };
            part.compared(&Value::Text(text.as_bytes().into())).unwrap()
        };
        assert_eq!(compared(None, true, "Ab  "), b"ab");
        assert_eq!(compared(None, false, "Ab  "), b"Ab  ");
        assert_eq!(compared(Some(2), false, "äöü"), "äö".as_bytes());
    }
}
