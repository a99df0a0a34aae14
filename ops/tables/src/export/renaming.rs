//! Gives the exported tables another database, or one of them another name.

use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_rows::catalog::{self, Database};

use crate::{Name, Selected, Table};

/// The most characters of a name in TiDB.
const MAX_NAME: usize = 64;

/// Fails if the new name does not fit the selection. Returns warnings.
pub(super) fn check(selected: &Selected, name: Option<&Name>) -> Result<Vec<String>, Failure> {
    let Some(name) = name else {
        return Ok(Vec::new());
    };
    let refuse =
        |what: String, action: &str| Err(Failure::new(Code::BadArguments, what).action(action));
    if selected.is_database && name.table.is_some() {
        let what = format!("a database cannot get the name of the table {name}");
        return refuse(what, "set `--as` to the name of a database");
    }
    let mut parts = [&name.database].into_iter().chain(&name.table);
    if parts.any(|part| part.chars().count() > MAX_NAME) {
        let what = format!("a part of the name {name} has more than {MAX_NAME} characters");
        return refuse(what, "set `--as` to a shorter name");
    }

    let mut warnings = Vec::new();
    for table in &selected.tables {
        let info = &table.info;
        if name.table.is_some() && !info.foreign_keys.is_empty() {
            warnings.push(format!(
                "{name} gets no foreign keys, with which it would restrict the parents of {}",
                table.name()
            ));
        }
        if info.view.is_some() {
            warnings.push(format!(
                "the view {} still reads the tables under their original names",
                table.name()
            ));
        }
    }
    Ok(warnings)
}

pub(super) fn database(database: &Arc<Database>, name: Option<&Name>) -> Arc<Database> {
    let mut database = database.clone();
    if let Some(name) = name {
        Arc::make_mut(&mut database).name = catalog::Name::new(&name.database);
    }
    database
}

pub(super) fn table(original: &Table, name: Option<&Name>) -> Table {
    let mut table = original.clone();
    let Some(name) = name else {
        return table;
    };
    table.database = database(&original.database, Some(name));
    let info = Arc::make_mut(&mut table.info);
    for key in &mut info.foreign_keys {
        if original.database.name.matches(key.ref_schema.as_str()) {
            key.ref_schema = table.database.name.clone();
        }
    }

    if let Some(name) = &name.table {
        info.name = catalog::Name::new(name);
        info.foreign_keys.clear();
        // The original table may still exist, and these names are unique in a database.
        for (number, check) in (1..).zip(&mut info.checks) {
            let suffix = format!("_chk_{number}");
            let start: String = name.chars().take(MAX_NAME - suffix.len()).collect();
            check.name = catalog::Name::new(&(start + &suffix));
        }
    }
    table
}
