//! Which tables are undone, and whether their definitions allow it.
//!
//! All rows are decoded with the newest definition, because the SQL runs against that. This is right if columns and partitions were
//! only added since the restored time: an old row then has the value that TiDB shows for an added column.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::time;
use pitr_rows::catalog::{self, Column, ForeignKey};

use crate::catalog::Kind;
use crate::{Catalog, Name, Table, TableVersion};

/// Returns the newest definitions of the tables, and warnings.
pub(super) async fn select(
    catalog: &Catalog,
    names: &[Name],
    since: Ts,
) -> Result<(Vec<Table>, Vec<String>), Failure> {
    let (mut tables, mut warnings) = (BTreeMap::new(), Vec::new());
    for name in names {
        let selected = catalog.newest(name).await?;
        if selected.tables.iter().all(|table| !table.info.has_rows()) {
            let what = format!("{name} is neither a table nor a database with tables");
            return Err(Failure::new(Code::BadArguments, what));
        }
        for table in &selected.tables {
            if !table.info.has_rows() {
                continue;
            }
            let versions = catalog.versions(table).await?;
            let newest = newest_definition(table, &versions, catalog.period()[1])?;
            tables.insert(newest.info.id, newest);
        }

        // The rows of a table that was dropped or truncated are not deleted one by one, so no statement brings them back.
        let generations = catalog.generations(Some(name))?.into_iter();
        let lost = generations.filter(|it| it.kind == Kind::Table && !tables.contains_key(&it.id));
        for generation in lost {
            if generation.ending.is_none() {
                warnings.push(format!(
                    "{} is left out, because it was being created or dropped at the end of the archive",
                    generation.name
                ));
            }
            let Some(ending) = generation.ending.as_ref().filter(|it| it.at > since) else {
                continue;
            };
            let what = format!(
                "{} was {} at {}",
                generation.name,
                ending.change.as_str(),
                time::line(ending.at)
            );
            if name.table.is_some() {
                return Err(Failure::new(Code::TableChangedSince, what));
            }
            warnings.push(format!(
                "{what}, and its earlier rows are not restored; `tikv-pitr tables export` gets them"
            ));
        }
    }
    let tables: Vec<_> = tables.into_values().collect();
    warnings.extend(foreign_key_warnings(catalog, &tables).await?);
    Ok((tables, warnings))
}

pub(super) fn newest_definition(
    table: &Table,
    versions: &[TableVersion],
    end: Ts,
) -> Result<Table, Failure> {
    let refuse = |what: String| {
        Failure::new(Code::TableChangedSince, what).at(format!("the table {}", table.name()))
    };
    let Some(newest) = versions.last().filter(|version| version.to == end) else {
        return Err(refuse("the table no longer exists".to_owned()));
    };
    for (earlier, later) in versions.iter().zip(&versions[1..]) {
        if let Some(change) = incompatible(&earlier.table.info, &later.table.info) {
            return Err(refuse(format!("{change} at {}", time::line(later.from))));
        }
    }
    Ok(newest.table.clone())
}

fn incompatible(earlier: &catalog::Table, later: &catalog::Table) -> Option<String> {
    let ids: BTreeSet<_> = later.physical_ids().into_iter().collect();
    if earlier.physical_ids().iter().any(|id| !ids.contains(id)) {
        return Some("its partitions were changed".to_owned());
    }
    let remaining = later.visible_columns();
    let columns = earlier.visible_columns();
    let changed = columns
        .into_iter()
        .find(|column| !remaining.iter().any(|it| has_same_values(column, it)))?;
    let name = changed.name.as_str();
    Some(format!("its column {name:?} was changed or dropped"))
}

/// Other flags change with indexes and defaults.
fn has_same_values(left: &Column, right: &Column) -> bool {
    let described = |column: &Column| {
        let mut field_type = column.field_type.clone();
        field_type.flag = 0;
        let flags = [
            column.is_not_null(),
            column.is_unsigned(),
            column.is_generated(),
        ];
        (column.id, field_type, flags)
    };
    described(left) == described(right)
}

/// A cascade is an ordinary change of the child table, and the SQL runs without foreign key checks so that it causes none.
async fn foreign_key_warnings(catalog: &Catalog, tables: &[Table]) -> Result<Vec<String>, Failure> {
    let names: Vec<_> = tables.iter().map(Table::name).collect();
    let refers_to_selected = |key: &ForeignKey| {
        let parent = Name {
            database: key.ref_schema.to_string(),
            table: Some(key.ref_table.to_string()),
        };
        names.iter().any(|name| name.matches(&parent))
    };
    let mut has_keys = tables.iter().any(|it| !it.info.foreign_keys.is_empty());
    let mut warnings = Vec::new();
    let databases: BTreeSet<_> = names.iter().map(|name| name.database.clone()).collect();
    for database in databases {
        let table = None;
        for child in catalog.newest(&Name { database, table }).await?.tables {
            if child.info.foreign_keys.iter().any(refers_to_selected)
                && !names.contains(&child.name())
            {
                has_keys = true;
                warnings.push(format!(
                    "{} has a foreign key to these tables; name it too, to undo what has cascaded to it",
                    child.name()
                ));
            }
        }
    }
    if has_keys {
        warnings.push(
            "the SQL runs without foreign key checks, so that nothing cascades to later rows; afterwards, look for rows without a parent"
                .to_owned(),
        );
    }
    Ok(warnings)
}
