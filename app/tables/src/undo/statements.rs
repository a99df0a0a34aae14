//! The statement for a row. Each is one line, unless a name has a line break, and has no effect if the row is not as expected.
//!
//! `IGNORE` skips a statement whose unique values another row has taken.

use pitr_failure::Failure;
use pitr_rows::catalog::Column;
use pitr_rows::keys::split_row_key;
use pitr_rows::sql::{identifier, portable_literal, qualified};
use pitr_rows::value::Value;

use super::journal::{Edit, Target};

/// A version of a row.
pub(super) struct Row<'a> {
    target: &'a Target,
    key: &'a [u8],
    row_id: Option<i64>,
    pub values: Vec<Value<'a>>,
}

impl<'a> Row<'a> {
    /// The row before and after an edit.
    pub fn of(target: &'a Target, edit: &'a Edit) -> Result<[Option<Self>; 2], Failure> {
        let (definition, key) = (&target.definition, &edit.key[..]);
        let decode = |stored: &'a [u8]| {
            Ok::<_, Failure>(Row {
                target,
                key,
                row_id: definition.row_id(key)?,
                values: definition.decode(key, stored)?,
            })
        };
        Ok([
            edit.before.as_deref().map(decode).transpose()?,
            edit.after.as_deref().map(decode).transpose()?,
        ])
    }

    pub fn delete(&self) -> String {
        format!("DELETE FROM {} WHERE {}", self.source(), self.guard())
    }

    /// A column that is `ON UPDATE CURRENT_TIMESTAMP` is always assigned, because TiDB would otherwise set it.
    pub fn update_to(&self, restored: &Row<'_>) -> String {
        let assigned = restored.assignable().zip(self.assignable());
        let mut assignments: Vec<_> = assigned
            .filter(|((column, old), (_, new))| old != new || column.is_on_update_now())
            .map(|(restored, _)| restored)
            .collect();
        if assignments.is_empty() {
            // Only a generated column differs.
            assignments.extend(restored.assignable());
        }
        let assignments: Vec<_> = assignments
            .into_iter()
            .map(|(column, value)| format!("{} = {}", name_of(column), literal(value)))
            .collect();
        format!(
            "UPDATE IGNORE {} SET {} WHERE {}",
            self.source(),
            assignments.join(", "),
            self.guard()
        )
    }

    /// Without a key, only the old `_tidb_rowid` keeps a second run from inserting the row again. TiDB does not check it for
    /// duplicates, and fails on `INSERT ... SELECT` with it, so a condition selects the statement.
    pub fn insert_if_absent(&self) -> String {
        let Some(row_id) = self.keyless_row_id() else {
            return self.insert();
        };
        let insert = self.insert_with(Some(row_id));
        let insert = portable_literal(&Value::Text(insert.as_bytes().into()));
        format!(
            "SET @statement = IF(EXISTS (SELECT 1 FROM {} WHERE _tidb_rowid = {row_id}), 'DO 0', {insert}); \
             PREPARE conditional FROM @statement; EXECUTE conditional",
            self.source()
        )
    }

    pub fn insert(&self) -> String {
        self.insert_with(None)
    }

    fn insert_with(&self, row_id: Option<i64>) -> String {
        let columns = self.assignable();
        let (names, values): (Vec<_>, Vec<_>) = columns
            .map(|(column, value)| (name_of(column), literal(value)))
            .chain(row_id.map(|id| ("_tidb_rowid".to_owned(), id.to_string())))
            .unzip();
        format!(
            "INSERT IGNORE INTO {} ({}) VALUES ({})",
            self.table(),
            names.join(", "),
            values.join(", ")
        )
    }

    fn assignable(&self) -> impl Iterator<Item = (&Column, &Value<'a>)> {
        let columns = self.target.definition.decoder.columns().iter();
        let all = columns.zip(&self.values);
        all.filter(|(column, _)| !column.is_generated())
    }

    fn keyless_row_id(&self) -> Option<i64> {
        self.row_id.filter(|_| !self.target.unique.has_identity())
    }

    fn table(&self) -> String {
        let table = &self.target.definition.table;
        qualified(table.database.name.as_str(), table.info.name.as_str())
    }

    /// The table, with the partition if nothing else identifies the row: a `_tidb_rowid` is unique only there.
    fn source(&self) -> String {
        let id = self.keyless_row_id().and(split_row_key(self.key));
        let partitions = self.target.definition.table.info.partitions();
        match id.and_then(|(id, _)| partitions.iter().find(|it| it.id == id)) {
            Some(partition) => {
                let name = identifier(partition.name.as_str());
                format!("{} PARTITION ({name})", self.table())
            }
            None => self.table(),
        }
    }

    /// Finds the row by its stored key, and requires all its values.
    fn guard(&self) -> String {
        let decoder = &self.target.definition.decoder;
        let mut terms = Vec::from_iter(self.row_id.map(|id| format!("_tidb_rowid = {id}")));
        for (position, (column, value)) in decoder.columns().iter().zip(&self.values).enumerate() {
            let is_handle = self.row_id.is_none() && decoder.primary_key().contains(&position);
            let needs_cast = matches!(
                value,
                Value::Text(_) | Value::Enum(..) | Value::Set(..) | Value::Bit(..)
            );
            // No index serves a cast.
            if is_handle && needs_cast {
                terms.push(format!("{} = {}", name_of(column), literal(value)));
            }
            if is_handle || !column.is_generated() {
                terms.push(has_value(column, value));
            }
        }
        terms.join(" AND ")
    }
}

fn name_of(column: &Column) -> String {
    identifier(column.name.as_str())
}

/// A literal from which TiDB stores exactly this value.
fn literal(value: &Value<'_>) -> String {
    match value {
        // TiDB reads a DOUBLE. The shortest text of a FLOAT is another DOUBLE, which may even be out of range.
        Value::Float(number) => format!("{:e}", f64::from(*number)),
        Value::Double(number) => format!("{number:e}"),
        // The invalid value of an ENUM has the same text as a member ''.
        Value::Enum(number, _) | Value::Bit(number, _) => number.to_string(),
        _ => portable_literal(value),
    }
}

/// A condition that no other value fulfills, whatever the collation.
fn has_value(column: &Column, value: &Value<'_>) -> String {
    let (name, literal) = (name_of(column), literal(value));
    match value {
        // A cast of GBK yields GBK, although UTF-8 is stored.
        Value::Text(_) | Value::Set(..) if column.field_type.charset.starts_with("gb") => {
            format!("CAST(CONVERT({name} USING utf8mb4) AS BINARY) <=> {literal}")
        }
        // A SET with many members has no exact number.
        Value::Text(_) | Value::Set(..) => format!("CAST({name} AS BINARY) <=> {literal}"),
        Value::Enum(..) | Value::Bit(..) => format!("CAST({name} AS UNSIGNED) <=> {literal}"),
        // As JSON, a date differs from its text. TiKV formats JSON otherwise than TiDB, and does not evaluate this function.
        Value::Json(_) => format!(
            "CAST(JSON_PRETTY({name}) AS BINARY) <=> CAST(JSON_PRETTY({literal}) AS BINARY)"
        ),
        _ => format!("{name} <=> {literal}"),
    }
}

#[cfg(test)]
mod tests {
    use pitr_rows::catalog::Name;

    use super::*;

    #[test]
    fn a_guard_compares_exactly_and_keeps_names_and_values_text() {
        let guard = |charset: &str, value: Value<'_>| {
            let mut column = Column {
                name: Name::new("a`b"),
                ..Column::default()
            };
            column.field_type.charset = charset.into();
            has_value(&column, &value)
        };
        let text = |text: &'static str| Value::Text(text.as_bytes().into());
        assert_eq!(guard("", Value::Null), "`a``b` <=> NULL");
        assert_eq!(guard("", Value::Double(1.0)), "`a``b` <=> 1e0");
        assert_eq!(
            guard("", Value::Float(0.1)),
            "`a``b` <=> 1.0000000149011612e-1"
        );
        assert_eq!(
            guard("", Value::Bit(5, 1)),
            "CAST(`a``b` AS UNSIGNED) <=> 5"
        );
        assert_eq!(
            guard("utf8mb4", text("it's ")),
            "CAST(`a``b` AS BINARY) <=> 'it''s '"
        );
        assert_eq!(
            guard("gbk", text("中")),
            "CAST(CONVERT(`a``b` USING utf8mb4) AS BINARY) <=> '中'"
        );
        assert!(!guard("utf8mb4", text("\\';\n")).contains(['\\', '\n', ';']));
    }
}
