//! A table that is undone, or a parent or child of one, with what its rows have to do with each other.

use std::sync::Arc;

use pitr_failure::Failure;
use pitr_rows::sql::{identifier, qualified};
use pitr_rows::value::Value;
use xxhash_rust::xxh3::Xxh3Default;

use super::unique_keys::UniqueKeys;
use crate::changes::Definition;
use crate::zone::Timestamps;
use crate::{Name, Table, Zone};

/// See the module.
pub(super) struct Target {
    pub definition: Definition,
    /// Its name and those of its columns, as SQL. The statements of all rows share them.
    pub table_name: Arc<str>,
    pub column_names: Vec<Arc<str>>,
    pub unique: UniqueKeys,
    /// Its foreign keys to the other targets,
    pub references: UniqueKeys,
    /// and its columns to which those of the targets refer. Equal values of both belong together.
    pub referenced: UniqueKeys,
    pub timestamps: Timestamps,
    /// Some row was changed by more than one of the undone transactions.
    pub has_repeated_changes: bool,
}

impl Target {
    pub fn of_tables(tables: &[Table], zone: Option<&Zone>) -> Result<Vec<Self>, Failure> {
        let mut targets = Vec::new();
        for table in tables {
            let definition = Definition::of(table.clone())?;
            let columns = definition.decoder.columns().iter();
            targets.push(Target {
                table_name: qualified(table.database.name.as_str(), table.info.name.as_str())
                    .into(),
                column_names: columns
                    .map(|it| identifier(it.name.as_str()).into())
                    .collect(),
                unique: UniqueKeys::of(&definition),
                definition,
                references: UniqueKeys::default(),
                referenced: UniqueKeys::default(),
                timestamps: Timestamps::preserving(&table.info, zone),
                has_repeated_changes: false,
            });
        }

        let children = tables.iter().enumerate();
        let keys =
            children.flat_map(|(at, it)| it.info.foreign_keys.iter().map(move |key| (at, key)));
        for (id, (child, key)) in (0..).zip(keys) {
            let name = Name::of_parent(key);
            let Some(parent) = tables.iter().position(|it| it.name().matches(&name)) else {
                continue;
            };
            let child = &mut targets[child];
            child.references.add(id, &key.columns, &child.definition);
            let parent = &mut targets[parent];
            parent
                .referenced
                .add(id, &key.ref_columns, &parent.definition);
        }
        Ok(targets)
    }

    /// The value of the unique key that identifies a stored row, if the table has such a key instead of a clustered one.
    pub fn identity(&self, key: &[u8], row: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        match row.filter(|_| self.unique.has_identity()) {
            Some(row) => Ok(self.unique.identity(&self.definition.decode(key, row)?)),
            None => Ok(None),
        }
    }
}

/// Equal for equal values.
pub(super) fn digest<'a, 'b: 'a>(values: impl IntoIterator<Item = &'a Value<'b>>) -> [u8; 16] {
    let (mut hasher, mut text) = (Xxh3Default::new(), Vec::new());
    for value in values {
        text.clear();
        match value {
            // Its text does not have all digits.
            Value::Float(number) => text.extend(number.to_be_bytes()),
            _ => value.write_text(&mut text),
        }
        let length = if value.is_null() { 0 } else { text.len() + 1 };
        hasher.update(&length.to_be_bytes());
        hasher.update(&text);
    }
    hasher.digest128().to_be_bytes()
}
