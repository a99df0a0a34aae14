//! The SQL that rebuilds an index.
//!
//! TiDB refuses to drop the only index that a foreign key can use. So the new index is added first, and no constraint is touched.

use pitr_rows::catalog::{Index, Name, Table};
use pitr_rows::sql::{SERVER_ZONE, SESSION, identifier, qualified};
use pitr_rows::{Result, create};

/// The statements that precede those of [`statements`].
pub(super) fn session() -> impl Iterator<Item = String> {
    let settings = SESSION.lines().map(str::to_owned);
    // An expression such as `DATE(paid)` must give the entries that the application's sessions look for.
    settings.chain([
        format!("SET SESSION time_zone = {SERVER_ZONE};"),
        "SET SESSION sql_require_primary_key = OFF;".to_owned(),
    ])
}

/// Returns whether an index has entries of its own in TiKV.
pub(super) fn has_entries(table: &Table, index: &Index) -> bool {
    let is_columnar = index.vector_index.is_some()
        || index.inverted_index.is_some()
        || index.full_text_index.is_some();
    !(is_columnar || (index.is_primary && table.is_clustered()))
}

/// Returns the statements that replace an index by an equal one.
pub(super) fn statements(database: &str, table: &Table, index: &Index) -> Result<Vec<String>> {
    let mut name = format!("pitr_rebuilt_{}", index.id);
    while table.indexes.iter().any(|other| other.name.matches(&name)) {
        name.push('_');
    }
    let substitute = Index {
        name: Name::new(&name),
        is_primary: false,
        is_unique: index.is_unique || index.is_primary,
        ..index.clone()
    };

    let (old, new) = (identifier(index.name.as_str()), identifier(&name));
    let mut changes = vec![format!("ADD {}", create::index(table, &substitute)?)];
    if index.is_primary {
        // No index can be renamed to the primary key.
        changes.extend([
            "DROP PRIMARY KEY".to_owned(),
            format!("ADD {}", create::index(table, index)?),
            format!("DROP INDEX {new}"),
        ]);
    } else {
        changes.extend([
            format!("DROP INDEX {old}"),
            format!("RENAME INDEX {new} TO {old}"),
        ]);
    }

    let table = qualified(database, table.name.as_str());
    let statement = |change: &String| format!("ALTER TABLE {table} {change};");
    Ok(changes.iter().map(statement).collect())
}
