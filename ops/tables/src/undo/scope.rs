//! Which tables are undone, and whether their definitions allow it.
//!
//! All rows are decoded with the newest definition, because the SQL runs against that. This is right if columns and partitions were
//! only added since the restored time: an old row then has the value that TiDB shows for an added column.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_queries::Options;
use pitr_rows::catalog::{self, Column};

use super::Request;
use super::journal::{Journal, MAX_TRANSACTIONS};
use crate::catalog::Kind;
use crate::changes::{Definition, TransactionId, describe_tables, tables_of};
use crate::zone::Timestamps;
use crate::{Catalog, Judgement, Name, Table, TableVersion};

/// Returns the newest definitions of the tables, and what is left out.
pub(super) async fn select(
    catalog: &Catalog,
    request: &Request,
    options: &Options,
) -> Result<(Vec<Table>, Judgement), Failure> {
    let since = request.selection.period()[0];
    let names = match &request.names[..] {
        [] => names_in_transactions(catalog, request, options).await?,
        names => names.to_vec(),
    };
    let (mut tables, mut judgement, mut warnings) =
        (BTreeMap::new(), Judgement::default(), Vec::new());
    let mut lost_rows = None;
    for name in &names {
        let selected = catalog.newest(name).await?;
        if selected.tables.iter().all(|table| !table.info.has_rows()) {
            let what = format!("{name} is neither a table nor a database with tables");
            return Err(Failure::new(Code::BadArguments, what));
        }
        let mut refused = Vec::new();
        for table in &selected.tables {
            if !table.info.has_rows() {
                continue;
            }
            if let Err(refusal) = Definition::of(table.clone()) {
                if name.table.is_some() {
                    return Err(refusal);
                }
                judgement.leave_out(&table.name(), &refusal);
                refused.push(table.info.id);
                continue;
            }
            let versions = catalog.versions(table).await?;
            let newest = newest_definition(table, &versions, catalog.period()[1])?;
            tables.insert(newest.info.id, newest);
        }

        // The rows of a table that was dropped or truncated are not deleted one by one, so no statement brings them back.
        let generations = catalog.generations(Some(name))?.into_iter();
        let is_known = |id: &i64| tables.contains_key(id) || refused.contains(id);
        let lost = generations.filter(|it| it.kind == Kind::Table && !is_known(&it.id));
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
            let what = format!(
                "{what}, and its earlier rows are not restored; `tikv-pitr tables export` gets them"
            );
            lost_rows.get_or_insert_with(|| {
                Failure::new(Code::RowsNotVerified, &what)
                    .effect("the file undoes only the changes of the other tables")
            });
            warnings.push(what);
        }
    }
    let tables: Vec<_> = tables.into_values().collect();
    if let Some(refusal) = judgement.doubt.as_ref().filter(|_| tables.is_empty()) {
        return Err(refusal.clone());
    }
    judgement.add_doubt(lost_rows);
    judgement.warnings.extend(warnings);
    Ok((tables, judgement))
}

async fn names_in_transactions(
    catalog: &Catalog,
    request: &Request,
    options: &Options,
) -> Result<Vec<Name>, Failure> {
    let selection = &request.selection;
    let commits = selection.commits().iter().map(|it| it.committed).collect();
    let mut found = tables_of(catalog, &commits, options).await?;
    found.retain(|id, _| selection.contains(*id));
    let ids = found.keys().copied().collect();
    selection.require_found(&ids)?;
    selection.require_distinct(&ids)?;
    let names: BTreeSet<_> = found.into_values().flat_map(BTreeMap::into_keys).collect();
    Ok(names.into_iter().collect())
}

/// Returns a warning if the undone transactions have also changed tables that the user has not named, or if that is not known.
pub(super) async fn other_tables(
    catalog: &Catalog,
    tables: &[Table],
    undone: &BTreeSet<TransactionId>,
    options: &Options,
) -> Option<String> {
    let unknown =
        |why: String| format!("these transactions may have changed other tables too: {why}");
    if undone.len() > MAX_TRANSACTIONS {
        return Some(unknown(format!(
            "that is looked up for {MAX_TRANSACTIONS} at most"
        )));
    }
    let commits = undone.iter().map(|id| id.committed).collect();
    let found = match tables_of(catalog, &commits, options).await {
        Ok(found) => found,
        Err(failure) => return Some(unknown(failure.one_line())),
    };

    let mut others = BTreeMap::new();
    for (name, rows) in undone.iter().filter_map(|id| found.get(id)).flatten() {
        *others.entry(name.clone()).or_default() += rows;
    }
    for table in tables {
        others.remove(&table.name());
    }
    (!others.is_empty()).then(|| {
        format!(
            "the undone changes also reached {}, which this file leaves wrong. Name these tables too, or use `--transaction` without names",
            describe_tables(&others)
        )
    })
}

/// What can go wrong with the restored rows of these tables.
pub(super) fn warnings_about(journal: &Journal, edited: &[&Table]) -> Vec<String> {
    let mut warnings = Vec::new();
    for target in &journal.targets {
        let table = &target.definition.table;
        if edited.iter().all(|it| it.info.id != table.info.id) {
            continue;
        }
        let name = table.name();
        if table.info.ttl.as_ref().is_some_and(|ttl| ttl.enable) {
            warnings.push(format!(
                "{name} has a TTL, which deletes the restored rows again if they have expired. To prevent that, set `TTL_ENABLE = 'OFF'` first"
            ));
        }
        if matches!(target.timestamps, Timestamps::WithOffset(None)) {
            warnings.push(format!(
                "{name} has expressions that depend on the time zone, and is written in the global zone of the server. If the application sets another, specify it with `--time-zone`"
            ));
        }
    }
    warnings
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

/// Returns the undone tables, followed by their parents and children in any database. If one of these cannot be read, that is a doubt.
pub(super) async fn with_relatives(
    catalog: &Catalog,
    tables: &[Table],
    judgement: &mut Judgement,
) -> Result<Vec<Table>, Failure> {
    let refers_to = |child: &Table, parent: &Table| {
        let mut keys = child.info.foreign_keys.iter();
        keys.any(|key| parent.name().matches(&Name::of_parent(key)))
    };
    let is_relative = |other: &Table| {
        tables.iter().all(|table| table.info.id != other.info.id)
            && tables
                .iter()
                .any(|table| refers_to(table, other) || refers_to(other, table))
    };
    let mut all = tables.to_vec();
    for generation in catalog.generations(None)? {
        if generation.kind != Kind::Database || generation.ending.is_some() {
            continue;
        }
        for table in catalog.newest(&generation.name).await?.tables {
            if !is_relative(&table) {
                continue;
            }
            match Definition::of(table.clone()) {
                Ok(_) => all.push(table),
                Err(refusal) => {
                    let what = format!(
                        "the SQL may leave rows without a parent, because {} cannot be read: {}",
                        table.name(),
                        refusal.what
                    );
                    let doubt = Failure::new(Code::RowsNotVerified, what)
                        .action("after running the SQL, look for rows without a parent");
                    judgement.doubt.get_or_insert(doubt);
                }
            }
        }
    }
    Ok(all)
}
